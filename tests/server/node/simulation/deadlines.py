"""Keys that expire and are renewed, and the check that nodes at one position and time are equal.

Nodes may differ in the expired rows that they have dropped. So two nodes are compared as of the
earlier of their clocks: neither may have dropped a row that the other one still shows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from tests.server.node.simulation.hosts import Server

if TYPE_CHECKING:
    from random import Random

    from tests.server.node.simulation.shard import Shard

_EVERY_MS = 500
_KEYS = 12


def renewal(rng: Random) -> list[tuple[str, ...]]:
    """Return commands that give a key a deadline, or that are logged without its old value."""
    string, items = (f"{{k}}{kind}{rng.randrange(_KEYS)}" for kind in ("string", "list"))
    key, ttl_ms = rng.choice((string, items)), str(rng.choice((200, 1000, 3000, 60_000)))
    return rng.choice(
        (
            [("SET", string, rng.randbytes(100).hex(), "PX", ttl_ms)],
            [("RPUSH", items, rng.randbytes(20).hex()), ("PEXPIRE", items, ttl_ms)],
            [("PEXPIRE", key, ttl_ms)],
            [("PERSIST", key)],
            [("APPEND", string, "more")],
        )
    )


def rows_of(server: Server, time_ms: int = 0) -> list[Any]:
    """Return a node's rows, but for those that have expired at this time."""
    store = server.store
    pin = store.snapshot()
    try:
        return _alive([row for rows in store.rows(pin, 0) for row in rows], time_ms)
    finally:
        store.release(pin)


def _alive(rows: list[Any], time_ms: int) -> list[Any]:
    return [row for row in rows if not 0 < row[3] <= time_ms]


class Comparison:
    """Looks at all nodes now and then, and compares each with the first one that was there."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._seen: dict[tuple[int, int], tuple[Server, int, list[Any]]] = {}  # by position
        shard.time.later(_EVERY_MS, self._look)

    def _look(self) -> None:
        self._shard.time.later(_EVERY_MS, self._look)
        for host in self._shard.hosts.values():
            if host.server and host.server.store.last and host.server.store.failure is None:
                host.advance_clocks()
                self._compare(host.server)

    def _compare(self, server: Server) -> None:
        store = server.store
        position, now_ms, rows = store.position_at(store.last), store.now_ms(), rows_of(server)
        other, other_ms, theirs = self._seen.setdefault(position, (server, now_ms, rows))
        time_ms = min(now_ms, other_ms)
        differing = set(_alive(rows, time_ms)) ^ set(_alive(theirs, time_ms))
        assert not differing, (
            f"time-is-in-the-log: {server} and {other} differ at {position} and {time_ms} in "
            f"{sorted({row[1] for row in differing})}"
        )
        self._shard.rules.counts["compared after a drop"] += len(rows) != len(theirs)
