"""What marram needs to know about gevent and eventlet, which replace threads with greenlets.

In a process that one of them has patched, marram's threads are greenlets too, and its waits let
other greenlets run. Two things make that work:

* Rule look-up-late: locks, queues and sleeps are looked up in their modules when they are needed,
  as in `threading.Lock()`. A host may patch these modules after it has imported marram.
* The store's lock is a real one, which all greenlets of a thread hold together. So nothing may let
  another greenlet run while it is held, and starting a GreenTask does not.

Unlike threads, greenlets survive a fork. In the child, marram's are ended before they run again.

Not here: waiting for descriptors (polling.py).
Threading: a GreenTask belongs to the thread that started it.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from types import BuiltinFunctionType
from typing import Any, Final

from marram.foundation.env import forks


def is_patched() -> bool:
    """Whether new threads are greenlets."""
    # Don't test start_new_thread(), because the debuggers of VS Code and PyCharm wrap it too.
    return type(_thread.get_ident) is not BuiltinFunctionType


class GreenTask:
    """A Task in a patched process. Unlike Thread.start(), starting it never yields."""

    __slots__ = ("_ended", "_forks")

    def __init__(self, work: Callable[[], None]) -> None:
        self._ended = threading.Event()
        self._forks = forks.fork_count()
        _thread.start_new_thread(self._run, (work,))

    def join(self, timeout_s: float | None = None) -> bool:
        """See Task."""
        return self._ended.wait(timeout_s)

    def _run(self, work: Callable[[], None]) -> None:
        greenlet = sys.modules["greenlet"].getcurrent()
        try:
            if self._forks == forks.fork_count():
                _running.add(greenlet)
                work()
        except BaseException:
            # Ignore errors in a forked child, where the task's clean-up finds its descriptors
            # closed.
            if self._forks == forks.fork_count():
                raise
        finally:
            _running.discard(greenlet)
            self._ended.set()


_running: Final[set[Any]] = set()  # the greenlets of GreenTasks


def _end_in_child() -> None:
    # Only schedule the throw(). The tasks' clean-up may let other greenlets run, which must not
    # happen in a child that is about to exec().
    while _running:
        _thread.start_new_thread(_running.pop().throw, ())


forks.in_child(_end_in_child)
