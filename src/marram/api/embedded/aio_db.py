"""marram.open_async() and AsyncDB: the embedded store for asyncio.

AsyncDB has no logic of its own: it calls the primitives of a DB, directly on the event loop. They
apply their changes at once, and end by waiting for the commit. This DB is given a wait
function that does not block, but only notes the position (LoopCommitter.note()). AsyncDB then
awaits that position before it returns the result. So the loop never blocks on a sync, and a read of
a committed key does not suspend at all.

A method that is cancelled while it waits has already taken effect: its change is in the store.
Other tasks are not affected. Long operations, such as checkpoint(), run on a thread.

Not here: the guarantees, which are DB's (db.py).
Threading: on the loop that opened it; another one may only close it, and read what is committed.
Threads may use `blocking` at the same time.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, Self, TypeVar, overload

from marram.api.aio_handle import AsyncHandle
from marram.api.embedded.aio_watch import AsyncLocalSource
from marram.api.embedded.db import BACKUP_ARGUMENTS, DB, open_db
from marram.api.embedded.preloading import load_for_buckets, load_for_store, load_tools
from marram.api.embedded.snapshot import SnapshotReader
from marram.api.embedded.transaction import ExclusiveReader, HeldLock
from marram.api.embedded.worker import LoopCommitter, Worker, run_in_thread
from marram.api.handles.acks import Acks
from marram.api.handles.aio_readers import AsyncReader
from marram.api.handles.awaitables import Opening
from marram.api.handles.bypasses import check_write
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.scans import AsyncChunks, Chunks, Fetched, Pair, Scan
from marram.api.handles.watch import parse_after
from marram.api.handles.writes import Limits, ReadsAndWrites, Write
from marram.commands.call import Call
from marram.errors import BackupFailed, Error
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    Columns,
    Duration,
)
from marram.foundation.coding.event import Scope
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.api import Env
from marram.foundation.env.resource import Resource
from marram.storage.engines.contract import Progress
from marram.storage.store.read.counting import Counted, type_number
from marram.storage.store.store import Store
from marram.storage.store.write.write_lock import Ticket, WriteLock

if TYPE_CHECKING:
    from marram.commands.steps import Argument, Result, Step
    from marram.storage.tools.verify import Report

T = TypeVar("T")
P = ParamSpec("P")

_STALL_POLL_S = 0.01
"""How often a stalled writer checks whether the engine has caught up."""


def open_async(
    directory: str | os.PathLike[str],
    *,
    engine: str | None = None,
    durability: str = "sync",
    create: bool = True,
    env: Env | None = None,
    **options: Any,
) -> Opening[AsyncDB]:
    """Open the store in `directory`: `async with marram.open_async(...) as db`, or await it.

    The arguments and errors are marram.open()'s. Recovery runs on a thread.
    """

    async def opened() -> AsyncDB:
        load_for_store(directory, engine)
        if not BACKUP_ARGUMENTS.isdisjoint(options):
            load_for_buckets()
        worker = Worker(env or posix_env(), "marram-commit")
        made: list[DB] = []

        def work() -> None:
            made.append(
                open_db(
                    directory,
                    engine=engine,
                    durability=durability,
                    create=create,
                    env=env,
                    **options,
                )
            )

        def close_quietly() -> None:
            # The failure is logged, and the cancelled caller cannot receive it.
            with suppress(BackupFailed):
                if made:
                    made[0].close()

        try:
            await worker.run(work)
        except BaseException:
            # After a cancellation the worker may still open the store, which must then be closed.
            worker.submit(close_quietly)
            worker.stop()
            raise
        return on_loop(made[0], worker)

    return Opening(opened)


def on_loop(db: DB, worker: Worker) -> AsyncDB:
    """Return a handle like `db` for the running loop. worker: syncs the log for it."""
    store = db.store
    # The store must not block the loop. _AsyncWrapper._wait_for_engine() stalls writers instead.
    store.writer.may_block = False
    return AsyncDB(db, worker, store, LoopCommitter(store, worker))


class _AsyncWrapper:
    """Base of the asynchronous classes: runs a blocking object's method, then awaits its commit."""

    __slots__ = ("_committer", "_store")

    def __init__(self, store: Store, committer: LoopCommitter) -> None:
        self._store = store
        self._committer = committer

    async def _read(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(*args, **kwargs)
        finally:
            # Wait after an exception too, because an error can also reveal uncommitted data.
            if self._committer.noted:
                await self._await_commit()

    async def _write(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Like _read(), for a method that would block while the write lock is held."""
        self._committer.check_caller()
        if self._store.writer.is_locked:
            return await self._write_in_turn(LOCK_WAIT_S, partial(method, *args, **kwargs))
        return await self._read(method, *args, **kwargs)

    async def _write_in_turn(self, timeout_s: float, write: Callable[[], T]) -> T:
        lock, ticket = self._store.writer.get_write_lock(), Ticket(False)

        def write_and_give_back() -> T:
            try:
                return write()
            finally:
                # Release the write lock before the commit is awaited.
                lock.give_back(ticket)

        await _acquire(lock, ticket, timeout_s)
        return await self._read(write_and_give_back)

    async def _await_commit(self) -> None:
        await self._committer.reach_noted()
        if self._store.room.must_wait():
            await self._wait_for_engine()

    async def _wait_for_engine(self) -> None:
        """Wait while the engine can't keep up. The store's own stall would block the whole loop."""
        store = self._store
        started_ns = store.env.monotonic_ns()
        while store.room.must_wait():
            await asyncio.sleep(_STALL_POLL_S)
        figures = store.group_commit.figures
        figures.stalls += 1
        figures.stall_ns += store.env.monotonic_ns() - started_ns


async def _acquire(lock: WriteLock, ticket: Ticket, timeout_s: float) -> None:
    """WriteLock.acquire() for a task. If this raises, the ticket was given back."""
    loop, granted = asyncio.get_running_loop(), asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(granted.set)

    try:
        if not lock.request(ticket):
            # Set `wake` before testing is_granted, or a grant by another thread could be missed.
            ticket.wake = wake
            async with asyncio.timeout(timeout_s):
                if not ticket.is_granted:
                    await granted.wait()
    except BaseException as error:
        lock.give_back(ticket)
        if isinstance(error, TimeoutError):
            raise lock.timed_out() from None
        raise


class _LocalChunks(_AsyncWrapper):
    """The chunks of a scan. Dropping this releases the scan's snapshot at once."""

    __slots__ = ("_has_begun", "_lists")

    def __init__(self, store: Store, committer: LoopCommitter, lists: Chunks) -> None:
        super().__init__(store, committer)
        self._lists = lists
        self._has_begun = False

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk; None at the end. Other tasks run between any two chunks."""
        chunk = await self._read(next, self._lists, None)
        if chunk and self._has_begun:
            await asyncio.sleep(0)
        self._has_begun = True
        return chunk


class AsyncDB(_AsyncWrapper, AsyncHandle):
    """A handle on one of the sixteen keyspaces of a store in this process, for asyncio."""

    __slots__ = ("_blocking", "_db", "_worker")

    def __init__(
        self, blocking: DB, worker: Worker, store: Store, committer: LoopCommitter
    ) -> None:
        """Use marram.open_async(). blocking: the same keyspace, for threads."""
        super().__init__(store, committer)
        self._blocking = blocking
        self._db = DB(store, blocking.number, committer.note, blocking._resource)
        self._worker = worker

    @property
    def blocking(self) -> DB:
        """A DB on the same keyspace, for threads."""
        return self._blocking

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...

    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...

    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        try:
            return self._db.get(key, default, at_least=at_least)
        finally:
            if self._committer.noted:
                await self._await_commit()

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        if self._store.writer.is_locked:
            # The lock may be that of the caller's own block, so check before waiting for it.
            check_write(self)
            await self._write(self._db.put, key, value, ttl, keep_ttl=keep_ttl, acks=acks)
            return
        self._committer.check_caller()
        try:
            self._db.put(key, value, ttl, keep_ttl=keep_ttl, acks=acks)
        finally:
            if self._committer.noted:
                await self._await_commit()

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        check_write(self)
        return await self._write(self._db.delete, key, acks=acks)

    async def checkpoint(self, progress: Progress | None = None) -> None:
        await self._in_thread(lambda: self._blocking.checkpoint(progress))

    async def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        await self._in_thread(lambda: self._blocking.compact(start, stop, progress))

    async def sync(self) -> None:
        await self._in_thread(self._blocking.sync)

    async def backup(
        self,
        target: str | os.PathLike[str],
        progress: Progress | None = None,
        *,
        key_file: str | os.PathLike[str] | None = None,
    ) -> Position:
        """Write a consistent copy into the new directory `target`, or to a URL, as DB.backup()."""
        blocking = self._blocking
        load_tools()
        if key_file is not None or "://" in str(target):
            load_for_buckets()
        return await self._in_thread(lambda: blocking.backup(target, progress, key_file=key_file))

    async def verify(self, progress: Progress | None = None) -> Report:
        load_tools()
        return await self._in_thread(lambda: self._blocking.verify(progress))

    async def stats(self) -> dict[str, Any]:
        return self._db.stats()

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            await self._worker.end()

    def __repr__(self) -> str:
        return repr(self._db).replace("marram.DB", "marram.AsyncDB", 1)

    def __reduce__(self) -> NoReturn:
        raise Error("an AsyncDB owns its directory and cannot be pickled; pass the path")

    # -- primitives --------------------------------------------------------------------------------

    def _check_open(self) -> None:
        self._db._check_open()

    @property
    def _resource(self) -> Resource:
        return self._db._resource

    @property
    def _limits(self) -> Limits:
        return self._db._limits

    @property
    def _clock(self) -> Env:
        return self._db._clock

    async def _position(self) -> Position:
        return self._db.position

    @property
    def _place(self) -> tuple[str, int]:
        return self._db._place

    def _in_keyspace(self, number: int) -> Self:
        other = self._blocking.keyspace(number)
        return type(self)(other, self._worker, self._store, self._committer)

    def _ack_level(self, acks: int | Acks) -> None:
        self._db._ack_level(acks)

    async def _open_reader(self, at_least: Position | None) -> _LocalReader:
        return _LocalReader(self, await self._read(self._db._open_reader, at_least))

    async def _begin(
        self, acks: Acks | None, lock_s: float | None, reads: Sequence[bytes]
    ) -> _LocalReader:
        if lock_s is None:
            return _LocalReader(self, await self._read(self._db._begin, None, None, ()))
        held = HeldLock(self._db)
        await _acquire(held.lock, held.ticket, lock_s)
        try:
            reader = await self._read(lambda: ExclusiveReader(self._db, held.acquire(0)))
        except BaseException:
            held.rollback()
            raise
        return _LocalReader(self, reader)

    async def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        await self._write(self._db._commit_batch, writes, None)

    async def _clear(self) -> None:
        await self._write(self._db._clear)

    def _chunks(self, wanted: Scan, at_least: Position | None) -> AsyncChunks:
        lists = self._db._chunks(wanted, at_least)
        return Fetched(_LocalChunks(self._store, self._committer, lists))

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncLocalSource:
        scope = Scope(self._blocking.number, prefix)
        return AsyncLocalSource(self._store, scope, parse_after(after), self._worker, copies=copies)

    async def _run(self, call: Call[T], /) -> T:
        if call.writes:
            check_write(self)
        return await (self._write if call.writes else self._read)(lambda: self._db._run(call))

    async def _step(
        self, step: Step, root: bytes, args: Sequence[Argument], now_ms: int, wait_ms: int
    ) -> Result | None:
        self._committer.check_caller()
        return await self._read(self._db._step, step, root, args, now_ms, wait_ms)

    async def _compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, ttl_ms: int, acks: Acks | None
    ) -> bool:
        return await self._write(self._db._compare_and_set, key, expected, new, ttl_ms, None)

    async def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        return await self._write(self._db._increment, key, by, ttl_ms, create)

    async def _pop(self, key: bytes) -> bytes | None:
        return await self._write(self._db._pop, key)

    async def _setdefault(self, key: bytes, default: bytes) -> bytes:
        return await self._write(self._db._setdefault, key, default)

    async def _ttl(self, key: bytes) -> float | None:
        return await self._read(self._db._ttl, key)

    async def _expire(self, key: bytes, ttl_ms: int) -> bool:
        return await self._write(self._db._expire, key, ttl_ms)

    async def _persist(self, key: bytes) -> bool:
        return await self._write(self._db._persist, key)

    async def _expire_many(self, keys: list[bytes], ttl_ms: int) -> list[bool]:
        return await self._write(self._db._expire_many, keys, ttl_ms)

    async def _renew_leases(self, keys: list[bytes], ttl_ms: int, is_urgent: bool) -> list[bool]:
        self._committer.check_caller()
        return await self._read(self._db._renew_leases, keys, ttl_ms, is_urgent)

    async def _commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None,
        ttl_ms: int,
        timeout_s: float,
        acks: Acks | None,
    ) -> Outcome:
        write = partial(self._db._commit_if, expected, writes, add, ttl_ms, timeout_s, None)
        self._committer.check_caller()
        if self._store.writer.is_locked:
            return await self._write_in_turn(timeout_s, write)
        return await self._read(write)

    async def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None:
        await self._write(self._db._put_many, pairs, ttl_ms, None)

    async def _get_many(self, keys: list[bytes], at_least: Position | None) -> list[bytes | None]:
        return await self._read(self._db._get_many, keys, at_least)

    async def _count(self, start: bytes, stop: bytes | None, type_: str | None) -> int:
        counted = Counted(self._db.number, start, stop, type_number(type_))
        found = await self._read(self._db._count_at_once, counted)
        if found is None:
            return await self._in_thread(lambda: self._blocking._count_slowly(counted))
        return found

    async def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int | None
    ) -> list[bytes]:
        return await self._in_thread(lambda: self._blocking._keys_of(start, stop, type_, limit))

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await run_in_thread(self._store.env, "marram-aside", work)


class _LocalReader(_AsyncWrapper, AsyncReader):
    """The reader of a snapshot or transaction. Its position is committed, so no read waits."""

    __slots__ = ("_reader",)

    def __init__(self, db: AsyncDB, reader: SnapshotReader) -> None:
        super().__init__(db._store, db._committer)
        self._reader = reader

    @property
    def position(self) -> Position:
        return self._reader.position

    @property
    def limits(self) -> Limits:
        return self._reader.limits

    async def get(self, key: bytes) -> bytes | None:
        return self._reader.get(key)

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return self._reader.get_many(keys)

    def chunks(self, wanted: Scan) -> AsyncChunks:
        return Fetched(_LocalChunks(self._store, self._committer, self._reader.chunks(wanted)))

    async def commit(self, done: ReadsAndWrites) -> None:
        reader = self._reader
        if not done.writes:
            return
        if not isinstance(reader, ExclusiveReader):
            await self._write(reader.commit, done)
        elif self._store.has_moved:
            # This commit blocks until the store's new owner answers, so run it on a thread.
            await run_in_thread(self._store.env, "marram-aside", partial(reader.commit, done))
        else:
            self._committer.check_caller()
            await self._read(reader.commit, done)

    async def close(self) -> None:
        self._reader.close()
