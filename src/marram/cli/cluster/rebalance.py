"""Rebalances a cluster's slots over its shards.

Not here: planning the moves (cluster/sharding/placement.py), and migrating the slots, which the
servers do.

Threading: the main thread.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final

from marram.api.client.url import Target
from marram.cli.cluster.status import (
    Json,
    ask,
    ask_status,
    count_voters,
    definitions_of,
    how_to_define,
    is_led,
    leaders,
    slots_of,
    status_of,
    target_at,
)
from marram.cli.progress import Callback
from marram.cluster.sharding.placement import Move, plan
from marram.errors import Error, InvalidArgument
from marram.foundation.coding.slots import NO_SLOTS, SLOTS, Slots
from marram.foundation.env import posix_env

_PATIENCE_S: Final = 10.0  # how long to wait for a stalled migration to resume
_POLL_S: Final = 0.1
_LOSSES: Final = (
    "With several shards, programs have only keyspace 0, and need a client for Redis Cluster or\n"
    "marram's own. The keys of one command, script or transaction need a common {tag}."
)
_NEW_MODE: Final = (
    "The first move changes the cluster mode from disabled to compatible. Programs that detect\n"
    "Redis Cluster then behave differently, and JuiceFS no longer finds its volume."
)
_FORCE: Final = "With --force the slots move all the same"


def moves_of(found: Json, weights: Mapping[str, float]) -> list[Move]:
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


def status_at_rest(server: Target, found: Json, on_progress: Callback | None) -> Json:
    """Wait for the moves that `found` shows in flight, and return the status after them.

    A plan starts from the slots' owners, which those moves would still change. Raises as spread().
    """
    targets = {shard["id"]: NO_SLOTS for shard in found["groups"] if "arriving" in shard}
    _await_arrivals(server, found, targets, sum(map(_count_arriving, found["groups"])), on_progress)
    return ask_status(server, compares=False)


def warnings_for(found: Json, moves: list[Move]) -> Iterator[str]:
    """Yield warnings about the features that sharding takes away, and keys that block a move."""
    if moves and sum(bool(shard["slots"]) for shard in found["groups"]) == 1:
        yield _LOSSES
    if moves and any(shard.get("mode") == "disabled" for shard in found["groups"]):
        yield _NEW_MODE
    targets = {move.target.hex() for move in moves}
    for shard in found["groups"]:
        if shard["id"] in targets and count_voters(shard) == 1:
            yield f"Shard {shard['id'][:8]} has only one voter, so its keys depend on one disk."
    yield from _keyspaces_in_use(found, moves)


def check_movable(found: Json, moves: list[Move]) -> None:
    """Raise InvalidArgument unless the shards of each move answer, and use only keyspace 0."""
    if in_use := next(_keyspaces_in_use(found, moves), ""):
        raise InvalidArgument(f"no slots were moved. {in_use}")
    ids = {each.hex() for move in moves for each in (move.source, move.target)}
    troubles = [_no_leader(s) for s in found["groups"] if s["id"] in ids and not is_led(s)]
    if unserved := sum(not move.source for move in moves):
        troubles.append(f"no shard serves {unserved} slots")
    if troubles:
        raise InvalidArgument(f"no slots were moved: {troubles[0]}; see `marram cluster status`")


def cancel_moves(server: Target, found: Json) -> list[str]:
    """Cancel the slot imports of all shards with a leader. Then raises Error if one has none.

    Returns a sentence for each shard whose import goes on.
    """
    left = [why for shard in filter(is_led, found["groups"]) if (why := _cancel(server, shard))]
    for shard in found["groups"]:
        if not is_led(shard):
            raise Error(
                f"{_no_leader(shard)}, so the moves to that shard are not cancelled: repeat this "
                "command when it has a leader"
            )
    return left


def _cancel(server: Target, shard: Json) -> str:
    """Cancel one shard's imports. Return "", or why some slots still arrive."""
    leader = target_at(server, *leaders(shard))
    ask(leader, b"CLUSTER", b"TAKE", b"NOTHING")
    if not (count := _count_arriving(status_of(leader)["groups"][0])):
        return ""
    return (
        f"Shard {shard['id'][:8]} still gets {count} slots, because their source may have handed "
        "them over already. If they do not arrive, see `marram cluster status`"
    )


