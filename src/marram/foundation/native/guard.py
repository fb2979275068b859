"""The lock of a store: it knows its holder, so that nobody waits for himself.

G1  one thread has it at a time; that thread may enter again, and leaves as often.
G2  between entering and leaving no signal handler comes in by entering or leaving themselves: an
    exception from one never leaves the lock taken. Compiled, no garbage is collected either while
    it is held, so no finalizer runs in the middle of a change.
G3  reset() makes a forked child's copy free, whoever had it.
G4  whoever waits gets it, also beside threads that take it again as soon as they have left.

Threading: that is what it is for.
"""

from __future__ import annotations

from _thread import RLock
from collections.abc import Callable


class Guard(RLock):  # type: ignore[misc]  # final for mypy alone
    """A lock; use it as a context, or acquire() and release() it.

    Plain, it is CPython's own: entering and leaving are calls of C, which no handler interrupts.
    """

    enter: Callable[..., bool] = RLock.acquire  # compiled, a call of C
    leave: Callable[..., None] = RLock.release

    def is_mine(self) -> bool:
        """Whether this thread has it."""
        return self._is_owned()  # type: ignore[attr-defined,no-any-return]

    def reset(self) -> None:
        """Be free, in a forked child (G3)."""
        self._at_fork_reinit()  # type: ignore[attr-defined]
