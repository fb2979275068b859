"""Python's mapping protocol for blocking handles, snapshots and transactions.

These mixins implement db[key], `key in db` and so on with the object's own get(), put(), delete()
and scan(). They never touch a store themselves.

Threading: as the class that they are mixed into.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import TYPE_CHECKING, Any, Protocol

from marram.api.handles.hiding import Hiding
from marram.api.handles.loading import PORTION, Items, Portion, batches
from marram.api.handles.pairs import ScannedItems, ScannedValues
from marram.errors import InvalidArgument, NotFound
from marram.foundation.arguments import to_bytes
from marram.foundation.coding.entry import WrongType

if TYPE_CHECKING:
    from marram.foundation.arguments import Duration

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
    @property
    def _portion(self) -> Portion: ...

    def put_many(self, items: Items, ttl: Any = None, *, acks: Any = 0) -> None: ...


class Readable:
    """view[key] and `key in view`, through get()."""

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
    """Adds iteration over the keys in order, through scan()."""

    __slots__ = ()

    def __iter__(self: _Scans) -> Iterator[bytes]:
        return (key for key, _ in self.scan())


class Writable(Readable):
    """Adds view[key] = value and `del view[key]`, through put() and delete()."""

    __slots__ = ()

    def __setitem__(self: _Writes, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def __delitem__(self: _Writes, key: bytes) -> None:
        if key not in self:
            raise NotFound(repr(key))
        self.delete(key)


class WholeStore(Ordered, Hiding, MutableMapping[bytes, bytes]):
    """A store as a MutableMapping. Unlike a dict, it equals only itself, and is always true."""

    __slots__ = ()

    _hidden = ("commit", "store")

    def __setitem__(self: _Writes, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def __delitem__(self: _Writes, key: bytes) -> None:
        if not self.delete(key):
            raise NotFound(repr(key))

    def __reversed__(self: _Scans) -> Iterator[bytes]:
        """Iterate over the keys in descending order."""
        return (key for key, _ in self.scan(reverse=True))

    def items(self) -> ScannedItems[bytes, bytes]:
        """Return a view of the pairs in key order. Each iteration is point-in-time consistent."""
        return ScannedItems(self)

    def values(self) -> ScannedValues[bytes]:
        """Return a view of the values in key order. Each iteration is point-in-time consistent."""
        return ScannedValues(self)

    def load(self: _PutsMany, items: Items, ttl: Duration | None = None, *, acks: Any = 0) -> int:
        """Store any number of pairs, as fast as possible and in bounded memory; return how many.

        ttl, acks: as for put_many().

        This is not atomic. The pairs are written in order, in batches of about 1 MiB, so an error
        or a crash leaves some of them stored. Loading the same pairs again is harmless.
        """
        count = 0
        for batch in batches(items, self._portion):
            self.put_many(batch, ttl, acks=acks)
            count += len(batch)
        return count

    @property
    def _portion(self) -> Portion:
        return PORTION

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return self is other

    __hash__ = object.__hash__

    def update(self: _PutsMany, *args: Any, **kwargs: bytes) -> None:
        """Set many keys with put_many(). Keyword arguments are refused, because keys are bytes."""
        if kwargs:
            raise InvalidArgument("keys are bytes; pass a mapping or pairs")
        if args:
            (items,) = args
            self.put_many(items)
