"""Worker: runs the jobs of queues on threads.

Not here: the logic (run.py), the threads (threads.py), and killing a process that is stuck
(`marram queue work`).
Threading: run() on one thread at a time; stop() from any.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import tzinfo
from inspect import iscoroutinefunction
from typing import Any, TypeVar

from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.queue import Job, Queue
from marram.api.queues.tasks import Task
from marram.api.queues.workers.plan import Plan
from marram.api.queues.workers.routes import check_distinct, handlers_of, job_of, route_of
from marram.api.queues.workers.run import Run
from marram.api.queues.workers.schedules import Schedule, times_of
from marram.api.queues.workers.threads import SameThread, Threads
from marram.api.recipes.coroutines import finished
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.arguments import NOT_GIVEN, Duration

T = TypeVar("T")


class Worker:
    """Takes jobs from queues, and runs each job's task, or `handler(job)`, on a thread.

        def send(job):
            print("to", job.value)  # to ada@example.com

        with marram.open("example") as db:
            mails = db.queue("mails", str)
            mails.put("ada@example.com")
            marram.Worker({mails: send}).run(until_empty=True)

    If the handler returns, the job is completed, unless the handler has ended it. If it raises, the
    exception is logged, and the job is retried. The queues are served in turn.
    """

    def __init__(
        self,
        handlers: Queue[Any]
        | Sequence[Queue[Any]]
        | Mapping[Queue[Any], Callable[[Job[Any]], object] | None],
        *,
        concurrency: int = 1,
        grace: Duration = 25.0,
        initializer: Callable[[], object] | None = None,
        same_thread: bool = False,
    ) -> None:
        """handlers: a function for each queue, as in `Worker({mails: send})`.
            A queue of tasks needs none: give it alone, in a list, or with None as its handler.

        concurrency: how many jobs run at once.
        grace: the seconds that a running job gets after a stop, or after its time limit.
        initializer: called once on each thread that calls handlers, before its first job. If it
            raises, the worker stops, and run() raises that.
        same_thread: call the handlers on the thread that calls run(), one at a time. run() then
            cannot return before the handler does.
        """
        given = handlers_of(handlers)
        check_distinct(map(_checked, given))
        routes = [route_of(_checked(each), handler, Job) for each, handler in given.items()]
        for queue, handler in given.items():
            if iscoroutinefunction(handler):
                what = f"the handler for {queue.name!r} is a coroutine function"
                raise InvalidType(f"{what}: use marram.AsyncWorker")
        self._plan = Plan(routes, concurrency, grace, initializer)
        if same_thread and concurrency > 1:
            raise InvalidArgument("same_thread=True runs one job at a time: leave out concurrency=")
        self._is_same_thread = same_thread

    def schedule(
        self,
        queue: Queue[T] | Task[..., object],
        name: str,
        value: T | Mapping[str, object] = NOT_GIVEN,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        zone: str | tzinfo = "UTC",
    ) -> None:
        """Put a job with `value` periodically. Any number of workers put one job each time.

        queue: or a task. `value` is then a dict of its arguments, if it has any.
        name: identifies the schedule within its queue.
        every: seconds. 3600 means at each full hour (UTC), not an hour after the worker starts.
        cron: an expression such as "30 2 * * *", in the time zone `zone`. It needs marram[cron].

        A time is skipped while the previous job waits or runs. After downtime, one job is put.
        """
        job = job_of(queue if isinstance(queue, Task) else _checked(queue), value)
        self._plan.add(Schedule(name, *job, times_of(every, cron, zone)))

    def run(self, *, until_empty: bool = False, signals: bool = True) -> None:
        """Run jobs until stop(), SIGTERM or Ctrl-C. A later signal ends the grace period.

        until_empty: also return once no job is ready or taken.
        signals: whether to stop at these signals. That needs a worker on the main thread, which
            passes them on to the other workers of its process.

        The worker outlives an outage of its server. Raises WorkerStuck if a handler has not
        returned `grace` seconds after its time limit; let that end the process.
        """
        if self._is_same_thread:
            shell = SameThread(self._plan)
            with self._plan.running(signals, shell.cut_off):
                shell.serve(Run(self._plan, shell, until_empty).supervise)
        else:
            with self._plan.running(signals):
                finished(Run(self._plan, Threads(), until_empty).supervise())

    def stop(self) -> None:
        """Claim no more jobs, and set `should_stop` of those that run. It does not wait.

        run() returns when they have ended, or after `grace` seconds. It then releases the others.
        If the worker is not running, its next run() returns at once.
        """
        self._plan.stop()


def _checked(given: Queue[T]) -> AsyncQueue[T]:
    if isinstance(given, AsyncQueue):
        raise InvalidType(f"the queue {given.name!r} is for asyncio: use marram.AsyncWorker")
    if not isinstance(given, Queue):
        raise InvalidType(f"a worker needs what db.queue() returns, not {given!r:.60}")
    return given._waited
