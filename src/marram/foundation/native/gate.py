"""Where a thread sleeps until another wakes it, alone or with others; and a lock.

E1  a gate is opened once; whoever comes to it later does not sleep.
E2  threads that are woken together do not crowd at the interpreter's lock: compiled, each wakes the
    next before it asks for that. One that may wake by itself, as its time is over or a signal came,
    is woken at once: no other depends on it.

Threading: sleep() by one thread, open_all() by any.
"""

from __future__ import annotations

from _thread import allocate_lock


class Gate:
    """Closed at first. is_steady: who sleeps there does nothing else until it is opened (E2)."""

    __slots__ = ("_lock",)

    def __init__(self, is_steady: bool) -> None:
        del is_steady  # plain, they are woken one by one
        self._lock = allocate_lock()
        self._lock.acquire()

    def sleep(self, timeout_ns: int) -> bool:
        """Sleep until it is opened; False if the time was over first.

        timeout_ns: -1 for no limit, as a steady one has it.
        """
        return self._lock.acquire(True, -1 if timeout_ns < 0 else timeout_ns / 1e9)


class Mutex:
    """A lock. Compiled, no signal handler runs while somebody waits for it: it might need what that
    one has. Plain, whoever may be interrupted takes care of that (foundation/env/uninterrupted.py).
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = allocate_lock()

    def enter(self) -> None:
        """Take it, once nobody has it."""
        self._lock.acquire()

    def leave(self) -> None:
        """Give it back."""
        self._lock.release()


def open_all(gates: list[Gate]) -> None:
    """Wake whoever sleeps at them, or is about to."""
    for gate in gates:
        gate._lock.release()
