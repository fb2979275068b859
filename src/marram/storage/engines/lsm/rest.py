"""Rest: when nobody writes, there is time to bring a tree in shape for those who read it.

Owns when a store is at rest, and when it is over; not what is done then (picker.py), nor doing it
(compactor.py).

Y1  a store is at rest once less than QUIET_BYTES were written during a whole pause.
Y2  a job that was begun at rest is given up once BURST_BYTES were written since the pause began:
    it takes nothing from those who write again.
Y3  what a job did that was given up is lost, so the next pause is twice as long, until one is done.
Y4  nothing waits for rest unless there is something to do then; closing does not wait for it.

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
"""How long nobody has to write before the store is taken to be at rest."""

LONGEST_PAUSE_S = 128
"""The longest pause, where jobs are given up again and again."""

QUIET_BYTES = 64 * 1024
"""What may be written during a pause that counts all the same: some heartbeats, say."""

BURST_BYTES = 256 * 1024
"""What has to be written for a job to be given up."""

_logger = logging.getLogger("marram.lsm")


class Rest:
    """Tells when a store is at rest."""

    def __init__(self, context: EngineContext, come: Callable[[], None]) -> None:
        """come: called in the background when the rest that await_it() asked for has come."""
        self._env = context.env
        self._written_bytes = context.written_bytes
        self._come = come
        self._lock = threading.RLock()  # a finalizer may come in between
        self._timer: Timer | None = None  # guarded by _lock
        self._closed = False  # guarded by _lock
        self._pause_s = PAUSE_S
        self._is_here = False
        self._since_bytes = 0  # what was written before the pause began

    def await_it(self) -> None:
        """There is something to do at rest: begin a pause, unless one has begun or it is here."""
        with self._lock:
            if self._timer is not None or self._closed or self.is_here():
                return
            self._is_here = False
            self._since_bytes = self._written_bytes()
            look = WeakMethod(self._look)  # a store that nobody closed may go

            def looking() -> None:
                if (found := look()) is not None:
                    found()

            try:
                self._timer = self._env.later(self._pause_s, "marram-rest", looking)
            except RuntimeError as error:  # no more threads; the next flush asks again
                _logger.warning("nothing is done at rest: %s", error)

    def is_here(self) -> bool:
        """Whether the rest that was waited for has come, and is not over (Y1, Y2)."""
        return self._is_here and self._written_bytes() - self._since_bytes < BURST_BYTES

    def note_done(self) -> None:
        """A job that was begun at rest was done."""
        self._pause_s = PAUSE_S

    def give_up(self) -> None:
        """A job that was begun at rest was given up: wait for a longer one (Y3)."""
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)
        with self._lock:
            self._is_here = False
            timer, self._timer = self._timer, None  # a writer's, which is shorter
        if timer is not None:
            timer.cancel()
        self.await_it()

    def close(self) -> None:
        """Wait for no rest any more (Y4); idempotent."""
        with self._lock:
            self._closed = True
            timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _look(self) -> None:
        """The pause is over: it was quiet, or another one begins."""
        with self._lock:
            self._timer = None
            if self._closed:
                return
            self._is_here = self._written_bytes() - self._since_bytes < QUIET_BYTES
        if self._is_here:
            self._come()
        else:
            self.await_it()
