"""The collections of elements.py for asyncio: the same calls, awaited.

Python's container protocols can't be awaited, so methods take their place: `await h.get(field)` for
h[field], put() for an assignment, contains() for `in`, and count() for len(). This module has
these, and `async for`.

Not here: the other methods (aio_element_methods.py).
Threading: on the loop of the handle that they came from.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from marram.api.handles import element_calls as calls
from marram.api.handles.aio_element_methods import (
    AsyncHashMethods,
    AsyncListMethods,
    AsyncSetMethods,
    AsyncSortedSetMethods,
)
from marram.api.handles.aio_operators import WithoutSize
from marram.foundation.arguments import MISSING


class AsyncHash(AsyncHashMethods, WithoutSize):
    """A mapping of fields to values; in insertion order, unless it has had more than 512."""

    __slots__ = ()

    async def contains(self, field: bytes) -> bool:
        """Return whether `field` exists."""
        return await self._run(calls.hash_contains(self.key, field))

    async def count(self) -> int:
        """Return the number of fields."""
        return await self._run(calls.hash_count(self.key))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for field in await self._run(calls.hash_fields(self.key)):
            yield field


class AsyncList(AsyncListMethods, WithoutSize):
    """A sequence that grows and shrinks at both ends. range(start, stop) replaces slicing."""

    __slots__ = ()

    async def get(self, index: int, default: Any = MISSING) -> bytes | Any:
        """Return the element at `index`; a negative index counts from the end.

        If there is none, return `default`, or raise NoElement if no default is given.
        """
        return await self._run(calls.list_get(self.key, index, default))

    async def put(self, index: int, value: bytes) -> None:
        """Replace the element at `index`. Raises NoElement."""
        await self._run(calls.list_put(self.key, index, value))

    async def range(self, start: int | None = 0, stop: int | None = None) -> list[bytes]:
        """Return the elements [start, stop), as a slice of a Python list would."""
        return await self._run(calls.list_range(self.key, start, stop))

    async def contains(self, value: bytes) -> bool:
        """Return whether an element is equal to `value`."""
        return await self._run(calls.list_contains(self.key, value))

    async def count(self) -> int:
        """Return the number of elements."""
        return await self._run(calls.list_count(self.key))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for value in await self.copy():
            yield value


class AsyncSet(AsyncSetMethods, WithoutSize):
    """An unordered set."""

    __slots__ = ()

    async def contains(self, member: bytes) -> bool:
        """Return whether `member` is in the set."""
        return await self._run(calls.set_contains(self.key, member))

    async def count(self) -> int:
        """Return the number of members."""
        return await self._run(calls.set_count(self.key))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member


class AsyncSortedSet(AsyncSortedSetMethods, WithoutSize):
    """A mapping of members to scores, lowest score first. Equal scores are ordered by member."""

    __slots__ = ()

    async def contains(self, member: bytes) -> bool:
        """Return whether `member` is in the set."""
        return await self._run(calls.sorted_contains(self.key, member))

    async def count(self) -> int:
        """Return the number of members."""
        return await self._run(calls.sorted_count(self.key))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member
