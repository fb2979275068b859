"""The whole of replication, from seeds: what world.py says must hold, holds, whatever goes wrong.

A failure names the seed and the store it ran on; see it alone with check_history(seed, engine).
Bugs that are planted here, by replacing a part, have to be found by the same histories.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from marram.cluster.replication.effects import Effect, LogFrame
from marram.cluster.replication.primary import ReplicaFeed
from marram.cluster.replication.replica import Follower
from tests.cluster.replication.model_store import Frame, ModelStore, split
from tests.cluster.replication.shell import Node
from tests.cluster.replication.world import World
from tests.depth import SEED, deep
from tests.slow_disks import slow_sync_ms

HISTORIES = deep(200)
PARTS = 5
PLANTED_MAX = 1500  # histories in which a planted bug has to show itself

# Seeds that failed once, and the store they ran on. Those bugs that a fixed course shows are in
# test_scenarios.py, test_primary.py and test_replica.py besides.
FOUND: list[tuple[int, str | None]] = [
    (3, None),  # a primary that was reopened told replicas that all it found was committed
    (48, None),  # a replica of a replica waited for ever for what was another history
    (3141, "memory"),  # the same, where two were promoted to one epoch
]


def engine_of(seed: int) -> str | None:
    """Most histories run on the model, every seventh on each of the real engines."""
    return {5: "memory", 6: "lsm"}.get(seed % 7)


def check_history(seed: int, engine: str | None, **planted: Any) -> Counter[str]:
    world = World(seed, engine=engine, slow_sync_ms=slow_sync_ms(seed), **planted)
    try:
        world.run()
    except Exception as error:
        raise AssertionError(f"check_history({seed}, {engine!r}): {error!r}") from error
    return world.counts


@pytest.mark.slow
@pytest.mark.parametrize("part", range(PARTS))
def test_replicas_agree_and_nothing_acknowledged_is_lost(part: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEED + part, SEED + HISTORIES, PARTS):
        counts += check_history(seed, engine_of(seed))
    if HISTORIES >= 100 * PARTS:
        # The histories must go on meeting everything, or they say nothing.
        for what in (
            "acked",
            "kept",
            "read on a replica",
            "crash",
            "lost for ever",
            "failover",
            "promotion",
            "deposed",
            "set aside",
            "acked and saved",
            "full sync",
            "full sync cut short",
            "end: LOG_GONE",
            "end: LOWER_EPOCH",
            "end: GAP",
            "end: BEHIND",
            "end: DISPLACED",
        ):
            assert counts[what] >= 3, f"{what}: {counts[what]} times"


@pytest.mark.parametrize(("seed", "engine"), FOUND)
def test_what_failed_once_holds_now(seed: int, engine: str | None) -> None:
    check_history(seed, engine)


@pytest.mark.parametrize("engine", [None, "memory", "lsm"])
def test_a_history_is_a_function_of_its_seed(engine: str | None) -> None:
    one, other = World(11, engine=engine), World(11, engine=engine)
    one.run()
    other.run()
    assert one.counts == other.counts
    assert one.loop.ran == other.loop.ran
    assert one.nodes["a"].tip == other.nodes["a"].tip


# -- planted bugs ----------------------------------------------------------------------------------


class AcksBeforeSync(Follower):
    """Says of everything it applied that it is on disk."""

    def appended(self, last: int, now_ns: int) -> list[Effect]:
        return [*super().appended(last, now_ns), *super().synced(last, now_ns)]


class ResumesOneLate(ReplicaFeed):
    """Leaves the first batch of the tail out, and numbers the others as if it had not been."""

    def _queue(self, frame: LogFrame) -> None:
        skipped = getattr(self, "skipped", 0)
        batches = list(split(Frame(0, frame.count, 0, 0, frame.payload)))
        if not skipped and self.sent.sequence:
            self.skipped = skipped = 1
            del batches[0]
        if batches:
            first = frame.first_sequence - skipped + (frame.count - len(batches))
            payload = b"".join(batches)
            super()._queue(Frame(first, len(batches), frame.epoch, frame.time_ms, payload))


class ForgetsItsEpoch(ModelStore):
    """Raises its epoch in memory only."""

    def raise_epoch(self, epoch: int) -> None:
        self._close_frame()
        self.epoch = epoch


class SavesOnlyItsLog(ModelStore):
    """Discards the diverged batches that its log no longer has."""

    def save_diverged(self, after: int, *, may_be_acked: bool = False) -> str | None:
        return super().save_diverged(after)


class CountsEpochs(World):
    """Promotes a node to the epoch after its own."""

    def epoch_of_promotion(self, node: Node, known: int = 0) -> int:
        return max(node.store.epoch, known) + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("planted", "found_by"),  # the history that found it goes first
    [
        pytest.param({"follower": AcksBeforeSync}, 0, id="ack before sync"),
        pytest.param({"feed": ResumesOneLate}, 0, id="resume one record late"),
        pytest.param(
            # Not by looking at the epoch itself, but at what comes of it.
            {"store_class": ForgetsItsEpoch, "checks_epochs": False},
            65,
            id="epoch not durable",
        ),
        pytest.param({"store_class": SavesOnlyItsLog}, 0, id="old batches not saved"),
        pytest.param({"world": CountsEpochs}, 0, id="one epoch for two promotions"),
    ],
)
def test_a_planted_bug_is_found(planted: dict[str, Any], found_by: int) -> None:
    options = dict(planted)
    world = options.pop("world", World)
    for seed in (found_by, *range(PLANTED_MAX)):
        try:
            world(seed, **options).run()
        except AssertionError:
            return
    pytest.fail(f"not found in {PLANTED_MAX} histories")
