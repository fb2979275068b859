"""Typed views: the keys below a prefix, as an ordered mapping with typed keys and values.

A view encodes the arguments of each call, passes it to the handle, and decodes the result.

    TypedDB, AsyncTypedDB       a view of a handle
    TypedPart, AsyncTypedPart   a view of a transaction, snapshot or batch: view.on(transaction)

* A view sees only the keys below its prefix. That includes clear() and len().
* Stored bytes that are not of the view's types raise WrongType, which names the key. They are never
  skipped silently.

Not here: the encodings of keys (keys.py) and of values (codecs.py).
Threading: as the handle. A view has no state of its own, so it is cheap to create many.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, MutableMapping
from typing import Any, Generic, Self, TypeVar, overload

from marram.api.recipes.codecs import Codec, decoded, encoded, value_codec
from marram.api.recipes.keys import KeyCodec, key_codec
from marram.api.recipes.pairs import ScannedItems, ScannedValues
from marram.errors import InvalidArgument, NotFound
from marram.foundation.coding.prefix import after_prefix

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")
T = TypeVar("T")

_MISSING: Any = object()


class Coded(Generic[K, V]):
    """The base of all views: a handle (or transaction, snapshot, batch), codecs and a prefix."""

    __slots__ = ("_db", "_keys", "_prefix", "_values")

    def __init__(self, db: Any, keys: Codec[K], values: Codec[V], prefix: bytes) -> None:
        """Use typed() of a handle."""
        self._db = db
        self._keys = keys
        self._values = values
        self._prefix = prefix

    def key(self, key: K) -> bytes:
        """Return `key` as it is stored, including the view's prefix. Raises InvalidType."""
        return self._prefix + encoded(self._keys, key, "key")

    def _pair(self, pair: tuple[K, V]) -> tuple[bytes, bytes]:
        return self.key(pair[0]), encoded(self._values, pair[1], "value")

    def _value(self, key: K, data: bytes | None, default: Any = None) -> Any:
        return default if data is None else decoded(self._values, data, key)

    def _read_key(self, data: bytes) -> K:
        key: K = decoded(self._keys, data[len(self._prefix) :], data)
        return key

    def _read_pair(self, pair: tuple[bytes, bytes]) -> tuple[K, V]:
        return self._read_key(pair[0]), decoded(self._values, pair[1], pair[0])

    def _range(self, prefix: Any, start: K | None, stop: K | None) -> dict[str, Any]:
        """Return the arguments for the handle's scan()."""
        whole = self._prefix
        if prefix is not None:
            if not isinstance(self._keys, KeyCodec):
                raise InvalidArgument("keys of this codec have no prefixes; give start= and stop=")
            whole += self._keys.begin(prefix)
        return {
            "prefix": whole,
            "start": None if start is None else self.key(start),
            "stop": None if stop is None else self.key(stop),
        }


# -- for threads -----------------------------------------------------------------------------------


