"""Wakes the compactor when rows have expired, so that a store without writes frees their space.

Not here: when that is (compactor.py).
Threading: set() and cancel() from one thread at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from weakref import WeakMethod

from marram.foundation.env.api import Env, Timer

LATE_S = 5
"""The alarm rings this late. Keys that were written together have then all expired, and their
tables are dropped instead of rewritten."""

LONGEST_S = 60
"""It rings after this time at the latest, because the store's clock may jump ahead."""

_logger = logging.getLogger("marram.lsm")


class Alarm:
    """One timer. It does not keep a store alive that was never closed."""

    def __init__(self, env: Env, ring: Callable[[], None]) -> None:
        """ring: a bound method, which is called in the background."""
        self._env = env
        self._ring = WeakMethod(ring)
        self._timer: Timer | None = None
        self._due_s = 0.0  # when the timer ends, by the monotonic clock

    def set(self, seconds: float) -> None:
        """Ring after this time, unless it will ring sooner."""
        now_s, seconds = self._env.monotonic_ns() / 1e9, min(max(0, seconds) + LATE_S, LONGEST_S)
        if now_s < self._due_s <= now_s + seconds + 1:
            return
        self.cancel()
        try:
            self._timer = self._env.later(seconds, "marram-expiry", self._end)
            self._due_s = now_s + seconds
        except RuntimeError as error:  # no more threads; the next flush asks again
            _logger.warning("no timer for expired keys, so their space is freed later: %s", error)

    def cancel(self) -> None:
        """Do not ring."""
        timer, self._timer, self._due_s = self._timer, None, 0.0
        if timer is not None:
            timer.cancel()

    def _end(self) -> None:
        self._due_s = 0.0
        if (ring := self._ring()) is not None:
            ring()
