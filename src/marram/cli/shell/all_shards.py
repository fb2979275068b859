"""The shell's commands about all keys, where several groups share them.

Owns which commands these are, and how each group's reply becomes one; not the connections
(api/client/router.py), nor which group has which keys.

E1  no key is missing from an answer, nor there twice, while slots move (api/client/shards.py G2).
    Redis's SCAN alone goes from group to group, as clients of Redis Cluster do it.

Threading: the shell's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from marram.api.client.calls import Call
from marram.api.client.pool import Pool
from marram.api.client.refusals import refusal
from marram.api.client.route import LOST
from marram.api.client.router import Links
from marram.api.client.url import Target
from marram.api.client.waiting import now
from marram.foundation.protocol.replies import ErrorReply, Reply


class Everywhere:
    """Connections to all groups."""

    def __init__(self, target: Target, timeout_s: float) -> None:
        """target: a member of any of them."""
        self._links = Links(target, timeout_s, partial(Pool, size=1))
        self._home = self._links.link(self._links.groups.home, target.keyspace)

    def run(self, args: Sequence[bytes]) -> Reply:
        """One of COMMANDS. Raises ConnectionLost; Unsupported: groups share keyspace 0 alone."""
        name = args[0].upper()
        if name == b"SCAN" and len(args) > 1 and args[1].isdigit():
            return self._scan(args)
        replies = now(self._links.everywhere(_call(args), self._home))
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        return errors[0] if errors else COMMANDS[name](args, replies)

    def close(self) -> None:
        """Close the connections; idempotent."""
        now(self._links.close())

    def _scan(self, args: Sequence[bytes]) -> Reply:
        """SCAN at one group. A cursor is that group's, times how many there are, plus its place
        among them.
        """
        now(self._links.everywhere(_call([b"PING"]), self._home))  # who is there now
        routes = self._links.groups.routes
        cursor, place = divmod(int(args[1]), len(routes))
        link = self._links.link(routes[place], self._home.keyspace)
        reply = now(link.run(_call([args[0], b"%d" % cursor, *args[2:]])))
        if not isinstance(reply, list):
            return reply
        onward = int(reply[0]) * len(routes) + place
        if onward == place:
            onward = (place + 1) % len(routes)
        return [b"%d" % onward, reply[1]]


def _call(args: Sequence[bytes]) -> Call[Reply]:
    """A command as it is. Its reply is an ErrorReply where nobody else would answer better."""

    def read(replies: list[Any]) -> Reply:
        (reply,) = replies
        error = refusal(reply) if isinstance(reply, ErrorReply) else None
        if isinstance(error, LOST):
            raise error
        return reply  # type: ignore[no-any-return]

    return Call([args], read, patient=True)


def _sorted(args: Sequence[bytes], replies: list[Any]) -> Reply:
    return sorted(key for reply in replies for key in reply)


def _merged(args: Sequence[bytes], replies: list[Any]) -> Reply:
    """SCANRANGE: as far as each group has told all it has; the next page goes on from there."""
    options = [word.upper() for word in args[3:]]
    reverse, step = b"REV" in options, 1 if b"KEYS" in options else 2
    limit = int(options[options.index(b"LIMIT") + 1]) if b"LIMIT" in options else None
    parts = [[tuple(reply[at : at + step]) for at in range(0, len(reply), step)]
             for reply in replies if reply]  # fmt: skip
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
"""What is about all keys, and what the replies of all groups come to."""
