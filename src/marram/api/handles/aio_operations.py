"""Every method of a handle on keys, once: its signature, its docstring and its checks; for asyncio.

A public method checks its arguments, and calls a primitive: a private method of nearly the same
name, which a back end implements. Some primitives have a default in terms of a transaction, which a
back end overrides if it can do the work in one step. A store checks its own limits of size.

get(), put() and delete() are their own primitives, because one more call would double their time.

To add a method, write it here with such a default, and run `python tools/generate.py`. One that
writes keeps rule check-each-write.

Not here: collections, locks, queues and typed views (api/aio_handle.py), which build on these.
Threading: as the back end.
"""

from __future__ import annotations

import os
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, Self, TypeVar, overload

from marram.api.handles.acks import Acks, checked_acks
from marram.api.handles.aio_operators import AsyncHandleOperators
from marram.api.handles.aio_readers import AsyncBatch, AsyncReader, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Opening
from marram.api.handles.bypasses import OPEN, check_write, note_read, note_scan
from marram.api.handles.conditional import Outcome, Values, checked_steps, checked_values
from marram.api.handles.counting import added, check_step
from marram.api.handles.loading import Items
from marram.api.handles.scans import (
    CHUNK_ROWS,
    AsyncChunks,
    AsyncRows,
    Pair,
    Scan,
    async_rows,
    checked_scan,
)
from marram.api.handles.writes import (
    ANY_SIZE,
    KEEP_TTL,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Limits,
    Write,
    checked_key,
    checked_value,
    ttl_ms_of,
)
from marram.errors import BackupFailed, Conflict, InvalidArgument, NotFound, Unsupported
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    MISSING,
    Columns,
    Duration,
    check_keyspace,
    checked_columns,
    checked_count,
    expiry_ms,
    lock_wait_ms,
    scan_bounds,
    to_bytes,
)
from marram.foundation.coding.batch import DELETE_RANGE, LOCK_KEYS
from marram.foundation.coding.position import Position
from marram.foundation.env import Env, posix_env
from marram.foundation.env.resource import Resource
from marram.foundation.native.stack import check_stack
from marram.storage.engines.contract import Progress
from marram.storage.store.read.counting import type_number

if TYPE_CHECKING:
    from marram.api.handles.aio_watch import AsyncSource, AsyncWatch
    from marram.api.handles.job_steps import JobSteps
    from marram.commands.steps import Argument, Result, Step
    from marram.storage.tools.verify import Report

T = TypeVar("T")


