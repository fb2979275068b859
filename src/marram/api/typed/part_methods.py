# Generated from aio_part_methods.py by tools/generate.py. Don't edit.
"""get_many(), increment(), edit() and pop() of view.on(transaction), for threads.

Each reads and then writes through the transaction, whose commit makes that atomic. So none of them
retries, unlike the view's own methods of these names (methods.py).

Threading: as the transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast, overload

from marram.api.handles.counting import added
from marram.api.handles.operations import Operations
from marram.api.handles.readers import Snapshot, Transaction
from marram.api.handles.writes import ttl_ms_of
from marram.api.typed.coding import K, TypedBase, V
from marram.errors import InvalidArgument, NotFound
from marram.foundation.arguments import MISSING, Duration

D = TypeVar("D")


class PartMethods(TypedBase[K, V]):
    """A base of TypedPart."""

    __slots__ = ()

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Return the values of `keys` in the same order, with None for each missing key."""
        wanted = list(keys)
        stored_keys = [self._key_to_read(key) for key in wanted]
        part: object = self._db
        if isinstance(part, Snapshot | Operations):
            found = part.get_many(stored_keys)
        else:
            found = self._transaction("get_many")._values(stored_keys)
        return [self._value(key, data) for key, data in zip(wanted, found, strict=True)]

    def increment(self, key: K, by: V | int = 1, *, ttl: Duration | None = None) -> V:
        """Add `by` to a number in the transaction; return the sum. A missing key counts as 0.

        ttl: the time to live of a key that this call creates. An existing key keeps its own.
        """
        t, stored_key = self._transaction("increment"), self._key_to_write(key)
        ttl_ms_of(ttl)  # refuses a wrong ttl, also if the key exists
        data = _newest(t, stored_key)
        if self._has_bare_integers:
            new = b"%d" % added(data, cast(int, by))  # V is int
        else:
            new = self._sum(key, data, by)
        t.put(stored_key, new, ttl if data is None else None, keep_ttl=data is not None)
        total: V = self._value(key, new)
        return total

    def edit(
        self,
        key: K,
        function: Callable[[V], object],
        /,
        *,
        default: V = MISSING,
        ttl: Duration | None = None,
        keep_ttl: bool = True,
    ) -> V:
        """Change the value of `key` in place, in the transaction; see TypedDB.edit()."""
        t, stored_key = self._transaction("edit"), self._key_to_write(key)
        data = _newest(t, stored_key)
        value, new = self._changed(key, data, function, default, is_edit=True)
        t.put(stored_key, new, ttl, keep_ttl=keep_ttl and ttl is None)
        return value

    @overload
    def pop(self, key: K) -> V: ...
    @overload
    def pop(self, key: K, default: V) -> V: ...
    @overload
    def pop(self, key: K, default: D) -> V | D: ...
    def pop(self, key: K, default: Any = MISSING) -> Any:
        """Remove `key` in the transaction, and return its value.

        If the key does not exist, return `default`, or raise NotFound if none is given.
        """
        t, stored_key = self._transaction("pop"), self._key_to_write(key)
        if (data := _newest(t, stored_key)) is None:
            if default is MISSING:
                raise NotFound(repr(key))
            return default
        # Decode first, so that WrongType deletes nothing.
        value = self._value(key, data)
        t.delete(stored_key)
        return value

    def _transaction(self, method: str) -> Transaction:
        if not isinstance(self._db, Transaction):
            raise InvalidArgument(
                f"{method}() of on() needs a transaction, not a {type(self._db).__name__}: use "
                f"db.run(), or the view's own {method}()"
            )
        return self._db


def _newest(t: Transaction, key: bytes) -> bytes | None:
    """Like t.get(), but also see a write that another task has added during the read."""
    data = t.get(key)
    return t._done.written.newest.get(key, data)
