"""Detects when a store is idle, which leaves time to compact more than is due.

A store is idle once less than QUIET_BYTES were written during a whole pause. It stays idle until
BURST_BYTES were written since that pause began. An idle compaction is then cancelled, so that it
takes nothing from the writers. Its work is lost, so the next pause is twice as long, until an idle
compaction completes.

Idle compactions mainly help scans, which then merge one source instead of several. After 780,000
random puts and a pause, they halve the time of a scan, both of 100 rows and of all keys. Lookups of
missing keys take a third less time, and other lookups are unchanged.

The timer runs only while there is something to do when idle, and closing does not wait for it.

Not here: what is done when idle (picker.py), and doing it (compactor.py).

Threading: any thread.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from weakref import WeakMethod

from marram.foundation.env.api import Timer
from marram.storage.engines.contract import EngineContext

PAUSE_S = 2
"""How long writes have to pause before the store counts as idle."""

LONGEST_PAUSE_S = 128
"""The longest pause, reached when idle compactions are cancelled again and again."""

QUIET_BYTES = 64 * 1024
"""A pause still counts if less than this was written during it: a few heartbeats, say."""

BURST_BYTES = 256 * 1024
"""Writing this much ends the idle state, and cancels an idle compaction."""

_logger = logging.getLogger("marram.lsm")


class IdleDetector:
    """Watches the bytes written to the log, and calls back when the store has become idle."""

    def __init__(self, context: EngineContext, on_idle: Callable[[], None]) -> None:
        """on_idle: called in the background when the store is idle after a call of watch()."""
        self._env = context.env
        self._written_bytes = context.written_bytes
        self._on_idle = on_idle
        self._lock = threading.RLock()  # reentrant, because a finalizer may interrupt its holder
        self._timer: Timer | None = None  # guarded by _lock
        self._closed = False  # guarded by _lock
        self._pause_s = PAUSE_S
        self._is_idle = False
        self._since_bytes = 0  # written_bytes() at the start of the pause

    def watch(self) -> None:
        """Start timing a pause, unless one is being timed or the store is idle already."""
        with self._lock:
            if self._timer is not None or self._closed or self.is_idle():
                return
            self._is_idle = False
            self._since_bytes = self._written_bytes()
            # The timer holds a weak reference, so that a store that was never closed can be freed.
            look = WeakMethod(self._look)

            def looking() -> None:
                if (found := look()) is not None:
                    found()

            try:
                self._timer = self._env.later(self._pause_s, "marram-rest", looking)
            except RuntimeError as error:
                # No thread could be started. watch() is called again after the next flush.
                _logger.warning("no timer for idle compactions, so they are put off: %s", error)

    def is_idle(self) -> bool:
        """Whether a quiet pause has passed, and no burst of writes has come since."""
        return self._is_idle and self._written_bytes() - self._since_bytes < BURST_BYTES

    def note_done(self) -> None:
        """An idle compaction has completed: go back to the shortest pause."""
        self._pause_s = PAUSE_S

    def note_cancelled(self) -> None:
        """An idle compaction was cancelled: wait for a pause that is twice as long."""
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)
        with self._lock:
            self._is_idle = False
            # Restart the timer, because a writer may have started it with the old, shorter pause.
            timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()
        self.watch()

    def close(self) -> None:
        """Cancel the timer, and start no other; idempotent."""
        with self._lock:
            self._closed = True
            timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _look(self) -> None:
        """The timer has fired: call back if the pause was quiet, else time another one."""
        with self._lock:
            self._timer = None
            if self._closed:
                return
            self._is_idle = self._written_bytes() - self._since_bytes < QUIET_BYTES
        if self._is_idle:
            self._on_idle()
        else:
            self.watch()
