"""The asyncio methods of scans, batches, snapshots and transactions, for every kind of store.

These are abstract classes. Their subclasses do the reading and committing: embedded/aio.py for a
store in this process, client/views.py for servers, foreign/views.py for other engines. The
client's classes for threads are generated from this file (client/blocking.py).

Threading: each object by one task or thread at a time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, Iterable
from typing import Any, Protocol, Self, TypeVar, overload

from marram.api.handles.aio_watch import AsyncSource, AsyncWatch
from marram.api.handles.awaitables import CHUNK_ROWS, Chunks, Keys, Lists, Rows, ScanArguments
from marram.api.handles.hiding import Hiding
from marram.api.handles.loading import PORTION, Items, Pair, Portion, async_batches
from marram.api.handles.watch import checked_timeout
from marram.foundation.arguments import NOT_GIVEN, Duration
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import Position

T = TypeVar("T")


class AsyncScans(Hiding):
    """The methods of a handle that iterate: over its keys, their changes, or pairs to store."""

    __slots__ = ()

    _hidden = ("pool", "target")

    @property
    def _portion(self) -> Portion:
        return PORTION

    async def load(
        self, items: Items | AsyncIterable[Pair], ttl: Duration | None = None, *, acks: Any = 0
    ) -> int:
        """Store any number of pairs, as fast as possible and in bounded memory; return how many.

        ttl, acks: as for put_many().

        This is not atomic. The pairs are written in order, in batches of about 1 MiB, so an error
        or a crash leaves some of them stored. Loading the same pairs again is harmless.
        """
        from asyncio import sleep

        count = 0
        async for batch in async_batches(items, self._portion):
            await self.put_many(batch, ttl, acks=acks)
            count += len(batch)
            await sleep(0)  # a write that needs no sync doesn't let other tasks run
        return count

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        at_least: Position | None = None,
    ) -> Rows:
        """Iterate over the pairs with start <= key < stop and the prefix, in key order.

        The scan is point-in-time consistent. In a cluster each shard is read at its own point in
        time, and each key appears once.

        reverse: descending order. limit: the most pairs to return.
        at_least: read only once the store has reached this position. Raises Behind otherwise.
        """
        return Rows(
            self._chunks(ScanArguments(prefix, start, stop, reverse, limit, CHUNK_ROWS), at_least)
        )

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
        *,
        at_least: Position | None = None,
    ) -> Lists:
        """Like scan(), but yield lists of at most `chunk` pairs.

        Over a network, each is a round trip.
        """
        return Lists(
            self._chunks(ScanArguments(prefix, start, stop, reverse, limit, chunk), at_least)
        )

    def __aiter__(self) -> Keys:
        """Iterate over the keys in order."""
        return Keys(self.scan())

    def watch(
        self,
        prefix: bytes = b"",
        after: str | Position | None = None,
        *,
        snapshot: bool = False,
        timeout: Duration | None = None,
        timeout_s: Duration | None = NOT_GIVEN,
    ) -> AsyncWatch:
        """`async for event in db.watch()`: iterate over changes as they are committed.

        The arguments are those of DB.watch(). The feed starts when the watch is awaited, entered
        with `async with`, or asked for its first event; LogGone is raised then.
        """
        timeout_s = checked_timeout(timeout, timeout_s)
        return AsyncWatch(self._watch_source(prefix, after, copies=snapshot), timeout_s)

    @abstractmethod
    async def put_many(self, items: Items, ttl: Any = None, *, acks: Any = 0) -> None:
        """Set many keys in one atomic batch."""

    @abstractmethod
    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncSource:
        """Return the source of events for watch()."""

    @abstractmethod
    def _chunks(self, wanted: ScanArguments, at_least: Position | None) -> Chunks: ...


class Collects(Protocol):
    """Collects the changes of a transaction."""

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None, *, keep_ttl: bool = False
    ) -> object:
        """Add a put. Raises InvalidType, InvalidArgument."""
        ...

    def delete(self, key: bytes) -> object:
        """Add a deletion. Raises InvalidType, InvalidArgument."""
        ...


class CollectsRanges(Protocol):
    """Collects the changes of a batch."""

    def put(self, key: bytes, value: bytes, ttl: Duration | None) -> object:
        """Add a put. Raises InvalidType, InvalidArgument."""
        ...

    def delete(self, key: bytes) -> object:
        """Add a deletion. Raises InvalidType, InvalidArgument."""
        ...

    def delete_range(self, start: bytes, stop: bytes | None) -> object:
        """Add the deletion of [start, stop). Raises InvalidType."""
        ...

    def __len__(self) -> int: ...


class AsyncBatch(ABC):
    """Collects changes for one atomic commit."""

    __slots__ = ()

    def put(self, key: bytes, value: bytes, ttl: Duration | None = None) -> None:
        """Set a key when the batch commits."""
        self._changes.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the batch commits. The key need not exist."""
        self._changes.delete(key)

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Delete the keys in [start, stop) when the batch commits. stop=None: no upper bound."""
        self._changes.delete_range(start, stop)

    def __len__(self) -> int:
        return len(self._changes)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._end(commits=kind is None)

    @property
    @abstractmethod
    def _changes(self) -> CollectsRanges: ...

    @abstractmethod
    async def _end(self, *, commits: bool) -> None:
        """Commit the collected changes, or discard them."""


class _AsyncView(ABC):
    """The reads that snapshots and transactions share; all are at one position."""

    __slots__ = ()

    @property
    @abstractmethod
    def position(self) -> Position:
        """The position that reads see.

        Raises CrossSlot in a cluster of several shards, until a key has selected one of them.
        """

    @overload
    async def get(self, key: bytes) -> bytes | None: ...
    @overload
    async def get(self, key: bytes, default: T) -> bytes | T: ...
    async def get(self, key: bytes, default: Any = None) -> Any:
        """Return the value of `key` in this view, or `default` if the key is missing."""
        value = await self._value(key)
        return default if value is None else value

    async def contains(self, key: bytes) -> bool:
        """Return whether `key` exists in this view."""
        try:
            return await self._value(key) is not None
        except WrongType:
            return True

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Rows:
        """Iterate over this view's pairs with start <= key < stop and the prefix, in key order."""
        return Rows(self._chunks(ScanArguments(prefix, start, stop, reverse, limit, CHUNK_ROWS)))

    async def __aenter__(self) -> Self:
        return self

    @abstractmethod
    async def _value(self, key: bytes) -> bytes | None: ...

    @abstractmethod
    def _chunks(self, wanted: ScanArguments) -> Chunks: ...


