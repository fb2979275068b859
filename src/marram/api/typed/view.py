"""Typed views for threads: the keys below a prefix, as an ordered mapping with types.

    TypedDB     a view of a handle
    TypedPart   a view of a transaction, snapshot or batch: view.on(transaction)

Not here: most methods of TypedDB (methods.py), and the encoding (coding.py).
Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, KeysView, Mapping, MutableMapping
from contextlib import suppress
from itertools import chain
from typing import Any, Literal, Protocol, TypeVar, overload

from marram.api.handles.operations import Operations
from marram.api.handles.pairs import ScannedItems, ScannedValues
from marram.api.handles.places import check_place
from marram.api.handles.readers import Batch, Snapshot, Transaction
from marram.api.handles.scans import Chunks
from marram.api.recipes.retry import Retrying
from marram.api.typed.coding import (
    Bound,
    K,
    V,
    Writes,
)
from marram.api.typed.methods import TypedMethods
from marram.api.typed.part_methods import PartMethods
from marram.api.typed.scans import chunks_between, chunks_of
from marram.errors import NotFound
from marram.foundation.arguments import MISSING, Duration

D = TypeVar("D")


class _Part(Writes, Protocol):
    """A handle or a transaction. A snapshot has only the reads, and a batch only the writes."""

    def get(self, key: bytes, /) -> bytes | None: ...

    def __contains__(self, key: bytes, /) -> bool: ...

    def scan_chunks(
        self,
        prefix: bytes,
        start: bytes | None,
        stop: bytes | None,
        reverse: bool,
        limit: int | None,
        /,
    ) -> Chunks: ...

    def _key_chunks(
        self,
        prefix: bytes,
        start: bytes | None,
        stop: bytes | None,
        reverse: bool,
        limit: int | None,
        /,
    ) -> Chunks: ...


class TypedPart(PartMethods[K, V]):
    """A typed view of a transaction, of a snapshot (reads only) or of a batch (writes only)."""

    __slots__ = ()
    _db: _Part

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V) -> V: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if the key does not exist.

            with marram.open("example") as db:
                ages = db.dict("ages")
                ages.put("ada", 36)
                print(ages.get("ada"), ages.get("bob", 0))  # 36 0

        Raises WrongType if the stored value is not of the view's type.
        """
        return self._value(key, self._db.get(self._key_to_read(key)), default)

    def put(self, key: K, value: V, ttl: Duration | None = None, *, keep_ttl: bool = False) -> None:
        """Set `key` to `value` when the transaction or batch commits; see TypedDB.put()."""
        self._put(key, value, ttl, keep_ttl)

    def delete(self, key: K) -> object:
        """Remove `key`."""
        return self._db.delete(self._key_to_write(key))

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
    ) -> Iterator[tuple[K, V]]: ...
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
    ) -> Iterator[K]: ...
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
    ) -> Iterator[Any]:
        """Iterate over the (key, value) pairs with start <= key < stop, in key order.

        prefix: only keys that start with it. For str and bytes keys it is their first characters;
            for tuple keys, a tuple of their first items.
        start, stop: keys, or the first items of tuple keys.
        after: begin after this key, in the scan's direction. Pass the last key of a page to get the
            next page. With the first items of tuple keys, begin after all keys that have them.
        keys_only: yield only the keys, and don't read the values.
        """
        scan = self._db._key_chunks if keys_only else self._db.scan_chunks
        chunks = chunks_between(self, scan, (prefix, start, stop), reverse, limit, after)
        read = self._read_keys if keys_only else self._pair_decoder()
        return chain.from_iterable(map(read, chunks))

    def keys(self) -> KeysView[K]:
        """Return the keys in their order."""
        # Without this method, dict() would take each key for a pair, and turn "de" into {"d": "e"}.
        return KeysView(self)  # type: ignore[arg-type]  # a part has no len()

    def __getitem__(self, key: K) -> V:
        value = self.get(key, MISSING)
        if value is MISSING:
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
        # _key_to_read() checks the key's type at run time.
        return self._key_to_read(key) in self._db  # type: ignore[arg-type]

    def __iter__(self) -> Iterator[K]:
        return self.scan(keys_only=True)

    def __bool__(self) -> bool:
        """Return whether the view has a key. A view of a batch cannot read, and is always true."""
        if isinstance(self._db, Batch):
            return True
        bounds = self._range(None, None, None)
        return any(list(chunks_of(self, self._db._key_chunks, bounds, limit=1)))


class TypedDB(TypedMethods[K, V], TypedPart[K, V], MutableMapping[K, V]):
    """A typed view of a handle, as an ordered mapping.

    `view[key] = value` is put(): it removes a time to live.
    """

    __slots__ = ()
    _db: Retrying

    def __delitem__(self, key: K) -> None:
        if not self.delete(key):
            raise NotFound(repr(key))

    def __reversed__(self) -> Iterator[K]:
        """Iterate over the keys in descending order."""
        return self.scan(reverse=True, keys_only=True)

    def items(self) -> ScannedItems[K, V]:
        """Return the pairs in key order. Each iteration reads a snapshot taken when it starts."""
        return ScannedItems(self)

    def values(self) -> ScannedValues[V]:
        """Return the values in key order. Each iteration reads a snapshot taken when it starts."""
        return ScannedValues(self)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the first pair in key order. Raises NotFound if the view is empty."""
        bounds = self._range(None, None, None)
        self._db._find_primary()
        while chunks := list(chunks_of(self, self._db._key_chunks, bounds, limit=1)):
            # Keep the stored key, because a Codec may not encode it the same way again. For
            # example, 007 would become 7.
            ((stored_key, _),) = chunks[0]
            key = self._read_key(stored_key)
            with suppress(NotFound):  # another writer was faster
                return key, self._pop(key, stored_key)
        raise NotFound("the view is empty")

    def load(
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], ttl: Duration | None = None
    ) -> int:
        """Store any number of pairs in bounded memory, but not atomically; return how many."""
        return self._db.load(self._pairs(items), ttl)

    def __len__(self) -> int:
        return self.count()

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping):
            return NotImplemented
        return self is other or dict(self.items()) == dict(other.items())

    # Stay hashable by identity in spite of __eq__(), because programs pass a view to lru_cache().
    __hash__ = object.__hash__

    def __copy__(self) -> dict[K, V]:
        return dict(self.scan())

    def on(self, part: Transaction | Snapshot | Batch | Operations) -> TypedPart[K, V]:
        """Return this view on a transaction, snapshot or batch of the same handle.

        Raises InvalidArgument for a transaction or batch of another store or keyspace.
        """
        if isinstance(part, Transaction | Batch):
            check_place(part, self._db)
        return TypedPart(part, self._keys, self._values, self._prefix)  # type: ignore[arg-type]  # see _Part
