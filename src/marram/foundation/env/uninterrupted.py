"""Running a call on a helper thread, where no signal handler can interrupt it.

Python runs signal handlers on the main thread, between any two steps of interpreted code. A handler
may raise (Ctrl-C, a task's time limit) or call the store again, in the middle of a change. So when
the main thread would run interpreted code that changes something, a helper thread runs it instead,
and the main thread waits. However often that wait is interrupted, the call runs to its end.

* An exception from a handler is held back until the call has ended, so that nothing changes after
  the caller has seen the exception. A second exception is raised at once; the call then finishes in
  the background.
* A handler may call the store, and be interrupted in turn. Each nested call gets its own thread.
* A helper thread waits for the next call only while this process has a store open.
* Under gevent and eventlet there is no helper thread, and a handler can interrupt any greenlet.

Rule threads-import-nothing: no thread of marram's imports a module, so neither does a call that
runs here. A fork, or an exception from a signal handler, can leave an import's lock taken for ever.
So the caller's thread first loads whatever the other thread will need.

Not here: the quicker way for short calls (deferred_signals.py), and which call needs which shield
(api/embedded/shields.py).
Threading: run() from any thread. On any thread but the main one it is a plain call.
"""

from __future__ import annotations

import threading
from _thread import allocate_lock, get_ident, start_new_thread
from collections.abc import Callable
from functools import partial, wraps
from sys import is_finalizing
from threading import main_thread
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, Protocol, TypeVar

from marram.compiled import state
from marram.foundation.env.forks import in_child, notice_fork
from marram.foundation.env.green import is_patched
from marram.foundation.native.brief import refuse_inside
from marram.foundation.native.stack import check_stack

if TYPE_CHECKING:
    from marram.foundation.env.api import Env

T = TypeVar("T")
P = ParamSpec("P")

own_threads: set[int] = set()
"""The idents of the main thread and of the threads that marram has started."""

listed_threads: Final[dict[int, object]] = threading._active  # type: ignore[attr-defined]
"""What threading.enumerate() shows, by ident."""

is_deferring = False
"""The main thread is in a call of deferred_signals.run(), so no handler can interrupt it."""


class _Call:
    """One call and its outcome."""

    __slots__ = ("_work", "done", "error", "is_over", "threads", "value")

    def __init__(self, work: Callable[[], Any]) -> None:
        self._work: Callable[[], Any] | None = work
        self.value: Any = None
        self.error: BaseException | None = None
        self.is_over = False
        self.threads: list[int] = []  # not empty once a worker has the call
        self.done = allocate_lock()
        self.done.acquire()

    def run(self) -> None:
        """Run the call. Its arguments are released before the waiting thread is woken."""
        work, self._work = self._work, None
        assert work is not None
        try:
            self.value = work()
        except BaseException as error:  # raised again in the waiting thread
            self.error = error


_END: Final = _Call(int)  # makes a worker end


class _Worker:
    """A thread that runs one call after another. `call` is None while it is idle.

    Python switches threads only where it runs signal handlers. So testing `call` and assigning to
    it, with no function call in between, is atomic.
    """

    __slots__ = ("call", "gate")

    def __init__(self, call: _Call) -> None:
        self.call: _Call | None = call
        self.gate = allocate_lock()
        self.gate.acquire()

    def work(self) -> None:
        own_threads.add(get_ident())
        _workers.append(self)
        while (call := self.call) is not _END:
            assert call is not None
            call.run()
            # If the call used current_thread(), `threading` has registered this thread. Unregister
            # it before the caller resumes.
            listed_threads.pop(get_ident(), None)
            self.call = None if _are_kept else _END
            call.is_over = True
            is_last = self.call is _END
            call.done.release()
            del call
            if not is_last:
                self.gate.acquire()
        _workers.remove(self)
        own_threads.discard(get_ident())


_workers: list[_Worker] = []
_are_kept = False


def keep_threads(are_kept: bool) -> None:
    """Set whether helper threads wait for more calls. If not, the idle ones end now."""
    global _are_kept  # noqa: PLW0603
    _are_kept = are_kept
    for worker in () if are_kept else list(_workers):
        release = worker.gate.release
        if worker.call is None:
            worker.call = _END
            release()


def _give(call: _Call) -> None:
    """Have an idle worker run the call, or a new one. Raises RuntimeError if none can start."""
    for worker in list(_workers):
        release = worker.gate.release
        if worker.call is None:
            worker.call, call.threads = call, [0]
            release()
            return
    # extend(map()) runs in C, so no handler can raise between starting the thread and recording it.
    call.threads.extend(map(start_new_thread, (_Worker(call).work,), ((),)))


def run(work: Callable[[], T]) -> T:
    """Return work(), which no signal handler interrupts."""
    notice_fork()
    # At exit, a helper thread would never run.
    if get_ident() != main_thread().ident or is_deferring or is_finalizing() or is_patched():
        return work()
    call = _Call(work)
    interrupt: BaseException | None = None
    try:
        _give(call)
    except BaseException as error:
        if not call.threads:
            raise
        interrupt = error
    while not call.is_over:
        try:
            call.done.acquire()
        except BaseException as error:
            if interrupt is not None:
                raise
            interrupt = error
    if interrupt is not None:
        raise interrupt
    if call.error is not None:
        try:
            raise call.error
        finally:
            call.error = None  # avoids a reference cycle through the traceback
    value: T = call.value
    return value


in_child(_workers.clear)
in_child(own_threads.clear)


class _HasEnv(Protocol):
    @property
    def _env(self) -> Env: ...


S = TypeVar("S", bound=_HasEnv)


def shielded(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Decorate a user's call that must not be left half done, and always runs interpreted code."""
    return _shielded(method, checks_stack=True)


def _shielded(
    method: Callable[Concatenate[S, P], T], *, checks_stack: bool
) -> Callable[Concatenate[S, P], T]:
    @wraps(method)
    def call(self: S, *args: P.args, **kwargs: P.kwargs) -> T:
        if checks_stack:
            check_stack()
        refuse_inside()
        return self._env.uninterrupted(partial(method, self, *args, **kwargs))

    # For mypy, call() has another type only because its first parameter has a name.
    return call  # type: ignore[return-value]


def shielded_if_pure(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Like shielded(), for a method that is all C when compiled. Handlers never interrupt C."""
    return method if state() == "compiled" else _shielded(method, checks_stack=False)
