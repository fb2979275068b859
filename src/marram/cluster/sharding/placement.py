"""Placement: which slots should move so that every group has its share.

Owns the plan; not who carries it out. Consistent hashing by weighted rendezvous: every pair of a
run of slots and a group has a number, and a slot goes to the group with the highest one that has
room.

P1  a group has no more than its share and SLACK, and no less than its share without SLACK.
P2  only what has to move does: a group that is new takes its share from those that have more than
    theirs, and nothing moves between groups that were there.
P3  the plan depends on its arguments alone, so whoever works it out comes to the same.
P4  slots stay together in runs of RUN: every client keeps a list of who has which.

Threading: pure functions. Source: Thaler and Ravishankar, "Using name-based mappings to increase
hit rates" (1998); the bound as in Mirrokni et al., "Consistent hashing with bounded loads" (2016).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from math import ceil, floor, log
from typing import Final, NamedTuple

from marram.errors import InvalidArgument

SLACK: Final = 0.02
RUN: Final = 64


class Move(NamedTuple):
    """A slot that should go to another group. source: b"" where nobody has it."""

    slot: int
    source: bytes
    target: bytes


def plan(weights: Mapping[bytes, float], present: Sequence[bytes]) -> list[Move]:
    """The moves that give each group its share of the slots, in the order of slots.

    weights: by group, >= 0; a group that is not there, or has 0, gives up what it has.
    present: by slot, who has it; b"" for nobody. Raises InvalidArgument: no group has a weight.
    """
    total = sum(weights.values())
    if total <= 0 or min(weights.values()) < 0:
        raise InvalidArgument("some group needs a weight above 0, and none may be below it")
    share = {group: len(present) * weight / total for group, weight in weights.items() if weight}
    fair = _whole(share, len(present))
    state = _State(fair, weights, present)
    homeless = [slot for slot, group in enumerate(present) if group not in share]
    state.place(homeless, [group for group in share if state.has_room(group)])
    crowded = {group for group in share if state.count[group] > ceil(share[group] * (1 + SLACK))}
    needy = [group for group in share if state.count[group] < floor(share[group] * (1 - SLACK))]
    limits = {group: ceil(share[group] * (1 + SLACK)) for group in crowded}
    for takers in (needy, share):  # whoever needs them goes first (P2)
        if any(state.count[group] > limits[group] for group in crowded):
            roomy = [group for group in takers if state.has_room(group)]
            state.place(_slots_of(state.owners, crowded), roomy, limits)
    if needy:
        # As far down as P1 allows: more from few of them leaves longer runs than a little of each.
        givers = {group: floor(share[group] * (1 - SLACK)) for group in share if group not in needy}
        state.place(_slots_of(state.owners, givers), needy, givers)
    return [
        Move(slot, before, after)
        for slot, (before, after) in enumerate(zip(present, state.owners, strict=True))
        if before != after
    ]


def score(run: int, group: bytes, weight: float) -> float:
    """How much a run of slots belongs to a group, rather than to one with a lower score."""
    digest = blake2b(group + run.to_bytes(2, "big"), digest_size=8).digest()
    return -weight / log((int.from_bytes(digest, "big") + 1) / (2**64 + 2))


class _State:
    """Who has what while the plan is made."""

    def __init__(
        self, fair: dict[bytes, int], weights: Mapping[bytes, float], present: Sequence[bytes]
    ) -> None:
        self.owners = list(present)
        self.count = Counter(present)
        self._fair = fair
        self._weights = weights

    def has_room(self, group: bytes) -> bool:
        """Whether it has less than its share."""
        return self.count[group] < self._fair[group]

    def place(
        self, slots: Iterable[int], takers: list[bytes], least: Mapping[bytes, int] | None = None
    ) -> None:
        """Have groups take slots, the highest score first, while they have room.

        least: how many each giver keeps; None: the slots are nobody's.
        """
        runs: dict[int, list[int]] = {}
        for slot in slots:
            runs.setdefault(slot // RUN, []).append(slot)
        wishes = sorted(
            (-score(run, group, self._weights[group]), run, group)
            for run in runs
            for group in takers
        )
        placed: set[int] = set()
        for slot, group in ((slot, group) for _, run, group in wishes for slot in runs[run]):
            if slot in placed or not self.has_room(group):
                continue
            before = self.owners[slot]
            if least is None or self.count[before] > least[before]:
                placed.add(slot)
                self.owners[slot] = group
                self.count[before] -= 1
                self.count[group] += 1


def _whole(share: dict[bytes, float], total: int) -> dict[bytes, int]:
    """The shares as whole numbers that come to `total`: the largest parts are rounded up."""
    fair = {group: floor(part) for group, part in share.items()}
    by_rest = sorted(share, key=lambda group: (fair[group] - share[group], group))
    for group in by_rest[: total - sum(fair.values())]:
        fair[group] += 1
    return fair


def _slots_of(owners: list[bytes], groups: Iterable[bytes]) -> list[int]:
    wanted = set(groups)
    return [slot for slot, group in enumerate(owners) if group in wanted]
