"""Sleeper: a thread or task that sleeps until another one of its handle wakes it.

Threading: the sleeper of a task must be woken on its own event loop.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio


class Sleeper:
    """A waiter's sleep, for both kinds of handle. loop: its event loop; None for a thread."""

    def __init__(self, is_async: bool) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._woken: threading.Event | asyncio.Event
        if is_async:
            from asyncio import Event, get_running_loop

            self.loop, self._woken = get_running_loop(), Event()
        else:
            self._woken = threading.Event()

    def wake(self) -> None:
        """End the waiter's sleep. If it is not sleeping, its next sleep returns at once."""
        # The waiter's event loop may be closed already.
        with suppress(RuntimeError):
            self._woken.set()

    async def sleep(self, seconds: float) -> None:
        """Sleep until wake(), for so long at most."""
        if isinstance(self._woken, threading.Event):
            self._woken.wait(seconds)
        else:
            from asyncio import timeout

            with suppress(TimeoutError):
                async with timeout(seconds):
                    await self._woken.wait()
        self._woken.clear()
