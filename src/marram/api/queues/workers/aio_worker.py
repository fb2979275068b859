"""AsyncWorker: runs the jobs of queues as tasks. Each handler is a task of its own.

At a time limit, and when the grace period of a stop is over, the handler is cancelled.

Not here: the logic (run.py).
Threading: the event loop of its queues; stop() from any thread.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import tzinfo
from inspect import isawaitable
from types import CoroutineType, FrameType
from typing import Any, TypeVar

from marram.api.queues.aio_jobs import AsyncJob
from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.deliveries import Delivery
from marram.api.queues.queue import Queue
from marram.api.queues.tasks import AsyncTask
from marram.api.queues.workers.plan import Plan
from marram.api.queues.workers.routes import Route, check_distinct, handlers_of, job_of, route_of
from marram.api.queues.workers.run import Run
from marram.api.queues.workers.schedules import Schedule, times_of
from marram.api.queues.workers.shell import CLEAN_UP_S, Shell, Work, check_has_run
from marram.api.queues.workers.slots import Slot
from marram.errors import InvalidType
from marram.foundation.arguments import NOT_GIVEN, Duration
from marram.foundation.env.forks import exit_child, fork_count

T = TypeVar("T")


class AsyncWorker:
    """Takes the jobs of queues, and awaits `handler(job)` for each in a task. See Worker.

    A handler that is past its time limit is cancelled, and its attempt fails.
    """

    def __init__(
        self,
        handlers: AsyncQueue[Any]
        | Sequence[AsyncQueue[Any]]
        | Mapping[AsyncQueue[Any], Callable[[AsyncJob[Any]], Awaitable[object]] | None],
        *,
        concurrency: int = 1,
        grace: Duration = 25.0,
    ) -> None:
        """handlers: a coroutine function for each queue, as in `AsyncWorker({mails: send})`.
            A queue of tasks needs none: give it alone, in a list, or with None as its handler.

        concurrency: how many jobs run at once.
        grace: the seconds that a running job gets after a stop, or after its time limit.
        """
        given = handlers_of(handlers)
        check_distinct(map(_checked, given))
        routes = [route_of(_checked(each), handler, AsyncJob) for each, handler in given.items()]
        self._plan = Plan(routes, concurrency, grace)

    def schedule(
        self,
        queue: AsyncQueue[T] | AsyncTask[..., object],
        name: str,
        value: T | Mapping[str, object] = NOT_GIVEN,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        zone: str | tzinfo = "UTC",
    ) -> None:
        """Put a job with `value` periodically; see Worker.schedule()."""
        job = job_of(queue if isinstance(queue, AsyncTask) else _checked(queue), value)
        self._plan.add(Schedule(name, *job, times_of(every, cron, zone)))

    async def run(self, *, until_empty: bool = False, signals: bool = True) -> None:
        """Run jobs until stop(), SIGTERM or Ctrl-C; see Worker.run().

        A web server's own signal handler gets the signal once the worker has ended; with
        signals=False it gets it at once. If this is cancelled, it cancels the handlers at once, and
        releases their jobs.
        """
        with self._plan.running(signals, tells_host=True):
            await Run(self._plan, _Tasks(), until_empty).supervise()

    def stop(self) -> None:
        """Claim no more jobs, and set `should_stop` of those that run. It does not wait.

        run() returns when they have ended, or after `grace` seconds. It then cancels the other
        handlers, and releases their jobs.
        """
        self._plan.stop()


def _checked(given: AsyncQueue[T]) -> AsyncQueue[T]:
    if isinstance(given, Queue):
        raise InvalidType(f"the queue {given.name!r} is for threads: use marram.Worker")
    if not isinstance(given, AsyncQueue):
        raise InvalidType(f"a worker needs what db.queue() returns, not {given!r:.60}")
    return given


class _Tasks(Shell):
    """The Shell for an event loop."""

    is_async = True

    def __init__(self) -> None:
        self._own: list[asyncio.Future[None]] = []
        self._handlers: set[asyncio.Task[BaseException | None]] = set()

    def start(self, name: str, work: Work) -> None:
        self._own.append(asyncio.ensure_future(work()))

    def inbox(self) -> asyncio.Queue[T]:
        return asyncio.Queue()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call(self, slot: Slot, route: Route, job: Delivery[object]) -> BaseException | None:
        slot.runner = task = asyncio.create_task(_outcome(route, job))
        self._handlers.add(task)
        task.add_done_callback(self._handlers.discard)
        # Unlike `await task`, a cancelled wait() returns without waiting for the handler.
        await asyncio.wait([task])
        return asyncio.CancelledError() if task.cancelled() else task.result()

    def interrupt(self, slot: Slot) -> None:
        assert isinstance(slot.runner, asyncio.Task)
        slot.runner.cancel()

    def stack_of(self, slot: Slot) -> str:
        assert isinstance(slot.runner, asyncio.Task)
        frames = _frames_of(slot.runner.get_coro())
        return "".join(traceback.StackSummary.extract(frames).format())

    async def finish(self) -> None:
        for task in self._own:
            task.cancel()
        tasks: list[asyncio.Future[Any]] = [*self._own, *self._handlers]
        await asyncio.wait(tasks, timeout=CLEAN_UP_S)


async def _outcome(route: Route, job: Delivery[object]) -> BaseException | None:
    """Await a handler, and return what it raises. SystemExit would otherwise end the loop."""
    forks, failure = fork_count(), None
    try:
        result = route.run(job)
        if not isawaitable(result):
            raise InvalidType("the handler is not a coroutine function: use marram.Worker")
        if (returned := await result) is not None:
            check_has_run(returned)
    except KeyboardInterrupt:
        # This comes from a signal handler, and is not a failure of the job.
        raise
    except BaseException as error:
        failure = error
    if fork_count() != forks:
        exit_child(failure)
    return failure


def _frames_of(awaited: object) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames of a coroutine that is suspended, and of those that it awaits."""
    while isinstance(awaited, CoroutineType) and awaited.cr_frame is not None:
        yield awaited.cr_frame, awaited.cr_frame.f_lineno
        awaited = awaited.cr_await
