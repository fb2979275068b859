"""The pub/sub messages that wait for one replica, within a limit of memory.

Not here: why they wait, and what a replica does with them (relay.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from marram.cluster.raft.member_messages import Missed, Published

UNSENT_BYTES_MAX: Final = 16 << 20
# A waiting message takes about this much memory besides its channel and its text.
_MESSAGE_BYTES: Final = 200


class Unsent:
    """The messages that wait for one replica.

    has_missed: the replica must get Missed before any further message.
    """

    def __init__(self) -> None:
        self.has_missed: bool = False
        self._waiting: deque[tuple[int, Published]] = deque()
        self._size_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def put(self, published: Published, position: int, buffered_bytes: int) -> None:
        """Add a message, or drop it. buffered_bytes: what the link's socket has yet to send."""
        if self._size_bytes + buffered_bytes >= UNSENT_BYTES_MAX:
            self.has_missed = True
        else:
            self._waiting.append((position, published))
            self._size_bytes += _size_of(published)

    def take(self, received: int) -> list[Published | Missed]:
        """Remove and return what may be sent to a replica that has the log up to `received`."""
        due: list[Published | Missed] = [Missed(is_for_all=False)] if self.has_missed else []
        self.has_missed = False
        while self._waiting and self._waiting[0][0] <= received:
            _, published = self._waiting.popleft()
            self._size_bytes -= _size_of(published)
            due.append(published)
        return due


def _size_of(published: Published) -> int:
    return len(published.channel) + len(published.message) + _MESSAGE_BYTES
