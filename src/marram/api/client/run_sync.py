"""Run the client's coroutines on a plain thread, without an event loop.

The client's logic is written once, as coroutines. An event loop awaits them; a thread passes them
to block_on(). That works because the shared coroutines wait only through until(), pause(),
Readiness and the transport, which block the thread instead of suspending under block_on().
These import asyncio only if a loop is running, so a program without a loop never loads it.

Timeouts limits how long a call keeps looking for a lost server.

Threading: any thread.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol, TypeVar

from marram.api.client.tcp import USUAL_TIMEOUT_S
from marram.api.handles.callers import has_loop
from marram.api.recipes.coroutines import finished
from marram.errors import Error, UnsupportedSystem
from marram.foundation.env import posix_env
from marram.foundation.env.polling import READABLE, WRITABLE, new_poll

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Pending(Protocol[T_co]):
    """A future, as in concurrent.futures and gRPC."""

    def result(self, timeout: float | None = None) -> T_co:
        """Block until the result is there, and return it."""
        ...

    def add_done_callback(self, fn: Callable[[Any], Any]) -> None:
        """Call fn when the result is there, on any thread."""
        ...


class _Driven(threading.local):
    """Whether block_on() is running on this thread, although the thread has an event loop."""

    blocks = False


_driven = _Driven()


def block_on(work: Awaitable[T]) -> T:
    """Run an awaitable to its end on this thread, and return its result."""
    # HOT: usually this thread has no event loop, and _blocks() is then true without the flag.
    if not has_loop():
        return finished(work)
    before = _driven.blocks
    try:
        _driven.blocks = True
        return finished(work)
    finally:
        _driven.blocks = before


def _blocks() -> bool:
    """Return whether the current coroutine is driven by block_on(), and so has to block."""
    return not has_loop() or _driven.blocks


def each(items: AsyncIterator[T]) -> Iterator[T]:
    """Iterate over an asynchronous iterator with block_on()."""
    while True:
        try:
            item = block_on(items.__anext__())
        except StopAsyncIteration:
            return
        yield item


async def until(pending: Pending[T], wait_s: float | None = None) -> T:
    """Wait for a future; return its result, or raise its error.

    Raises TimeoutError after wait_s, unless wait_s is None.
    """
    if _blocks():
        return pending.result(wait_s)
    import asyncio

    loop = asyncio.get_running_loop()
    came = asyncio.Event()

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # the loop is closed, so no task waits any more
            loop.call_soon_threadsafe(came.set)

    pending.add_done_callback(wake)
    async with asyncio.timeout(wait_s):
        await came.wait()
    return pending.result()


async def pause(seconds: float) -> None:
    """Sleep, on a thread or on an event loop."""
    if _blocks():
        posix_env().wait(seconds)
    else:
        import asyncio

        await asyncio.sleep(seconds)


class Readiness:
    """Waits for a socket that a library reads and writes, on a thread or on an event loop."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._readable, self._either = new_poll(), new_poll()
        self._readable.register(descriptor, READABLE)
        self._either.register(descriptor, READABLE | WRITABLE)

    def is_readable(self) -> bool:
        """Return whether there is something to read, without waiting."""
        return bool(self._readable.poll(0))

    async def wait(self, wait_s: float | None, *, writes: bool = False) -> bool:
        """Wait until the socket is readable; return False if wait_s has passed first.

        writes: also end the wait when the socket is writable.
        """
        if _blocks():
            wait_ms = None if wait_s is None else min(wait_s * 1000, 2**31 - 1)
            return bool((self._either if writes else self._readable).poll(wait_ms))
        import asyncio

        loop, came = asyncio.get_running_loop(), asyncio.Event()
        if isinstance(loop, getattr(asyncio, "ProactorEventLoop", ())):
            raise UnsupportedSystem(
                "Windows' default event loop cannot wait for this connection: use "
                "asyncio.SelectorEventLoop, or the blocking handle"
            )
        loop.add_reader(self._descriptor, came.set)
        if writes:
            loop.add_writer(self._descriptor, came.set)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await came.wait()
            return came.is_set()
        finally:
            loop.remove_reader(self._descriptor)
            loop.remove_writer(self._descriptor)


async def outcomes(
    run: Callable[[T], Awaitable[None]], arguments: Sequence[T]
) -> list[Error | None]:
    """Call run() with each argument, and return the error that each call raised, or None.

    A thread makes the calls one after the other; an event loop makes them concurrently.
    """

    async def outcome(argument: T) -> Error | None:
        try:
            await run(argument)
        except Error as error:
            return error
        return None

    # A single argument is the usual case, and needs no task.
    if _blocks() or len(arguments) == 1:
        return [await outcome(argument) for argument in arguments]
    import asyncio

    return await asyncio.gather(*map(outcome, arguments))


PAUSE_S: Final = 0.05
"""The pause between two attempts after an error."""


class Timeouts:
    """Deadlines for waits, and the limit on how long a server may stay unreachable."""

    def __init__(self, timeout_s: float | None) -> None:
        self._timeout_ns = int((timeout_s or USUAL_TIMEOUT_S) * 1e9)
        self.now_ns: Callable[[], int] = posix_env().monotonic_ns
        self._lost_ns = 0

    def end_of(self, wait_s: float | None) -> int | None:
        """Return the deadline of a wait that starts now; None for no limit."""
        return None if wait_s is None else self.now_ns() + int(wait_s * 1e9)

    def left_s(self, until_ns: int | None) -> float | None:
        """Return the seconds until a deadline; None for no limit."""
        return None if until_ns is None else max(0.0, (until_ns - self.now_ns()) / 1e9)

    def is_over(self, until_ns: int | None) -> bool:
        """Return whether a deadline has passed."""
        return until_ns is not None and self.now_ns() >= until_ns

    def heard(self) -> None:
        """Record that the server has answered."""
        self._lost_ns = 0

    def lost(self, error: Exception) -> None:
        """Record a failed attempt. Raise `error` if attempts have failed for the whole timeout."""
        self._lost_ns = self._lost_ns or self.now_ns()
        if self.now_ns() - self._lost_ns > self._timeout_ns:
            # Reset the timer, so that a watch that continues after the error gets a whole timeout.
            self._lost_ns = 0
            raise error
