"""The callers of one handle that wait for one lock form a line. Only the first waits at the store.

A wait at the store takes a connection, or a change feed that reads every commit. So the other
callers sleep here, and each is woken when it becomes the first. The store alone grants the lock,
and a sleeper still asks it from time to time, in case the first caller is stalled.

Not here: the lock's queue in the store (aio_lock.py).
Threading: any thread or task. Each use of a line is one operation of a dict.
"""

from __future__ import annotations

from typing import Final
from weakref import WeakValueDictionary

from marram.api.recipes.coroutines import AnyHandle, countdown
from marram.api.recipes.sleepers import Sleeper
from marram.foundation.env.forks import fork_count
from marram.foundation.env.skipping import sleep_limit_s


class _Line(dict[int, Sleeper]):
    """The waiters by their tokens. Unlike a dict, this can be referred to weakly."""


_lines: Final[WeakValueDictionary[tuple[object, ...], _Line]] = WeakValueDictionary()
"""The line for each process, event loop, handle and lock, for as long as a caller waits in it."""


class Place(Sleeper):
    """A caller's place in a line, from its first wait() until leave()."""

    def __init__(self, db: AnyHandle, name: str, token: int) -> None:
        super().__init__(db._is_async)
        self._clock = db._clock
        self._token = token
        self._line = _lines.setdefault((fork_count(), self.loop, id(db), name), _Line())

    async def wait(self, wait_s: float) -> float:
        """Sleep until this place is the first; return the rest of `wait_s`, for the store."""
        self._line[self._token] = self
        left_s = countdown(wait_s, self._clock)
        while min(self._line.copy(), default=self._token) < self._token and left_s() > 0:
            await self.sleep(sleep_limit_s(self._clock, left_s()))
        return max(0, left_s())

    def leave(self) -> None:
        """Leave the line, and wake its first caller."""
        self._line.pop(self._token, None)
        if waiting := self._line.copy():
            waiting[min(waiting)].wake()
