"""AsyncWatch: the iterator that watch() returns on an asyncio handle. See watch.py.

A watch at a server learns its starting position only when it first awaits a reply. If the event
loop has run between watch() and that start, changes would be missed, so the start is refused.

Threading: everything on its event loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Coroutine, Generator
from typing import Any, Final, Protocol, Self

from marram.api.handles.callers import like_async_def
from marram.api.handles.watch import BufferedWatch, Closable, OnQuiet, ignore_quiet
from marram.errors import InvalidArgument
from marram.foundation.coding.event import Event
from marram.foundation.native.stack import check_stack

_logger = logging.getLogger("marram.watch")

# gather() and wait_for() each await a watch in a new task, which begins one turn of the loop later.
# A task that is made after a server's reply takes longer than both together.
_TURNS_OF_TASKS: Final = 2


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

    __slots__ = ("_is_pending", "_task", "_turns")

    def __init__(self, source: AsyncSource, timeout_s: float | None, *, copies: bool) -> None:
        super().__init__(source, timeout_s, copies=copies)
        # While this is True, the watch will begin at whichever position the store has by then.
        self._is_pending = not (self._copies or self._position)
        self._turns = 0  # the turns of the loop since watch(), as far as they matter
        self._task: object = None  # the caller of watch()
        if self._is_pending:
            try:
                asyncio.get_running_loop().call_soon(self._note_turn)
                self._task = asyncio.current_task()
            except RuntimeError:
                self._turns = 1

    def close(self) -> Awaitable[None]:  # type: ignore[override]
        """End the iteration at once; idempotent. It may be awaited, as every other close() is."""
        super().close()
        return _Done()

    def __aiter__(self) -> Self:
        return self

    @like_async_def
    def __anext__(self) -> Coroutine[Any, Any, Event]:
        self._check_in_time()
        return self._next()

    def __await__(self) -> Generator[Any, Any, Self]:
        if asyncio.current_task() is not self._task and self._turns <= _TURNS_OF_TASKS:
            self._is_pending = False
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        try:
            self._check_in_time()
            await self._source.begin()
        except BaseException:
            self.close()
            raise
        self._take_source_position()
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()

    def _note_turn(self) -> None:
        self._turns += 1
        if self._is_pending and self._turns <= _TURNS_OF_TASKS:
            asyncio.get_running_loop().call_soon(self._note_turn)

    def _check_in_time(self) -> None:
        """Raise InvalidArgument if a start now could miss changes that came after watch().

        __anext__() calls this at once, because asyncio.wait_for() may await it only a turn later.
        """
        if self._is_pending and self._turns and self._is_open:
            error = InvalidArgument(
                "this watch has not started yet, so it would miss the changes since the call of "
                "watch(). Start it where it is made: `watch = await db.watch()`, as in "
                "`create_task(consume(await db.watch()))`"
            )
            # The reader is often a task in the background, whose error the program never retrieves.
            _logger.error("%s", error)
            raise error
        self._is_pending = False

    async def _next(self) -> Event:
        await self._peek()
        return self._hand_out()

    async def _peek(self) -> Event:
        """See Watch._peek(). Raises StopAsyncIteration."""
        if not self._events and self._is_open:
            check_stack()
            self._events += await self._source.more(self._timeout_s, self._take_source_position)
        if not self._events or not self._is_open:
            raise StopAsyncIteration
        return self._events[0]
