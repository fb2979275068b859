"""Plan: what a Worker or an AsyncWorker is given, and the requests to stop it.

Not here: running (run.py).
Threading: the requests to stop come from any thread, and from signal handlers. So each is one
assignment, and a run looks at them in its next tick.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from marram.api.queues.deliveries import delay_ms
from marram.api.queues.workers.routes import Route
from marram.api.queues.workers.schedules import Schedule
from marram.api.queues.workers.signals import listening
from marram.errors import Closed, InvalidArgument, InvalidType
from marram.foundation.arguments import Duration
from marram.foundation.env import posix_env
from marram.foundation.env.stop_signals import StopSignals


def _nothing() -> None:
    """The default of a callback."""


class Plan:
    """The settings of a worker.

    stop_at_ns: when the grace period ends; None unless a stop has been requested.

    These are for a process that has no other purpose, such as one of `marram queue work`:

    owns_process: whether to end the process if a handler keeps run() from returning.
    max_jobs: the run starts so many jobs, and ends when they have.
    on_spent: called whenever a slot has become free for good, because of `max_jobs`.
    on_empty: called when `until_empty` ends the run.
    on_deadline: gets the monotonic time at which a running job will be stuck, or None, whenever
        that changes. A parent process uses it to kill a worker that cannot react.
    """

    def __init__(
        self,
        routes: list[Route],
        concurrency: int,
        grace: Duration,
        initializer: Callable[[], object] | None = None,
    ) -> None:
        """Raises InvalidArgument."""
        if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
            raise InvalidArgument(f"concurrency must be a positive integer, not {concurrency!r}")
        if not (initializer is None or callable(initializer)):
            raise InvalidType(f"initializer must be a function, not {initializer!r:.60}")
        self.routes: list[Route] = routes
        self.concurrency: int = concurrency
        self.grace_ns: int = delay_ms(grace, "grace") * 10**6
        self.initializer: Callable[[], object] = initializer or _nothing
        self.schedules: list[Schedule] = []
        self.stop_at_ns: int | None = None
        self.owns_process: bool = False
        self.max_jobs: int | None = None
        self.on_spent: Callable[[], None] = _nothing
        self.on_empty: Callable[[], None] = _nothing
        self.on_deadline: Callable[[int | None], None] | None = None
        self._is_running = threading.Lock()

    def __str__(self) -> str:
        queues = [route.claims.terms.name for route in self.routes]
        schedules = [schedule.name for schedule in self.schedules]
        return f"queues {queues}, schedules {schedules}, concurrency {self.concurrency}"

    def add(self, schedule: Schedule) -> None:
        """Add a schedule. Raises InvalidArgument if its queue has one of this name."""
        named = schedule.terms.db._place, schedule.terms.name, schedule.name
        for other in self.schedules:
            if (other.terms.db._place, other.terms.name, other.name) == named:
                raise InvalidArgument(f"this worker already has a {schedule}")
        self.schedules.append(schedule)

    def check(self) -> None:
        """Raise InvalidArgument without a queue or schedule, and Closed for a closed handle."""
        if not (self.routes or self.schedules):
            raise InvalidArgument("this worker has no queue and no schedule")
        served = [route.claims.terms for route in self.routes]
        for terms in served + [schedule.terms for schedule in self.schedules]:
            try:
                terms.db._check_open()
            except Closed:
                raise Closed(
                    f"the handle of the queue {terms.name!r} is closed: in a function that returns "
                    "a worker, open the store without `with`"
                ) from None

    def stop(self, at_once: bool = False) -> None:
        """Begin the grace period, unless it has begun. at_once: end it."""
        if at_once:
            self.stop_at_ns = 0
        elif self.stop_at_ns is None:
            self.stop_at_ns = posix_env().monotonic_ns() + self.grace_ns

    @contextmanager
    def running(
        self, signals: bool, cut_off: Callable[[], None] = _nothing, *, tells_host: bool = False
    ) -> Iterator[None]:
        """Mark the worker as running, and handle its signals, for the duration of a block.

        signals: SIGTERM or SIGINT begins the grace period; a second ends it.
        cut_off: called in the handler of that second signal.
        tells_host: see listening().
        """
        received = StopSignals()

        def on_signal(is_main: bool) -> None:
            received.count()
            self.stop(received.at_once)
            if received.at_once and is_main:
                cut_off()

        self.check()
        if not self._is_running.acquire(blocking=False):
            raise InvalidArgument("this worker is already running; raise its concurrency instead")
        with ExitStack() as undo:
            undo.callback(self._end)
            if signals:
                undo.enter_context(listening(on_signal, tells_host=tells_host))
            yield

    def _end(self) -> None:
        self.stop_at_ns = None
        self._is_running.release()
