"""Holds back messages to other nodes until the position that they depend on is committed.

Like a reply to a client, such a message reveals what its sender has read or written. Messages are
sent in the order in which they were put. One whose position will never be committed is dropped.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from marram.server.commit import PendingReplies
from marram.server.replication.replication import Replication


class Outbox(PendingReplies):
    """A queue of calls that each wait for a position. Only its head waits at the ReplyGate."""

    __slots__ = ("_replication", "_waiting")

    def __init__(self, replication: Replication) -> None:
        super().__init__()
        self._replication = replication
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()

    def put(self, position: int, send: Callable[[], None]) -> None:
        """Call send() once `position` is committed, which it often is already."""
        is_first = not self._waiting
        self._waiting.append((position, send))
        if is_first:
            self.release(self._replication.node.store.committed)

    def release(self, committed: int) -> None:
        """Make the calls whose position is committed."""
        while self._waiting and self._waiting[0][0] <= committed:
            self._waiting.popleft()[1]()
        self._hold()

    def fail(self) -> None:
        """The log has failed: drop all calls."""
        self._waiting.clear()

    def give_up(self, first: int, last: int) -> None:
        """Drop the calls whose position is in [first, last]."""
        self._waiting = deque(each for each in self._waiting if not first <= each[0] <= last)
        self._hold()

    def _hold(self) -> None:
        if self._waiting:
            self.waits_for_position: int = self._waiting[0][0]
            self._replication.hooks.gate.hold(self)
