"""The collections of elements.py for asyncio: the same calls, awaited.

Owns how they are iterated. What Python's protocols cannot await has a method: `await h.get(field)`
for h[field], put() for an assignment, contains() for `in`, count() for len(). These and all others
are in element_methods.py.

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
    """Fields with their values, in the order in which they came."""

    __slots__ = ()

    async def clear(self) -> None:
        """Remove the fields that are there; one that is set meanwhile may stay."""
        await self.delete_many(await self._run(calls.hash_fields(self.key)))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for field in await self._run(calls.hash_fields(self.key)):
            yield field


class AsyncList(AsyncListMethods):
    """Elements in order. range(start, stop) is what a slice is."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """From the first element on, fetched in pieces (elements.py N2)."""
        start = 0
        while found := await self.range(start, start + PIECE):
            for value in found:
                yield value
            start += len(found)


class AsyncSet(AsyncSetMethods):
    """Members without an order."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member


class AsyncSortedSet(AsyncSortedSetMethods):
    """Members with their scores, the least score first; those with equal scores by their bytes."""

    __slots__ = ()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for member in await self.copy():
            yield member


class AsyncElements:
    """The methods of an asynchronous handle that give its collections."""

    __slots__ = ()

    def _runs(self, key: bytes) -> tuple[AsyncRun, bytes]:
        """What runs calls, and the key if it is one. Raises InvalidType, InvalidArgument."""
        raise AssertionError("every face has its own")

    def hash(self, key: bytes) -> AsyncHash:
        """The hash at `key`; empty where there is none."""
        return AsyncHash(*self._runs(key))

    def list(self, key: bytes) -> AsyncList:
        """The list at `key`; empty where there is none."""
        return AsyncList(*self._runs(key))

    def set(self, key: bytes) -> AsyncSet:
        """The set at `key`; empty where there is none."""
        return AsyncSet(*self._runs(key))

    def sorted_set(self, key: bytes) -> AsyncSortedSet:
        """The sorted set at `key`; empty where there is none."""
        return AsyncSortedSet(*self._runs(key))