class TypedPart(Coded[K, V]):
    """A typed view of a transaction, snapshot or batch. It reads and writes where that can."""

    __slots__ = ()

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V) -> V: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if the key does not exist."""
        return self._value(key, self._db.get(self.key(key)), default)

    def put(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set `key` to `value`. ttl: the seconds until the key expires; None for never."""
        self._db.put(*self._pair((key, value)), ttl)

    def delete(self, key: K) -> object:
        """Remove `key`."""
        return self._db.delete(self.key(key))

    def scan(
        self,
        prefix: Any = None,
        start: K | None = None,
        stop: K | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Iterate over the (key, value) pairs with start <= key < stop, in key order.

        prefix: only keys that start with it. For str and bytes keys it is their first characters;
            for tuple keys, a tuple of their first items.
        """
        found = self._db.scan(**self._range(prefix, start, stop), reverse=reverse, limit=limit)
        return map(self._read_pair, found)

    def __getitem__(self, key: K) -> V:
        value = self.get(key, _MISSING)
        if value is _MISSING:
            raise NotFound(repr(key))
        found: V = value
        return found

    def __setitem__(self, key: K, value: V) -> None:
        self.put(key, value)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise NotFound(repr(key))
        self.delete(key)

    def __contains__(self, key: object) -> bool:
        return self.key(key) in self._db  # type: ignore[arg-type]  # key() checks the type

    def __iter__(self) -> Iterator[K]:
        return (self._read_key(key) for key, _ in self._db.scan(prefix=self._prefix))


class TypedDB(TypedPart[K, V], MutableMapping[K, V]):
    """A typed view of a handle, as an ordered mapping.

    Unlike a dict, it is equal only to itself, and true even if it is empty.
    """

    __slots__ = ()

    def on(self, part: Any) -> TypedPart[K, V]:
        """Return this view on a transaction, snapshot or batch of the same handle."""
        return TypedPart(part, self._keys, self._values, self._prefix)

    def delete(self, key: K) -> bool:
        """Remove `key`; return whether it existed."""
        return bool(self._db.delete(self.key(key)))

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Return the values of `keys` in the same order, with None for each missing key."""
        wanted = list(keys)
        found = self._db.get_many([self.key(key) for key in wanted])
        return [self._value(key, data) for key, data in zip(wanted, found, strict=True)]

    def put_many(
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], ttl: float | None = None
    ) -> None:
        """Set many keys in one atomic batch."""
        self._db.put_many(_pairs(items, self._pair), ttl)

    def __delitem__(self, key: K) -> None:
        if not self.delete(key):
            raise NotFound(repr(key))

    def __reversed__(self) -> Iterator[K]:
        """Iterate over the keys in descending order."""
        return (self._read_key(key) for key, _ in self._db.scan(prefix=self._prefix, reverse=True))

    def items(self) -> ScannedItems[K, V]:
        """Return the pairs in key order. Each iteration reads a snapshot taken when it starts."""
        return ScannedItems(self)

    def values(self) -> ScannedValues[V]:
        """Return the values in key order. Each iteration reads a snapshot taken when it starts."""
        return ScannedValues(self)

    def __len__(self) -> int:
        if not self._prefix:
            return len(self._db)
        return sum(map(len, self._db.scan_chunks(prefix=self._prefix)))

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return self is other

    __hash__ = object.__hash__

    @overload
    def pop(self, key: K) -> V: ...
    @overload
    def pop(self, key: K, default: V) -> V: ...
    @overload
    def pop(self, key: K, default: D) -> V | D: ...
    def pop(self, key: K, default: Any = _MISSING) -> Any:
        """Atomically remove `key` and return its value.

        If the key does not exist, return `default`, or raise NotFound if none is given.
        """
        stored_key = self.key(key)
        while (data := self._db.get(stored_key)) is not None:
            value = self._value(key, data)  # decode first, so that WrongType deletes nothing
            if self._db.compare_and_set(stored_key, data, None):
                return value
        if default is _MISSING:
            raise NotFound(repr(key))
        return default

    def popitem(self) -> tuple[K, V]:
        """Remove and return the first pair in key order. Raises NotFound if the view is empty."""
        for key, _ in self.scan():
            value = self.pop(key, _MISSING)
            if value is not _MISSING:
                return key, value
        raise NotFound("the view is empty")

    def setdefault(self, key: K, default: V) -> V:
        """Return the value of `key`; if it is missing, atomically set it to `default` first."""
        found: V = self._value(key, self._db.setdefault(*self._pair((key, default))))
        return found

    def update(self, *args: Any, **kwargs: Any) -> None:
        """Call put_many() with a mapping or pairs, and again with the keyword arguments."""
        items: Any
        for items in (*args, kwargs):
            self.put_many(items)

    def clear(self, prefix: Any = None) -> None:
        """Atomically remove all keys of the view, or those that start with `prefix`.

        prefix: as for scan().
        """
        begin = self._range(prefix, None, None)["prefix"]
        with self._db.batch() as batch:
            batch.delete_range(begin, after_prefix(begin))

    def __repr__(self) -> str:
        return f"<marram.TypedDB {self._prefix!r} of {self._db!r}>"


def _pairs(items: Any, convert: Callable[[Any], Any]) -> list[Any]:
    return [convert(pair) for pair in (items.items() if isinstance(items, Mapping) else items)]


# -- for event loops -------------------------------------------------------------------------------


class Converted(Generic[T]):
    """An asynchronous scan whose rows are decoded. Dropping it releases the scan."""

    __slots__ = ("_convert", "_found")

    def __init__(self, found: AsyncIterator[Any], convert: Callable[[Any], T]) -> None:
        self._found = found
        self._convert = convert

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return self._convert(await anext(self._found))