class AsyncOperations(AsyncHandleOperators):
    """The methods of a handle on its keys, and on its store as a whole."""

    __slots__ = ()
    _chunk_rows: int = CHUNK_ROWS
    # If this is True, a read and the next write may go to different servers.
    _may_read_replicas = False

    # -- single keys -------------------------------------------------------------------------------

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...

    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...

    @abstractmethod
    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        """Return the value of `key`, or `default` if the key is missing.

            async with marram.open_async("example") as db:
                await db.put(b"color", b"red")
                print(await db.get(b"color"))  # b'red'
                print(await db.get(b"size", b"unknown"))  # b'unknown'

        at_least: read only once the store has reached this position. A replica waits for it, and
        raises Behind if it does not get there in time; other stores raise that at once.
        Raises InvalidType if the key is not bytes, and WrongType if the key holds a collection,
        such as a hash or a list.
        """

    @abstractmethod
    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        """Set `key` to `value`, and return once that is as durable as the store's options require.

            async with marram.open_async("example") as db:
                await db.put(b"session/7", b"ada", ttl=3600)
                print(await db.get(b"session/7"))  # b'ada'

        ttl: the time to live in seconds; None for no expiry.
        keep_ttl: keep the time to live that the key has; a missing key gets none.
        acks: how many of a server's replicas must have the write on disk before this returns; 0 for
        the server's setting. Pass an Acks object for more options.
        Raises InvalidType, InvalidArgument, StoreFull or NoReplicas if nothing has changed, and
        OutcomeUnknown if the write may have happened.
        """

    @abstractmethod
    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Delete `key`; return whether it existed.

            async with marram.open_async("example") as db:
                await db.put(b"color", b"red")
                print(await db.delete(b"color"))  # True
                print(await db.delete(b"color"))  # False

        acks: as for put().
        Raises InvalidType if the key is not bytes, and OutcomeUnknown if the key may have been
        deleted.
        """

    async def compare_and_set(
        self,
        key: bytes,
        expected: bytes | None,
        new: bytes | None,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

            async with marram.open_async("example") as db:
                print(await db.compare_and_set(b"owner", None, b"ada"))  # True
                print(await db.compare_and_set(b"owner", None, b"bob"))  # False
                print(await db.compare_and_set(b"owner", b"ada", b"bob"))  # True

        expected: None means that the key must be missing.
        new: None deletes the key.
        ttl, keep_ttl, acks: as for put(). Without `ttl` or `keep_ttl`, the key no longer expires.
        """
        key, level = checked_key(key), self._ack_level(acks)
        expected = None if expected is None else to_bytes(expected, "expected value")
        new = None if new is None else checked_value(new)
        check_write(self)
        return await self._compare_and_set(key, expected, new, ttl_ms_of(ttl, keep_ttl), level)

    async def increment(
        self, key: bytes, by: int = 1, *, ttl: Duration | None = None, create: bool = True
    ) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

            async with marram.open_async("example") as db:
                print(await db.increment(b"visits"))  # 1
                print(await db.increment(b"visits", 10))  # 11
                print(await db.get(b"visits"))  # b'11'

        ttl: the time to live of a key that this call creates. An existing key keeps its own.
        A missing key counts as 0, or raises NotFound with create=False.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        check_write(self)
        total = await self._increment(checked_key(key), check_step(by), ttl_ms_of(ttl), create)
        if total is None:
            raise NotFound(repr(key))
        return total

    async def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        check_write(self)
        value = await self._pop(checked_key(key))
        if value is None and default is MISSING:
            raise NotFound(repr(key))
        return default if value is None else value

    async def popitem(self) -> Pair:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if the keyspace is empty.
        """
        check_write(self)
        await self._find_primary()
        while (key := await self._first_key()) is not None:
            value = await self._pop(key)
            # The value is None if another writer has deleted the key first.
            if value is not None:
                return key, value
        raise NotFound("the keyspace is empty")

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        key = checked_key(key)
        try:
            default = checked_value(default)
        except InvalidArgument:
            # An invalid default is an error only if the key is missing.
            value = await self.get(key)
            if value is None:
                raise
            return value
        check_write(self)
        return await self._setdefault(key, default)

    # -- times to live -----------------------------------------------------------------------------

    async def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        return await self._ttl(checked_key(key))

    async def expire(self, key: bytes, ttl: Duration) -> bool:
        """Make `key` expire in `ttl` seconds, or now for 0; return whether the key exists.

            async with marram.open_async("example") as db:
                await db.put(b"session/7", b"ada")
                print(await db.expire(b"session/7", ttl=60))  # True
                print(await db.expire(b"session/8", ttl=60))  # False

        ttl: it replaces any time to live that the key has.
        """
        check_write(self)
        return await self._expire(checked_key(key), expiry_ms(ttl))

    async def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists.

        Over a network it is not atomic: if this raises, some keys may have the new time to live.
        """
        wanted = [checked_key(key) for key in keys]
        different = list(dict.fromkeys(wanted))
        check_write(self)
        found = await self._expire_many(different, expiry_ms(ttl))
        exists = dict(zip(different, found, strict=True))
        return [exists[key] for key in wanted]

    async def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        check_write(self)
        return await self._persist(checked_key(key))

    # -- many keys ---------------------------------------------------------------------------------

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` in order; None for a missing key or a collection.

        The values need not be from one point in time; use snapshot() for that.
        """
        wanted = [key if type(key) is bytes else to_bytes(key, "key") for key in keys]
        for key in wanted if OPEN else ():
            note_read(self, key)
        return await self._get_many(wanted, at_least)

    async def put_many(
        self, items: Items, ttl: Duration | None = None, *, acks: int | Acks = 0
    ) -> None:
        """Set many keys in one atomic batch.

            async with marram.open_async("example") as db:
                await db.put_many({b"a": b"1", b"b": b"2"})
                print(await db.get_many([b"a", b"b"]))  # [b'1', b'2']

        items: a mapping, or an iterable of (key, value) pairs.
        ttl: the time to live of each key, in seconds. acks: as for put().

        With several shards, each shard gets its own batch. So after an exception, the keys of some
        shards may have been set.
        """
        ttl_ms, level = ttl_ms_of(ttl), self._ack_level(acks)
        pairs = Columns(*checked_columns(items, MAX_KEY_BYTES, MAX_VALUE_BYTES))
        if pairs:
            check_write(self)
            await self._put_many(pairs, ttl_ms, level)

    async def commit_if(
        self,
        expected: Mapping[bytes, bytes | None],
        writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None,
        *,
        timeout: Duration | None = LOCK_WAIT_S,
        acks: int | Acks = 0,
    ) -> Outcome:
        """Write one atomic batch if keys have the expected values; the result is true if so.

        expected: the value of each key; None means that it must be missing.
        writes: the new value of each key, without a time to live; None deletes it.
        add: what to add to each of these other keys, as increment() does.
        timeout: how long to wait for an exclusive transaction before raising Locked.
        The result's `values` are the sums, or after a mismatch the present values of `expected`.
        """
        timeout_s = LOCK_WAIT_S if timeout is LOCK_WAIT_S else lock_wait_ms(timeout) / 1000
        check_write(self)
        return await self._commit_if(expected, writes, add, 0, timeout_s, self._ack_level(acks))

    async def clear(self) -> None:
        """Delete every key of this keyspace, atomically; with several shards, shard by shard.

        It frees no lock, and lowers no token. So the keys of locks that are held stay, and on etcd
        and PostgreSQL those of all locks. On etcd it raises InvalidArgument unless the URL has a
        prefix.
        """
        check_write(self)
        self._check_owns_all_keys()
        await self._clear()

    async def count(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        type: str | None = None,
    ) -> int:
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".
        "string" is Redis's name for the bytes that put() stores.

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        low, high = scan_bounds(prefix, start, stop)
        type_number(type)
        return await self._count(low, high, type)

    async def keys_of(
        self,
        type: str | None = None,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        limit: int | None = None,
    ) -> list[bytes]:
        """Return the keys of a type with start <= key < stop and the prefix, in order.

        type: "string", "hash", "list", "set", "zset" or "stream"; None for all collections, which
        scan() skips. "string" is Redis's name for the bytes that put() stores.
        limit: the most keys to return. Finding them may take a scan of the whole range.
        """
        low, high = scan_bounds(prefix, start, stop)
        type_number(type)
        return await self._keys_of(low, high, type, checked_count(limit, "limit"))

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        after: bytes | None = None,
        at_least: Position | None = None,
    ) -> AsyncRows:
        """Iterate over the pairs with start <= key < stop and the prefix, in key order.

            async with marram.open_async("example") as db:
                await db.put_many({b"user/1": b"Ada", b"user/2": b"Bob", b"team/1": b"red"})
                print([value async for key, value in db.scan(b"user/")])  # [b'Ada', b'Bob']

        The scan is point-in-time consistent, as of its first row. With several shards, each shard
        is read at its own point in time, and each key appears once. Keys that hold a hash, list,
        set, sorted set or stream are skipped.
        reverse: descending order. limit: the most pairs to return. at_least: as for get().
        after: begin after this key, in the scan's direction. Pass the last key of a page to get the
        next page. The key need not exist.
        """
        wanted = checked_scan(prefix, start, stop, reverse, limit, self._chunk_rows, False, after)
        if OPEN:
            note_scan(self, wanted.start, wanted.stop)
        return async_rows(self._chunks(wanted, at_least))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int | None = None,
        *,
        after: bytes | None = None,
        at_least: Position | None = None,
    ) -> AsyncChunks:
        """Like scan(), but yield lists of at most `chunk` pairs, which costs fewer calls.

        Over a network, each is a round trip. By default the back end chooses their size.
        """
        chunk = self._chunk_rows if chunk is None else chunk
        wanted = checked_scan(prefix, start, stop, reverse, limit, chunk, after=after)
        if OPEN:
            note_scan(self, wanted.start, wanted.stop)
        return self._chunks(wanted, at_least)

    def watch(
        self,
        prefix: bytes = b"",
        after: str | Position | None = None,
        *,
        snapshot: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncWatch:
        """Iterate over the changes of keys with the prefix: in commit order, each exactly once.

            async with marram.open_async("example") as db:
                async with db.watch(b"user/", timeout=0.5) as changes:
                    await db.put(b"user/1", b"Ada")
                    async for event in changes:
                        print(event.kind, event.key, event.value)  # put b'user/1' b'Ada'

        The feed resumes by itself after a broken connection or a change of leader. With asyncio,
        await, enter or iterate over the watch at once. At a server or an owner, a later start would
        miss changes, and raises InvalidArgument.
        after: resume after this position, which is an event's or db.position. None starts now.
        snapshot: if `after` is None or no longer in the log, start with a copy of all keys. A
        "delete_range" event comes before the copy.
        timeout: end the iteration if no event arrives for so many seconds; None waits for ever.
        Raises LogGone if the changes after `after` are no longer kept; the option replica_log_bytes
        sets how much log is kept. Iterating raises LogGone, too, if the reader falls that far
        behind, and ConnectionLost if no server answers within the handle's timeout.
        """
        from marram.api.handles.aio_watch import AsyncWatch
        from marram.api.handles.watch import checked_timeout

        check_stack()
        timeout_s, prefix = checked_timeout(timeout), to_bytes(prefix, "prefix")
        source = self._watch_source(prefix, after, copies=snapshot)
        return AsyncWatch(source, timeout_s, copies=snapshot)

    # -- batches, snapshots and transactions -------------------------------------------------------

    def batch(self, *, acks: int | Acks = 0) -> AsyncBatch:
        """Begin a batch, which commits its puts and deletes atomically when its block ends.

            async with marram.open_async("example") as db:
                async with db.batch() as b:
                    b.delete(b"draft/1")
                    b.put(b"post/1", b"Hello")
                print(await db.get(b"post/1"))  # b'Hello'

        Nothing is written if the block ends with an exception. A write through the handle inside
        the block raises InvalidArgument.
        acks: as for put().
        """
        return AsyncBatch(self, self._ack_level(acks))

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """Return a read-only view of the current state, which later writes do not change.

            async with marram.open_async("example") as db:
                await db.put(b"color", b"red")
                async with db.snapshot() as before:
                    await db.put(b"color", b"blue")
                    print(await before.get(b"color"))  # b'red'

        at_least: as for get().
        """

        async def opened() -> AsyncSnapshot:
            return AsyncSnapshot(await self._open_reader(at_least))

        return Opening(opened)

    def transaction(
        self,
        *,
        acks: int | Acks = 0,
        exclusive: bool = False,
        timeout: Duration | None = LOCK_WAIT_S,
    ) -> Opening[AsyncTransaction]:
        """Begin a transaction, which reads from a snapshot and commits at the end of its block.

            async with marram.open_async("example") as db:
                async with db.transaction() as t:
                    balance = int(await t.get(b"balance", b"0"))
                    t.put(b"balance", b"%d" % (balance + 30))
                print(await db.get(b"balance"))  # b'30'

        Only calls through `t` are part of the transaction, so a write through the handle inside the
        block raises InvalidArgument. The commit raises Conflict if data that the transaction read
        has changed since, or if a shared store has moved to another process. Repeat the transaction
        then, or use run(), which retries.

        acks: as for put().
        exclusive: hold the store's write lock, so that the transaction does not conflict. Other
        writers wait for 5 seconds, and then raise Locked; readers do not wait. The transaction
        survives a move of a shared store. If its connection to a server breaks, it loses the lock
        and can no longer commit.
        timeout: the seconds to wait for the write lock before raising Locked; None for no limit.
        """
        level, lock_s = self._ack_level(acks), lock_wait_ms(timeout) / 1000 if exclusive else None

        async def opened() -> AsyncTransaction:
            return AsyncTransaction(self, await self._begin(level, lock_s, ()), is_guarded=True)

        return Opening(opened)

    # -- the store ---------------------------------------------------------------------------------

    def keyspace(self, number: int) -> Self:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return self._in_keyspace(check_keyspace(number))

    async def checkpoint(self, progress: Progress | None = None) -> None:
        """Write the current state to a new generation, and start a new log.

        progress: a function that gets reports, possibly on another thread. Only a store in this
        process calls it.
        """
        self._refuse("checkpoint")

    async def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Flush, and compact the store: drop deleted and overwritten data (engine "lsm").

        start, stop: compact only the keys in [start, stop); None for no bound. Without either, all
        keyspaces are compacted.
        progress: as for checkpoint().
        Other readers and writers go on, and concurrent writes may be left out. The memory engine
        makes a checkpoint instead.
        Raises Interrupted if compactions are paused. A server raises ServerError then, and also if
        another requested compaction is running.
        """
        self._refuse("compact")

    async def verify(self, progress: Progress | None = None) -> Report:
        """Read and check every byte of every file. Damage is reported in the result, not raised."""
        self._refuse("verify")

    async def backup(self, target: str | os.PathLike[str], /) -> Position:
        """Write a consistent copy of the store into a new directory; return its position."""
        self._refuse("backup")

    @abstractmethod
    async def sync(self) -> None:
        """Make all writes so far durable, whatever the durability setting."""

    @abstractmethod
    async def stats(self) -> dict[str, Any]:
        """Return statistics of the store, as nested dicts; the names include units."""

    @abstractmethod
    async def close(self) -> None:
        """Release the directory or the connections; idempotent.

        All keyspaces of the handle raise Closed from now on, and so do its snapshots, transactions
        and watches. Once it has begun, it cannot be cancelled, and every caller waits for its end.
        A store in this process first makes all writes durable. With `backup_to`, it waits until the
        bucket has them; if that fails, it closes the handle, and then raises BackupFailed.
        """

    async def __aenter__(self) -> Self:
        self._check_open()
        return self

    async def __aexit__(self, *exc: object) -> None:
        try:
            await self.close()
        except BackupFailed:
            # The failure is already logged, and must not hide an exception that ends the block.
            if exc[0] is None:
                raise

    # -- the primitives that every back end implements ---------------------------------------------

    @abstractmethod
    def _check_open(self) -> None:
        """Raise Closed if the handle is closed."""

    @property
    @abstractmethod
    def _resource(self) -> Resource:
        """What close() closes. It is the same object for all keyspaces."""

    @property
    @abstractmethod
    def _place(self) -> tuple[str, int]:
        """The store's directory or address, without a password; and the keyspace."""

    @abstractmethod
    async def _open_reader(self, at_least: Position | None) -> AsyncReader:
        """Return the reader of a snapshot. Raises Behind."""

    @abstractmethod
    async def _begin(
        self, acks: Acks | None, lock_s: float | None, reads: Sequence[bytes]
    ) -> AsyncReader:
        """Return the reader of a transaction.

        lock_s: how long to wait for the write lock; None for a transaction that does not take it.
        reads: keys that the transaction will get. A back end may fetch them at once.
        """

    @abstractmethod
    async def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        """Commit one or more writes atomically."""

    @abstractmethod
    def _chunks(self, wanted: Scan, at_least: Position | None) -> AsyncChunks:
        """Return the rows of a scan. Its snapshot is taken for the first chunk."""

    @abstractmethod
    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncSource: ...

    @abstractmethod
    async def _get_many(
        self, keys: list[bytes], at_least: Position | None
    ) -> list[bytes | None]: ...

    @abstractmethod
    async def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None: ...

    @abstractmethod
    async def _count(self, start: bytes, stop: bytes | None, type_: str | None) -> int: ...

    @abstractmethod
    async def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int | None
    ) -> list[bytes]: ...

    @abstractmethod
    async def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        """Return the sum; None if the key is missing and is not to be created."""

    @abstractmethod
    async def _ttl(self, key: bytes) -> float | None: ...

    @abstractmethod
    async def _expire_many(self, keys: list[bytes], ttl_ms: int) -> list[bool]:
        """keys: all different. ttl_ms: 0 deletes them."""

    @abstractmethod
    async def _persist(self, key: bytes) -> bool: ...

    # -- the primitives that have a default --------------------------------------------------------

    async def _compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, ttl_ms: int, acks: Acks | None
    ) -> bool:
        """ttl_ms: as a Write has it."""
        return bool(await self._in_transaction({key: expected}, {key: new}, {}, ttl_ms, acks))

    async def _commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None,
        ttl_ms: int,
        timeout_s: float,
        acks: Acks | None,
    ) -> Outcome:
        """The back end checks the mappings (conditional.py). ttl_ms: that of `writes`, or 0."""
        wanted = checked_values(expected, "expected", MAX_KEY_BYTES, MAX_VALUE_BYTES)
        new = checked_values(writes, "writes", MAX_KEY_BYTES, MAX_VALUE_BYTES)
        steps = checked_steps(add, new, MAX_KEY_BYTES)
        return await self._in_transaction(wanted, new, steps, ttl_ms, acks)

    async def _pop(self, key: bytes) -> bytes | None:
        while True:
            with suppress(Conflict):
                async with await self._transaction_with([key]) as t:
                    value = await t.get(key)
                    if value is not None:
                        t.delete(key)
                    return value

    async def _setdefault(self, key: bytes, default: bytes) -> bytes:
        outcome = await self._in_transaction({key: None}, {key: default}, {}, 0, None)
        return default if outcome else bytes(outcome.values[key])

    async def _expire(self, key: bytes, ttl_ms: int) -> bool:
        return (await self._expire_many([key], ttl_ms))[0]

    async def _renew_leases(self, keys: list[bytes], ttl_ms: int, is_urgent: bool) -> list[bool]:
        """_expire_many() that does not wait for the write lock. is_urgent: on a new connection."""
        return await self._expire_many(keys, ttl_ms)

    async def _get_before_write(self, key: bytes) -> bytes | None:
        """get() for a call that decides by the value what to write. No replica answers it."""
        value: bytes | None = await self.get(key)
        return value

    async def _find_primary(self) -> None:
        """Make the next reads go to the server that takes the writes, and not to a replica."""

    async def _first_key(self) -> bytes | None:
        async for key, _ in self.scan(limit=1):
            return key
        return None

    async def _clear(self) -> None:
        # Only a store of marram's own can save the locks' counters elsewhere.
        around = (b"", LOCK_KEYS), (LOCK_KEYS[:-1] + b"0", None)
        await self._commit_batch([(DELETE_RANGE, start, stop, 0) for start, stop in around], None)

    def _check_owns_all_keys(self) -> None:
        """Raise InvalidArgument if clearing all keys would reach those of unrelated programs."""

    def _in_keyspace(self, number: int) -> Self:
        self._refuse("keyspace")

    def _ack_level(self, acks: int | Acks) -> Acks | None:
        """Return what a write waits for; None for no replicas. Raises InvalidArgument."""
        return checked_acks(acks) if acks else None

    def _refuse(self, feature: str) -> NoReturn:
        """Raise Unsupported for something that the back end lacks."""
        raise Unsupported(f"{self!r} has no {feature}")

    @property
    def _limits(self) -> Limits:
        """The longest key and value that a batch accepts."""
        return ANY_SIZE

    # -- what recipes use beside the public methods ------------------------------------------------

    async def _transaction_with(self, reads: Sequence[bytes]) -> AsyncTransaction:
        """Open a transaction that will get these keys."""
        return AsyncTransaction(self, await self._begin(None, None, reads))

    def _key_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> AsyncChunks:
        """Like scan_chunks(), but the back end may leave the values empty."""
        wanted = checked_scan(prefix, start, stop, reverse, limit, self._chunk_rows, keys_only=True)
        return self._chunks(wanted, None)

    async def _settle(self, key: bytes) -> None:
        """Wait for the commits of cancelled callers, in a store whose reads can overtake them.

        key: any key that the caller may write. It is not changed.
        """

    def _shard_of(self, key: bytes) -> object:
        """Return a hashable that is the same for all keys of a shard; None without a server."""
        return None

    @property
    def _clock(self) -> Env:
        """The clocks of this handle's queues, locks and timeouts (env/skipping.py)."""
        return posix_env()

    def _load_for_threads(self) -> None:
        """Import what its calls may need on a thread of marram's (rule threads-import-nothing)."""

    def _wall_ms(self) -> int:
        """Return the time of day for this handle's delays, retries and schedules."""
        return self._clock.wall_ms()

    async def _step(
        self, step: Step, root: bytes, args: Sequence[Argument], now_ms: int, wait_ms: int
    ) -> Result | None:
        """Run a step of a queue or a lock next to the store; None if it needs a transaction.

        wait_ms: how long a server may park it.
        """
        return None

    @property
    def _job_steps(self) -> JobSteps | None:
        """The store's own way to take and complete a queue's jobs; None for transactions."""
        return None

    # -- private -----------------------------------------------------------------------------------

    async def _in_transaction(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int],
        ttl_ms: int,
        acks: Acks | None,
    ) -> Outcome:
        """Do what commit_if() does, in a transaction that is repeated until it commits."""
        ttl, reads = ttl_ms / 1000 if ttl_ms > 0 else None, [*expected, *add]
        while True:
            with suppress(Conflict):
                async with AsyncTransaction(self, await self._begin(acks, None, reads)) as t:
                    present = {key: await t.get(key) for key in expected}
                    if present != expected:
                        return Outcome(False, present)
                    sums = {key: added(await t.get(key), by) for key, by in add.items()}
                    for key, value in writes.items():
                        if value is None:
                            t.delete(key)
                        else:
                            t.put(key, value, ttl, keep_ttl=ttl_ms == KEEP_TTL)
                    for key, total in sums.items():
                        t.put(key, b"%d" % total, keep_ttl=True)
                    return Outcome(True, sums)
