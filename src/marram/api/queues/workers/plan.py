"""Plan: what a Worker or an AsyncWorker is given, and the requests to stop it.

Not here: running (run.py).
Threading: the requests to stop come from any thread, and from signal handlers. So each is one
assignment, and a run looks at them in its next tick.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from inspect import isasyncgenfunction, isfunction, isgeneratorfunction, ismethod, signature
from typing import Any, NamedTuple

from marram.api.queues.aio_jobs import delay_ms
from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.workers.schedules import Schedule
from marram.errors import Closed, InvalidArgument, InvalidType
from marram.foundation.arguments import Duration
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.foundation.env.forks import handle_signal


class Route(NamedTuple):
    """A queue, and the program's function for its jobs."""

    queue: AsyncQueue[Any]
    handler: Callable[[Any], object]


class Plan:
    """The settings of a worker.

    stop_at_ns: when the grace period ends; None unless a stop has been requested.
    on_deadline: gets the monotonic time at which a running job will be stuck, or None, whenever
        that changes. A parent process uses it to kill a worker that cannot react.
    """

    def __init__(self, routes: list[Route], concurrency: int, grace: Duration) -> None:
        """Raises InvalidArgument."""
        if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
            raise InvalidArgument(f"concurrency must be an integer from 1 on, not {concurrency!r}")
        for queue, handler in routes:
            if not callable(handler):
                raise InvalidType(f"the handler for {queue.name!r} is no function: {handler!r:.60}")
            if isgeneratorfunction(handler) or isasyncgenfunction(handler):
                raise InvalidType(f"the handler for {queue.name!r} yields, so it would never run")
            if not _takes_a_job(handler):
                raise InvalidType(f"the handler for {queue.name!r} must take one argument, the job")
        self.routes: list[Route] = routes
        self.concurrency: int = concurrency
        self.grace_ns: int = delay_ms(grace, "grace") * 10**6
        self.schedules: list[Schedule[Any]] = []
        self.stop_at_ns: int | None = None
        self.on_deadline: Callable[[int | None], None] | None = None
        self._is_running = threading.Lock()

    def add(self, schedule: Schedule[Any]) -> None:
        """Add a schedule. Raises InvalidArgument if its queue has one of this name."""
        for other in self.schedules:
            if (other.queue.name, other.name) == (schedule.queue.name, schedule.name):
                what = f"{schedule.name.decode()!r} for the queue {schedule.queue.name!r}"
                raise InvalidArgument(f"this worker already has a schedule {what}")
        self.schedules.append(schedule)

    def check(self) -> None:
        """Raise InvalidArgument if a run would have nothing to do, and Closed if it could not."""
        if not (self.routes or self.schedules):
            raise InvalidArgument("this worker has no queue and no schedule")
        for queue in [each.queue for each in self.routes] + [each.queue for each in self.schedules]:
            try:
                queue._db._check_open()
            except Closed:
                raise Closed(
                    f"the handle of the queue {queue.name!r} is closed: in a function that returns "
                    "a worker, open the store without `with`"
                ) from None

    def stop(self, at_once: bool = False) -> None:
        """Begin the grace period, unless it has begun. at_once: end it."""
        if at_once:
            self.stop_at_ns = 0
        elif self.stop_at_ns is None:
            self.stop_at_ns = posix_env().monotonic_ns() + self.grace_ns

    @contextmanager
    def running(self, signals: bool) -> Iterator[None]:
        """The time of one run. signals: on the main thread, SIGTERM and SIGINT stop it."""
        self.check()
        if not self._is_running.acquire(blocking=False):
            raise InvalidArgument("this worker is already running; raise its concurrency instead")
        with ExitStack() as undo:
            undo.callback(self._end)
            if signals and threading.current_thread() is threading.main_thread():
                for number in system.STOP_SIGNALS:
                    if signal.getsignal(number) is not None:  # else C code has it, for good
                        undo.callback(handle_signal(number, self._signal))
            yield

    def _signal(self) -> None:
        """The first signal begins the grace period, and the second one ends it."""
        self.stop(at_once=self.stop_at_ns is not None)

    def _end(self) -> None:
        self.stop_at_ns = None
        self._is_running.release()


def _takes_a_job(handler: Callable[..., object]) -> bool:
    # Only a plain function is checked: a decorator may supply the arguments that seem missing.
    if not (isfunction(handler) or ismethod(handler)) or hasattr(handler, "__wrapped__"):
        return True
    try:
        signature(handler).bind(None)
    except (TypeError, ValueError):
        return False
    return True