def check_definitions(server: Target, found: Json, moves: list[Move]) -> None:
    """Raise InvalidArgument if keys would move to a shard that lacks their users or functions."""
    shards = {bytes.fromhex(group["id"]): group for group in found["groups"]}
    ways = sorted({(move.source, move.target) for move in moves})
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
    found: Json,
    weights: Mapping[str, float],
    on_progress: Callback | None = None,
) -> None:
    """Ask each shard to take the slots that it lacks, and wait until they have all migrated.

    found: the result of ask_status(server).
    Raises InvalidArgument, ConnectionLost; Error if a migration stalls or is cancelled.
    """
    moves = moves_of(found, weights)
    addresses = {group["id"]: leaders(group) for group in found["groups"]}
    check_movable(found, moves)
    targets = {}
    for target in {move.target for move in moves}:
        wanted = Slots.read(",".join(str(move.slot) for move in moves if move.target == target))
        at = target_at(server, addresses[target.hex()][0])
        ask(at, b"CLUSTER", b"TAKE", str(wanted).encode())
        targets[target.hex()] = wanted
    _await_arrivals(server, found, targets, len(moves), on_progress)


def _await_arrivals(
    server: Target, found: Json, targets: dict[str, Slots], total: int, on_progress: Callback | None
) -> None:
    """Wait until the target shards have imported their slots.

    Raises Error if an import stalls or is cancelled.

    targets: by shard id, the slots that the shard must own at the end.
    total: how many slots are being imported.
    """
    all_leaders = [at for shard in found["groups"] for at in leaders(shard)]
    env = posix_env()
    well_ns = env.monotonic_ns()
    while targets:
        now = ask_status(target_at(server, *all_leaders), compares=False)
        shards = [shard for shard in now["groups"] if shard["id"] in targets]
        left = sum(map(_count_arriving, shards))
        troubles = [_no_leader(shard) for shard in shards if not is_led(shard)]
        # A node's view may lag, so missing slots are an error only after _PATIENCE_S, too.
        troubles += _abandoned(shards, targets)
        if on_progress is not None and not troubles:
            on_progress(total - left, total)
        # A shard's own report comes first, because it may explain why the shard loses its leader.
        troubles[:0] = [it["trouble"] for it in shards if {"arriving", "trouble"} <= it.keys()]
        if not left and not troubles:
            return
        if not troubles:
            well_ns = env.monotonic_ns()
        elif env.monotonic_ns() - well_ns > _PATIENCE_S * 1e9:
            raise Error(f"the slots do not arrive: {troubles[0]}; see `marram cluster status`")
        env.wait(_POLL_S)


def _abandoned(shards: list[Json], targets: dict[str, Slots]) -> Iterator[str]:
    """Why planned slots are neither at their target nor on their way."""
    listed = {shard["id"]: shard for shard in shards}
    for target, planned in targets.items():
        shard = listed.get(target)
        if shard is None:
            if planned:
                yield f"shard {target[:8]} was replaced or removed meanwhile"
        elif "arriving" not in shard and (missing := planned - slots_of(shard)):
            yield (
                f"shard {target[:8]} lacks {len(missing)} of them, and their move was cancelled "
                "or undone"
            )


def _keyspaces_in_use(found: Json, moves: list[Move]) -> Iterator[str]:
    sources = {move.source.hex() for move in moves}
    for shard in found["groups"]:
        if shard["id"] in sources and "keyspaces" in shard:
            yield (
                f"Shard {shard['id'][:8]} has keys outside keyspace 0, in "
                f"{', '.join(map(str, shard['keyspaces']))}: first MOVE them to keyspace 0, or "
                "delete them with FLUSHDB"
            )


def _count_arriving(shard: Json) -> int:
    return len(Slots.read(shard.get("arriving", "")))


def _no_leader(shard: Json) -> str:
    return f"shard {shard['id'][:8]} has no leader that answers"
