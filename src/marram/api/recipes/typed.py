"""Typed views: a store's keys below a prefix, with keys and values of one type each.

Owns the mapping of methods; how keys and values become bytes is keys.py's and codecs.py's.

    TypedDB, AsyncTypedDB       of a handle
    TypedPart, AsyncTypedPart   of a transaction, snapshot or batch: view.on(transaction)

T1  a view sees the keys below its prefix alone, clear() and len() included.
T2  bytes that are not of the view's types raise WrongType, which names the key; they are never
    passed over in silence.

Threading: as the handle. A view holds nothing of its own: make as many as you like.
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
    """What the views share: a handle, or a part of one, and the two codecs."""

    __slots__ = ("_db", "_keys", "_prefix", "_values")

    def __init__(self, db: Any, keys: Codec[K], values: Codec[V], prefix: bytes) -> None:
        """Use typed() of a handle."""
        self._db = db
        self._keys = keys
        self._values = values
        self._prefix = prefix

    def key(self, key: K) -> bytes:
        """The bytes that `key` has in the store. Raises InvalidType."""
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
        """The arguments of the handle's scan()."""
        whole = self._prefix
        if prefix is not None:
            if not isinstance(self._keys, KeyCodec):
                raise InvalidArgument(
                    "keys of this codec have no beginnings; give start= and stop="
                )
            whole += self._keys.begin(prefix)
        return {
            "prefix": whole,
            "start": None if start is None else self.key(start),
            "stop": None if stop is None else self.key(stop),
        }


# -- for threads -----------------------------------------------------------------------------------


