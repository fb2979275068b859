"""The lock for brief work inside a store, such as a change of a cache. No finalizer hangs on it.

The garbage collector can run a finalizer on the thread that holds such a lock. If the finalizer
called the store, it could wait for that lock, or for another thread that waits for it. So:

* Compiled, the collector pauses while the lock is held, as it does for the store's lock.
* Interpreted, a call of any store begins with refuse_inside().
* A thread that would wait for itself gets Reentered. So does one that would wait for a thread that
  Python's exit has stopped.

All greenlets of a thread hold the lock together, so its holder must not let another greenlet run.

Not here: the checks themselves (native/brief.py), and locks that are held during long work
(long_work.py).
Threading: any thread. In a forked child every such lock is free.
"""

from __future__ import annotations

from marram.foundation.env.forks import reset_in_child
from marram.foundation.native.brief import BriefGuard


class BriefLock(BriefGuard):  # type: ignore[misc]  # the stub of Guard's base class is final
    """A lock that is not reentrant. Use it in a `with` statement, which raises Reentered."""

    def __init__(self) -> None:
        reset_in_child(self, BriefGuard.reset)
