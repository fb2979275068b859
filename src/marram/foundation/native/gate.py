"""Gate, where a thread sleeps until another thread wakes it, and Mutex, a plain lock.

A gate is opened only once. A thread that arrives after that does not sleep.

Compiled, threads that are woken together do not all compete for the GIL at once: they are woken in
a chain, each waking the next before it asks for the GIL. A thread that may wake by itself, through
a timeout or a signal, is woken directly instead, so that no other thread depends on it.

Threading: one thread calls a gate's sleep(); open_all() from any thread.
"""

from __future__ import annotations

from _thread import allocate_lock


class Gate:
    """A gate, closed at first.

    is_steady: the sleeping thread does nothing else until the gate is opened. It has no timeout and
    runs no signal handlers, so it can be part of the chain.
    """

    __slots__ = ("_lock",)

    def __init__(self, is_steady: bool) -> None:
        del is_steady  # the fallback wakes each thread directly
        self._lock = allocate_lock()
        self._lock.acquire()

    def sleep(self, timeout_ns: int) -> bool:
        """Sleep until the gate is opened; return False if the timeout came first.

        timeout_ns: -1 for no limit, which a steady gate requires.
        """
        return self._lock.acquire(True, -1 if timeout_ns < 0 else timeout_ns / 1e9)


class Mutex:
    """A lock that is not reentrant.

    Compiled, no signal handler runs while a thread waits for it, because the handler might need
    something that this thread holds. With the fallback, a caller that can be interrupted has to
    ensure that itself (foundation/env/uninterrupted.py).
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = allocate_lock()

    def enter(self) -> None:
        """Block until the lock is free, and take it."""
        self._lock.acquire()

    def leave(self) -> None:
        """Release the lock."""
        self._lock.release()


def open_all(gates: list[Gate]) -> None:
    """Open the gates, waking the threads that sleep there or are about to."""
    for gate in gates:
        gate._lock.release()
