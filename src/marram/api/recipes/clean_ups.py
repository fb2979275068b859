"""Giving back jobs, locks and claims after a cancellation, in spite of further cancellations.

A cancel scope of anyio, as in Starlette and FastAPI, cancels its task again at each turn of the
loop. The end of asyncio.run() cancels all tasks, so also the one that cleans up; that is then
started again. A job that stayed taken would lose an attempt, and a lock would stop its waiters.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from marram.api.recipes.coroutines import countdown

if TYPE_CHECKING:
    import asyncio

# A clean-up may delay a cancellation for this long. That is enough to stop a worker, unless its
# store does not answer.
_PATIENCE_S: Final = 5.0


async def uncancelled(clean_up: Callable[[], Awaitable[None]], is_async: bool) -> None:
    """Await a clean-up. A cancellation is delayed until its end, for _PATIENCE_S at most.

    clean_up: it must be safe to call again, wherever it was cut off.
    is_async: whether this runs on an event loop.
    """
    if not is_async:
        return await clean_up()
    import asyncio

    task = asyncio.ensure_future(clean_up())
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        await _finish(task, clean_up)
        raise
    return task.result()


async def repeated_if_cancelled(clean_up: Callable[[], Awaitable[None]], is_async: bool) -> None:
    """Like uncancelled(), but it costs a task only after a cancellation."""
    if not is_async:
        return await clean_up()
    import asyncio

    try:
        return await clean_up()
    except asyncio.CancelledError:
        await _finish(asyncio.ensure_future(clean_up()), clean_up)
        raise


async def _finish(task: asyncio.Future[None], clean_up: Callable[[], Awaitable[None]]) -> None:
    import asyncio

    left_s = countdown(_PATIENCE_S)
    while (task.cancelled() or not task.done()) and left_s() > 0:
        if task.cancelled():
            task = asyncio.ensure_future(clean_up())
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task], timeout=left_s())
    # If the task has already failed, cancel() keeps asyncio from logging its exception.
    task.cancel()
