"""The collections of elements.py for asyncio: the same calls, awaited.

Python's container protocols can't be awaited, so methods take their place: `await h.get(field)` for
h[field], put() for an assignment, contains() for `in`, and count() for len(). This module adds
`async for`.

Not here: the methods, which are generated (element_methods.py).
Threading: on the loop of the handle that they came from.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from marram.api.handles import element_calls as calls
from marram.api.handles.element_methods import (
    AsyncHashMethods,
    AsyncListMethods,
    AsyncRun,
    AsyncSetMethods,
    AsyncSortedSetMethods,
)
from marram.api.handles.elements import PIECE


class AsyncHash(AsyncHashMethods):
    """A mapping of fields to values, in insertion order."""

    __slots__ = ()

    async def clear(self) -> None:
        """Delete all present fields. A field that is added meanwhile may remain."""
        await self.delete_many(await self._run(calls.hash_fields(self.key)))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for field in await self._run(calls.hash_fields(self.key)):
            yield field


class AsyncList(AsyncListMethods):
    """A sequence that grows and shrinks at both ends. range(start, stop) replaces slicing."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Iterate from the first element, in pieces; concurrent writes may be seen."""
        start = 0
        while found := await self.range(start, start + PIECE):
            for value in found:
                yield value
            start += len(found)


class AsyncSet(AsyncSetMethods):
    """An unordered set."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member


class AsyncSortedSet(AsyncSortedSetMethods):
    """A mapping of members to scores, lowest score first. Equal scores are ordered by member."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member


class AsyncElements:
    """The methods of an asynchronous handle that return its collections."""

    __slots__ = ()

    def _runs(self, key: bytes) -> tuple[AsyncRun, bytes]:
        """Return the function that runs calls, and the checked key.

        Raises InvalidType, InvalidArgument.
        """
        raise AssertionError("each kind of handle implements this")

    def hash(self, key: bytes) -> AsyncHash:
        """Return the hash at `key`; it is empty if the key is missing."""
        return AsyncHash(*self._runs(key))

    def list(self, key: bytes) -> AsyncList:
        """Return the list at `key`; it is empty if the key is missing."""
        return AsyncList(*self._runs(key))

    def set(self, key: bytes) -> AsyncSet:
        """Return the set at `key`; it is empty if the key is missing."""
        return AsyncSet(*self._runs(key))

    def sorted_set(self, key: bytes) -> AsyncSortedSet:
        """Return the sorted set at `key`; it is empty if the key is missing."""
        return AsyncSortedSet(*self._runs(key))
