"""open_async(): the embedded store for asyncio.

Owns the asynchronous face of DB; every promise is DB's (embedded/db.py).

A1  no method blocks the loop on the disk: changes are applied at once, on the loop, and only the
    wait for their durability is awaited (worker.py). Reads of settled keys wait for nothing.
A2  a method that was cancelled while it waited has done what it does: its change is in the store,
    and other tasks are not affected.

Threading: everything on the loop that opened it. The DB itself may be used by threads besides.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, ParamSpec, Self, TypeVar, overload

from marram.api.embedded.aio_key_methods import AsyncDBKeyMethods
from marram.api.embedded.aio_watch import AsyncLocalSource, LoopListener
from marram.api.embedded.db import DB, open_db
from marram.api.embedded.snapshot import Snapshot
from marram.api.embedded.transaction import Transaction, WriteBatch
from marram.api.embedded.worker import LoopCommitter, Worker, run_in_thread
from marram.api.handles.aio_elements import AsyncElements
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.element_methods import AsyncRun
from marram.api.handles.opening import Opening, Pair, ScanArguments
from marram.api.handles.watch import parse_after
from marram.api.recipes.methods import AsyncRecipes
from marram.commands.call import Call
from marram.errors import Error
from marram.foundation.arguments import to_bytes
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.event import Scope
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.api import Env
from marram.storage.engines.contract import Progress
from marram.storage.store.store import Store
from marram.storage.tools.verify import Report

T = TypeVar("T")
P = ParamSpec("P")

_MISSING: Any = object()
_STALL_POLL_S = 0.01
"""How often a writer that waits for the engine looks whether it may go on."""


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

        try:
            await worker.run(work)
        except BaseException:
            # Cancelled, it may open yet: then the directory must be given up again.
            worker.submit(lambda: made[0].close() if made else None)
            worker.stop()
            raise
        store = made[0].store
        store.writer.may_block = False  # _AsyncWrapper does
        return AsyncDB(made[0], worker, store, LoopCommitter(store, worker))

    return Opening(opened)


class _AsyncWrapper:
    """What the asynchronous classes share: running a method of DB's, and awaiting its position."""

    __slots__ = ("_committer", "_store")

    def __init__(self, store: Store, committer: LoopCommitter) -> None:
        self._store = store
        self._committer = committer

    async def _run(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(*args, **kwargs)
        finally:
            # Also where it raised: a refusal tells of the state as much as an answer does.
            if self._committer.noted:
                await self._await_commit()

    async def _await_commit(self) -> None:
        await self._committer.reach_noted()
        if self._store.engine.throttle() >= 1.0:
            await self._wait_for_engine()

    async def _wait_for_engine(self) -> None:
        """Wait while the engine cannot keep up; the store itself would hold up the whole loop."""
        store = self._store
        started_ns = store.env.monotonic_ns()
        while (
            store.closed is None
            and store.failure is None
            and store.engine.throttle() >= 1.0
            and not store.checkpointer.stats()["last_error"]  # waiting does not help: it refuses
        ):
            await asyncio.sleep(_STALL_POLL_S)
        figures = store.group_commit.figures
        figures.stalls += 1
        figures.stall_ns += store.env.monotonic_ns() - started_ns


class _LocalChunks(_AsyncWrapper):
    """The chunks of a scan; dropped, it releases its snapshot at once (opening.py Q1)."""

    __slots__ = ("_lists",)

    def __init__(self, store: Store, committer: LoopCommitter, lists: Iterator[list[Pair]]) -> None:
        super().__init__(store, committer)
        self._lists = lists

    async def fetch(self) -> list[Pair] | None:
        """One slice: the loop gets its turn between two of them where a commit is awaited."""
        return await self._run(next, self._lists, None)


class AsyncDB(
    AsyncElements, _AsyncWrapper, AsyncDBKeyMethods, AsyncScans, AsyncRecipes[AsyncTransaction]
):
    """An open store, or one of its sixteen keyspaces, on an event loop."""

    __slots__ = ("_blocking", "_db", "_worker")

    def __init__(
        self, blocking: DB, worker: Worker, store: Store, committer: LoopCommitter
    ) -> None:
        """Use marram.open_async(). blocking: the same keyspace, for threads."""
        super().__init__(store, committer)
        self._blocking = blocking
        self._db = DB(store, blocking.number, committer.note)
        self._worker = worker

    # -- points ------------------------------------------------------------------------------------

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...
    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...
    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        """The value of `key`, or `default` where there is none."""
        try:
            return self._db.get(key, default, at_least=at_least)
        finally:
            if self._committer.noted:
                await self._await_commit()

    async def put(
        self, key: bytes, value: bytes, ttl: float | None = None, *, acks: int = 0
    ) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never."""
        await self._run(self._db.put, key, value, ttl, acks=acks)

    async def delete(self, key: bytes, *, acks: int = 0) -> bool:
        """Remove `key`; returns whether it was there."""
        return await self._run(self._db.delete, key, acks=acks)

    async def contains(self, key: bytes) -> bool:
        """Whether `key` is there."""
        try:
            return await self.get(key, _MISSING) is not _MISSING
        except WrongType:
            return True

    async def popitem(self) -> Pair:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        return await self._run(self._db.popitem)

    def _runs(self, key: bytes) -> tuple[AsyncRun, bytes]:
        run_now, key = self._db._runs(key)

        async def run(call: Call[T], /) -> T:
            return await self._run(lambda: run_now(call))

        return run, key

    # -- many --------------------------------------------------------------------------------------

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: float | None = None,
        *,
        acks: int = 0,
    ) -> None:
        """Set many keys in one atomic batch."""
        await self._run(self._db.put_many, items, ttl, acks=acks)

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """The values of `keys`, in their order, None for those that hold no string."""
        return await self._run(self._db.get_many, keys, at_least=at_least)

    async def count(self) -> int:
        """How many keys there are."""
        return await self._run(self._db.__len__)

    async def clear(self) -> None:
        """Remove every key of this keyspace, in one step."""
        await self._run(self._db.clear)

    def batch(self, *, acks: int = 0) -> AsyncBatch:
        """`async with db.batch() as b`: its puts and deletes become one atomic batch."""
        return _LocalBatch(self._store, self._committer, self._db.batch(acks=acks))

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read view of the state now."""

        async def opened() -> AsyncSnapshot:
            snapshot = await self._run(self._db.snapshot, at_least=at_least)
            return _LocalSnapshot(self._store, self._committer, snapshot)

        return Opening(opened)

    def source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncLocalSource:
        """What a watch() reads."""
        scope = Scope(self._blocking.number, to_bytes(prefix, "prefix"))
        return AsyncLocalSource(
            self._store, scope, parse_after(after), LoopListener(), copies=copies
        )

    def transaction(self, *, acks: int = 0) -> Opening[AsyncTransaction]:
        """`async with db.transaction() as t`; raises Conflict at its end where it lost a race."""

        async def opened() -> AsyncTransaction:
            transaction = await self._run(self._db.transaction, acks=acks)
            return _LocalTransaction(self._store, self._committer, transaction)

        return Opening(opened)

    def keyspace(self, number: int) -> AsyncDB:
        """Another of the sixteen keyspaces of this store; it shares this handle's life."""
        other = self._blocking.keyspace(number)
        return AsyncDB(other, self._worker, self._store, self._committer)

    # -- the store ---------------------------------------------------------------------------------

    async def position(self) -> Position:
        """The newest committed position: (epoch, sequence)."""
        return self._db.position

    async def checkpoint(self, progress: Progress | None = None) -> None:
        """Write the present state to a new generation. progress is called on a thread."""
        await self._in_thread(lambda: self._blocking.checkpoint(progress))

    async def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Take everything that is of no use any more out of the tables. progress: on a thread."""
        await self._in_thread(lambda: self._blocking.compact(start, stop, progress))

    async def sync(self) -> None:
        """Make everything written so far durable, whatever the durability."""
        await self._in_thread(self._blocking.sync)

    async def backup(
        self, target: str | os.PathLike[str], progress: Progress | None = None
    ) -> Position:
        """Write a consistent copy of the store, as of now, into the new directory `target`."""
        return await self._in_thread(lambda: self._blocking.backup(target, progress))

    async def verify(self, progress: Progress | None = None) -> Report:
        """Read every byte of every file and check it; the report tells."""
        return await self._in_thread(lambda: self._blocking.verify(progress))

    async def stats(self) -> dict[str, Any]:
        """Figures about the store, nested, with units in the names."""
        return self._db.stats()

    async def close(self) -> None:
        """Make everything durable and give the directory up; idempotent."""
        if self._store.closed is None:
            try:
                await self._worker.run(self._blocking.close)
            finally:
                self._worker.stop()

    async def __aenter__(self) -> Self:
        self._store.check_open()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return repr(self._db).replace("marram.DB", "marram.AsyncDB", 1)

    def __reduce__(self) -> Any:
        raise Error("an AsyncDB owns its directory and cannot be pickled; pass the path")

    @property
    def blocking(self) -> DB:
        """The same keyspace for threads."""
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
        await self._run(self._batch.end, commits=commits)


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
        await self._run(self._transaction.commit)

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
    """An iterator of pairs as one of lists, at most `chunk` long."""
    while found := list(islice(pairs, chunk)):
        yield found