class AsyncTypedPart(Coded[K, V]):
    """A typed view of an asynchronous transaction, snapshot or batch."""

    __slots__ = ()

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get(self, key: K, default: V) -> V: ...
    @overload
    async def get(self, key: K, default: D) -> V | D: ...
    async def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if the key does not exist."""
        return self._value(key, await self._db.get(self.key(key)), default)

    async def contains(self, key: K) -> bool:
        """Return whether `key` exists."""
        return bool(await self._db.contains(self.key(key)))

    def put(self, key: K, value: V, ttl: float | None = None) -> Any:
        """Set `key` to `value` when the transaction or batch commits."""
        return self._db.put(*self._pair((key, value)), ttl)

    def delete(self, key: K) -> Any:
        """Remove `key` when the transaction or batch commits."""
        return self._db.delete(self.key(key))

    def scan(
        self,
        prefix: Any = None,
        start: K | None = None,
        stop: K | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Converted[tuple[K, V]]:
        """Iterate over the pairs with start <= key < stop, in key order; see TypedPart.scan()."""
        found = self._db.scan(**self._range(prefix, start, stop), reverse=reverse, limit=limit)
        return Converted(found, self._read_pair)

    def __aiter__(self) -> Converted[K]:
        """Iterate over the keys in order."""
        return Converted(self._db.scan(prefix=self._prefix), lambda pair: self._read_key(pair[0]))


class AsyncTypedDB(AsyncTypedPart[K, V]):
    """A typed view of an asynchronous handle."""

    __slots__ = ()

    def on(self, part: Any) -> AsyncTypedPart[K, V]:
        """Return this view on a transaction, snapshot or batch of the same handle."""
        return AsyncTypedPart(part, self._keys, self._values, self._prefix)

    async def put(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set `key` to `value`. ttl: the seconds until the key expires; None for never."""
        await self._db.put(*self._pair((key, value)), ttl)

    async def delete(self, key: K) -> bool:
        """Remove `key`; return whether it existed."""
        return bool(await self._db.delete(self.key(key)))

    async def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Return the values of `keys` in the same order, with None for each missing key."""
        wanted = list(keys)
        found = await self._db.get_many([self.key(key) for key in wanted])
        return [self._value(key, data) for key, data in zip(wanted, found, strict=True)]

    async def put_many(
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], ttl: float | None = None
    ) -> None:
        """Set many keys in one atomic batch."""
        await self._db.put_many(_pairs(items, self._pair), ttl)

    async def count(self) -> int:
        """Return the number of keys in the view."""
        if not self._prefix:
            return int(await self._db.count())
        return sum([len(pairs) async for pairs in self._db.scan_chunks(prefix=self._prefix)])

    @overload
    async def pop(self, key: K) -> V: ...
    @overload
    async def pop(self, key: K, default: V) -> V: ...
    @overload
    async def pop(self, key: K, default: D) -> V | D: ...
    async def pop(self, key: K, default: Any = _MISSING) -> Any:
        """Atomically remove `key` and return its value.

        If the key does not exist, return `default`, or raise NotFound if none is given.
        """
        stored_key = self.key(key)
        while (data := await self._db.get(stored_key)) is not None:
            value = self._value(key, data)  # decode first, so that WrongType deletes nothing
            if await self._db.compare_and_set(stored_key, data, None):
                return value
        if default is _MISSING:
            raise NotFound(repr(key))
        return default

    async def setdefault(self, key: K, default: V) -> V:
        """Return the value of `key`; if it is missing, atomically set it to `default` first."""
        found: V = self._value(key, await self._db.setdefault(*self._pair((key, default))))
        return found

    async def clear(self, prefix: Any = None) -> None:
        """Atomically remove all keys of the view, or those that start with `prefix`.

        prefix: as for scan().
        """
        begin = self._range(prefix, None, None)["prefix"]
        async with self._db.batch() as batch:
            batch.delete_range(begin, after_prefix(begin))

    def __repr__(self) -> str:
        return f"<marram.AsyncTypedDB {self._prefix!r} of {self._db!r}>"


def codecs_of(key: Any, value: Any, prefix: bytes | str) -> tuple[Codec[Any], Codec[Any], bytes]:
    """Convert the arguments of typed() to those of a view. Raises InvalidType, Unsupported."""
    whole = prefix.encode() if isinstance(prefix, str) else bytes(prefix)
    return key_codec(key), value_codec(value), whole
