"""What leaves a member once a position is committed: messages, and answers to other servers.

Owns the order; not what leaves.

B1  things leave in the order in which they were put, and only once the position that each depends
    on is committed: they reveal what the one who sends them knew.
B2  what depends on a position that will never be committed does not leave.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from marram.server.commit import Waiter

if TYPE_CHECKING:
    from marram.server.cluster.role import Replication


class Outbox(Waiter):
    """What waits to leave."""

    __slots__ = ("_part", "_waiting")

    def __init__(self, part: Replication) -> None:
        super().__init__()
        self._part = part
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()

    def put(self, position: int, leave: Callable[[], None]) -> None:
        """Call leave() once `position` is committed; mostly that is now."""
        is_first = not self._waiting
        self._waiting.append((position, leave))
        if is_first:
            self.release(self._part.node.store.committed)

    def release(self, committed: int) -> None:
        """Waiter's."""
        while self._waiting and self._waiting[0][0] <= committed:
            self._waiting.popleft()[1]()
        self._hold()

    def fail(self) -> None:
        """Waiter's."""
        self._waiting.clear()

    def give_up(self, first: int, last: int) -> None:
        """Waiter's."""
        self._waiting = deque(each for each in self._waiting if not first <= each[0] <= last)
        self._hold()

    def _hold(self) -> None:
        if self._waiting:
            self.waits_at: int = self._waiting[0][0]
            self._part.shell.gate.hold(self)
