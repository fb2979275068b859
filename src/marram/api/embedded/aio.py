"""marram.open_async() and AsyncDB: the embedded store for asyncio.

AsyncDB has no logic of its own: it calls the methods of a DB, directly on the event loop. Those
methods apply their changes at once, and end by waiting for the commit. This DB is given a wait
function that does not block, but only notes the position (LoopCommitter.note()). AsyncDB then
awaits that position before it returns the result. So the loop never blocks on a sync, and a read of
a committed key does not suspend at all.

A method that is cancelled while it waits has already taken effect: its change is in the store.
Other tasks are not affected. Long operations, such as checkpoint(), run on a thread.

Not here: the guarantees, which are DB's (db.py); increment(), expire() and similar methods, which
are generated (aio_key_methods.py).
Threading: everything on the loop that opened it. Threads may use `blocking` at the same time.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, ParamSpec, Self, TypeVar, overload

from marram.api.embedded.aio_key_methods import AsyncDBKeyMethods
from marram.api.embedded.aio_watch import AsyncLocalSource, LoopListener
from marram.api.embedded.db import BACKUP_ARGUMENTS, DB, open_db
from marram.api.embedded.key_methods import no_replicas_error
from marram.api.embedded.preloading import load_for_buckets, load_for_stores
from marram.api.embedded.snapshot import Snapshot
from marram.api.embedded.transaction import ExclusiveTransaction, Transaction, WriteBatch
from marram.api.embedded.worker import LoopCommitter, Worker, run_in_thread
from marram.api.handles.aio_elements import AsyncElements
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Opening, Pair, ScanArguments
from marram.api.handles.conditional import Outcome
from marram.api.handles.element_methods import AsyncRun
from marram.api.handles.watch import parse_after
from marram.api.recipes import leases
from marram.api.recipes.methods import AsyncRecipes
from marram.commands.call import Call
from marram.errors import BackupFailed, Error
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    MISSING,
    Duration,
    lock_wait_ms,
    scan_bounds,
    to_bytes,
)
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.event import Scope
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.api import Env
from marram.storage.engines.contract import Progress
from marram.storage.store.counting import Counted, type_number
from marram.storage.store.store import Store
from marram.storage.store.write_lock import Ticket, WriteLock, write_lock_of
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
        load_for_stores()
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
            with suppress(BackupFailed):  # it is logged, and no caller is left to get it
                if made:
                    made[0].close()

        try:
            await worker.run(work)
        except BaseException:
            # After a cancellation the worker may still open the store, which must then be closed.
            worker.submit(close_quietly)
            worker.stop()
            raise
        return on_loop(made[0].store, worker)

    return Opening(opened)


def on_loop(store: Store, worker: Worker) -> AsyncDB:
    """Return a handle on an open store for the running loop. worker: syncs the log for it."""
    store.writer.may_block = False  # _AsyncWrapper._wait_for_engine() stalls writers instead
    return AsyncDB(DB(store), worker, store, LoopCommitter(store, worker))


class _AsyncWrapper:
    """Base of the asynchronous classes: runs a blocking object's method, then awaits its commit."""

    __slots__ = ("_committer", "_store")

    def __init__(self, store: Store, committer: LoopCommitter) -> None:
        self._store = store
        self._committer = committer

    async def _run(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(*args, **kwargs)
        finally:
            # Also after an exception: an error reveals the state as much as a result does.
            if self._committer.noted:
                await self._await_commit()

    async def _write(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Like _run(), for a method that would block while the write lock is held."""
        if self._store.writer.is_locked:
            return await self._write_in_turn(LOCK_WAIT_S, partial(method, *args, **kwargs))
        return await self._run(method, *args, **kwargs)

    async def _write_in_turn(self, timeout_s: float, write: Callable[[], T]) -> T:
        lock, ticket = write_lock_of(self._store.env, self._store.writer), Ticket(False)

        def write_and_give_back() -> T:
            try:
                return write()
            finally:
                lock.give_back(ticket)  # before the commit is awaited

        await _acquire(lock, ticket, timeout_s)
        return await self._run(write_and_give_back)

    async def _await_commit(self) -> None:
        await self._committer.reach_noted()
        if self._store.engine.throttle() >= 1.0:
            await self._wait_for_engine()

    async def _wait_for_engine(self) -> None:
        """Wait while the engine can't keep up. The store's own stall would block the whole loop."""
        store = self._store
        started_ns = store.env.monotonic_ns()
        while (
            store.closed is None
            and store.failure is None
            and store.engine.throttle() >= 1.0
            and not store.checkpointer.stats()["last_error"]  # then writes are refused anyway
        ):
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
            ticket.wake = wake  # before the next test, because another thread may grant it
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

    __slots__ = ("_lists",)

    def __init__(self, store: Store, committer: LoopCommitter, lists: Iterator[list[Pair]]) -> None:
        super().__init__(store, committer)
        self._lists = lists

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk. This suspends only if a commit has to be awaited."""
        return await self._run(next, self._lists, None)


class AsyncDB(
    AsyncElements, _AsyncWrapper, AsyncDBKeyMethods, AsyncScans, AsyncRecipes[AsyncTransaction]
):
    """A handle on one of the sixteen keyspaces of an open store, for asyncio."""

    __slots__ = ("_blocking", "_db", "_worker")

    def __init__(
        self, blocking: DB, worker: Worker, store: Store, committer: LoopCommitter
    ) -> None:
        """Use marram.open_async(). blocking: the same keyspace, for threads."""
        super().__init__(store, committer)
        self._blocking = blocking
        self._db = DB(store, blocking.number, committer.note)
        self._worker = worker

    # -- single keys -------------------------------------------------------------------------------

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...
    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...
    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        """Return the value of `key`, or `default` if the key is missing."""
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
        acks: int = 0,
    ) -> None:
        """Set `key` to `value`.

        ttl: the time to live in seconds; None for no expiry.
        keep_ttl: keep the time to live that the key has; a missing key gets none.
        """
        if self._store.writer.is_locked:
            await self._write(self._db.put, key, value, ttl, keep_ttl=keep_ttl, acks=acks)
            return
        try:
            self._db.put(key, value, ttl, keep_ttl=keep_ttl, acks=acks)
        finally:
            if self._committer.noted:
                await self._await_commit()

    async def delete(self, key: bytes, *, acks: int = 0) -> bool:
        """Delete `key`; return whether it existed."""
        return await self._write(self._db.delete, key, acks=acks)

    async def contains(self, key: bytes) -> bool:
        """Return whether `key` exists."""
        try:
            return await self.get(key, MISSING) is not MISSING
        except WrongType:
            return True

    async def popitem(self) -> Pair:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if the keyspace is empty.
        """
        return await self._write(self._db.popitem)

    def _runs(self, key: bytes) -> tuple[AsyncRun, bytes]:
        run_now, key = self._db._runs(key)

        async def run(call: Call[T], /) -> T:
            return await (self._write if call.writes else self._run)(lambda: run_now(call))

        return run, key

    # -- many --------------------------------------------------------------------------------------

    async def commit_if(
        self, expected: Mapping[bytes, bytes | None], writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None, *, timeout: Duration | None = LOCK_WAIT_S,
        acks: int = 0,
    ) -> Outcome:  # fmt: skip
        """Write one atomic batch if keys have the expected values, as DB.commit_if() does."""
        write = partial(self._db.commit_if, expected, writes, add, timeout=timeout, acks=acks)
        if self._store.writer.is_locked:
            return await self._write_in_turn(lock_wait_ms(timeout) / 1000, write)
        return await self._run(write)

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: Duration | None = None,
        *,
        acks: int = 0,
    ) -> None:
        """Set many keys in one atomic batch."""
        await self._write(self._db.put_many, items, ttl, acks=acks)

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` in order; None for a key that is missing or not a string."""
        return await self._run(self._db.get_many, keys, at_least=at_least)

    async def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists."""
        return await self._write(self._db.expire_many, keys, ttl)

    async def count(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None, *,
        type: str | None = None,
    ) -> int:  # fmt: skip
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        counted = Counted(self._db.number, *scan_bounds(prefix, start, stop), type_number(type))
        found = await self._run(self._db._count_at_once, counted)
        if found is None:
            return await self._in_thread(lambda: self._blocking._count_slowly(counted))
        return found

    async def keys_of(
        self, type: str | None = None, prefix: bytes = b"", start: bytes | None = None,
        stop: bytes | None = None, limit: int | None = None,
    ) -> list[bytes]:  # fmt: skip
        """Return the keys of a type with start <= key < stop and the prefix, in order.

        type: "string", "hash", "list", "set", "zset" or "stream"; None for all but strings, which
        are the keys that scan() leaves out.
        limit: the most keys to return. Finding them may take a scan of the whole range.
        """
        return await self._in_thread(
            lambda: self._blocking.keys_of(type, prefix, start, stop, limit)
        )

    async def clear(self) -> None:
        """Delete every key of this keyspace, atomically."""
        await self._write(self._db.clear)

    def batch(self, *, acks: int = 0) -> AsyncBatch:
        """`async with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        return _LocalBatch(self._store, self._committer, self._db.batch(acks=acks))

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read-only view of the current state."""

        async def opened() -> AsyncSnapshot:
            snapshot = await self._run(self._db.snapshot, at_least=at_least)
            return _LocalSnapshot(self._store, self._committer, snapshot)

        return Opening(opened)

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncLocalSource:
        """Return the source of events for watch()."""
        scope = Scope(self._blocking.number, to_bytes(prefix, "prefix"))
        return AsyncLocalSource(
            self._store, scope, parse_after(after), LoopListener(), copies=copies
        )

    def transaction(
        self, *, acks: int = 0, exclusive: bool = False, timeout: Duration | None = LOCK_WAIT_S
    ) -> Opening[AsyncTransaction]:
        """`async with db.transaction() as t`: read from a snapshot, and commit at the end.

        The commit raises Conflict if something that the transaction read has changed since.
        exclusive, timeout: as for DB.transaction().
        """

        async def opened() -> AsyncTransaction:
            transaction = await self._run(self._db.transaction, acks=acks)
            return _LocalTransaction(self._store, self._committer, transaction)

        async def locked() -> AsyncTransaction:
            if acks:
                raise no_replicas_error()
            transaction = ExclusiveTransaction(self._db)
            await _acquire(transaction.lock, transaction.ticket, lock_wait_ms(timeout) / 1000)
            try:
                await self._run(transaction.begin, 0)
            except BaseException:
                transaction.lock.give_back(transaction.ticket)
                raise
            return _LocalTransaction(self._store, self._committer, transaction)

        return Opening(locked if exclusive else opened)

    def keyspace(self, number: int) -> AsyncDB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        other = self._blocking.keyspace(number)
        return AsyncDB(other, self._worker, self._store, self._committer)

    # -- the store ---------------------------------------------------------------------------------

    async def position(self) -> Position:
        """Return the newest committed position: (epoch, sequence)."""
        return self._db.position

    async def checkpoint(self, progress: Progress | None = None) -> None:
        """Write the current state to a new generation. `progress` is called on another thread."""
        await self._in_thread(lambda: self._blocking.checkpoint(progress))

    async def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Drop deleted and overwritten data, as DB.compact() does.

        `progress` is called on another thread.
        """
        await self._in_thread(lambda: self._blocking.compact(start, stop, progress))

    async def sync(self) -> None:
        """Make all writes so far durable, whatever the durability setting."""
        await self._in_thread(self._blocking.sync)

    async def backup(
        self, target: str | os.PathLike[str], progress: Progress | None = None, *,
        key_file: str | os.PathLike[str] | None = None,
    ) -> Position:  # fmt: skip
        """Write a consistent copy into the new directory `target`, or to a URL, as DB.backup()."""
        blocking = self._blocking
        if key_file is not None or "://" in str(target):
            load_for_buckets()
        return await self._in_thread(lambda: blocking.backup(target, progress, key_file=key_file))

    async def verify(self, progress: Progress | None = None) -> Report:
        """Read and check every byte of every file. Damage is reported in the result, not raised."""
        return await self._in_thread(lambda: self._blocking.verify(progress))

    async def stats(self) -> dict[str, Any]:
        """Return statistics of the store, as nested dicts; the names include units."""
        return self._db.stats()

    async def close(self) -> None:
        """Make all writes durable, and release the directory; idempotent.

        With `backup_to`, it then raises BackupFailed if the bucket may lack writes.
        """
        leases.forget(self, lambda db: db._store)
        if self._store.closed is None:
            try:
                await self._worker.run(self._blocking.close)
            finally:
                self._worker.stop()
            self._worker.join()

    async def __aenter__(self) -> Self:
        self._store.check_open()
        return self

    async def __aexit__(self, *exc: object) -> None:
        try:
            await self.close()
        except BackupFailed:  # it is logged, and must not hide the exception that ends the block
            if exc[0] is None:
                raise

    def __repr__(self) -> str:
        return repr(self._db).replace("marram.DB", "marram.AsyncDB", 1)

    def __reduce__(self) -> Any:
        raise Error("an AsyncDB owns its directory and cannot be pickled; pass the path")

    @property
    def blocking(self) -> DB:
        """A DB on the same keyspace, for threads."""
        return self._blocking

    # -- private -----------------------------------------------------------------------------------

    def _chunks(self, wanted: ScanArguments, at_least: Position | None) -> _LocalChunks:
        chunks = self._db.scan_chunks(*wanted, at_least=at_least)
        return _LocalChunks(self._store, self._committer, chunks)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await run_in_thread(self._store.env, "marram-aside", work)


class _LocalBatch(_AsyncWrapper, AsyncBatch):
    __slots__ = ("_batch",)

    def __init__(self, store: Store, committer: LoopCommitter, batch: WriteBatch) -> None:
        super().__init__(store, committer)
        self._batch = batch

    @property
    def _changes(self) -> WriteBatch:
        return self._batch

    async def _end(self, *, commits: bool) -> None:
        run = self._write if commits and self._batch else self._run
        await run(self._batch.end, commits=commits)


class _LocalSnapshot(_AsyncWrapper, AsyncSnapshot):
    __slots__ = ("_snapshot",)

    def __init__(self, store: Store, committer: LoopCommitter, snapshot: Snapshot) -> None:
        super().__init__(store, committer)
        self._snapshot = snapshot

    @property
    def position(self) -> Position:
        return self._snapshot.position

    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        return self._snapshot.get_many(keys)

    async def close(self) -> None:
        self._snapshot.close()

    async def _value(self, key: bytes) -> bytes | None:
        return self._snapshot.get(key)

    def _chunks(self, wanted: ScanArguments) -> _LocalChunks:
        return _LocalChunks(self._store, self._committer, self._snapshot.scan_chunks(*wanted))


class _LocalTransaction(_AsyncWrapper, AsyncTransaction):
    __slots__ = ("_transaction",)

    def __init__(self, store: Store, committer: LoopCommitter, transaction: Transaction) -> None:
        super().__init__(store, committer)
        self._transaction = transaction

    @property
    def position(self) -> Position:
        return self._transaction.position

    async def commit(self) -> None:
        transaction = self._transaction
        if isinstance(transaction, ExclusiveTransaction) and self._store.has_moved:
            await asyncio.to_thread(transaction.commit)  # it waits for the store's new owner
            return
        if isinstance(transaction, ExclusiveTransaction) or not transaction._changes:
            await self._run(transaction.commit)
            return
        try:
            await self._write(transaction.commit)
        finally:
            transaction.rollback()  # after Locked it would still be open

    async def rollback(self) -> None:
        self._transaction.rollback()

    @property
    def _writes(self) -> Transaction:
        return self._transaction

    async def _value(self, key: bytes) -> bytes | None:
        return self._transaction.get(key)

    def _chunks(self, wanted: ScanArguments) -> _LocalChunks:
        pairs = self._transaction.scan(*wanted[:5])
        return _LocalChunks(self._store, self._committer, _sliced(pairs, wanted.chunk))


def _sliced(pairs: Iterator[Pair], chunk: int) -> Iterator[list[Pair]]:
    """Group an iterator of pairs into lists of at most `chunk`."""
    while found := list(islice(pairs, chunk)):
        yield found
