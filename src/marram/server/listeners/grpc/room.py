"""Room: the memory that the long messages of one connection may take, in one direction.

A call takes room before it keeps a long message, and waits for its turn if there is none. A short
message needs no room, so short calls never wait: the limit on calls bounds what they keep.

* A call gets room while any is left, so a message of any length can pass.
* A call counts with at most a quarter of the room. So one call that its client has forgotten holds
  up no other, however long its message is.

Not here: ending the calls that keep room and make no progress (http2.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

# This stands for the length of a message that is not known yet.
_ANY_BYTES: Final = 1 << 62


class Room:
    """Calls are named by their streams' numbers.

    short_bytes: a message up to this length needs no room.
    shares: the bytes with which each call counts, the oldest call first.
    deferred_reads: how many calls wait for the node to read a value of unknown length.
    stuck_s: for how long calls have waited, while none with room has made progress.
    """

    __slots__ = (
        "_size_bytes",
        "_used_bytes",
        "_waiting",
        "deferred_reads",
        "shares",
        "short_bytes",
        "stuck_s",
    )

    def __init__(self, size_bytes: int, short_bytes: int) -> None:
        self._size_bytes = size_bytes
        self.short_bytes = short_bytes
        self.shares: dict[int, int] = {}
        self.deferred_reads = 0
        self.stuck_s = 0
        self._used_bytes = 0
        self._waiting: dict[int, tuple[int, Callable[[], None]]] = {}  # the oldest first

    @property
    def is_wanted(self) -> bool:
        """Whether a call waits for room."""
        return bool(self._waiting)

    @property
    def spare_bytes(self) -> int:
        """How much a stream should read ahead. Together, streams then leave half of the room."""
        return max(self.short_bytes, (self._size_bytes // 2 - self._used_bytes) // 4)

    def take(self, number: int, size_bytes: int) -> bool:
        """Count a call with size_bytes from now on. Returns False if it has to wait for that."""
        if size_bytes <= self.short_bytes:
            if number in self.shares:
                self.release(number)
            return True
        return self.reserve(number, size_bytes)

    def reserve(self, number: int, size_bytes: int = _ANY_BYTES) -> bool:
        """Like take(), for a message that may be long. A call that has room can always keep it."""
        if number not in self.shares and self._used_bytes >= self._size_bytes:
            return False
        self._count(number, size_bytes)
        self._grant()
        return True

    def queue(self, number: int, size_bytes: int, on_room: Callable[[], None]) -> None:
        """Reserve room for a call when it is its turn, and then call on_room()."""
        self._waiting[number] = size_bytes, on_room
        self._grant()

    async def wait(self, number: int, size_bytes: int = _ANY_BYTES) -> None:
        """Reserve room for a call, after a wait if there is none."""
        if not self.reserve(number, size_bytes):
            has_room = asyncio.Event()
            self.queue(number, size_bytes, has_room.set)
            await has_room.wait()

    def release(self, number: int) -> None:
        """A call keeps no long message any more, and waits for none."""
        self._waiting.pop(number, None)
        self._used_bytes -= self.shares.pop(number, 0)
        self._grant()

    def note_progress(self, number: int) -> None:
        """A call's client has sent or read some of its message."""
        if number in self.shares:
            self.stuck_s = 0

    def _count(self, number: int, size_bytes: int) -> None:
        share = min(size_bytes, self._size_bytes // 4 or 1)
        self._used_bytes += share - self.shares.get(number, 0)
        self.shares[number] = share

    def _grant(self) -> None:
        """Give all free room to the waiting calls, so that no new call can overtake them."""
        while self._waiting and self._used_bytes < self._size_bytes:
            number = next(iter(self._waiting))
            size_bytes, on_room = self._waiting.pop(number)
            self._count(number, size_bytes)
            self.stuck_s = 0
            on_room()
