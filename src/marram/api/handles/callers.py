"""Tells whether a call comes from the same thread or task as an earlier one, or from its block.

Each thread, task and greenlet has its own context (contextvars), whatever library runs it. So has a
request that asyncio.to_thread() or a web framework runs on a pool's thread. A task that is started
has a copy with the same values, but a variable's token can be reset only in the original.

The calls that a ThreadPoolExecutor runs on one thread share a context. Only their frames differ.

Not here: what is refused (bypasses.py, and locks/aio_lock.py).
Threading: any thread or task.
"""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Final, TypeVar

F = TypeVar("F", bound=Callable[..., object])

_GENERATOR: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
# A generator can yield in a block only if it has entered the block itself, or through wrappers. So
# only this many frames are searched, because each one slows the start of every block.
_WRAPPER_FRAMES: Final = 20

_probe: Final[ContextVar[None]] = ContextVar("marram_probe")
"""Only its tokens are used."""


class Caller:
    """The thread or task that has made this object."""

    __slots__ = ("_job", "_token")

    def __init__(self, *, per_job: bool = False) -> None:
        """per_job: each call that a ThreadPoolExecutor runs counts as another caller."""
        self._token = _probe.set(None)
        self._job = _running_job() if per_job else None

    def is_calling(self) -> bool:
        """Return whether the present call comes from that thread or task."""
        try:
            _probe.reset(self._token)
        except (ValueError, RuntimeError):
            return False
        self._token = _probe.set(None)
        return self._job is None or self._job in stack()

    def is_inside(self) -> bool:
        """Like is_calling(), but False for the consumer of a generator that yields in a block."""
        return self.is_calling()


class BlockCaller(Caller):
    """The thread or task that enters a `with` block, also through @contextmanager or ExitStack."""

    __slots__ = ("_generator",)

    def __init__(self, *, per_job: bool = False) -> None:
        super().__init__(per_job=per_job)
        self._generator = _running_generator()

    def is_inside(self) -> bool:
        """See Caller."""
        return self.is_calling() and (self._generator is None or self._generator in stack())


def like_async_def(function: F) -> F:
    """Mark a function that returns a coroutine, so that inspect and mock treat it as `async`.

    Such a function sees its caller, even if asyncio.wait_for() runs the coroutine in a new task.
    """
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        # Python 3.11 has no such marker. Its inspect reads this flag, and its calls ignore it.
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


def has_loop() -> bool:
    """Whether an event loop runs on this thread; False until asyncio is fully imported."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    return running_loop is not None and running_loop() is not None


def stack() -> Iterator[FrameType]:
    """Yield the frames of the present call, the innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back


def is_in(frame: FrameType, modules: str | tuple[str, ...]) -> bool:
    """Return whether the name of a frame's module begins with one of `modules`."""
    return str(frame.f_globals.get("__name__")).startswith(modules)


def _running_job() -> FrameType | None:
    """Return the frame in which a ThreadPoolExecutor runs the present call, if one does."""
    pool = sys.modules.get("concurrent.futures.thread")
    if pool is None or threading.current_thread() is threading.main_thread():
        return None
    names = vars(pool)
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals is not names:
        frame = frame.f_back
    return frame


def _running_generator() -> FrameType | None:
    """Return the innermost generator on the stack that may yield to a consumer.

    The generator of a @contextmanager yields to the body of a block instead, so it does not count.
    """
    frame = sys._getframe(2)
    for _ in range(_WRAPPER_FRAMES):
        if (caller := frame.f_back) is None:
            break
        if frame.f_code.co_flags & _GENERATOR and not is_in(caller, "contextlib"):
            return frame
        frame = caller
    return None
