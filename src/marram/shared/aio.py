"""AsyncSharedDB: what marram.open_async(directory, shared=True) returns; SharedDB for asyncio.

This module creates the two underlying handles on which calls run: an embedded AsyncDB, and a client
of the background owner. Opening, reopening and closing the store run on a worker thread.

Not here: choosing between them (aio_forwarding.py), and where the store is (sharing.py).
Threading: on the loop that opened it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NoReturn, Self

from marram.api.aio_handle import AsyncHandle
from marram.api.client.aio import async_handle
from marram.api.client.aio_server import AsyncServerDB
from marram.api.client.target import Target
from marram.api.embedded.aio_db import AsyncDB, on_loop
from marram.api.embedded.db import DB
from marram.api.embedded.worker import Worker, run_in_thread
from marram.api.handles.acks import Acks
from marram.api.handles.aio_watch import AsyncSource
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.api.handles.watch import OnQuiet, ignore_quiet
from marram.commands.steps import Argument, Result, Step
from marram.errors import Closed, Error
from marram.foundation.arguments import Columns, Duration
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.resource import Resource
from marram.shared.aio_forwarding import AsyncForwarding
from marram.shared.following import After, FollowingSource
from marram.shared.handle import SharedDB
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store


class _Sides:
    """The embedded handle and the client that all keyspaces of one open_async() derive from."""

    def __init__(self, sharing: Sharing) -> None:
        self.sharing = sharing
        self.local: AsyncDB | None = None
        self.worker: Worker | None = None  # syncs the log for `local`
        self.remote: AsyncServerDB | None = None
        self.blocking = SharedDB(sharing)

    def embedded(self, store: Store) -> AsyncDB:
        if self.local is None or self.local.blocking.store is not store:
            if self.worker is not None:
                self.worker.stop()
            self.worker = Worker(store.env, "marram-commit")
            self.local = on_loop(DB(store, resource=self.sharing), self.worker)
        return self.local

    def client(self) -> AsyncServerDB:
        if self.remote is None:
            self.remote = async_handle(Target(self.sharing.name, connector=self.sharing), None)
            self.sharing.on_close(self.remote._resource, Resource.shut)
        return self.remote


class AsyncSharedDB(AsyncForwarding):
    """A handle on one of the sixteen keyspaces of a shared directory, for asyncio."""

    __slots__ = ("_client", "_local", "_number", "_sharing", "_sides")

    def __init__(self, sharing: Sharing, keyspace: int = 0, sides: _Sides | None = None) -> None:
        """Use marram.open_async()."""
        self._sharing = sharing
        self._number = keyspace
        self._sides = sides or _Sides(sharing)
        self._local: AsyncDB | None = None
        self._client: AsyncServerDB | None = None

    @property
    def blocking(self) -> SharedDB:
        """A handle on the same keyspace, for threads."""
        return self._sides.blocking.keyspace(self._number)

    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        if OPEN:
            note_read(self, key)
        return await self._forward(lambda db: db.get(key, default, at_least=at_least))

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        check_write(self)
        await self._forward(lambda db: db.put(key, value, ttl, keep_ttl=keep_ttl, acks=acks), acks)

    async def contains(self, key: bytes) -> bool:
        if OPEN:
            note_read(self, key)
        return await self._forward(lambda db: db.contains(key))

    def cached(self, key: bytes) -> bytes | None:
        return None if self._sharing.is_alone else self._remote().cached(key)

    async def stats(self) -> dict[str, Any]:
        if self._sharing.plan is None:
            return await super().stats()
        return await run_in_thread(posix_env(), "marram-aside", self._sides.blocking.stats)

    async def close(self) -> None:
        sides = self._sides
        try:
            await super().close()
        finally:
            if sides.worker is not None:
                await sides.worker.end()
            if sides.remote is not None:
                # The client has already been shut down. This call waits until its sockets are
                # closed.
                await sides.remote.close()

    def __reduce__(self) -> NoReturn:
        raise Error("an asynchronous handle belongs to its event loop; pass the path and open it")

    # -- primitives --------------------------------------------------------------------------------

    def _in_keyspace(self, number: int) -> Self:
        return type(self)(self._sharing, number, self._sides)

    async def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None:
        await self._forward(lambda db: db._put_many(pairs, ttl_ms, acks), acks)

    async def _step(
        self, step: Step, root: bytes, args: Sequence[Argument], now_ms: int, wait_ms: int
    ) -> Result | None:
        return await self._forward(lambda db: db._step(step, root, args, now_ms, wait_ms))

    def _watch_source(self, prefix: bytes, after: After, *, copies: bool) -> _Source:
        def open_source(after: After) -> tuple[AsyncSource, Store | None]:
            while True:
                store = self._sharing.store()
                db: AsyncHandle = self._remote() if store is None else self._embedded(store)
                try:
                    return db._watch_source(prefix, after, copies=copies), store
                except Closed as error:
                    self._sharing.check_moved(error, store)

        return _Source(self._sharing, open_source, after)

    # -- the two sides -----------------------------------------------------------------------------

    def _embedded(self, store: Store) -> AsyncDB:
        if self._local is None or self._local._store is not store:
            self._local = self._sides.embedded(store).keyspace(self._number)
        return self._local

    def _remote(self) -> AsyncServerDB:
        self._local = None
        if self._client is None:
            self._client = self._sides.client().keyspace(self._number)
        return self._client

    async def _call_owner(self) -> None:
        await run_in_thread(posix_env(), "marram-aside", self._sharing.call_owner)


class _Source(FollowingSource[AsyncSource]):
    """See AsyncSource in handles/aio_watch.py."""

    __slots__ = ()

    async def begin(self) -> None:
        while self._is_open:
            try:
                await self._source.begin()
                self._move_hold()
                return
            except Closed as error:
                self._follow(error)

    async def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        while self._is_open:
            try:
                self._sharing.store()
                self._move_hold()
                events = await self._source.more(wait_s, lambda: self._passed(on_quiet))
                if not events:
                    self._check_not_woken()
                return events
            except Closed as error:
                self._follow(error)
        return []
