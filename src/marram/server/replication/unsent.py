"""The pub/sub messages that wait for one replica, within a limit of memory.

Only WINDOW_BYTES of them are on the link at a time. Batches share that link, and a replica that got
those late would hold up acknowledged writes, until its primary went on alone.

Missed waits in line like the message that it stands for. If it came before that message's write, a
client could subscribe again, read the old value, and never learn the new one (P13).

Not here: why they wait, and what a replica does with them (relay.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from marram.cluster.raft.member_messages import Missed, Published

UNSENT_BYTES_MAX: Final = 64 << 20
"""This holds a burst: a server takes messages in faster than a healthy replica can get them."""
WINDOW_BYTES: Final = 256 << 10
REPORT_BYTES: Final = WINDOW_BYTES // 4
"""A replica sends Delivered whenever it has handled this much."""
MISSED: Final = Missed(is_for_all=False)
DROPPED: Final = Missed(is_for_all=True)
"""This stands for messages that had no room. It concerns the subscribers of all channels."""
# A waiting message takes about this much memory besides its channel and its text.
_MESSAGE_BYTES: Final = 200


class Unsent:
    """The messages that wait for one replica.

    in_flight_bytes: the size of those that were taken, and are not reported as delivered.
    """

    def __init__(self) -> None:
        self.in_flight_bytes: int = 0
        self._waiting: deque[tuple[int, Published | Missed]] = deque()
        self._size_bytes = 0

    def put(self, message: Published | Missed, position: int) -> None:
        """Add a message that follows the log up to `position`, or DROPPED if there is no room."""
        waiting = self._waiting
        if self._size_bytes >= UNSENT_BYTES_MAX and isinstance(message, Published):
            message = DROPPED
        if isinstance(message, Missed) and waiting and isinstance(last := waiting[-1][1], Missed):
            waiting[-1] = max(position, waiting[-1][0]), last if last.is_for_all else message
        else:
            waiting.append((position, message))
            self._size_bytes += size_of(message)

    def is_due(self, received: int) -> bool:
        """Whether a message may be sent to a replica that has the log up to `received`."""
        waiting = self._waiting
        return bool(waiting) and waiting[0][0] <= received and self.in_flight_bytes < WINDOW_BYTES

    def take(self) -> Published | Missed:
        """Remove and return the oldest message."""
        _, message = self._waiting.popleft()
        size_bytes = size_of(message)
        self._size_bytes -= size_bytes
        self.in_flight_bytes += size_bytes
        return message


def size_of(message: Published | Missed) -> int:
    """Return what a message counts for in the limits. Both ends of a link must agree on that."""
    if isinstance(message, Missed):
        return _MESSAGE_BYTES
    return len(message.channel) + len(message.message) + _MESSAGE_BYTES
