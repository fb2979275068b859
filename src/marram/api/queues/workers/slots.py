"""Slots: a worker runs one job in each, and its queues stand in line for the free ones.

The line is first come, first served, so no queue starves. A queue may ask for a slot `alone`: it
then waits until all slots are free, the others wait behind it, and none gets a slot until this one
is shared or freed.

Not here: threads, tasks and jobs (run.py).
Threading: any thread. The lock is never held while waiting, so an event loop may use it too.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

S = TypeVar("S")

Grant = Callable[[S], None]
"""Gives a slot to a queue, without blocking. It also identifies that queue."""


class Slots(Generic[S]):
    """The free slots, and the line for them. grants: how many slots have been given out so far."""

    def __init__(self, slots: Iterable[S]) -> None:
        self._lock = threading.Lock()
        self._free = list(slots)  # a stack, so that a worker with little to do uses few of them
        self._count = len(self._free)
        self._line: deque[tuple[Grant[S], bool]] = deque()
        self._alone: S | None = None
        self._is_paused = False
        self.grants: int = 0

    @property
    def are_free(self) -> bool:
        """Whether no slot is given out."""
        return len(self._free) == self._count

    def is_alone(self, slot: S) -> bool:
        """Whether no other slot can be given out at present."""
        return self._count == 1 or self._alone is slot

    def ask(self, grant: Grant[S], *, alone: bool = False) -> None:
        """Join the line. grant() is called once, now or later."""
        with self._lock:
            self._line.append((grant, alone))
            self._give_out()

    def may_keep(self, grant: Grant[S]) -> bool:
        """Whether a queue may use a slot for its next job, because no other one waits."""
        with self._lock:
            is_open = not self._is_paused and self._alone is None
            return is_open and all(waiting == (grant, False) for waiting in self._line)

    def share(self, slot: S) -> None:
        """Let the other slots be used beside this one."""
        with self._lock:
            if self._alone is slot:
                self._alone = None
            self._give_out()

    def free(self, slot: S) -> None:
        """Take a slot back."""
        with self._lock:
            if self._alone is slot:
                self._alone = None
            self._free.append(slot)
            self._give_out()

    def pause(self, is_paused: bool) -> None:
        """Give out no slots, or do so again."""
        with self._lock:
            self._is_paused = is_paused
            self._give_out()

    def _give_out(self) -> None:
        while self._line and self._free and not self._is_paused and self._alone is None:
            grant, alone = self._line[0]
            if alone and not self.are_free:
                return
            self._line.popleft()
            slot = self._free.pop()
            self._alone = slot if alone else None
            self.grants += 1
            grant(slot)
