"""Callers: tells whether a call of a lock comes from the same code as an earlier acquire().

The answer is used only to refuse a call: a wait for the caller's own lock, or the release of a lock
that has passed on. It never selects among holders (rule one-holder-per-object).

The running thread does not tell, because a pool's thread serves many requests. The stack does. Two
requests part in a dispatcher, which has called different functions from one line, or they have
equal stacks. Calls of the same code part in a function that has moved on to another line.

Nor does the running task tell, because asyncio.wait_for() and shield() run a call in a new task.
But they copy the caller's context, so acquire() leaves a Context there.

Not here: what is refused (aio_lock.py).
Threading: any thread or task.
"""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from itertools import pairwise
from types import CodeType, FrameType
from typing import Final, TypeVar
from weakref import ref

F = TypeVar("F", bound=Callable[..., object])

_ENTERING: Final = ("__enter__", "__aenter__")


def like_async_def(function: F) -> F:
    """Mark a function that returns a coroutine, so that inspect and mock treat it as `async`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        # Python 3.11 has no such mark. Its inspect reads this flag, and its calls ignore it.
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


class Context:
    """Stands for the context of a thread or task, and for its later copies."""

    __slots__ = ("__weakref__", "runner")

    def __init__(self, runner: object) -> None:
        self.runner = ref(runner)


# Blocking locks and asyncio's each have a variable, because one task may use both kinds.
_CONTEXTS: Final = {
    is_async: ContextVar[Context | None]("marram_locks", default=None) for is_async in (False, True)
}


class Caller:
    """Where a call comes from.

    runner: its task if the lock is asyncio's, and otherwise its thread.
    context: a weak reference to its Context, which is the same object for all its calls. None if no
    lock was asked for in its context, or in one that its context was copied from.
    """

    __slots__ = ("_stack", "context", "runner")

    def __init__(self, *, is_async: bool, asks: bool = False) -> None:
        """Describe the present call. asks: it is an acquire(), so it gets a Context of its own."""
        self.runner = runner = running(is_async=is_async)
        context = _CONTEXTS[is_async].get()
        if asks and (context is None or context.runner() is not runner):
            _CONTEXTS[is_async].set(context := Context(runner))
        self.context = None if context is None else ref(context)
        # Keep no frame, because a frame would keep its function's variables alive.
        self._stack: list[tuple[int, CodeType, int]] = []
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            self._stack.append((id(frame), frame.f_code, frame.f_lasti))
            frame = frame.f_back
        self._stack.reverse()

    def continues(self, earlier: Caller) -> bool:
        """Return whether the function that led to an earlier call has moved on to this one."""
        return self._moved_on(earlier) is not None

    def is_inside(self, block: Caller) -> bool:
        """Return whether the `with` statement of an earlier call cannot end before this call does.

        That is not certain for a block that ExitStack or a generator has entered, because another
        thread or task may end it. Both calls must have the same runner.
        """
        codes = [code for _, code, _ in block._stack]
        moved_on = self._moved_on(block)
        for depth, (outer, inner) in enumerate(pairwise(codes)):
            if inner.co_name in _ENTERING and inner.co_name not in outer.co_names:
                # A blocking call stops the event loop, and so the coroutine that has the block.
                is_stopped = inner.co_name == "__enter__" and outer.co_flags & inspect.CO_COROUTINE
                if depth == moved_on or is_stopped:
                    return True
        return False

    def _moved_on(self, earlier: Caller) -> int | None:
        """Return the depth of the function that has made both calls, from different lines."""
        if self.runner is not earlier.runner:
            return None
        for depth, (now, then) in enumerate(zip(self._stack, earlier._stack, strict=False)):
            (frame, code, at), (earlier_frame, earlier_code, earlier_at) = now, then
            if code is not earlier_code:
                break
            if at != earlier_at and _line(code, at) != _line(code, earlier_at):
                return depth if frame == earlier_frame else None
        return None


def _line(code: CodeType, offset: int) -> int | None:
    return next((line for start, stop, line in code.co_lines() if start <= offset < stop), None)


def running(*, is_async: bool) -> object:
    """Return the present thread; with `is_async`, the present task if there is one."""
    if not is_async:
        return threading.current_thread()
    import asyncio

    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:  # no event loop runs on this thread
        return threading.current_thread()
