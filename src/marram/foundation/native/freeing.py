"""Freeing large objects in the background, a slice at a time.

Rule loop-frees-little: a server's loop frees nothing whose size has no bound. A large collection, a
dropped map and a snapshot's old versions come here instead, as *slices*: an iterator that frees a
little at each step, and yields True in between.

Such iterators wait in a backlog only while a thread is registered to work on it (defer()), and only
while that thread keeps up. Otherwise the caller does the work at once, so the backlog is bounded.

Not here: that thread (server/node/large_values.py), and the backlog of collections, which is in C
(elements.py).
Threading: any thread. It is compiled for rule apply-stays-compiled.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from marram.foundation.native import elements

_NO_LOCK: Final = nullcontext()


class Backlog:
    """The queue of objects to be freed. freers: how many callers have registered with defer()."""

    def __init__(self, limit: int) -> None:
        """limit: how many iterators may wait."""
        self.freers = 0
        self._limit = limit
        self._waiting: list[tuple[Iterator[bool], AbstractContextManager[object]]] = []
        self._working = threading.Lock()  # two threads cannot advance one iterator at a time

    def __len__(self) -> int:
        """Estimate the pending work: the queued iterators, plus the elements of collections."""
        return len(self._waiting) + elements.unfreed()

    def defer(self, is_deferred: bool) -> None:
        """Register (True) or unregister (False) a caller that runs free_some() when work waits."""
        self.freers += 1 if is_deferred else -1
        elements.defer_freeing(is_deferred)

    def free(self, slices: Iterator[bool], lock: AbstractContextManager[object] = _NO_LOCK) -> None:
        """Run `slices` to its end, now or in the background.

        lock: the lock that each slice needs. The caller holds it now.
        """
        if self.freers and len(self._waiting) < self._limit:
            self._waiting.append((slices, lock))
        else:
            all(slices)

    def free_some(self) -> bool:
        """Run one slice; False if there was none. The caller must not have a store's lock."""
        # Free collections first. A slice of a map may queue more of them, and would overflow their
        # backlog.
        if elements.free_some():
            return True
        with self._working:
            if not self._waiting:
                return False
            slices, lock = self._waiting[0]
            with lock:
                if not next(slices, False):
                    del self._waiting[0]
        return True


BACKLOG: Final = Backlog(64)  # FLUSHALL may drop two maps for each of sixteen keyspaces
"""The backlog of the whole process. Only a dedicated server process may call its defer()."""
