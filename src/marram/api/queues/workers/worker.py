"""Worker: runs the jobs of queues on threads.

Python cannot kill a thread. So at a time limit or a stop, a handler is only asked to return, by
job.should_stop. The threads are daemons: one that does not return ends with the process.

Not here: the logic (run.py), and killing a process that is stuck (`marram queue work`).
Threading: run() on one thread at a time; stop() from any.
"""

from __future__ import annotations

import queue
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Mapping
from datetime import tzinfo
from inspect import isawaitable, iscoroutinefunction
from typing import Any, Generic, TypeVar

from marram.api.queues.aio_jobs import AsyncJob
from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.queue import Job, Queue
from marram.api.queues.workers.plan import Plan, Route
from marram.api.queues.workers.run import Run, Shell, Slot
from marram.api.queues.workers.schedules import Schedule, times_of
from marram.api.recipes.coroutines import finished
from marram.errors import InvalidType
from marram.former_names import former_module
from marram.foundation.arguments import Duration
from marram.foundation.env import posix_env
from marram.foundation.env.forks import exit_child, fork_count

T = TypeVar("T")


class Worker:
    """Takes the jobs of queues, and calls `handler(job)` for each on a thread.

    If the handler returns, the job is completed, unless the handler has ended it. If it raises, the
    exception is logged, and the job is retried. The queues are served in turn.
    """

    def __init__(
        self,
        handlers: Mapping[Queue[Any], Callable[[Job[Any]], object]],
        *,
        concurrency: int = 1,
        grace: Duration = 25.0,
    ) -> None:
        """handlers: a function for each queue, as in `Worker({mails: send})`.

        concurrency: how many jobs run at once.
        grace: the seconds that a running job gets after a stop, or after its time limit.
        """
        if not isinstance(handlers, Mapping):
            raise InvalidType(f"give a handler for each queue, as in {{mails: send}}: {handlers!r}")
        routes = [Route(_checked(each), handler) for each, handler in handlers.items()]
        for route in routes:
            if iscoroutinefunction(route.handler):
                what = f"the handler for {route.queue.name!r} is a coroutine function"
                raise InvalidType(f"{what}: use marram.AsyncWorker")
        self._plan = Plan(routes, concurrency, grace)

    def schedule(
        self,
        queue: Queue[T],
        name: str,
        value: T,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        zone: str | tzinfo = "UTC",
    ) -> None:
        """Put a job with `value` periodically. Any number of workers put one job each time.

        name: identifies the schedule within its queue.
        every: seconds, counted from 1970, so 3600 is at each full hour.
        cron: an expression such as "30 2 * * *", in the time zone `zone`. It needs marram[cron].

        A time is skipped while the previous job waits or runs. After downtime, one job is put.
        """
        self._plan.add(Schedule(_checked(queue), name, value, times_of(every, cron, zone)))

    def run(self, *, until_empty: bool = False, signals: bool = True) -> None:
        """Run jobs until stop(), SIGTERM or Ctrl-C. A second signal ends the grace period.

        until_empty: also return once no job is ready or taken.
        signals: whether to handle these signals meanwhile. Only the main thread can.

        The worker outlives an outage of its server. Raises WorkerStuck if a handler has not
        returned `grace` seconds after its time limit; let that end the process.
        """
        with self._plan.running(signals):
            finished(Run(self._plan, _Threads(), until_empty).run())

    def stop(self) -> None:
        """Claim no more jobs, and set `should_stop` of those that run. It does not wait.

        run() returns when they have ended, or after `grace` seconds. It then releases the others.
        """
        self._plan.stop()


def _checked(given: Queue[T]) -> AsyncQueue[T]:
    if isinstance(given, AsyncQueue):
        raise InvalidType(f"the queue {given.name!r} is for asyncio: use marram.AsyncWorker")
    if not isinstance(given, Queue):
        raise InvalidType(f"a worker needs what db.queue() returns, not {given!r:.60}")
    return given._waited


class _Inbox(Generic[T]):
    """An Inbox whose get() blocks."""

    def __init__(self) -> None:
        self._items: queue.SimpleQueue[T] = queue.SimpleQueue()

    def put_nowait(self, item: T, /) -> None:
        self._items.put(item)

    async def get(self) -> T:
        return self._items.get()


class _Threads(Shell):
    """The Shell whose coroutines block instead of suspending."""

    def start(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        # Not a thread of the Env's: it runs the program's code, which may import and fork.
        threading.Thread(target=lambda: finished(work()), name=name, daemon=True).start()

    def inbox(self) -> _Inbox[Any]:
        return _Inbox()

    async def sleep(self, seconds: float) -> None:
        posix_env().wait(seconds)

    async def call(self, slot: Slot, route: Route, job: AsyncJob[Any]) -> BaseException | None:
        slot.runner = threading.get_ident()
        forks, failure = fork_count(), None
        try:
            if isawaitable(route.handler(Job(job))):
                raise InvalidType("the handler has returned an awaitable: use marram.AsyncWorker")
        except BaseException as error:  # no signal reaches this thread, so sys.exit() is a failure
            failure = error
        if fork_count() != forks:
            exit_child(failure)
        return failure

    def interrupt(self, slot: Slot) -> None:
        """A thread cannot be interrupted."""

    def stack_of(self, slot: Slot) -> str:
        frames = [frame for ident, frame in sys._current_frames().items() if ident == slot.runner]
        return "".join(line for frame in frames for line in traceback.format_stack(frame))

    async def finish(self) -> None:
        """The threads end by themselves."""


former_module(Worker)
