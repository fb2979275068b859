"""A guard that refuses a thread which would wait for ever, for env/brief_lock.py.

Entering raises Reentered if the thread holds this guard already, or if Python is exiting and the
guard is taken. refuse_inside() raises it if the thread holds any such guard.

Not here: why a finalizer needs that, and forks (env/brief_lock.py).
Threading: any thread.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Final

from marram.errors import Reentered
from marram.foundation.native.guard import Guard


class _OfThread(threading.local):
    # This is the outermost guard that the thread holds now, or has held last.
    outermost: BriefGuard | None = None


_thread: Final = _OfThread()


class BriefGuard(Guard):  # type: ignore[misc]  # the stub of Guard's base class is final
    """A guard that is not reentrant. Use it only in a `with` statement."""

    # A property does its checks before the interpreter calls the lock's own __enter__(). In a
    # method, a signal handler could raise after the lock was taken, and it would stay taken.
    @property
    def __enter__(self) -> Callable[[], bool]:  # type: ignore[override]
        if self.is_mine() or (sys.is_finalizing() and self.locked()):
            raise _refusal()
        outermost = _thread.outermost
        if outermost is None or not outermost.is_mine():
            _thread.outermost = self
        return super().__enter__

    def locked(self) -> bool:
        """Whether any thread holds the guard."""
        if self.is_mine() or not self.acquire(False):
            return True
        self.release()
        return False


def refuse_inside() -> None:
    """Raise Reentered if the calling thread holds a BriefGuard."""
    outermost = _thread.outermost
    if outermost is not None and outermost.is_mine():
        raise _refusal()


def _refusal() -> Reentered:
    return Reentered(
        "a finalizer or signal handler cannot use a store now, because it interrupts a store's own "
        "work, or Python's exit has stopped that work: make this call outside of it"
    )
