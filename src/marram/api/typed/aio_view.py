"""Typed views for asyncio: the keys below a prefix, with typed keys and values.

    AsyncTypedDB     a view of a handle
    AsyncTypedPart   a view of a transaction, snapshot or batch: view.on(transaction)

A method is awaited exactly if it calls the store, and does not only add a write to a transaction or
a batch.

Not here: most methods of AsyncTypedDB (aio_methods.py), and the encoding (coding.py).
Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator, Mapping
from itertools import count
from operator import itemgetter
from typing import Any, Generic, Literal, Protocol, Self, TypeVar, overload

from marram.api.handles.aio_operations import AsyncOperations
from marram.api.handles.aio_operators import WithoutSize, WithoutSubscripts
from marram.api.handles.aio_readers import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.places import check_place
from marram.api.handles.scans import AsyncChunks
from marram.api.recipes.aio_retry import AsyncRetrying
from marram.api.typed.aio_methods import AsyncTypedMethods
from marram.api.typed.aio_part_methods import AsyncPartMethods
from marram.api.typed.aio_scans import async_chunks_between, async_chunks_of
from marram.api.typed.coding import (
    Bound,
    K,
    Pair,
    TypedBase,
    V,
    Writes,
)
from marram.errors import InvalidArgument
from marram.foundation.arguments import Duration

D = TypeVar("D")
T = TypeVar("T")


class Decoded(Generic[T]):
    """An asynchronous scan whose chunks are decoded. Dropping it releases the scan."""

    __slots__ = ("_chunks", "_read", "_rows")

    def __init__(
        self, chunks: AsyncIterator[list[Pair]], read: Callable[[list[Pair]], Iterable[T]]
    ) -> None:
        self._chunks = chunks
        self._read = read
        self._rows: Iterator[T] = iter(())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while True:
            for row in self._rows:
                return row
            self._rows = iter(self._read(await anext(self._chunks)))


class _Part(Writes, Protocol):
    """A handle or a transaction. A snapshot has only the reads, and a batch only the writes."""

    async def get(self, key: bytes, /) -> bytes | None: ...

    async def contains(self, key: bytes, /) -> bool: ...

    def scan_chunks(
        self,
        prefix: bytes,
        start: bytes | None,
        stop: bytes | None,
        reverse: bool,
        limit: int | None,
        /,
    ) -> AsyncChunks: ...

    def _key_chunks(
        self,
        prefix: bytes,
        start: bytes | None,
        stop: bytes | None,
        reverse: bool,
        limit: int | None,
        /,
    ) -> AsyncChunks: ...


class _AsyncReads(TypedBase[K, V], WithoutSubscripts, WithoutSize):
    """The reads that the views of handles, transactions and snapshots share."""

    __slots__ = ()
    _db: _Part

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get(self, key: K, default: V) -> V: ...
    @overload
    async def get(self, key: K, default: D) -> V | D: ...
    async def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if the key does not exist.

            async with marram.open_async("example") as db:
                ages = db.dict("ages")
                await ages.put("ada", 36)
                print(await ages.get("ada"), await ages.get("bob", 0))  # 36 0

        Raises WrongType if the stored value is not of the view's type.
        """
        return self._value(key, await self._db.get(self._key_to_read(key)), default)

    async def contains(self, key: K) -> bool:
        """Return whether `key` exists."""
        return await self._db.contains(self._key_to_read(key))

    @overload
    def scan(
        self,
        prefix: Any = None,
        start: Bound[K] = None,
        stop: Bound[K] = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        after: Bound[K] = None,
        keys_only: Literal[False] = False,
    ) -> Decoded[tuple[K, V]]: ...
    @overload
    def scan(
        self,
        prefix: Any = None,
        start: Bound[K] = None,
        stop: Bound[K] = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        after: Bound[K] = None,
        keys_only: Literal[True],
    ) -> Decoded[K]: ...
    def scan(
        self,
        prefix: Any = None,
        start: Bound[K] = None,
        stop: Bound[K] = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        after: Bound[K] = None,
        keys_only: bool = False,
    ) -> Decoded[Any]:
        """`async for key, value in view.scan()`: the pairs with start <= key < stop, in key order.

        prefix: only keys that start with it. For str and bytes keys it is their first characters;
            for tuple keys, a tuple of their first items.
        start, stop: keys, or the first items of tuple keys.
        after: begin after this key, in the scan's direction. Pass the last key of a page to get the
            next page. With the first items of tuple keys, begin after all keys that have them.
        keys_only: yield only the keys, and don't read the values.
        """
        scan = self._db._key_chunks if keys_only else self._db.scan_chunks
        chunks = async_chunks_between(self, scan, (prefix, start, stop), reverse, limit, after)
        return Decoded(chunks, self._read_keys if keys_only else self._pair_decoder())

    def keys(self) -> Decoded[K]:
        """`async for key in view.keys()`: the keys in order."""
        return self.scan(keys_only=True)

    def items(self) -> Decoded[tuple[K, V]]:
        """`async for key, value in view.items()`: the pairs in key order."""
        return self.scan()

    def values(self) -> Decoded[V]:
        """`async for value in view.values()`: the values in key order."""
        chunks = async_chunks_of(self, self._db.scan_chunks, (self._prefix, None, None))
        read = self._pair_decoder()
        return Decoded(chunks, lambda chunk: map(itemgetter(1), read(chunk)))

    def __aiter__(self) -> Decoded[K]:
        """Iterate over the keys in order."""
        return self.keys()


