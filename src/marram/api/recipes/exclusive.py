"""How calls of run(exclusive=True) take turns where the store has no write lock.

Several shards, etcd and PostgreSQL have none, so these calls share an ordinary lock. It only spares
them conflicts with each other: their commits are checked as always, so a lost lock does no harm.

The calls of one handle first wait in a line in their process, and only the first of them asks for
the lock. On etcd, joining a lock's queue is itself a transaction on one key, in which many callers
would starve each other.

Threading: any thread or task. Each use of a line is one operation of a deque.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol, TypeVar
from weakref import WeakValueDictionary

from marram.api.recipes.coroutines import AnyHandle, countdown, done
from marram.errors import Error, Locked
from marram.foundation.arguments import Duration
from marram.foundation.env.forks import fork_count

T = TypeVar("T")

_LOCK: Final = "marram-run"
_LOCK_TTL_S: Final = 10.0

_lines: Final[WeakValueDictionary[tuple[int, int], deque[asyncio.Event | threading.Event]]] = (
    WeakValueDictionary()
)
"""The calls of each handle in order of arrival. An event is set when its call becomes the first."""


class Acquirable(Protocol):
    """What run() needs of a lock, whose own module builds on run()."""

    def acquire(self, *, timeout: Duration | None) -> Awaitable[bool] | bool: ...

    def release(self) -> Awaitable[None] | None: ...


async def in_turn(
    db: AnyHandle,
    lock_of: Callable[[str, Duration], Acquirable],
    work: Callable[[], Awaitable[T]],
    timeout_s: float,
) -> T:
    """Await work() once the earlier calls have ended. Raises Locked. lock_of: db.lock."""
    left_s, lock = countdown(timeout_s), lock_of(_LOCK, _LOCK_TTL_S)
    line = _lines.setdefault((fork_count(), id(db)), deque())
    is_first = asyncio.Event() if db._is_async else threading.Event()
    try:
        line.append(is_first)
        if not (
            (line[0] is is_first or await _wait(is_first, timeout_s))
            and await done(lock.acquire(timeout=max(left_s(), 0)))
        ):
            raise Locked(
                f"other calls of run(exclusive=True) have had their turns for {timeout_s:g} "
                "seconds, and nothing was written: make their functions faster"
            )
        try:
            return await work()
        finally:
            # An error here would tell the caller that its commit has failed. The lock then expires.
            with suppress(Error):
                await done(lock.release())
    finally:
        # The line may be empty now, and a signal handler may have raised before append().
        with suppress(IndexError, ValueError):
            line.remove(is_first)
            line[0].set()


async def _wait(event: asyncio.Event | threading.Event, timeout_s: float) -> bool:
    if isinstance(event, threading.Event):
        return event.wait(timeout_s)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False
