"""Loop: the two methods that the node needs from an event loop.

The server passes an asyncio loop; tests pass a fake that they advance themselves.

Rule turns-end-in-time: a run of requests or of replicated batches returns to the loop after about
TURN_NS, and continues in a later turn. The loop also answers the other nodes' heartbeats, so a long
turn would cause an election. A count is no such bound: the same work takes many times as long
while other threads have the GIL, or other processes the cores. A single command or message is never
interrupted.

Threading: call_soon_threadsafe() from any thread, the rest on the loop's thread. Callbacks run on
the loop's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

TURN_NS: Final = 20_000_000
"""See rule turns-end-in-time. A write takes several turns at the leader and at a follower."""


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
