"""Loop: the two methods that the node needs from an event loop.

The server passes an asyncio loop; tests pass a fake that they advance themselves.

Threading: call_soon_threadsafe() from any thread, the rest on the loop's thread. Callbacks run on
the loop's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class Timer(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback. Does nothing if it has run already."""
        ...


class Loop(Protocol):
    """An event loop."""

    def call_soon_threadsafe(self, callback: Callable[[], None]) -> object:
        """Run `callback` on the loop's thread, soon."""
        ...

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        """Run `callback` on the loop's thread after `delay_s` seconds."""
        ...