class AsyncSnapshot(_AsyncView):
    """A read-only view of the store at one position. Close it, so that old versions can be dropped.

    In a cluster of several shards it shows one shard: that of the first key that is read. Keys of
    other shards then raise CrossSlot. So does every range whose keys don't share a {tag}.
    """

    __slots__ = ()

    @abstractmethod
    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
    ) -> Lists:
        """Like scan(), but yield lists of at most `chunk` pairs."""
        return Lists(self._chunks(ScanArguments(prefix, start, stop, reverse, limit, chunk)))

    @abstractmethod
    async def close(self) -> None:
        """Release the snapshot; idempotent."""

    async def __aexit__(self, *exc: object) -> None:
        await self.close()


class AsyncTransaction(_AsyncView):
    """An optimistic transaction: it commits only if nothing that it read has changed since.

    Reads see one snapshot, and the transaction's own writes. In a cluster of several shards all its
    keys must be in one shard, as for a snapshot.
    """

    __slots__ = ()

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None = None, *, keep_ttl: bool = False
    ) -> None:
        """Set a key when the transaction commits.

        keep_ttl: keep the time to live that the key has. That counts as reading the key.
        """
        self._writes.put(key, value, ttl, keep_ttl=keep_ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits. The key need not exist."""
        self._writes.delete(key)

    @abstractmethod
    async def commit(self) -> None:
        """Commit now. A `with` block does this when it ends normally.

        Raises Conflict or CrossSlot; nothing is written then.
        """

    @abstractmethod
    async def rollback(self) -> None:
        """Discard the writes. A `with` block does this when it ends with an exception."""

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            await self.commit()
        else:
            await self.rollback()

    @property
    @abstractmethod
    def _writes(self) -> Collects: ...
