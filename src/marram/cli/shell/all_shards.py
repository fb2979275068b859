"""Shell commands that cover all keys of a cluster: sent to every shard, with the replies merged.

A merged reply has each key exactly once, even while slots migrate (api/client/shards.py ensures
that). The exception is Redis's SCAN, which visits one shard after another, as Redis Cluster clients
do.

Not here: the connections (api/client/router.py), and which shard owns which keys.

Threading: the shell's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from marram.api.client.calls import Call
from marram.api.client.leader import LOST
from marram.api.client.refusals import refusal
from marram.api.client.router import Router
from marram.api.client.run_sync import block_on
from marram.api.client.thread_transport import ThreadTransport
from marram.api.client.url import Target
from marram.foundation.protocol.replies import ErrorReply, Reply


class AllShards:
    """Connections to all shards."""

    def __init__(self, target: Target, timeout_s: float) -> None:
        """target: any node of the cluster."""
        self._router = Router(target, timeout_s, partial(ThreadTransport, size=1))
        self._home = self._router.transport(self._router.shards.home, target.keyspace)

    def run(self, args: Sequence[bytes]) -> Reply:
        """Run one of COMMANDS. Raises ConnectionLost; Unsupported for a keyspace other than 0."""
        name = args[0].upper()
        if name == b"SCAN" and len(args) > 1 and args[1].isdigit():
            return self._scan(args)
        replies = block_on(self._router.everywhere(_call(args), self._home))
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        return errors[0] if errors else COMMANDS[name](args, replies)

    def close(self) -> None:
        """Close the connections; idempotent."""
        self._router.close()

    def _scan(self, args: Sequence[bytes]) -> Reply:
        """Run SCAN on one shard.

        The user's cursor is: the shard's own cursor * the number of shards + the shard's index.
        """
        block_on(
            self._router.everywhere(_call([b"PING"]), self._home)
        )  # refreshes the list of shards
        routes = self._router.shards.routes
        cursor, index = divmod(int(args[1]), len(routes))
        transport = self._router.transport(routes[index], self._home.keyspace)
        reply = block_on(transport.run(_call([args[0], b"%d" % cursor, *args[2:]])))
        if not isinstance(reply, list):
            return reply
        onward = int(reply[0]) * len(routes) + index
        if onward == index:
            onward = (index + 1) % len(routes)
        return [b"%d" % onward, reply[1]]


def _call(args: Sequence[bytes]) -> Call[Reply]:
    """A Call that returns the raw reply, also an ErrorReply.

    An error that a retry on another node can cure is raised instead, so that the router retries.
    """

    def read(replies: list[Reply]) -> Reply:
        (reply,) = replies
        error = refusal(reply) if isinstance(reply, ErrorReply) else None
        if isinstance(error, LOST):
            raise error
        return reply

    return Call([args], read, extra_s=inf)


def _sorted(args: Sequence[bytes], replies: list[Any]) -> Reply:
    return sorted(key for reply in replies for key in reply)


def _merged(args: Sequence[bytes], replies: list[Any]) -> Reply:
    """Merge SCANRANGE pages, up to the first key at which a shard's page ends.

    Beyond that key the shard may have more rows, so the next page continues from there.
    """
    options = [word.upper() for word in args[3:]]
    reverse, step = b"REV" in options, 1 if b"KEYS" in options else 2
    limit = int(options[options.index(b"LIMIT") + 1]) if b"LIMIT" in options else None
    parts = [
        [tuple(reply[at : at + step]) for at in range(0, len(reply), step)]
        for reply in replies
        if reply
    ]
    rows = sorted((row for part in parts for row in part), reverse=reverse)
    if rows:
        ends = [part[-1] for part in parts]
        end = max(ends) if reverse else min(ends)
        rows = rows[: rows.index(end) + 1][:limit]
    return [word for row in rows for word in row]


COMMANDS: Final[dict[bytes, Callable[[Sequence[bytes], list[Any]], Reply]]] = {
    b"DBSIZE": lambda args, replies: sum(replies),
    b"FLUSHALL": lambda args, replies: replies[0],
    b"FLUSHDB": lambda args, replies: replies[0],
    b"KEYS": _sorted,
    b"SCAN": lambda args, replies: replies[0],
    b"SCANRANGE": _merged,
}
"""The commands that cover all keys, each with the function that merges the shards' replies."""
