"""The lock for brief work inside a store, such as a change of a cache. No finalizer hangs on it.

The garbage collector can run a finalizer on the thread that holds such a lock. If the finalizer
called the store, it could wait for that lock, or for another thread that waits for it. So:

* Compiled, the collector pauses while the lock is held, as it does for the store's lock.
* Interpreted, a call of any store begins with refuse_inside().
* A thread that would wait for itself gets Reentered. So does one that would wait for a thread that
  Python's exit has stopped.

All greenlets of a thread hold the lock together, so its holder must not let another greenlet run.
This module is compiled, because lookups take the lock where no signal handler may run.

Not here: locks that are held during long work (long_work.py).
Threading: any thread. In a forked child every such lock is free.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Final

from marram.errors import Reentered
from marram.foundation.env.forks import reset_in_child
from marram.foundation.native.guard import Guard


class _OfThread(threading.local):
    # This is the outermost lock that the thread holds now, or has held last.
    outermost: BriefLock | None = None


_thread: Final = _OfThread()


class BriefLock(Guard):  # type: ignore[misc]  # the stub of Guard's base class is final
    """A lock that is not reentrant. Use it in a `with` statement, which raises Reentered."""

    def __init__(self) -> None:
        reset_in_child(self, Guard.reset)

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
        """Whether any thread holds the lock."""
        if self.is_mine() or not self.acquire(False):
            return True
        self.release()
        return False


def refuse_inside() -> None:
    """Raise Reentered if the calling thread holds a BriefLock."""
    outermost = _thread.outermost
    if outermost is not None and outermost.is_mine():
        raise _refusal()


def _refusal() -> Reentered:
    return Reentered(
        "a finalizer or signal handler cannot use a store now, because it interrupts a store's own "
        "work, or Python's exit has stopped that work: make this call outside of it"
    )