class AsyncTypedPart(_AsyncReads[K, V], AsyncPartMethods[K, V]):
    """A typed view of an asynchronous transaction, snapshot or batch.

    put() and delete() are not awaited, because they read nothing.
    """

    __slots__ = ()

    def put(self, key: K, value: V, ttl: Duration | None = None, *, keep_ttl: bool = False) -> None:
        """Set `key` to `value` when the transaction or batch commits; see AsyncTypedDB.put()."""
        self._check_is_part()
        self._put(key, value, ttl, keep_ttl)

    def delete(self, key: K) -> None:
        """Remove `key` when the transaction or batch commits."""
        self._check_is_part()
        self._db.delete(self._key_to_write(key))

    def _check_is_part(self) -> None:
        # A handle's write returns a coroutine, which this class would never await.
        if isinstance(self._db, AsyncOperations):
            raise InvalidArgument(
                "on() writes only to a transaction or a batch: await the view's own method"
            )


class AsyncTypedDB(AsyncTypedMethods[K, V], _AsyncReads[K, V]):
    """A typed view of an asynchronous handle."""

    __slots__ = ()
    _db: AsyncRetrying

    def on(
        self, part: AsyncTransaction | AsyncSnapshot | AsyncBatch | AsyncOperations
    ) -> AsyncTypedPart[K, V]:
        """Return this view on a transaction, snapshot or batch of the same handle.

        Raises InvalidArgument for a transaction or batch of another store or keyspace.
        """
        if isinstance(part, AsyncTransaction | AsyncBatch):
            check_place(part, self._db)
        return AsyncTypedPart(part, self._keys, self._values, self._prefix)  # type: ignore[arg-type]  # see _Part

    async def load(
        self,
        items: Mapping[K, V] | Iterable[tuple[K, V]] | AsyncIterable[tuple[K, V]],
        ttl: Duration | None = None,
    ) -> int:
        """Store any number of pairs in bounded memory, but not atomically; return how many."""
        if isinstance(items, AsyncIterable):
            numbers = count(1)
            # Iterating over a view would give only its keys.
            source = items.items() if isinstance(items, _AsyncReads) else items
            pairs = (self._pair(item, next(numbers)) async for item in source)
            return await self._db.load(pairs, ttl)
        return await self._db.load(self._pairs(items), ttl)
