"""Leases: keys that stay as long as whoever put them lives.

N1  a lease is renewed three times a ttl: by a thread of its own for a blocking handle, so a long
    computation loses nothing; by a task for an asynchronous one, which a busy loop holds up.
N2  a lease whose owner was dropped ends by itself: nothing that renews it holds the owner.
N3  a `with` ends in the process where it began: a child that is forked within gives nothing back.

Threading: as whoever owns the lease.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from marram.api.recipes.steps import done, is_async
from marram.errors import Closed, Error, InvalidArgument, InvalidType
from marram.foundation.env import posix_env

if TYPE_CHECKING:
    import asyncio


class Lease:
    """The ttl of one key at a time, renewed until end()."""

    def __init__(self, db: Any, ttl: float) -> None:
        """ttl: seconds that the key stays if its owner dies. Raises InvalidArgument."""
        self._db = db
        self.ttl: float = checked_ttl(ttl)
        self._kept = threading.Lock()
        self._entered_by = 0
        self._task: asyncio.Task[None] | None = None

    def enter(self) -> None:
        """The owner's `with` begins."""
        self._entered_by = posix_env().pid()

    @property
    def is_parents(self) -> bool:
        """Whether the `with` began in the process that has forked this one (N3)."""
        return self._entered_by not in (0, posix_env().pid())

    def keep(self, key: bytes) -> None:
        """Renew a key from now on, which was put with this ttl."""
        if is_async(self._db):
            import asyncio

            self._task = asyncio.get_running_loop().create_task(_renewed(self._db, key, self.ttl))
            return
        db, ttl, kept = self._db, self.ttl, threading.Lock()
        kept.acquire()
        self._kept = kept
        posix_env().start("marram-lease", lambda: _renew(db, key, ttl, kept))

    async def renew(self, key: bytes) -> bool:
        """Have the key stay a whole ttl from now on; False if it is gone."""
        return bool(await done(self._db.expire(key, self.ttl)))

    async def end(self) -> None:
        """Renew nothing any more; idempotent."""
        self._stop()
        task, self._task = self._task, None
        if task is not None:
            import asyncio

            task.cancel()
            await asyncio.wait([task])

    def _stop(self) -> None:
        """End the thread. An Event would stay locked if a signal handler raised within set()."""
        if self._kept.locked():
            self._kept.release()

    def __del__(self) -> None:
        if hasattr(self, "_task"):
            self._stop()
            if self._task is not None:
                with suppress(RuntimeError):  # its loop has ended, and the task with it
                    self._task.cancel()


def checked_ttl(ttl: float) -> float:
    """A number of seconds. Raises InvalidType, InvalidArgument."""
    if isinstance(ttl, bool) or not isinstance(ttl, int | float):
        raise InvalidType(f"ttl is of type {type(ttl).__name__}; give seconds")
    if not 0 < ttl < 10**9:
        raise InvalidArgument(f"ttl must be a positive number of seconds, not {ttl!r}")
    return ttl


def _renew(db: Any, key: bytes, ttl: float, kept: threading.Lock) -> None:
    while not kept.acquire(timeout=ttl / 3):
        try:
            if not db.expire(key, ttl):
                return
        except Closed:
            return
        except Error:
            pass  # nobody answers: maybe the next time


async def _renewed(db: Any, key: bytes, ttl: float) -> None:
    import asyncio

    while True:
        await asyncio.sleep(ttl / 3)
        try:
            if not await db.expire(key, ttl):
                return
        except Closed:
            return
        except Error:
            pass  # likewise
