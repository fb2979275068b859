"""FakeClock: the time of a store for the Python API, which a test advances.

Not here: which timers follow this clock (foundation/env/skipping.py).
Threading: any thread.
"""

from __future__ import annotations

import threading
from datetime import timedelta
from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.env import Env, new_env
from marram.foundation.env.skipping import SkippingEnv

_AHEAD_MAX_S: Final = 200 * 365 * 86400  # the monotonic clock has 63 bits of nanoseconds


class FakeClock:
    """A clock that runs as the real one does, and that a test can advance. It patches nothing."""

    def __init__(self) -> None:
        """Make a clock that shows the present time."""
        self._ahead_ns = 0
        self._lock = threading.Lock()  # held to change _ahead_ns
        self.env: Env = SkippingEnv(new_env(), lambda: self._ahead_ns)
        """Pass `env=clock.env` to marram.open() or open_async() to put a store on this clock."""

    def advance(self, seconds: float | timedelta) -> None:
        """Let time pass: keys and leases expire, jobs and schedules become due, and calls time out.

        It does not wait for other threads or tasks, which notice within a tenth of a second.

        Raises InvalidArgument if the time is negative, or all advances exceed 200 years.
        """
        with self._lock:
            self._ahead_ns += checked_advance_ns(seconds, self._ahead_ns)


def checked_advance_ns(seconds: float | timedelta, ahead_ns: int) -> int:
    """Check the argument of advance(), and return it in ns. Raises InvalidArgument.

    ahead_ns: how far the clock has been advanced already.
    """
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if not isinstance(seconds, int | float) or not 0 <= seconds <= _AHEAD_MAX_S - ahead_ns / 1e9:
        raise InvalidArgument(f"advance() takes from 0 seconds to 200 years, not {seconds!r}")
    return round(seconds * 1e9)
