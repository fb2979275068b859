"""Which share of the model's states real runs have seen.

The model is explored with a few epochs and batches, and real runs have thousands. So states are
compared by their *shape*: every epoch and position is replaced by its rank among those that the
state mentions, and the members are sorted. Whether a read is in flight is left out.

Not here: taking the steps of real runs (replay.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple

from marram.lab.prove.model import LEADER, NO_NODE, Case, Model, World, common, explore

CASE: Final = Case(epochs=2, syncs_at_once=False)
"""The bounds within which the model's states are counted."""


class Coverage(NamedTuple):
    """How many states and shapes the model has, and how many of them were seen."""

    states: int
    states_seen: int
    shapes: int
    shapes_seen: int


def shape_of(world: World) -> str:
    """Return a short hash of a state's shape, which this module's docstring defines."""
    members, told = world.members, len(world.told)
    epochs = [(each.epoch, each.log[-1] >> 2) for each in members]
    sizes = [
        (len(each.log), each.synced, each.known, common(each.log, world.told)) for each in members
    ]
    epoch_ranks = sorted({epoch for pair in epochs for epoch in pair})
    size_ranks = sorted({0, told, *(size for four in sizes for size in four)})
    described = [
        (
            each.role,
            each.voted,
            each.upstream != NO_NODE,
            each.role != LEADER and sum(each.heard),
            *map(epoch_ranks.index, own_epochs),
            *map(size_ranks.index, own_sizes),
        )
        for each, own_epochs, own_sizes in zip(members, epochs, sizes, strict=True)
    ]
    return _name(size_ranks.index(told), *sorted(described))


@lru_cache(maxsize=1 << 16)
def _name(*shape: object) -> str:
    return blake2b(repr(shape).encode(), digest_size=5).hexdigest()


def coverage(seen: Collection[str]) -> Coverage:
    """Explore the model, which takes some seconds, and count the states of these shapes."""
    shapes = [shape_of(world) for world in explore(Model(CASE))[0]]
    found = [shape for shape in shapes if shape in seen]
    return Coverage(len(shapes), len(found), len(set(shapes)), len(set(found)))
