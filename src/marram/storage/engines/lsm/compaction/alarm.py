"""Wakes the compactor when rows have expired, so that a store without writes frees their space.

Not here: working out when rows expire (compactor.py).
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
"""The longest time for which the alarm is set, because the store's clock may jump ahead."""

_logger = logging.getLogger("marram.lsm")


class Alarm:
    """A single timer. Its callback is held weakly, so that an unclosed store can be freed."""

    def __init__(self, env: Env, ring: Callable[[], None]) -> None:
        """ring: a bound method, which is called in the background."""
        self._env = env
        self._ring = WeakMethod(ring)
        self._timer: Timer | None = None
        self._due_s = 0.0  # when the timer ends, by the monotonic clock

    def set(self, seconds: float) -> None:
        """Ring in about `seconds` + LATE_S, unless the alarm is already set to ring sooner."""
        now_s, seconds = self._env.monotonic_ns() / 1e9, min(max(0, seconds) + LATE_S, LONGEST_S)
        if now_s < self._due_s <= now_s + seconds + 1:
            return
        self.cancel()
        try:
            self._timer = self._env.later(seconds, "marram-expiry", self._end)
            self._due_s = now_s + seconds
        except RuntimeError as error:
            # No thread could be started. The compactor sets the alarm again after the next flush.
            _logger.warning("no timer for expired keys, so their space is freed later: %s", error)

    def cancel(self) -> None:
        """Cancel the timer, if one is set."""
        timer, self._timer, self._due_s = self._timer, None, 0.0
        if timer is not None:
            timer.cancel()

    def _end(self) -> None:
        self._due_s = 0.0
        if (ring := self._ring()) is not None:
            ring()
