"""What asyncio has in place of Python's operators (operators.py), and load().

These are the bases of the classes in aio_operations.py and aio_readers.py. They hold what differs
from the form for threads in more than `async` and `await`.

Threading: as the class that derives from them.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from marram.api.handles.acks import Acks
from marram.api.handles.hiding import Hiding, WithoutCollections
from marram.api.handles.loading import PORTION, Items, Portion, async_batches
from marram.api.handles.scans import AsyncChunks, AsyncKeys, Pair
from marram.errors import InvalidType
from marram.foundation.arguments import A_VIEW, Duration
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import Position
from marram.foundation.env.resource import Resource


class WithoutSubscripts:
    """Refuses x[key], which can't be awaited, and says what to write instead."""

    __slots__ = ()

    # Hide these methods from type checkers, so that they still report each use as an error.
    if not TYPE_CHECKING:

        def __getitem__(self, key, *value):
            advice = f"; for Python's data, use {A_VIEW}" if isinstance(self, Hiding) else ""
            raise InvalidType(
                f"{type(self).__name__} is for asyncio, and has neither [] nor `in`: "
                f"call get(), put(), delete() or contains(){advice}"
            )

        __setitem__ = __delitem__ = __getitem__


class WithoutSize:
    """Refuses `if x` and `x == []`, whose answers can't be awaited, and would be wrong."""

    __slots__ = ()

    def __bool__(self) -> bool:
        raise InvalidType(
            f"{type(self).__name__} is for asyncio, and cannot tell at once whether it is empty: "
            "await its count(), or test it with `is None`"
        )

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping | AbstractSet | list):
            return NotImplemented
        raise InvalidType(
            f"{type(self).__name__} is for asyncio, and cannot compare its contents at once: "
            "read them first"
        )

    __hash__ = object.__hash__


class _AsyncReadable(WithoutSubscripts, Hiding):
    __slots__ = ()

    async def contains(self, key: bytes) -> bool:
        """Return whether `key` exists."""
        try:
            return await self.get(key) is not None
        except WrongType:
            return True

    @abstractmethod
    async def get(self, key: bytes) -> bytes | None: ...


AsyncSnapshotOperators = _AsyncReadable


class AsyncTransactionOperators(_AsyncReadable, WithoutCollections):
    """contains() for `in`."""

    __slots__ = ()


class AsyncHandleOperators(_AsyncReadable):
    """contains() for `in`, and `async for` over the keys. count() takes the place of len()."""

    __slots__ = ()
    _is_async: Final = True

    def __aiter__(self) -> AsyncKeys:
        """Iterate over the keys in order."""
        return AsyncKeys(self._key_chunks(reverse=False))

    async def position(self) -> Position:
        """Return the newest committed position: (epoch, sequence).

        With several shards the result is a Positions object, which has a position for each.
        """
        return await self._position()

    async def load(
        self,
        items: Items | AsyncIterable[Pair],
        ttl: Duration | None = None,
        *,
        acks: int | Acks = 0,
    ) -> int:
        """Store any number of pairs, as fast as possible and in bounded memory; return how many.

        ttl, acks: as for put_many().
        This is not atomic. The pairs are written in order, in batches of about 1 MiB, so an error
        or a crash leaves some of them stored. Loading the same pairs again is harmless.
        """
        from asyncio import sleep

        count = 0
        async for batch in async_batches(items, self._portion):
            await self.put_many(batch, ttl, acks=acks)
            count += len(batch)
            await sleep(0)  # a write that needs no sync doesn't let other tasks run
        return count

    async def _close(self, resource: Resource) -> None:
        import asyncio

        loop, ended = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop is closed, so no task waits any more
                loop.call_soon_threadsafe(ended.set)

        finish = resource.start_close(wake)
        await ended.wait()
        finish()

    @property
    def _portion(self) -> Portion:
        return PORTION

    @abstractmethod
    async def put_many(
        self, items: Items, ttl: Duration | None = None, *, acks: int | Acks = 0
    ) -> None: ...

    @abstractmethod
    async def _position(self) -> Position:
        """Return the newest committed position."""

    @abstractmethod
    def _key_chunks(self, *, reverse: bool) -> AsyncChunks: ...
