"""get_many(), increment(), edit() and pop() of view.on(transaction), for asyncio.

Each reads and then writes through the transaction, whose commit makes that atomic. So none of them
retries, unlike the view's own methods of these names (aio_methods.py).

Threading: as the transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast, overload

from marram.api.handles.aio_operations import AsyncOperations
from marram.api.handles.aio_readers import AsyncSnapshot, AsyncTransaction
from marram.api.handles.counting import added
from marram.api.handles.writes import ttl_ms_of
from marram.api.typed.coding import K, TypedBase, V
from marram.errors import InvalidArgument, NotFound
from marram.foundation.arguments import MISSING, Duration

D = TypeVar("D")


class AsyncPartMethods(TypedBase[K, V]):
    """A base of AsyncTypedPart."""

    __slots__ = ()

    async def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Return the values of `keys` in the same order, with None for each missing key."""
        wanted = list(keys)
        stored_keys = [self._key_to_read(key) for key in wanted]
        part: object = self._db
        if isinstance(part, AsyncSnapshot | AsyncOperations):
            found = await part.get_many(stored_keys)
        else:
            found = await self._transaction("get_many")._values(stored_keys)
        return [self._value(key, data) for key, data in zip(wanted, found, strict=True)]

    async def increment(self, key: K, by: V | int = 1, *, ttl: Duration | None = None) -> V:
        """Add `by` to a number in the transaction; return the sum. A missing key counts as 0.

        ttl: the time to live of a key that this call creates. An existing key keeps its own.
        """
        t, stored_key = self._transaction("increment"), self._key_to_write(key)
        ttl_ms_of(ttl)  # refuses a wrong ttl, also if the key exists
        data = await _newest(t, stored_key)
        if self._has_bare_integers:
            new = b"%d" % added(data, cast(int, by))  # V is int
        else:
            new = self._sum(key, data, by)
        t.put(stored_key, new, ttl if data is None else None, keep_ttl=data is not None)
        total: V = self._value(key, new)
        return total

    async def edit(
        self,
        key: K,
        function: Callable[[V], object],
        /,
        *,
        default: V = MISSING,
        ttl: Duration | None = None,
        keep_ttl: bool = True,
    ) -> V:
        """Change the value of `key` in place, in the transaction; see AsyncTypedDB.edit()."""
        t, stored_key = self._transaction("edit"), self._key_to_write(key)
        data = await _newest(t, stored_key)
        value, new = self._changed(key, data, function, default, is_edit=True)
        t.put(stored_key, new, ttl, keep_ttl=keep_ttl and ttl is None)
        return value

    @overload
    async def pop(self, key: K) -> V: ...
    @overload
    async def pop(self, key: K, default: V) -> V: ...
    @overload
    async def pop(self, key: K, default: D) -> V | D: ...
    async def pop(self, key: K, default: Any = MISSING) -> Any:
        """Remove `key` in the transaction, and return its value.

        If the key does not exist, return `default`, or raise NotFound if none is given.
        """
        t, stored_key = self._transaction("pop"), self._key_to_write(key)
        if (data := await _newest(t, stored_key)) is None:
            if default is MISSING:
                raise NotFound(repr(key))
            return default
        # Decode first, so that WrongType deletes nothing.
        value = self._value(key, data)
        t.delete(stored_key)
        return value

    def _transaction(self, method: str) -> AsyncTransaction:
        if not isinstance(self._db, AsyncTransaction):
            raise InvalidArgument(
                f"{method}() of on() needs a transaction, not a {type(self._db).__name__}: use "
                f"db.run(), or the view's own {method}()"
            )
        return self._db


async def _newest(t: AsyncTransaction, key: bytes) -> bytes | None:
    """Like t.get(), but also see a write that another task has added during the read."""
    data = await t.get(key)
    return t._done.written.newest.get(key, data)
