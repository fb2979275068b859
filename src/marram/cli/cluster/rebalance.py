"""Which groups have which share of the keys, and having them take it.

Owns how groups are asked and told; the plan is sharding/placement.py's, the moves are the servers'.
The user, the password and the TLS for one server are those for all of them.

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

_PATIENCE_S: Final = 10.0  # with a server that is silent, and with what keeps slots from arriving
_LOOK_S: Final = 0.1


def ask(target: Target, *words: bytes) -> bytes:
    """One command to one server. Raises InvalidArgument: what it says; ConnectionLost."""
    connection = Connection(target, _PATIENCE_S, leads=False)
    try:
        (reply,) = connection.exchange(encode_command(words), 1)
    finally:
        connection.close()
    if isinstance(reply, ErrorReply):
        raise InvalidArgument(reply.text.removeprefix("ERR "))
    if isinstance(reply, Verbatim):
        return reply.data
    return reply if isinstance(reply, bytes) else b""


def beside(server: Target, *addresses: str) -> Target:
    """Others, each at its HOST:PORT, for the same user and with the same TLS as `server`."""
    first, *others = [(at.host, at.port) for at in map(parse_address, addresses)]
    return replace(server, host=first[0], port=first[1], others=tuple(others))


def ask_status(server: Target) -> dict[str, Any]:
    """All groups, each as its leader tells it, who knows most; without one, as others know it.

    Where `server` names several, the first one that is there is asked. Raises InvalidArgument: it
    is in no group; ConnectionLost.
    """
    found: dict[str, Any] = json.loads(_ask_any(server, b"CLUSTER", b"STATUS"))
    groups = []
    for group in found["groups"]:
        told = group
        for leader in leaders(group):
            try:
                own = json.loads(ask(beside(server, leader), b"CLUSTER", b"STATUS"))
            except ConnectionLost:
                group_id = group["id"][:8]
                found["problems"].append(f"group {group_id}: its leader {leader} is silent")
                continue
            told = own["groups"][0]
            if told["id"] == found["groups"][0]["id"]:
                found["problems"] = own["problems"]
            else:
                found["problems"] += own["problems"]
        groups.append(told)
    served = sum(last - first + 1 for group in groups for first, last in group["slots"])
    if served < SLOTS:
        found["problems"].append(f"{SLOTS - served} slots are served by no group")
    return found | {"groups": groups, "healthy": not found["problems"]}


def _ask_any(server: Target, *words: bytes) -> bytes:
    """ask() the first one that is there. Raises ConnectionLost: nobody is."""
    *others, last = [replace(server, host=host, port=port) for host, port in server.hosts]
    for each in others:
        with suppress(ConnectionLost):
            return ask(each, *words)
    return ask(last, *words)


def leaders(group: dict[str, Any]) -> list[str]:
    """Where the leader of a group answers clients; [] where nobody leads."""
    members = [member for member in group["members"] if member["role"] == "leader"]
    return [read_addresses(member["address"])["resp"] for member in members]


def moves_of(found: dict[str, Any], weights: Mapping[str, float]) -> list[Move]:
    """What has to move for each group to have its share. weights: by the start of a group's id.

    Raises InvalidArgument: no group's id begins so, or nobody is left to take the keys.
    """
    ids = [group["id"] for group in found["groups"]]
    weighted = dict.fromkeys(map(bytes.fromhex, ids), 1.0)
    for start, weight in weights.items():
        named = [group for group in ids if group.startswith(start)]
        if len(named) != 1:
            raise InvalidArgument(f"{len(named)} groups have an id that begins with {start!r}")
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
    tell: Callback | None = None,
) -> None:
    """Have each group take what it lacks of its share, and wait until all has arrived.

    found: as ask_status(server) gives it. Raises InvalidArgument, ConnectionLost; Error: something
    keeps slots from arriving.
    """
    moves = moves_of(found, weights)
    addresses = {group["id"]: leaders(group) for group in found["groups"]}
    for target, count in Counter(move.target for move in moves).items():
        if not addresses[target.hex()]:
            raise InvalidArgument(f"group {target.hex()[:8]} has no leader to take {count} slots")
    for target in {move.target for move in moves}:
        wanted = Slots.read(",".join(str(move.slot) for move in moves if move.target == target))
        at = beside(server, addresses[target.hex()][0])
        ask(at, b"CLUSTER", b"TAKE", str(wanted).encode())
    all_leaders = [at for group in addresses.values() for at in group]
    env = posix_env()
    well_ns = env.monotonic_ns()
    while moves:
        now = ask_status(beside(server, *all_leaders))
        left = sum(len(Slots.read(group.get("arriving", ""))) for group in now["groups"])
        if tell is not None:
            tell(len(moves) - left, len(moves))
        if not left:
            return
        troubles = [
            group["trouble"] for group in now["groups"] if {"arriving", "trouble"} <= group.keys()
        ]
        if not troubles:
            well_ns = env.monotonic_ns()
        elif env.monotonic_ns() - well_ns > _PATIENCE_S * 1e9:
            raise Error(f"{left} slots do not arrive: {troubles[0]}; see `marram cluster status`")
        env.wait(_LOOK_S)
