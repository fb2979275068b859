"""AsyncSharedDB: what marram.open_async(directory, shared=True) returns; SharedDB for asyncio.

Every call runs on an AsyncDB while this process has the store, and on an AsyncRemoteDB while a
background owner has it; handle.py says how. Opening the store, also when it comes back, and closing
it run on a thread.

Not here: where the store is (sharing.py).
Threading: on the loop that opened it.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import nullcontext, suppress
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from marram.api.embedded.aio import AsyncDB, on_loop
from marram.api.embedded.worker import Worker
from marram.api.handles.aio_elements import AsyncElements
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Chunks, Opening, Pair, ScanArguments
from marram.api.handles.element_methods import AsyncRun
from marram.api.handles.hiding import add_former_names
from marram.api.recipes import leases
from marram.api.recipes.methods import AsyncRecipes
from marram.commands.call import Call
from marram.errors import Closed, Error, Moved
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    Duration,
    check_key,
    check_keyspace,
    lock_wait_ms,
)
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.shared.handle import SharedDB, backup_path, describe, refusing_backup, repeatable
from marram.shared.parts import After, Changes, FollowingSource
from marram.shared.sharing import Sharing
from marram.shared.waits import patient_for
from marram.storage.engines.contract import Progress
from marram.storage.store.store import Store
from marram.storage.tools.verify import Report

if TYPE_CHECKING:
    from marram.api.client.aio import AsyncRemoteDB

T = TypeVar("T")
Work = Callable[[Any], Awaitable[T]]

_OF_SERVERS: Final = (
    "_send", "_send_read", "_send_each", "_send_by_shard", "_send_everywhere", "promote", "follow",
)  # fmt: skip


class _Sides:
    """The handles on keyspace 0 from which those of one open_async() are made."""

    def __init__(self, sharing: Sharing) -> None:
        self.sharing = sharing
        self.local: AsyncDB | None = None
        self.worker: Worker | None = None  # syncs the log for `local`
        self.remote: AsyncRemoteDB | None = None
        self.blocking = SharedDB(sharing)

    def embedded(self, store: Store) -> AsyncDB:
        if self.local is None or self.local.blocking.store is not store:
            if self.worker is not None:
                self.worker.stop()
            self.worker = Worker(store.env, "marram-commit")
            self.local = on_loop(store, self.worker)
        return self.local

    def client(self) -> AsyncRemoteDB:
        if self.remote is None:
            from marram.api.client.aio import async_handle
            from marram.api.client.url import Target

            self.remote = async_handle(Target(self.sharing.name, connector=self.sharing), None)
        return self.remote


class AsyncSharedDB(AsyncElements, AsyncScans, AsyncRecipes[AsyncTransaction]):
    """A handle on one of the sixteen keyspaces of a shared directory, for asyncio.

    It has the methods of AsyncDB and AsyncRemoteDB, and counts as the latter for isinstance().
    """

    __slots__ = ("_db", "_db_store", "_number", "_sharing", "_sides")

    _is_remote_too: Final = True
    timeout_s: Final = None

    def __init__(self, sharing: Sharing, keyspace: int = 0, sides: _Sides | None = None) -> None:
        """Use marram.open_async()."""
        self._sharing = sharing
        self._number = keyspace
        self._sides = sides or _Sides(sharing)
        self._db: Any = None  # the handle that was used last
        self._db_store: Store | None = None  # its store; None for a background owner's

    async def put_many(
        self, items: Mapping[bytes, bytes] | Iterable[Pair], ttl: Duration | None = None, *,
        acks: Any = 0,
    ) -> None:  # fmt: skip
        """Set many keys in one atomic batch."""
        await self._call("put_many", repeatable(items), ttl, acks=acks)

    async def get_many(self, keys: Iterable[bytes], *, at_least: Position | None = None) -> Any:
        """Return the values of `keys` in order; None for a key that is missing or not a string."""
        return await self._call("get_many", repeatable(keys), at_least=at_least)

    def batch(self, *, acks: Any = 0) -> AsyncBatch:
        """`async with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        self._sharing.store()
        return _Batch(self, acks)

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read-only view of the current state."""
        return Opening(lambda: self._call("snapshot", at_least=at_least))

    def transaction(
        self, *, acks: Any = 0, exclusive: bool = False, timeout: Duration | None = LOCK_WAIT_S
    ) -> Opening[AsyncTransaction]:
        """`async with db.transaction() as t`: as SharedDB.transaction()."""

        async def here(db: AsyncDB) -> AsyncTransaction:
            begun = await db.transaction(exclusive=exclusive, timeout=timeout)
            try:
                _ = begun.position  # takes its snapshot, which is too late after a move
            except Closed:
                await begun.rollback()
                raise
            return begun

        def there(db: AsyncRemoteDB) -> Opening[AsyncTransaction]:
            return db.transaction(acks=acks, exclusive=exclusive, timeout=timeout)

        async def opened() -> AsyncTransaction:
            with patient_for(lock_wait_ms(timeout) / 1000) if exclusive else nullcontext():
                return await (self._at_owner(there) if acks else self._on_either(here, there))

        return Opening(opened)

    def _watch_source(self, prefix: bytes, after: After, *, copies: bool) -> _Source:
        """Return the source of events for watch()."""

        def open_source(after: After) -> tuple[Any, Store | None]:
            while True:
                db, store = self._side()
                try:
                    return db._watch_source(prefix, after, copies=copies), store
                except Closed as error:
                    self._sharing.check_moved(error, store)

        return _Source(self._sharing, open_source, after)

    def keyspace(self, number: int) -> AsyncSharedDB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return AsyncSharedDB(self._sharing, check_keyspace(number), self._sides)

    def _chunks(self, wanted: ScanArguments, at_least: Position | None) -> Chunks:
        return _Chunks(self, wanted, at_least)

    def _runs(self, key: bytes) -> tuple[AsyncRun, bytes]:
        key = check_key(key, self._sharing.limits.max_key_bytes)

        async def run(call: Call[T], /) -> T:
            result: T = await self._on_either(lambda db: db._runs(key)[0](call))
            return result

        return run, key

    # -- the store ---------------------------------------------------------------------------------

    @property
    def blocking(self) -> SharedDB:
        """A handle on the same keyspace, for threads."""
        return self._sides.blocking.keyspace(self._number)

    async def position(self) -> Position:
        """Return the newest committed position: (epoch, sequence)."""

        async def here(db: AsyncDB) -> Position:
            position = await db.position()
            db.blocking.store.check_open()  # afterwards: else the next owner may be further already
            return position

        return await self._on_either(here, lambda db: db.position())

    async def stats(self) -> dict[str, Any]:
        """As SharedDB.stats()."""

        async def here(db: AsyncDB) -> dict[str, Any]:
            db.blocking.store.check_open()
            return self._sharing.local_stats(db.blocking.store)

        return await self._on_either(here, lambda db: db.stats())

    async def ping(self) -> None:
        """Return once the store answers. Raises ConnectionLost."""
        await self._on_either(lambda db: db.__aenter__(), lambda db: db.ping())

    async def checkpoint(self, progress: Progress | None = None) -> None:
        """As SharedDB.checkpoint()."""
        await self._on_either(lambda db: db.checkpoint(progress), lambda db: db.checkpoint())

    async def compact(
        self, start: bytes | None = None, stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:  # fmt: skip
        """As SharedDB.compact()."""
        await self._on_either(
            lambda db: db.compact(start, stop, progress), lambda db: db.compact(start, stop)
        )

    async def verify(self, progress: Progress | None = None) -> Report:
        """As SharedDB.verify()."""
        report: Report = await self._on_either(
            lambda db: db.verify(progress), lambda db: db.verify()
        )
        return report

    async def backup(
        self, name: str | os.PathLike[str] | None = None, progress: Progress | None = None, *,
        target: str | os.PathLike[str] | None = None,
    ) -> Position:  # fmt: skip
        """As SharedDB.backup()."""
        path = backup_path(self._sharing.name, name, target)
        with refusing_backup():
            position: Position = await self._on_either(
                lambda db: db.backup(path, progress), lambda db: db.backup(path)
            )
        return position

    async def close(self) -> None:
        """Close this handle, and the store if this process has it for no other one; idempotent."""
        leases.forget(self, lambda db: db._sharing)
        sides = self._sides
        try:
            await asyncio.to_thread(sides.blocking.close)
        finally:
            worker = sides.worker
            sides.local = sides.worker = self._db = self._db_store = None
            if worker is not None:
                worker.stop()
            if sides.remote is not None:
                await sides.remote.close()
        if worker is not None:
            await asyncio.to_thread(worker.join)  # it may still sync for another task

    async def __aenter__(self) -> Self:
        self._sharing.store()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<marram.AsyncSharedDB {describe(self._sharing, self._number)}>"

    def __reduce__(self) -> Any:
        raise Error("an asynchronous handle belongs to its event loop; pass the path and open it")

    # -- choosing the side -------------------------------------------------------------------------

    def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Awaitable[Any]:
        on = self._at_owner if kwargs.get("acks") or method in _OF_SERVERS else self._on_either
        return on(lambda db: getattr(db, method)(*args, **kwargs))

    def _side(self) -> tuple[Any, Store | None]:
        """Return the handle to use now, and its store. Raises Closed."""
        store = self._sharing.store()
        if self._db is None or store is not self._db_store:
            first = self._sides.client() if store is None else self._sides.embedded(store)
            self._db, self._db_store = first.keyspace(self._number), store
        return self._db, store

    async def _on_either(self, here: Work[T], there: Work[T] | None = None) -> T:
        """Run `here` if this process has the store, or else `there`, which defaults to the same."""
        while True:
            db, store = self._side()
            try:
                return await (there if there is not None and store is None else here)(db)
            except Closed as error:
                self._sharing.check_moved(error, store)

    async def _at_owner(self, work: Work[T]) -> T:
        while True:
            self._sharing.store()
            with suppress(Moved):
                return await work(self._sides.client().keyspace(self._number))
            await asyncio.to_thread(self._sharing.call_owner)


class _Batch(AsyncBatch):
    __slots__ = ("_acks", "_collected", "_db")

    def __init__(self, db: AsyncSharedDB, acks: Any) -> None:
        self._db = db
        self._acks = acks
        self._collected = Changes(db._sharing)

    @property
    def _changes(self) -> Changes:
        return self._collected

    async def _end(self, *, commits: bool) -> None:
        steps = self._collected._take()

        async def commit(db: Any) -> None:
            async with db.batch(acks=self._acks) as batch:
                for step in steps:
                    step(batch)

        if commits:
            await (self._db._at_owner if self._acks else self._db._on_either)(commit)


class _Chunks:
    """The chunks of a scan. The first one takes the snapshot, and so chooses the side."""

    __slots__ = ("_at_least", "_chunks", "_db", "_wanted")

    def __init__(self, db: AsyncSharedDB, wanted: ScanArguments, at_least: Position | None) -> None:
        self._db = db
        self._wanted = wanted
        self._at_least = at_least
        self._chunks: Chunks | None = None

    async def fetch(self) -> list[Pair] | None:
        if self._chunks is not None:
            return await self._chunks.fetch()

        async def begin(db: Any) -> list[Pair] | None:
            chunks: Chunks = db._chunks(self._wanted, self._at_least)
            first = await chunks.fetch()
            self._chunks = chunks
            return first

        return await self._db._on_either(begin)


class _Source(FollowingSource):
    """See AsyncSource in handles/aio_watch.py."""

    __slots__ = ()

    async def begin(self) -> None:
        while self._is_open:
            try:
                await self._source.begin()
                return
            except Closed as error:
                self._follow(error)

    async def more(self, wait_s: float | None) -> list[Event]:
        while self._is_open:
            try:
                self._sharing.store()
                events: list[Event] = await self._source.more(wait_s)
                return events
            except Closed as error:
                self._follow(error)
        return []


def _forwarded(name: str) -> Callable[..., Any]:
    async def method(self: AsyncSharedDB, *args: Any, **kwargs: Any) -> Any:
        return await self._call(name, *args, **kwargs)

    return method if name in _OF_SERVERS else wraps(getattr(AsyncDB, name))(method)


for _name in (*dir(AsyncDB), *_OF_SERVERS):
    if _name in _OF_SERVERS or not (_name.startswith("_") or hasattr(AsyncSharedDB, _name)):
        setattr(AsyncSharedDB, _name, _forwarded(_name))
add_former_names(AsyncSharedDB)
