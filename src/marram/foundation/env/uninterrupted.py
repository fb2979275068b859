"""Running a call where no signal handler can interrupt it: on a helper thread.

Python runs signal handlers on the main thread, between any two steps of interpreted code. One may
raise (Ctrl-C, a task's time limit), or call the store again, in the middle of a change. So where
the main thread would run plain code that changes something, another thread does, and the main one
waits. It can be interrupted there as often as one likes: the call goes on to its end, and a
handler's own calls get threads of their own.

J1  an exception from a handler waits for the end of the call, so that nothing happens after it was
    raised. Only a second one does not wait: the call then ends by itself.
J2  handlers may call, and their calls may be interrupted in turn: each has a thread to itself.

Threading: run() from any thread; from any but the main one it is a plain call.
"""

from __future__ import annotations

import os
from _thread import allocate_lock, get_ident, start_new_thread
from collections.abc import Callable
from functools import partial, wraps
from sys import is_finalizing
from threading import main_thread
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

from marram.compiled import state

if TYPE_CHECKING:
    from marram.foundation.env.api import Env

T = TypeVar("T")
P = ParamSpec("P")


class _Call:
    """One call, and what came of it."""

    __slots__ = ("_work", "done", "error", "is_over", "value")

    def __init__(self, work: Callable[[], Any]) -> None:
        self._work: Callable[[], Any] | None = work
        self.value: Any = None
        self.error: BaseException | None = None
        self.is_over = False
        self.done = allocate_lock()
        self.done.acquire()

    def run(self) -> None:
        """Run it; what it was made of is let go of before anybody hears that it is over."""
        work, self._work = self._work, None
        assert work is not None
        try:
            self.value = work()
        except BaseException as error:  # it is raised to who waits
            self.error = error


class _Hand:
    """A thread that does one call after the other; `call` is None while it has none."""

    __slots__ = ("call", "gate")

    def __init__(self) -> None:
        self.call: _Call | None = None
        self.gate = allocate_lock()
        self.gate.acquire()
        start_new_thread(self._work, ())

    def _work(self) -> None:
        while True:
            self.gate.acquire()
            call = self.call
            assert call is not None
            call.run()
            self.call = None
            call.is_over = True
            call.done.release()
            del call


_hands: list[_Hand] = []  # the main thread's


def run(work: Callable[[], T]) -> T:
    """work(), uninterrupted by signal handlers."""
    if get_ident() != main_thread().ident or is_finalizing():  # then no other thread runs any more
        return work()
    call = _Call(work)
    for hand in _hands:
        if hand.call is None:
            break
    else:
        hand = _Hand()
        _hands.append(hand)
    interrupt: BaseException | None = None
    try:
        # Handlers run after calls, so none comes between these two: a hand that has a call works.
        release = hand.gate.release
        hand.call = call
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
            call.error = None  # or it would hold itself, by its traceback
    value: T = call.value
    return value


os.register_at_fork(after_in_child=_hands.clear)


class _HasEnv(Protocol):
    @property
    def _env(self) -> Env: ...


S = TypeVar("S", bound=_HasEnv)


def shielded(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """A method that is not to be left half done, and that runs plain code in any case."""

    @wraps(method)
    def call(self: S, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._env.apart(partial(method, self, *args, **kwargs))

    return call  # type: ignore[return-value]  # mypy gives `self` a name


def shielded_if_plain(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Likewise, of one that is C from beginning to end if it was compiled: nothing interrupts C."""
    return method if state() == "compiled" else shielded(method)
