"""PooledDB: the handle on marram's servers for threads, over a pool of connections.

It runs the coroutines of an AsyncServerDB on the calling thread (blocking.py). The calls on single
keys take a faster path, without coroutines (key_calls.py).

Every client of a shared directory's owner loads this module. So neither it nor its imports may load
asyncio, ssl or urllib, which would add a fifth to such a client's start-up time.

Not here: connect(), and pickling (sync.py).
Threading: any thread.
"""

from __future__ import annotations

from functools import partial
from typing import Self, TypeVar

from marram.api.client.aio_server import AsyncServerDB
from marram.api.client.blocking import BlockingDB, _BlockingSource
from marram.api.client.calls import Call
from marram.api.client.key_calls import KeyCalls
from marram.api.client.leader import LOST_OR_REFUSED
from marram.api.client.refresh import refresh_if_due
from marram.api.client.router import Router
from marram.api.client.run_sync import block_on
from marram.api.client.step_calls import is_step
from marram.api.client.target import Target
from marram.api.client.thread_transport import ThreadTransport
from marram.api.client.watch import AsyncRemoteSource
from marram.api.handles.watch import Watch
from marram.foundation.coding.position import Position

T = TypeVar("T")


class PooledDB(KeyCalls, BlockingDB):
    """A handle on one of the sixteen keyspaces of a server or cluster."""

    __slots__ = ("_home",)
    _db: AsyncServerDB
    _home: ThreadTransport
    _may_read_replicas = True

    def __init__(self, db: AsyncServerDB, max_connections: int) -> None:
        super().__init__(db, max_connections)
        assert isinstance(db._home, ThreadTransport)
        self._home = db._home

    @classmethod
    def at(cls, target: Target, timeout_s: float | None, max_connections: int) -> Self:
        """Return a handle that connects on first use."""
        router = Router(target, timeout_s, partial(ThreadTransport, size=max_connections))
        return cls(AsyncServerDB(router, target.keyspace), max_connections)

    def _initial_copy(self, prefix: bytes, *, copies_all: bool = False) -> Watch:
        """Iterate over a snapshot of each shard. Only the last event has a position.

        copies_all: see Feeds.
        """
        router = self._db._router
        source = AsyncRemoteSource(
            router, self._home, prefix, None, copies=True, follows=False, copies_all=copies_all
        )
        return Watch(_BlockingSource(source), 0)

    def _send(self, call: Call[T]) -> T:
        home = self._home
        if home.shards.slots is not None or not call.commands:
            return block_on(self._db._send(call))
        if call.writes:
            home.shards.fallback.has_written = True
        if home.shards.refresh_at_ns and not is_step(call):
            refresh_if_due(home.shards)
        tried = home.route.target
        try:
            # HOT: this does what Router.run() does, without creating its coroutines.
            return home.run_blocking(call)
        except LOST_OR_REFUSED as error:
            return block_on(self._db._router.retry(call, home, error, tried))

    def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        if at_least is None:
            return self._send(call)
        return block_on(self._db._send_read(call, at_least))
