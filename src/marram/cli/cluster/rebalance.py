"""Rebalances a cluster's slots over its shards.

Not here: planning the moves (cluster/sharding/placement.py), and migrating the slots, which the
servers do.

Threading: the main thread.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import chain
from typing import Any, Final

from marram.api.client.url import Target
from marram.cli.cluster.status import (
    ask,
    ask_status,
    definitions_of,
    how_to_define,
    leaders,
    target_at,
)
from marram.cli.progress import Callback
from marram.cluster.sharding.placement import Move, plan
from marram.errors import Error, InvalidArgument
from marram.foundation.coding.slots import SLOTS, Slots
from marram.foundation.env import posix_env

_PATIENCE_S: Final = 10.0  # how long to wait for a stalled migration to resume
_POLL_S: Final = 0.1
_FORCE: Final = "With --force the slots move all the same"


def moves_of(found: dict[str, Any], weights: Mapping[str, float]) -> list[Move]:
    """Plan the moves that give each shard its share. weights: by a prefix of the shard's id.

    Raises InvalidArgument if a prefix does not match exactly one shard, or if a weight is
    negative or all are 0.
    """
    ids = [group["id"] for group in found["groups"]]
    weighted = dict.fromkeys(map(bytes.fromhex, ids), 1.0)
    for start, weight in weights.items():
        named = [group for group in ids if group.startswith(start)]
        if len(named) != 1:
            raise InvalidArgument(f"{len(named)} shards have an id that begins with {start!r}")
        weighted[bytes.fromhex(named[0])] = weight
    present = [b""] * SLOTS
    for group in found["groups"]:
        for first, last in group["slots"]:
            present[first : last + 1] = [bytes.fromhex(group["id"])] * (last - first + 1)
    return plan(weighted, present)


def check_definitions(server: Target, found: dict[str, Any], moves: list[Move]) -> None:
    """Raise InvalidArgument if keys would move to a shard that lacks their users or functions."""
    shards = {bytes.fromhex(group["id"]): group for group in found["groups"]}
    ways = sorted({(move.source, move.target) for move in moves if move.source})
    try:
        defined = {each: definitions_of(server, shards[each]) for each in set(chain(*ways))}
    except Error as error:
        raise InvalidArgument(
            f"the shards' users and functions cannot be compared: {error}. {_FORCE}"
        ) from error
    for source, target in ways:
        names = [
            name for name, text in defined[source].items() if defined[target].get(name) != text
        ]
        if names:
            advice = how_to_define(leaders(shards[target])[0])
            raise InvalidArgument(
                f"shard {target.hex()[:8]} would get keys of shard {source.hex()[:8]}, but differs "
                f"from it in {', '.join(names)}. {advice}. {_FORCE}"
            )


def spread(
    server: Target,
    found: dict[str, Any],
    weights: Mapping[str, float],
    on_progress: Callback | None = None,
) -> None:
    """Ask each shard to take the slots that it lacks, and wait until they have all migrated.

    found: the result of ask_status(server).
    Raises InvalidArgument, ConnectionLost; Error if a migration stalls.
    """
    moves = moves_of(found, weights)
    addresses = {group["id"]: leaders(group) for group in found["groups"]}
    for target, count in Counter(move.target for move in moves).items():
        if not addresses[target.hex()]:
            raise InvalidArgument(f"shard {target.hex()[:8]} has no leader to take {count} slots")
    for target in {move.target for move in moves}:
        wanted = Slots.read(",".join(str(move.slot) for move in moves if move.target == target))
        at = target_at(server, addresses[target.hex()][0])
        ask(at, b"CLUSTER", b"TAKE", str(wanted).encode())
    all_leaders = [at for group in addresses.values() for at in group]
    env = posix_env()
    well_ns = env.monotonic_ns()
    while moves:
        now = ask_status(target_at(server, *all_leaders), compares=False)
        left = sum(len(Slots.read(group.get("arriving", ""))) for group in now["groups"])
        if on_progress is not None:
            on_progress(len(moves) - left, len(moves))
        if not left:
            return
        troubles = [
            group["trouble"] for group in now["groups"] if {"arriving", "trouble"} <= group.keys()
        ]
        if not troubles:
            well_ns = env.monotonic_ns()
        elif env.monotonic_ns() - well_ns > _PATIENCE_S * 1e9:
            raise Error(f"{left} slots do not arrive: {troubles[0]}; see `marram cluster status`")
        env.wait(_POLL_S)
