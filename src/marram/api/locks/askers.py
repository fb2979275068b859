"""Askers: on whose behalf a thread or task calls a lock object that several of them share.

The running thread or task does not tell. asyncio.wait_for() and shield() run a call in a new task,
and asyncio.to_thread() runs the calls of different tasks on one thread. But all of these copy the
caller's context. So acquire() leaves an Asker in the context in which it is called, and later calls
are recognized by it.

Only contexts keep an Asker alive. Once it is freed, no call can be recognized as its own.

Not here: what a recognized caller may do (aio_lock.py).
Threading: any thread or task.
"""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, TypeVar
from weakref import ref

F = TypeVar("F", bound=Callable[..., object])


def like_async_def(function: F) -> F:
    """Mark a function that returns a coroutine, so that inspect and mock treat it as `async`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        # Python 3.11 has no such mark. Its inspect reads this flag, and its calls ignore it.
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


class Asker:
    """A thread or task that has asked for a lock."""

    __slots__ = ("__weakref__", "caller")

    def __init__(self, caller: object) -> None:
        self.caller = ref(caller)


class Askers:
    """The askers of one kind of lock: tasks for asyncio's locks, and threads for the others."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async
        self._asker: ContextVar[Asker | None] = ContextVar("marram_lock_asker", default=None)

    def caller(self) -> object:
        """Return the running task, or a weak reference to the running thread.

        Since Python 3.14, an ended thread still has its context, and would keep its Asker alive. So
        does a task, but a holder's task must not be collected: its clean-up would run in another
        task, and could release that task's lock.
        """
        running = self._running()
        return ref(running) if running is threading.current_thread() else running

    def current(self) -> Asker | None:
        """Return the asker for which this context runs, if any."""
        return self._asker.get()

    def note(self) -> Asker:
        """Make the running thread or task the asker of this context, and of its later copies."""
        asker, caller = self._asker.get(), self._running()
        if asker is None or asker.caller() is not caller:
            self._asker.set(asker := Asker(caller))
        return asker

    def _running(self) -> object:
        if not self._is_async:
            return threading.current_thread()
        import asyncio

        try:
            return asyncio.current_task() or threading.current_thread()
        except RuntimeError:  # no event loop runs on this thread
            return threading.current_thread()


THREADS: Final = Askers(is_async=False)
TASKS: Final = Askers(is_async=True)
