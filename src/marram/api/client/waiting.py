"""Coroutines that a thread runs to their end, without an event loop.

Owns how one coroutine serves both kinds of handles: an event loop awaits it, a thread gives it to
block_on(). It waits by until() and pause() alone, which block the thread then. And how long a server
that is lost is looked for.

Threading: any.
"""

from __future__ import annotations

import asyncio
import threading
from asyncio import _get_running_loop
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final, Protocol, TypeVar

from marram.api.handles.opening import Pair, Rows
from marram.api.recipes.steps import finished
from marram.errors import Error
from marram.foundation.env import posix_env

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Pending(Protocol[T_co]):
    """An answer that will come, as concurrent.futures and gRPC have it."""

    def result(self, timeout: float | None = None) -> T_co:
        """Wait for it."""
        ...

    def add_done_callback(self, fn: Callable[[Any], Any]) -> None:
        """Call fn when it is there, on any thread."""
        ...


class _Driven(threading.local):
    """Whether block_on() is at work on this thread."""

    blocks = False


_driven = _Driven()


def block_on(work: Awaitable[T]) -> T:
    """What an awaitable gives, on this thread and without a loop."""
    if _get_running_loop() is None:  # HOT: nearly always, and blocks() can tell
        return finished(work)
    before = _driven.blocks
    try:
        _driven.blocks = True
        return finished(work)
    finally:
        _driven.blocks = before


now = block_on  # the name that the shell imports


def _blocks() -> bool:
    """Whether block_on() is at work on this thread."""
    return _get_running_loop() is None or _driven.blocks


def each(items: AsyncIterator[T]) -> Iterator[T]:
    """An asynchronous iteration, by block_on()."""
    while True:
        try:
            item = block_on(items.__anext__())
        except StopAsyncIteration:
            return
        yield item


def rows(found: Rows) -> Iterator[Pair]:
    """The pairs of a scan, by each(), a list at a time."""
    return chain.from_iterable(each(found.lists()))


async def until(pending: Pending[T], wait_s: float | None = None) -> T:
    """The answer. Raises what it says, and TimeoutError after wait_s; None for no limit."""
    if _blocks():
        return pending.result(wait_s)
    loop = asyncio.get_running_loop()
    came = asyncio.Event()

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # the loop has ended, and who waited with it
            loop.call_soon_threadsafe(came.set)

    pending.add_done_callback(wake)
    async with asyncio.timeout(wait_s):
        await came.wait()
    return pending.result()


async def pause(seconds: float) -> None:
    """Let time pass."""
    if _blocks():
        posix_env().wait(seconds)
    else:
        await asyncio.sleep(seconds)


async def outcomes(
    run: Callable[[T], Awaitable[None]], arguments: Sequence[T]
) -> list[Error | None]:
    """Run it with each argument, and return what each raised: for a thread one after the other, on
    a loop all at once.
    """

    async def outcome(argument: T) -> Error | None:
        try:
            await run(argument)
        except Error as error:
            return error
        return None

    if _blocks() or len(arguments) == 1:  # no task for the usual case
        return [await outcome(argument) for argument in arguments]
    return await asyncio.gather(*map(outcome, arguments))


PAUSE_S: Final = 0.05
"""Between two tries to go on."""
_DEFAULT_TIMEOUT_S: Final = 10.0  # where a handle has no time limit


class Timeouts:
    """How long someone waits for what may come, and how long for a server that is lost."""

    def __init__(self, timeout_s: float | None) -> None:
        self._timeout_ns = int((timeout_s or _DEFAULT_TIMEOUT_S) * 1e9)
        self.now_ns: Callable[[], int] = posix_env().monotonic_ns
        self._lost_ns = 0

    def end_of(self, wait_s: float | None) -> int | None:
        """When a wait that begins now is over."""
        return None if wait_s is None else self.now_ns() + int(wait_s * 1e9)

    def left_s(self, until_ns: int | None) -> float | None:
        """How long until then; None for no end."""
        return None if until_ns is None else max(0.0, (until_ns - self.now_ns()) / 1e9)

    def is_over(self, until_ns: int | None) -> bool:
        """Whether it is."""
        return until_ns is not None and self.now_ns() >= until_ns

    def heard(self) -> None:
        """There was an answer."""
        self._lost_ns = 0

    def lost(self, error: Exception) -> None:
        """The connection broke, or nobody answers. Raises that, after too long a time."""
        self._lost_ns = self._lost_ns or self.now_ns()
        if self.now_ns() - self._lost_ns > self._timeout_ns:
            raise error