class TypedPart(Coded[K, V]):
    """The view of a transaction, snapshot or batch, as far as that can read and write."""

    __slots__ = ()

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V) -> V: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: Any = None) -> Any:
        """The value of `key`, or `default` where there is none."""
        return self._value(key, self._db.get(self.key(key)), default)

    def put(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never."""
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
        """The pairs with start <= key < stop, in the order of the keys.

        prefix: how the keys begin: of text its first letters, of tuples a tuple of the first items.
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
        return self.key(key) in self._db  # type: ignore[arg-type]  # refused if it is none (keys.py, B3)

    def __iter__(self) -> Iterator[K]:
        return (self._read_key(key) for key, _ in self._db.scan(prefix=self._prefix))


class TypedDB(TypedPart[K, V], MutableMapping[K, V]):
    """A view of a handle, as a mapping. It is equal to itself alone, and true also if empty."""

    __slots__ = ()

    def on(self, part: Any) -> TypedPart[K, V]:
        """The same view of a transaction, snapshot or batch of the same handle."""
        return TypedPart(part, self._keys, self._values, self._prefix)

    def delete(self, key: K) -> bool:
        """Remove `key`; returns whether it was there."""
        return bool(self._db.delete(self.key(key)))

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """The values of `keys`, in their order, None for missing ones."""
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
        """The keys in descending order."""
        return (self._read_key(key) for key, _ in self._db.scan(prefix=self._prefix, reverse=True))

    def items(self) -> ScannedItems[K, V]:
        """The pairs in key order, of the moment when iterating them begins."""
        return ScannedItems(self)

    def values(self) -> ScannedValues[V]:
        """The values in the order of their keys, likewise."""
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
        """Remove `key` and return its value, atomically; `default`, or NotFound, where missing."""
        place = self.key(key)
        while (data := self._db.get(place)) is not None:
            value = self._value(key, data)  # what is not of this view stays
            if self._db.compare_and_set(place, data, None):
                return value
        if default is _MISSING:
            raise NotFound(repr(key))
        return default

    def popitem(self) -> tuple[K, V]:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        for key, _ in self.scan():
            value = self.pop(key, _MISSING)
            if value is not _MISSING:
                return key, value
        raise NotFound("the view is empty")

    def setdefault(self, key: K, default: V) -> V:
        """The value of `key`, which is set to `default` first where it is missing; atomic."""
        found: V = self._value(key, self._db.setdefault(*self._pair((key, default))))
        return found

    def update(self, *args: Any, **kwargs: Any) -> None:
        """put_many() of a mapping or pairs, and another one of the keyword arguments."""
        items: Any
        for items in (*args, kwargs):
            self.put_many(items)

    def clear(self, prefix: Any = None) -> None:
        """Remove every key of the view, or those that begin with `prefix`, in one step.

        prefix: as scan() has it.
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
    """What an asynchronous scan gives, converted. It lets go of the scan with whoever drops it."""

    __slots__ = ("_convert", "_found")

    def __init__(self, found: AsyncIterator[Any], convert: Callable[[Any], T]) -> None:
        self._found = found
        self._convert = convert

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return self._convert(await anext(self._found))


class AsyncTypedPart(Coded[K, V]):
    """The view of an asynchronous transaction, snapshot or batch."""

    __slots__ = ()

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get(self, key: K, default: V) -> V: ...
    @overload
    async def get(self, key: K, default: D) -> V | D: ...
    async def get(self, key: K, default: Any = None) -> Any:
        """The value of `key`, or `default` where there is none."""
        return self._value(key, await self._db.get(self.key(key)), default)

    async def contains(self, key: K) -> bool:
        """Whether `key` is there."""
        return bool(await self._db.contains(self.key(key)))

    def put(self, key: K, value: V, ttl: float | None = None) -> Any:
        """Set `key` to `value` when it commits."""
        return self._db.put(*self._pair((key, value)), ttl)

    def delete(self, key: K) -> Any:
        """Remove `key` when it commits."""
        return self._db.delete(self.key(key))

    def scan(
        self,
        prefix: Any = None,
        start: K | None = None,
        stop: K | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Converted[tuple[K, V]]:
        """The pairs with start <= key < stop, in the order of the keys; as TypedPart.scan()."""
        found = self._db.scan(**self._range(prefix, start, stop), reverse=reverse, limit=limit)
        return Converted(found, self._read_pair)

    def __aiter__(self) -> Converted[K]:
        """The keys, in order."""
        return Converted(self._db.scan(prefix=self._prefix), lambda pair: self._read_key(pair[0]))


class AsyncTypedDB(AsyncTypedPart[K, V]):
    """A view of an asynchronous handle."""

    __slots__ = ()

    def on(self, part: Any) -> AsyncTypedPart[K, V]:
        """The same view of a transaction, snapshot or batch of the same handle."""
        return AsyncTypedPart(part, self._keys, self._values, self._prefix)

    async def put(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never."""
        await self._db.put(*self._pair((key, value)), ttl)

    async def delete(self, key: K) -> bool:
        """Remove `key`; returns whether it was there."""
        return bool(await self._db.delete(self.key(key)))

    async def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """The values of `keys`, in their order, None for missing ones."""
        wanted = list(keys)
        found = await self._db.get_many([self.key(key) for key in wanted])
        return [self._value(key, data) for key, data in zip(wanted, found, strict=True)]

    async def put_many(
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], ttl: float | None = None
    ) -> None:
        """Set many keys in one atomic batch."""
        await self._db.put_many(_pairs(items, self._pair), ttl)

    async def count(self) -> int:
        """How many keys there are below the prefix."""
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
        """Remove `key` and return its value, atomically; `default`, or NotFound, where missing."""
        place = self.key(key)
        while (data := await self._db.get(place)) is not None:
            value = self._value(key, data)  # what is not of this view stays
            if await self._db.compare_and_set(place, data, None):
                return value
        if default is _MISSING:
            raise NotFound(repr(key))
        return default

    async def setdefault(self, key: K, default: V) -> V:
        """The value of `key`, which is set to `default` first where it is missing; atomic."""
        found: V = self._value(key, await self._db.setdefault(*self._pair((key, default))))
        return found

    async def clear(self, prefix: Any = None) -> None:
        """Remove every key of the view, or those that begin with `prefix`, in one step.

        prefix: as scan() has it.
        """
        begin = self._range(prefix, None, None)["prefix"]
        async with self._db.batch() as batch:
            batch.delete_range(begin, after_prefix(begin))

    def __repr__(self) -> str:
        return f"<marram.AsyncTypedDB {self._prefix!r} of {self._db!r}>"


def codecs_of(key: Any, value: Any, prefix: bytes | str) -> tuple[Codec[Any], Codec[Any], bytes]:
    """The arguments of typed(), as the views take them. Raises InvalidType, Unsupported."""
    whole = prefix.encode() if isinstance(prefix, str) else bytes(prefix)
    return key_codec(key), value_codec(value), whole
