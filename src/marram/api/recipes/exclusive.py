"""How calls of run(exclusive=True) take turns.

The calls of one handle wait in a line in their process, and only the first of them asks for the
store's write lock. Otherwise any other writer would wait behind all of them, and raise Locked.

Several shards, etcd and PostgreSQL have no write lock, so there the first calls share an ordinary
lock. It only spares them conflicts with each other: their commits are checked as always, so a lost
lock does no harm.

Threading: any thread or task. Each use of a line is one operation of a deque.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol, TypeVar
from weakref import WeakValueDictionary

from marram.api.recipes.coroutines import AnyHandle, countdown, done
from marram.errors import Error, Locked
from marram.foundation.arguments import Duration
from marram.foundation.env.forks import fork_count

if TYPE_CHECKING:
    import asyncio

T = TypeVar("T")

_LOCK: Final = "marram-run"
_LOCK_TTL_S: Final = 10.0
_NO_TURN: Final = (
    "other calls of run(exclusive=True) have had their turns for too long, and nothing was "
    "written: make their functions faster"
)

_lines: Final[WeakValueDictionary[tuple[int, int], deque[asyncio.Event | threading.Event]]] = (
    WeakValueDictionary()
)
"""The calls of each handle in order of arrival. An event is set when its call becomes the first."""


class Acquirable(Protocol):
    """What run() needs of a lock, whose own module builds on run()."""

    def acquire(self, *, timeout: Duration | None) -> Awaitable[bool] | bool: ...

    def release(self) -> Awaitable[None] | None: ...


async def in_line(db: AnyHandle, work: Callable[[float], Awaitable[T]], timeout_s: float) -> T:
    """Await work(the seconds left) once the handle's earlier calls have ended. Raises Locked."""
    left_s = countdown(timeout_s)
    line = _lines.setdefault((fork_count(), id(db)), deque())
    is_first = _event_for(db)
    try:
        line.append(is_first)
        if not (line[0] is is_first or await _wait(is_first, timeout_s)):
            raise Locked(_NO_TURN)
        return await work(max(left_s(), 0))
    finally:
        # The line may be empty now, and a signal handler may have raised before append().
        with suppress(IndexError, ValueError):
            line.remove(is_first)
            line[0].set()


async def with_lock(
    lock_of: Callable[[str, Duration], Acquirable],
    work: Callable[[], Awaitable[T]],
    timeout_s: float,
) -> T:
    """Await work() under the lock that stands for the write lock. Raises Locked."""
    lock = lock_of(_LOCK, _LOCK_TTL_S)
    if not await done(lock.acquire(timeout=timeout_s)):
        raise Locked(_NO_TURN)
    try:
        return await work()
    finally:
        # An error here would tell the caller that its commit has failed. The lock then expires.
        with suppress(Error):
            await done(lock.release())


def _event_for(db: AnyHandle) -> asyncio.Event | threading.Event:
    if not db._is_async:
        return threading.Event()
    import asyncio

    return asyncio.Event()


async def _wait(event: asyncio.Event | threading.Event, timeout_s: float) -> bool:
    if isinstance(event, threading.Event):
        return event.wait(timeout_s)
    import asyncio

    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False
