"""AsyncWatch: the iterator that watch() returns on an asyncio handle. See watch.py.

Threading: everything on its event loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Generator
from typing import Any, Protocol, Self

from marram.api.handles.watch import BufferedWatch, Closable, OnQuiet, ignore_quiet
from marram.foundation.coding.event import Event
from marram.foundation.native.stack import check_stack


class AsyncSource(Closable, Protocol):
    """Where an AsyncWatch gets its events."""

    async def begin(self) -> None:
        """Fix the position at which the feed starts; idempotent. Raises LogGone."""
        ...

    async def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        """Return the next events; [] if none came within wait_s, or the source was closed."""
        ...


class _Done:
    """An awaitable that has nothing to wait for. Unlike a coroutine, it need not be awaited."""

    __slots__ = ()

    def __await__(self) -> Generator[Any, Any, None]:
        yield from ()


class AsyncWatch(BufferedWatch[AsyncSource]):
    """Like Watch, for `async for`. `await` and `async with` start it, and raise LogGone."""

    __slots__ = ()

    def close(self) -> Awaitable[None]:  # type: ignore[override]
        """End the iteration at once; idempotent. It may be awaited, as every other close() is."""
        super().close()
        return _Done()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        await self._peek()
        return self._hand_out()

    def __await__(self) -> Generator[Any, Any, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        try:
            await self._source.begin()
        except BaseException:
            self.close()
            raise
        self._take_source_position()
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()

    async def _peek(self) -> Event:
        """See Watch._peek(). Raises StopAsyncIteration."""
        if not self._events and self._is_open:
            check_stack()
            self._events += await self._source.more(self._timeout_s, self._take_source_position)
        if not self._events or not self._is_open:
            raise StopAsyncIteration
        return self._events[0]
