"""Flow control: a window for each link, and a rate limit for full syncs.

* The messages in flight, sent and not yet consumed, never weigh more than the window. The exception
  is a message that is larger than the window, which is sent alone.
* Over any period, a throttle lets through its rate, plus one second's worth, plus one message.

Not here: what is sent (primary.py); the weight of a message (messages.weight_of).
Threading: each object belongs to one machine.
"""

from __future__ import annotations

from typing import Final

_SECOND_NS: Final = 1_000_000_000


class Window:
    """Limits the bytes in flight on one link. size_bytes: at least 1."""

    __slots__ = ("consumed", "sent", "size_bytes")

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes: int = size_bytes
        # The total weight of the messages sent, and consumed, since the stream began.
        self.sent: int = 0
        self.consumed: int = 0

    @property
    def room_bytes(self) -> int:
        """How much more may be sent now; negative while a message larger than the window is out."""
        return self.size_bytes - (self.sent - self.consumed)

    def admits(self, weight: int) -> bool:
        """Whether a message of that weight may be sent now."""
        return weight <= self.room_bytes or self.sent == self.consumed

    def consume(self, consumed: int) -> bool:
        """Record the total that the other end has consumed; False if that is more than was sent."""
        if consumed > self.sent:
            return False
        self.consumed = max(self.consumed, consumed)
        return True


class Throttle:
    """A token bucket that lets about `rate` bytes a second through; 0 for no limit."""

    __slots__ = ("_at_ns", "_left", "_rate")

    def __init__(self, rate: int, now_ns: int) -> None:
        self._rate = rate
        # The tokens, in bytes times 10**9 so that nothing is rounded. Negative: overdrawn.
        self._left = rate * _SECOND_NS
        self._at_ns = now_ns

    def spend(self, size_bytes: int, now_ns: int) -> None:
        """Count what was sent."""
        if self._rate:
            self._refill(now_ns)
            self._left -= size_bytes * _SECOND_NS

    def open_at_ns(self, now_ns: int) -> int:
        """When more may be sent; now_ns if that is allowed at once."""
        if not self._rate:
            return now_ns
        self._refill(now_ns)
        if self._left > 0:
            return now_ns
        return now_ns - self._left // self._rate + 1

    def _refill(self, now_ns: int) -> None:
        gained = (now_ns - self._at_ns) * self._rate
        self._left = min(self._rate * _SECOND_NS, self._left + gained)
        self._at_ns = now_ns
