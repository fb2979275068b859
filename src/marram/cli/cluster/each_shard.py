"""Runs a maintenance call at the leader of each shard, and backs up a whole cluster.

The shards are backed up one after the other. A key whose slot moved in between could be in none of
the backups. So no slot may be moving at the start, and each must have the same owner and version at
the end (rule only-owner-gives-slot).

Not here: the commands, and what they print (cli/upkeep.py, cli/backups.py).
Threading: the main thread.
"""

from __future__ import annotations

from contextlib import closing
from typing import TypeVar

from marram.api.client import calls
from marram.api.client.connection import Connection
from marram.api.client.url import Target
from marram.cli.cluster.status import ask_status, is_led, leaders, map_in, status_of, target_at
from marram.cluster.sharding.slot_map import Claim
from marram.commands.call import Call
from marram.errors import InvalidArgument
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp_client import encode_command

T = TypeVar("T")

_REPLY_S = 10.0
_AGAIN = "repeat it when `marram cluster status` shows no moves"


def at_each_shard(server: Target, call: Call[T]) -> dict[str, T]:
    """Return each shard's answer, by its short id. Raises InvalidArgument, ConnectionLost."""
    return {shard: run_at(leader, call, leads=True) for shard, leader in _leaders(server).items()}


def back_up_shards(server: Target, name: str) -> list[tuple[str, str, Position]]:
    """Have each leader make a backup; return its address, and the backup's name and position.

    The names end with the shards' ids, because the nodes may share one --backup-dir.
    Raises InvalidArgument if slots move; ConnectionLost.
    """
    nodes = _leaders(server)
    before = [_own_claims(leader) for leader in nodes.values()]
    status = ask_status(server, compares=False)
    is_unsettled = any(each["reason"].startswith("slots_") for each in status["details"])
    if is_unsettled or any("arriving" in shard for shard in status["groups"]):
        raise InvalidArgument(f"no backup was made, because slots are moving: {_AGAIN}")
    made = [
        (
            leader.address,
            f"{name}-{shard}",
            run_at(leader, calls.backup(f"{name}-{shard}"), leads=True),
        )
        for shard, leader in nodes.items()
    ]
    if before != [_own_claims(leader) for leader in nodes.values()]:
        raise InvalidArgument(
            f"slots have moved meanwhile, so the backups {name}-* may lack keys: remove them, and "
            f"{_AGAIN}"
        )
    return made


def _leaders(server: Target) -> dict[str, Target]:
    shards = {each["id"][:8]: each for each in ask_status(server, compares=False)["groups"]}
    if silent := [name for name, shard in shards.items() if not is_led(shard)]:
        raise InvalidArgument(
            f"shard {silent[0]} has no leader that answers; see `marram cluster status`"
        )
    return {name: target_at(server, *leaders(shards[name])) for name in sorted(shards)}


def _own_claims(leader: Target) -> tuple[list[list[int]], list[Claim]]:
    """Return a shard's own slots and their versions, without its possibly stale view of others."""
    report = status_of(leader)
    shard, known = report["groups"][0], map_in(report)
    ids = known.ids_of(bytes.fromhex(shard["id"]))
    return shard["slots"], [claim for claim in known.claims if claim.group in ids]


def run_at(node: Target, call: Call[T], *, leads: bool = False) -> T:
    """Make a call at one node. leads: fail unless that is a leader. Raises Error."""
    with connected(node, leads=leads) as connection:
        send(connection, call)
        return receive(connection, call)


def connected(node: Target, *, leads: bool = False) -> closing[Connection]:
    """A connection for send() and receive(). The arguments and errors are those of run_at()."""
    return closing(Connection(node, _REPLY_S, leads=leads))


def send(connection: Connection, call: Call[T]) -> None:
    """Begin a call, without waiting for its replies. Raises ConnectionLost."""
    connection.send(b"".join(map(encode_command, call.commands)))


def receive(connection: Connection, call: Call[T]) -> T:
    """Return the result of the call that send() has begun. Raises Error."""
    replies = connection.exchange(b"", len(call.commands), call.extra_s)
    if refusals := [reply.text for reply in replies if isinstance(reply, ErrorReply)]:
        raise InvalidArgument(f"{connection.address}: {refusals[0].removeprefix('ERR ')}")
    return call.read(replies)
