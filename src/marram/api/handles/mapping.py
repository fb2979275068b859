"""db[key], `key in db` and their like, by the methods of the same object.

Owns Python's protocols for handles of threads, and for what they hand out; not one read or write.

Threading: as the class that it is mixed into.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from typing import Any, Protocol

from marram.api.recipes.pairs import ScannedItems, ScannedValues
from marram.errors import InvalidArgument, NotFound
from marram.foundation.arguments import to_bytes
from marram.foundation.coding.entry import WrongType

Pair = tuple[bytes, bytes]


class _Reads(Protocol):
    def get(self, key: bytes) -> bytes | None: ...


class _Scans(Protocol):
    def scan(self, *, reverse: bool = False) -> Iterator[Pair]: ...


class _Writes(_Reads, Protocol):
    def put(self, key: bytes, value: bytes) -> None: ...

    def delete(self, key: bytes) -> object: ...

    def __contains__(self, key: object) -> bool: ...


class _PutsMany(Protocol):
    def put_many(self, items: Mapping[bytes, bytes] | Iterable[Pair]) -> None: ...


class Readable:
    """view[key] and `key in view`, by get()."""

    __slots__ = ()

    def __getitem__(self: _Reads, key: bytes) -> bytes:
        value = self.get(key)
        if value is None:
            raise NotFound(repr(key))
        return value

    def __contains__(self: _Reads, key: object) -> bool:
        try:
            return self.get(to_bytes(key, "key")) is not None
        except WrongType:
            return True


class Ordered(Readable):
    """The keys, by scan()."""

    __slots__ = ()

    def __iter__(self: _Scans) -> Iterator[bytes]:
        return (key for key, _ in self.scan())


class Writable(Readable):
    """view[key] = value and `del view[key]`, by put() and delete()."""

    __slots__ = ()

    def __setitem__(self: _Writes, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def __delitem__(self: _Writes, key: bytes) -> None:
        if key not in self:
            raise NotFound(repr(key))
        self.delete(key)


class WholeStore(Ordered, MutableMapping[bytes, bytes]):
    """A store as a mapping. It is equal to itself alone, and true also where it is empty."""

    __slots__ = ()

    def __setitem__(self: _Writes, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def __delitem__(self: _Writes, key: bytes) -> None:
        if not self.delete(key):
            raise NotFound(repr(key))

    def __reversed__(self: _Scans) -> Iterator[bytes]:
        """The keys in descending order."""
        return (key for key, _ in self.scan(reverse=True))

    def items(self) -> ScannedItems[bytes, bytes]:
        """The pairs in key order, of the moment when iterating them begins."""
        return ScannedItems(self)

    def values(self) -> ScannedValues[bytes]:
        """The values in the order of their keys, likewise."""
        return ScannedValues(self)

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return self is other

    __hash__ = object.__hash__

    def update(self: _PutsMany, *args: Any, **kwargs: bytes) -> None:
        """put_many(); keyword arguments cannot name bytes and are refused."""
        if kwargs:
            raise InvalidArgument("keys are bytes; pass a mapping or pairs")
        if args:
            (items,) = args
            self.put_many(items)
