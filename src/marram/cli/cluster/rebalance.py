"""Queries a cluster's status, and rebalances its slots over the shards.

The user, password and TLS settings that were given for one server are used for all of them.

Not here: planning the moves (cluster/sharding/placement.py), and migrating the slots, which the
servers do.

Threading: the main thread.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from marram.api.client.connection import Connection
from marram.api.client.url import Target, parse_address
from marram.cli.progress import Callback
from marram.cluster.sharding.placement import Move, plan
from marram.errors import ConnectionLost, Error, InvalidArgument
from marram.foundation.coding.slots import SLOTS, Slots
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import ErrorReply, Verbatim
from marram.foundation.protocol.resp_client import encode_command
from marram.server.cluster.address import read_addresses

_PATIENCE_S: Final = 10.0  # how long to wait for a reply, and for a stalled migration to resume
_POLL_S: Final = 0.1


def ask(target: Target, *args: bytes) -> bytes:
    """Send one command to one server. Raises InvalidArgument for an error reply; ConnectionLost."""
    connection = Connection(target, _PATIENCE_S, leads=False)
    try:
        (reply,) = connection.exchange(encode_command(args), 1)
    finally:
        connection.close()
    if isinstance(reply, ErrorReply):
        raise InvalidArgument(reply.text.removeprefix("ERR "))
    if isinstance(reply, Verbatim):
        return reply.data
    return reply if isinstance(reply, bytes) else b""


def target_at(server: Target, *addresses: str) -> Target:
    """A Target for other nodes, given as HOST:PORT, with the login and TLS of `server`."""
    first, *others = [(at.host, at.port) for at in map(parse_address, addresses)]
    return replace(server, host=first[0], port=first[1], others=tuple(others))


def ask_status(server: Target) -> dict[str, Any]:
    """Return CLUSTER STATUS, with each shard's entry taken from its leader, which knows most.

    A shard without a reachable leader keeps the entry that `server` gave. If `server` names several
    hosts, the first reachable one is asked. Raises InvalidArgument if it is not in a cluster;
    ConnectionLost.
    """
    found: dict[str, Any] = json.loads(_ask_any(server, b"CLUSTER", b"STATUS"))
    groups = []
    for group in found["groups"]:
        entry = group
        for leader in leaders(group):
            try:
                own = json.loads(ask(target_at(server, leader), b"CLUSTER", b"STATUS"))
            except ConnectionLost:
                group_id = group["id"][:8]
                found["problems"].append(f"group {group_id}: its leader {leader} is silent")
                continue
            entry = own["groups"][0]
            if entry["id"] == found["groups"][0]["id"]:
                found["problems"] = own["problems"]
            else:
                found["problems"] += own["problems"]
        groups.append(entry)
    served = sum(last - first + 1 for group in groups for first, last in group["slots"])
    if served < SLOTS:
        found["problems"].append(f"{SLOTS - served} slots are served by no group")
    return found | {"groups": groups, "healthy": not found["problems"]}


def _ask_any(server: Target, *args: bytes) -> bytes:
    """ask() the first reachable host of `server`. Raises ConnectionLost if there is none."""
    *others, last = [replace(server, host=host, port=port) for host, port in server.hosts]
    for each in others:
        with suppress(ConnectionLost):
            return ask(each, *args)
    return ask(last, *args)


def leaders(group: dict[str, Any]) -> list[str]:
    """The RESP address of a shard's leader, as a list; [] if it has no leader."""
    members = [member for member in group["members"] if member["role"] == "leader"]
    return [read_addresses(member["address"])["resp"] for member in members]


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
        now = ask_status(target_at(server, *all_leaders))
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
