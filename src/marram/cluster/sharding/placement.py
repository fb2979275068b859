"""Which slots should move so that every shard has its share (docs/internals/sharding.md).

This is consistent hashing by weighted rendezvous. Every pair of a run of slots and a shard has a
score, and a slot that must move is assigned to the shard with the highest score that has room.

* Each shard ends within SLACK of its share.
* Only what has to move does: a new shard takes its share from those that have more than theirs, and
  nothing moves between the old shards.
* The plan depends on its arguments alone, so every process computes the same one.
* Slots stay together in runs of RUN, because every client keeps a list of the slot ranges.

Not here: carrying out the plan (`marram cluster rebalance`).
Threading: pure functions. Source: Thaler and Ravishankar, "Using name-based mappings to increase
hit rates" (1998); the bound as in Mirrokni et al., "Consistent hashing with bounded loads" (2016).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from math import ceil, floor, isfinite, log
from typing import Final, NamedTuple

from marram.errors import InvalidArgument

SLACK: Final = 0.02
RUN: Final = 64


class Move(NamedTuple):
    """A slot that should move to another shard. source: b"" if no shard has it."""

    slot: int
    source: bytes
    target: bytes


def plan(weights: Mapping[bytes, float], present: Sequence[bytes]) -> list[Move]:
    """The moves that give each shard its share of the slots, in the order of slots.

    weights: by shard id, >= 0. A shard that is missing, or has 0, gives up all its slots.
    present: by slot, the shard that has it; b"" for none.
    Raises InvalidArgument if no weight is positive, or one is negative or too large.
    """
    total = sum(weights.values())
    if not isfinite(total * len(present)):
        raise InvalidArgument("a weight is too large, or is not a number")
    if total <= 0 or min(weights.values()) < 0:
        raise InvalidArgument("at least one weight must be above 0, and no weight may be negative")
    share = {
        shard_id: len(present) * weight / total for shard_id, weight in weights.items() if weight
    }
    fair = _whole(share, len(present))
    state = _State(fair, weights, present)
    homeless = [slot for slot, shard_id in enumerate(present) if shard_id not in share]
    state.place(homeless, [shard_id for shard_id in share if state.has_room(shard_id)])
    crowded = {
        shard_id
        for shard_id in share
        if state.count[shard_id] > ceil(share[shard_id] * (1 + SLACK))
    }
    needy = [
        shard_id
        for shard_id in share
        if state.count[shard_id] < floor(share[shard_id] * (1 - SLACK))
    ]
    limits = {shard_id: ceil(share[shard_id] * (1 + SLACK)) for shard_id in crowded}
    # The shards that are short of slots take slots first.
    for takers in (needy, share):
        if any(state.count[shard_id] > limits[shard_id] for shard_id in crowded):
            with_room = [shard_id for shard_id in takers if state.has_room(shard_id)]
            state.place(_slots_of(state.owners, crowded), with_room, limits)
    if needy:
        # A donor may drop to SLACK below its share. Taking many slots from a few shards keeps the
        # runs of slots longer than taking a few slots from each.
        givers = {
            shard_id: floor(share[shard_id] * (1 - SLACK))
            for shard_id in share
            if shard_id not in needy
        }
        state.place(_slots_of(state.owners, givers), needy, givers)
    return [
        Move(slot, before, after)
        for slot, (before, after) in enumerate(zip(present, state.owners, strict=True))
        if before != after
    ]


def score(run: int, shard_id: bytes, weight: float) -> float:
    """The rendezvous score of a run of slots for a shard. The highest score wins the run."""
    digest = blake2b(shard_id + run.to_bytes(2, "big"), digest_size=8).digest()
    return -weight / log((int.from_bytes(digest, "big") + 1) / (2**64 + 2))


class _State:
    """The owner of each slot while the plan is being made."""

    def __init__(
        self, fair: dict[bytes, int], weights: Mapping[bytes, float], present: Sequence[bytes]
    ) -> None:
        self.owners = list(present)
        self.count = Counter(present)
        self._fair = fair
        self._weights = weights

    def has_room(self, shard_id: bytes) -> bool:
        """Whether a shard has less than its share."""
        return self.count[shard_id] < self._fair[shard_id]

    def place(
        self, slots: Iterable[int], takers: list[bytes], least: Mapping[bytes, int] | None = None
    ) -> None:
        """Assign slots to `takers`, the highest score first, while they have room.

        least: how many slots each present owner keeps; None if the slots have no owner.
        """
        runs: dict[int, list[int]] = {}
        for slot in slots:
            runs.setdefault(slot // RUN, []).append(slot)
        wishes = sorted(
            (-score(run, shard_id, self._weights[shard_id]), run, shard_id)
            for run in runs
            for shard_id in takers
        )
        placed: set[int] = set()
        for slot, shard_id in (
            (slot, shard_id) for _, run, shard_id in wishes for slot in runs[run]
        ):
            if slot in placed or not self.has_room(shard_id):
                continue
            before = self.owners[slot]
            if least is None or self.count[before] > least[before]:
                placed.add(slot)
                self.owners[slot] = shard_id
                self.count[before] -= 1
                self.count[shard_id] += 1


def _whole(share: dict[bytes, float], total: int) -> dict[bytes, int]:
    """Round the shares so that they add up to `total`: the largest remainders are rounded up."""
    fair = {shard_id: floor(part) for shard_id, part in share.items()}
    by_rest = sorted(share, key=lambda shard_id: (fair[shard_id] - share[shard_id], shard_id))
    for shard_id in by_rest[: total - sum(fair.values())]:
        fair[shard_id] += 1
    return fair


def _slots_of(owners: list[bytes], groups: Iterable[bytes]) -> list[int]:
    wanted = set(groups)
    return [slot for slot, shard_id in enumerate(owners) if shard_id in wanted]
