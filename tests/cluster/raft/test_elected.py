"""Elected groups, from seeds: what elected.py says must hold, holds, whatever goes wrong.

A failure names the seed; see it alone with elected.check_history(seed, engine). Mistakes that
others made in earnest are planted here, and have to be found.

This tests the state machines, with messages that come twice or out of order. The server's shell
around them is tested in tests/server/node/simulation.
"""

from __future__ import annotations

from collections import Counter

import pytest

from marram.cluster.raft.election import Effect, Election, RequestVote, Role, Tip
from tests.cluster.raft import elected
from tests.cluster.raft.elected import ElectedWorld
from tests.cluster.raft.moments import MOMENTS, WatchedWorld
from tests.cluster.raft.steered import SteeredWorld
from tests.cluster.replication.network import Weather
from tests.depth import SEED, deep

HISTORIES = deep(200)
PARTS = 4
PLANTED_MAX = 500  # histories in which a planted bug, or a rare moment, has to show itself
TOGETHER = (144, 159, 136, 39, 223, 10, 18, 116, 26, 27, 63, 13, 81, 194)
"""Histories that came to every rare moment. They go first: if they no longer do, others have to."""

FOUND: list[tuple[int, str | None]] = [
    (312, None),  # only a member that had been voted out had the row that said so
    (600, None),  # the same
    (1038152, None),  # a group of one was lost while it grew: nothing can help there
]


def engine_of(seed: int) -> str | None:
    """Most histories run on the model, some on each of the real engines."""
    return {7: "memory", 8: "lsm"}.get(seed % 20)


@pytest.mark.slow
@pytest.mark.parametrize("part", range(PARTS))
def test_a_group_keeps_what_it_said_whoever_leads(part: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEED + part, SEED + HISTORIES, PARTS):
        counts += elected.check_history(seed, engine_of(seed))
    if HISTORIES >= 100 * PARTS:
        for what in (
            "elected",
            "handed over",
            "members changed",
            "went back",
            "lost for ever",
            "read, linearizable",
            "full sync",
            "sent ahead",
        ):
            assert counts[what] >= 3, f"{what}: {counts[what]} times"


@pytest.mark.slow
def test_histories_come_to_every_rare_moment() -> None:
    missing = set(MOMENTS)
    assert len(missing) >= 100
    for seed in (*TOGETHER, *range(SEED, SEED + PLANTED_MAX)):
        if missing:
            WatchedWorld(seed, missing, names=elected.names_of(seed)).run()
    assert not missing


@pytest.mark.parametrize(("seed", "engine"), FOUND)
def test_what_failed_once_holds_now(seed: int, engine: str | None) -> None:
    elected.check_history(seed, engine)


class SlowDisks(ElectedWorld):
    """Once the shard is founded, a sync takes a quarter to a third of the election timeout."""

    def sync_ns(self) -> int:
        if not self.is_founded:
            return super().sync_ns()
        return self.rng.randrange(self.timeout_ns // 4, self.timeout_ns // 3)


def test_a_leader_is_elected_on_disks_that_sync_slowly() -> None:
    world = SlowDisks(SEED)
    for node in world.nodes.values():
        node.start()
    world.draw_weather()
    world.network.weather = Weather(1)
    for node in world.nodes.values():
        node.crash(1.0)
        node.start()
    epoch = max(world.leaders)
    world.loop.run_until(world.loop.now_ns + 20 * world.timeout_ns)
    assert max(world.leaders) > epoch, world.describe()


# -- planted bugs ----------------------------------------------------------------------------------


class VotesForShorterLogs(Election):
    def _handle_request_vote(
        self, sender: bytes, ask: RequestVote, tip: Tip, now_ns: int
    ) -> list[Effect]:
        return super()._handle_request_vote(sender, ask, min(tip, (0, 1)), now_ns)


class VotesTwice(Election):
    def _handle_request_vote(
        self, sender: bytes, ask: RequestVote, tip: Tip, now_ns: int
    ) -> list[Effect]:
        if self.role is not Role.LEADER:
            self._vote = b""
        return super()._handle_request_vote(sender, ask, tip, now_ns)


# Each with the history that found it, which goes first.
PLANTED = [(VotesForShorterLogs, 0), (VotesTwice, 13)]


@pytest.mark.slow
@pytest.mark.parametrize(("planted", "found_by"), PLANTED)
def test_a_planted_bug_is_found(planted: type[Election], found_by: int) -> None:
    """Those that chance does not find in time are in the model (test_model.py)."""
    for seed in (found_by, *range(PLANTED_MAX)):
        try:
            ElectedWorld(seed, election=planted).run()
        except AssertionError:
            return
    pytest.fail(f"not found in {PLANTED_MAX} histories")


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_forgotten_vote_makes_two_leaders(is_kept: bool) -> None:
    """Too rare for chance to find."""
    world = SteeredWorld()
    world.stand("a")
    world.vote("b", "a")
    voter = world.member("b")
    voter.crash(0.0)
    if not is_kept:
        voter.ballot = (0, b"")
    voter.start()
    world.stand("c")
    world.vote("b", "c")
    world.hear_answers("a")
    if is_kept:
        world.hear_answers("c")
    else:
        with pytest.raises(AssertionError, match="two leaders: a and c lead"):
            world.hear_answers("c")
