"""Asks a cluster for its status, and sends its nodes single commands.

The user, password and TLS settings that were given for one node are used for all of them. A node of
the last release sends its problems only as sentences, and does not say which nodes follow it.

Not here: finding the problems (server/replication/problems.py), and printing them (command.py).
Threading: the main thread.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from marram.api.client.connection import Connection
from marram.api.client.url import Target, parse_address
from marram.errors import ConnectionLost, Error, InvalidArgument
from marram.foundation.coding.slots import SLOTS
from marram.foundation.protocol.replies import ErrorReply, Verbatim
from marram.foundation.protocol.resp_client import encode_command
from marram.server.replication.address import read_addresses

_REPLY_S: Final = 10.0
_ONLY_SEEN_BY_ONE: Final = ("wrong_password", "tls_refused")
"""The problems with other nodes that a follower may have, and its leader not."""

Json = dict[str, Any]


def ask(target: Target, *args: bytes) -> bytes:
    """Send one command to one server. Raises InvalidArgument for an error reply; ConnectionLost."""
    connection = Connection(target, _REPLY_S, leads=False)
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
    """A Target for other nodes, given as HOST:PORT, with the login and TLS of `server`.

    Raises InvalidArgument if there are none.
    """
    if not addresses:
        raise InvalidArgument("the nodes have no RESP port")
    first, *others = [(at.host, at.port) for at in map(parse_address, addresses)]
    return replace(server, host=first[0], port=first[1], others=tuple(others))


def addresses(nodes: Iterable[Json]) -> list[str]:
    """The RESP addresses of those nodes that have one."""
    return [at for node in nodes if (at := read_addresses(node["address"]).get("resp"))]


def leaders(shard: Json) -> list[str]:
    """The RESP address of a shard's leader, as a list; [] if it has no leader."""
    return addresses(node for node in shard["members"] if node["role"] == "leader")


def ask_status(server: Target) -> Json:
    """Return CLUSTER STATUS of the whole cluster, with the oldest problem first.

    Each shard is described by its leader, which knows most; or else by another of its nodes. If
    `server` names several hosts, the first reachable one is asked. Raises InvalidArgument if it is
    not in a cluster; ConnectionLost.
    """
    first = _ask_any(server)
    shards, problems = [], []
    for number, shard in enumerate(first["groups"]):
        try:
            report = _ask_any(target_at(server, *addresses(shard["members"]))) if number else first
        except Error as error:
            text = f"no node of shard {shard['id'][:8]} can be asked: {error}"
            advice = "Start its nodes, or check the network and the shard's password"
            problems.append(problem("shard_down", text, advice))
            shards.append(shard)
            continue
        entry, found = _by_leader(server, report)
        shards.append(entry)
        problems += found
    served = sum(last - start + 1 for shard in shards for start, last in shard["slots"])
    if served < SLOTS and first["groups"][0]["members"]:
        advice = "If no slots are being moved, `marram cluster rebalance` assigns them"
        problems.append(
            problem("slots_unserved", f"no shard serves {SLOTS - served} slots", advice)
        )
    problems.sort(key=lambda each: (not each["since_ms"], each["since_ms"]))
    sentences = [". ".join(filter(None, (each["text"], each["advice"]))) for each in problems]
    return first | {
        "healthy": not problems,
        "problems": sentences,
        "details": problems,
        "groups": shards,
    }


def problem(reason: str, text: str, advice: str) -> Json:
    """An entry of `details` for a problem that no node has reported; its age is unknown."""
    return {"reason": reason, "text": text, "advice": advice, "node": "", "since_ms": 0}


def _ask_any(server: Target) -> Json:
    """The status of the first reachable host of `server`. Raises ConnectionLost if none is."""
    *others, last = [replace(server, host=host, port=port) for host, port in server.hosts]
    for each in others:
        with suppress(ConnectionLost):
            return _status_of(each)
    return _status_of(last)


def _status_of(node: Target) -> Json:
    found: Json = json.loads(ask(node, b"CLUSTER", b"STATUS"))
    found.setdefault("details", [problem("shard", text, "") for text in found["problems"]])
    return found


def _by_leader(server: Target, report: Json) -> tuple[Json, list[Json]]:
    """The entry and the problems of the shard whose node sent `report`, completed by its leader."""
    shard, own = report["groups"][0], report.get("node")
    if shard["leader"] == own or not leaders(shard):
        return shard, report["details"]
    (address,) = leaders(shard)
    try:
        leading = _status_of(target_at(server, address))
    except Error as error:
        text = f"the leader of shard {shard['id'][:8]} at {address} cannot be asked: {error}"
        advice = "If no other node takes over, check the network and the password"
        return shard, [*report["details"], problem("leader_silent", text, advice)]
    # A node knows best why it has a problem, so its own account replaces the leader's.
    mine = [
        each
        for each in report["details"]
        if each["node"] == own or each["reason"] in _ONLY_SEEN_BY_ONE
    ]
    named = {each["node"] for each in mine}
    return leading["groups"][0], mine + [e for e in leading["details"] if e["node"] not in named]
