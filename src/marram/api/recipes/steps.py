"""One step for all handles: written as a coroutine, and run by threads as well.

A step is a coroutine function whose first argument is a handle. What the handle's methods return
goes through done() and rows(), which wait if there is something to wait for. Of a blocking handle
there never is: its methods have waited already. So finished() runs such a step to its end, without
an event loop.

Threading: pure functions; a step runs where its handle may be used.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from marram.errors import ConnectionLost, InvalidArgument, LogGone, NotLeader, Unsupported
from marram.foundation.coding.event import Event
from marram.foundation.env import posix_env

T = TypeVar("T")

_LOOKS_S: Final = 0.02
"""Between two looks for a change, where there is no feed."""
_TRIES: Final = 5


def is_async(db: Any) -> bool:
    """Whether a handle is one for event loops."""
    return hasattr(type(db), "__aiter__")


async def done(result: Awaitable[T] | T) -> T:
    """What a method gives in the end."""
    return await result if isinstance(result, Awaitable) else result


async def rows(found: Any) -> list[Any]:
    """All that a scan gives."""
    return [row async for row in found] if hasattr(found, "__aiter__") else list(found)


async def at_one_moment(db: Any, look: Callable[[Any], Awaitable[T]]) -> T:
    """What look(snapshot) gives; again at another one, if the server went that held the first."""
    for left in reversed(range(_TRIES)):
        snapshot = await done(db.snapshot())
        try:
            return await look(snapshot)
        except (ConnectionLost, NotLeader):
            if not left:
                raise
        finally:
            await done(snapshot.close())
    raise AssertionError("the last try returns or raises")


async def pause(db: Any, seconds: float) -> None:
    """Let time pass: the thread's, or the task's."""
    if is_async(db):
        import asyncio

        await asyncio.sleep(seconds)
    else:
        posix_env().wait(seconds)


async def changed(
    db: Any,
    prefix: bytes,
    after: Any,
    wait_s: float,
    matters: Callable[[Event], bool] = lambda _: True,
    look_s: float = _LOOKS_S,
) -> None:
    """Return when a key with the prefix has changed since `after`, or the time is over.

    after: a position. matters: whether a change is worth it. Where there is no feed to hear of it,
    it returns after look_s: so look, and wait again.
    """
    now_ns = posix_env().monotonic_ns
    until_ns = now_ns() + int(wait_s * 1e9)
    try:
        watch = db.watch(prefix, after, timeout_s=wait_s)
        try:
            while True:
                event = await anext(watch, None) if is_async(db) else next(watch, None)
                if event is None or matters(event) or now_ns() >= until_ns:
                    return
        finally:
            watch.close()
    except (LogGone, Unsupported):
        await pause(db, min(wait_s, look_s))


def finished(step: Awaitable[T]) -> T:
    """What a step over a blocking handle returns.

    Raises InvalidArgument: it waits, which only a function that it was given can do.
    """
    running = step.__await__()
    try:
        next(running)
    except StopIteration as end:
        result: T = end.value
        return result
    running.close()
    raise InvalidArgument("this handle is for threads: the function must not wait for a loop")


def growing(first_s: float, most_s: float) -> Callable[[], float]:
    """Pauses for whoever tries again: each up to twice as long, by chance, so that those who met
    once do not meet again.
    """
    longest_s = first_s

    def next_s() -> float:
        nonlocal longest_s
        part = int.from_bytes(posix_env().random_bytes(2), "big") / 65536
        found_s = longest_s * part
        longest_s = min(2 * longest_s, most_s)
        return found_s

    return next_s
