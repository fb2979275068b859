"""StopSignals: tells a second request to stop from a second copy of the first.

One request can arrive as two signals. `timeout` sends one to its command and one to the process
group, and a wrapper may forward a signal that the whole group has got.

Threading: count() in signal handlers; the attributes from any thread.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.env import posix_env

_REPEAT_NS: Final = 10**9


class StopSignals:
    """Records stop signals. at_once: another signal came at least 1 s after the first."""

    def __init__(self) -> None:
        self._first_ns: int | None = None
        self.at_once: bool = False

    @property
    def has_any(self) -> bool:
        """Whether a signal has come."""
        return self._first_ns is not None

    def count(self) -> None:
        """Note a signal."""
        now_ns = posix_env().monotonic_ns()
        if self._first_ns is None:
            self._first_ns = now_ns
        elif now_ns - self._first_ns >= _REPEAT_NS:
            self.at_once = True
