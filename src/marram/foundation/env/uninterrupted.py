"""Running a call on a helper thread, where no signal handler can interrupt it.

Python runs signal handlers on the main thread, between any two steps of interpreted code. A handler
may raise (Ctrl-C, a task's time limit) or call the store again, in the middle of a change. So when
the main thread would run interpreted code that changes something, a helper thread runs it instead,
and the main thread waits. However often that wait is interrupted, the call runs to its end.

* An exception from a handler is held back until the call has ended, so that nothing changes after
  the caller has seen the exception. A second exception is raised at once; the call then finishes in
  the background.
* A handler may call the store, and be interrupted in turn. Each nested call gets its own thread.

Not here: the quicker way for brief calls (deferred_signals.py).
Threading: run() from any thread. On any thread but the main one it is a plain call.
"""

from __future__ import annotations

from _thread import allocate_lock, get_ident, start_new_thread
from collections.abc import Callable
from functools import partial, wraps
from sys import is_finalizing
from threading import main_thread
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

from marram.compiled import state
from marram.foundation.env.forks import in_child, notice_fork

if TYPE_CHECKING:
    from marram.foundation.env.api import Env

T = TypeVar("T")
P = ParamSpec("P")

own_threads: set[int] = set()
"""The idents of the main thread and of the threads that marram has started."""

is_deferring = False
"""The main thread is in a call of deferred_signals.run(), so no handler can interrupt it."""


class _Call:
    """One call and its outcome."""

    __slots__ = ("_work", "done", "error", "is_over", "value")

    def __init__(self, work: Callable[[], Any]) -> None:
        self._work: Callable[[], Any] | None = work
        self.value: Any = None
        self.error: BaseException | None = None
        self.is_over = False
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


class _Worker:
    """A thread that runs one call after another. `call` is None while it is idle."""

    __slots__ = ("call", "gate")

    def __init__(self) -> None:
        self.call: _Call | None = None
        self.gate = allocate_lock()
        self.gate.acquire()
        start_new_thread(self._work, ())

    def _work(self) -> None:
        own_threads.add(get_ident())
        while True:
            self.gate.acquire()
            call = self.call
            assert call is not None
            call.run()
            self.call = None
            call.is_over = True
            call.done.release()
            del call


_workers: list[_Worker] = []  # used only by the main thread


def run(work: Callable[[], T]) -> T:
    """Return work(), which no signal handler interrupts."""
    notice_fork()
    # At exit, a helper thread would never run.
    if get_ident() != main_thread().ident or is_deferring or is_finalizing():
        return work()
    call = _Call(work)
    for worker in _workers:
        if worker.call is None:
            break
    else:
        worker = _Worker()
        _workers.append(worker)
    interrupt: BaseException | None = None
    try:
        # Handlers run only after calls, so none runs between assigning the call and the release.
        release = worker.gate.release
        worker.call = call
        release()
    except BaseException as error:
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
    """Decorate a method that must not be left half done and that always runs interpreted code."""

    @wraps(method)
    def call(self: S, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._env.uninterrupted(partial(method, self, *args, **kwargs))

    return call  # type: ignore[return-value]  # mypy gives `self` a name


def shielded_if_plain(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Like shielded(), for a method that is all C when compiled. Handlers never interrupt C."""
    return method if state() == "compiled" else shielded(method)
