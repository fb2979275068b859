"""Leases: keys with a TTL that is renewed for as long as their owner lives.

A lease is renewed three times per TTL. For a blocking handle a background thread does that, so a
long computation does not lose the lease. For an asynchronous handle a task does it, which a busy
event loop can delay.

* A lease ends when its owner (a lock, a job) is garbage collected: the thread or task that renews
  it has no reference to the owner.
* A `with` block ends only in the process that entered it. A child that is forked inside the block
  releases nothing.

Threading: as the lease's owner.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from marram.api.recipes.steps import done, is_async
from marram.errors import Closed, Error, InvalidArgument
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.env import posix_env

if TYPE_CHECKING:
    import asyncio


class Lease:
    """Renews the TTL of one key at a time, until end()."""

    def __init__(self, db: Any, ttl: Duration) -> None:
        """ttl: the seconds that the key outlives its owner. Raises InvalidArgument."""
        self._db = db
        self.ttl: float = checked_ttl(ttl)
        self._renewing = threading.Lock()
        self._entered_by = 0
        self._task: asyncio.Task[None] | None = None

    def enter(self) -> None:
        """Record which process enters the owner's `with` block."""
        self._entered_by = posix_env().pid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a child that was forked inside the `with` block."""
        return self._entered_by not in (0, posix_env().pid())

    def keep(self, key: bytes) -> None:
        """Start renewing `key`, which the caller has written with this TTL."""
        if is_async(self._db):
            import asyncio

            self._task = asyncio.get_running_loop().create_task(_renewed(self._db, key, self.ttl))
            return
        db, ttl, renewing = self._db, self.ttl, threading.Lock()
        renewing.acquire()
        self._renewing = renewing
        posix_env().start("marram-lease", lambda: _renew(db, key, ttl, renewing))

    async def renew(self, key: bytes) -> bool:
        """Extend `key` to a full TTL from now; return False if it no longer exists."""
        return bool(await done(self._db.expire(key, self.ttl)))

    async def end(self) -> None:
        """Stop renewing. Idempotent."""
        self._stop()
        task, self._task = self._task, None
        if task is not None:
            import asyncio

            task.cancel()
            await asyncio.wait([task])

    def _stop(self) -> None:
        """End the thread. An Event would stay locked if a signal handler raised within set()."""
        if self._renewing.locked():
            self._renewing.release()

    def __del__(self) -> None:
        if hasattr(self, "_task"):
            self._stop()
            if self._task is not None:
                with suppress(RuntimeError):  # its loop has ended, and the task with it
                    self._task.cancel()


def checked_ttl(ttl: Duration, what: str = "ttl") -> float:
    """Return a positive Duration in seconds. Raises InvalidType, InvalidArgument."""
    seconds = to_seconds(ttl, what)
    if not 0 < seconds < 10**9:
        raise InvalidArgument(f"{what} must be a positive number of seconds, not {ttl!r}")
    return seconds


def _renew(db: Any, key: bytes, ttl: float, renewing: threading.Lock) -> None:
    while not renewing.acquire(timeout=ttl / 3):
        try:
            if not db.expire(key, ttl):
                return
        except Closed:
            return
        except Error:
            pass  # the store may be unreachable; try again in the next round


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
            pass  # the store may be unreachable; try again in the next round
