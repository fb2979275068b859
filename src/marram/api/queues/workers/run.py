"""Run: one call of a worker's run(). Four kinds of coroutine share the work.

    a dispatcher   for each queue. It stands in line for a slot, claims a job, and hands it to the
                   slot. If the queue is empty, it waits without a slot and without a claim
    a slot         calls the handler, and ends the job. While no other queue waits, it claims its
                   next job in the step that completes this one
    the keeper     fires schedules, and notices when the queues are empty
    the caller     watches the time limits and the requests to stop. It never waits for the store
                   until the run ends, so a silent server delays neither

So a job is claimed only for a free slot. A job whose last worker was lost may have killed it. It
runs alone, so that it takes no others along a second time.

While a job is past its time limit, no other is claimed. If its handler has not returned after the
grace period, the attempt fails, the other jobs are released, and the run raises WorkerStuck.

Not here: threads and tasks, which a Shell provides (worker.py, aio_worker.py).
Threading: each coroutine on a thread or task of its own. `Slot.job` is written only by its slot.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, Protocol, TypeVar

from marram.api.queues.aio_jobs import AsyncJob, reason_of
from marram.api.queues.aio_queue import OUTAGE, AsyncQueue, outage_pauses
from marram.api.queues.workers.plan import Plan, Route
from marram.api.queues.workers.slots import Slots
from marram.api.recipes.coroutines import AnySnapshot, rows, with_snapshot
from marram.commands.queue_steps import ALONE, READY, SWEEP
from marram.errors import Error, JobLost, Locked, NoReplicas, StoreFull, WorkerStuck
from marram.foundation.env import posix_env

_logger = logging.getLogger("marram.queue")

T = TypeVar("T")

_TICK_S: Final = 0.05
_IDLE_S: Final = 1.0  # the longest wait of a dispatcher or the keeper, which may outlive the run
_SWEEP_NS: Final = 60 * 10**9
_PASSING: Final = (*OUTAGE, Locked, NoReplicas, StoreFull)
"""The errors that a worker outlives. Any other error of the store ends the run."""


class Inbox(Protocol, Generic[T]):
    """A queue in memory, with one reader."""

    def put_nowait(self, item: T, /) -> None:
        """Add an item."""
        ...

    async def get(self) -> T:
        """Wait for the next item."""
        ...


class Slot:
    """A place for one job.

    job: while its handler runs. runner: the Shell's, to interrupt that handler or show its stack.
    handed: a job that is still in the inbox.
    interrupted: the last job whose handler was asked to end at its time limit.
    """

    __slots__ = ("handed", "inbox", "interrupted", "job", "runner")

    def __init__(self) -> None:
        self.inbox: Inbox[tuple[_Source, AsyncJob[Any]] | None] | None = None
        self.handed: AsyncJob[Any] | None = None
        self.job: AsyncJob[Any] | None = None
        self.interrupted: AsyncJob[Any] | None = None
        self.runner: object = None


class Shell(Protocol):
    """Threads or tasks."""

    def start(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """Run a coroutine in the background."""
        ...

    def inbox(self) -> Inbox[Any]:
        """Return an empty inbox."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        ...

    async def call(self, slot: Slot, route: Route, job: AsyncJob[Any]) -> BaseException | None:
        """Call the handler, and return what it has raised."""
        ...

    def interrupt(self, slot: Slot) -> None:
        """Make a slot's handler end, if that is possible."""
        ...

    def stack_of(self, slot: Slot) -> str:
        """Return where a slot's handler is, as a traceback shows it."""
        ...

    async def finish(self) -> None:
        """End what start() has begun, and wait a little for handlers that were interrupted."""
        ...


class _Source:
    """A queue, and the inbox in which its dispatcher gets slots; None ends the dispatcher."""

    def __init__(self, route: Route, inbox: Inbox[Slot | None]) -> None:
        self.route = route
        self.queue = route.queue
        self.inbox = inbox


class Run:
    """See the module's header."""

    def __init__(self, plan: Plan, shell: Shell, until_empty: bool) -> None:
        self._plan = plan
        self._shell = shell
        self._until_empty = until_empty
        self._sources = [_Source(route, shell.inbox()) for route in plan.routes]
        self._all = [Slot() for _ in range(plan.concurrency)]
        self._slots = Slots(self._all)
        self._is_over = False  # the jobs that still run are no longer this worker's
        self._failure: Exception | None = None
        self._reporting = threading.Lock()

    @property
    def _is_stopping(self) -> bool:
        return self._is_over or self._plan.stop_at_ns is not None

    # -- the caller --------------------------------------------------------------------------------

    async def run(self) -> None:
        """Return after a stop. Raises WorkerStuck, or the error of the store that has ended it."""
        try:
            for source in self._sources:
                self._slots.ask(source.inbox.put_nowait)
            for source in self._sources:
                self._start("marram-dispatch", partial(self._dispatch, source))
            self._start("marram-keeper", self._keep)
            while not self._tick():
                await self._shell.sleep(_TICK_S)
        finally:
            await self._end()
        if self._failure is not None:
            raise self._failure

    def _tick(self) -> bool:
        """Return whether the run is over. Raises WorkerStuck."""
        now_ns, stop_at_ns = posix_env().monotonic_ns(), self._plan.stop_at_ns
        is_any_overdue = False
        for slot, job in self._running():
            job._is_asked_to_stop = stop_at_ns is not None
            if job._deadline_ns is None or now_ns < job._deadline_ns:
                continue
            is_any_overdue = True
            if slot.interrupted is not job:
                slot.interrupted = job
                _logger.warning("%s is past its time limit", _name(job))
                self._shell.interrupt(slot)
            elif now_ns >= job._deadline_ns + self._plan.grace_ns:
                _logger.error("%s is stuck at:\n%s", _name(job), self._shell.stack_of(slot))
                raise WorkerStuck(f"{_name(job)} is stuck; end this process to end its handler")
        self._slots.pause(is_any_overdue or stop_at_ns is not None)
        return stop_at_ns is not None and (self._slots.are_free or now_ns >= stop_at_ns)

    async def _end(self) -> None:
        """Stop claiming, and give back the jobs that still run."""
        self._is_over = True
        self._slots.pause(True)
        handed = [job for slot in self._all if (job := slot.handed) is not None]
        running = self._running()
        for slot, job in running:
            job._is_asked_to_stop = True
            self._shell.interrupt(slot)
        for source in self._sources:
            source.inbox.put_nowait(None)
        for slot in self._all:
            if slot.inbox is not None:
                slot.inbox.put_nowait(None)
        try:
            await self._shell.finish()
            for _, job in running:
                with suppress(JobLost):
                    if job._is_overdue():
                        await job.retry(None, job._late_reason())
                    else:
                        await job.release()
            for job in handed:
                await _give_back(job)
        except Error as error:
            _logger.warning("jobs stay taken until their leases expire: %s", error)
        finally:
            for _, job in running:
                job._lease.end()

    def _running(self) -> list[tuple[Slot, AsyncJob[Any]]]:
        return [(slot, job) for slot in self._all if (job := slot.job) is not None]

    def _start(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        async def guarded() -> None:
            try:
                await work()
            except Exception as error:  # run() raises it, after the grace period
                if not self._is_over:
                    self._failure = self._failure or error
                    self._plan.stop()

        self._shell.start(name, guarded)

    async def _patiently(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an attempt after errors that pass, until the run is over."""
        pause_s = None
        while True:
            try:
                return await attempt()
            except _PASSING as error:
                if self._is_over:
                    raise
                if pause_s is None:
                    _logger.warning("the worker waits for its store: %s", error)
                    pause_s = outage_pauses()
            await self._shell.sleep(pause_s())

    # -- a dispatcher ------------------------------------------------------------------------------

    async def _dispatch(self, source: _Source) -> None:
        queue, grant = source.queue, source.inbox.put_nowait
        while (slot := await source.inbox.get()) is not None:
            job = None
            try:
                claimed = await self._patiently(partial(self._claim, queue, slot))
                job = await self._deliver(queue, claimed)
            finally:
                if job is None:
                    self._slots.free(slot)
            if not claimed:
                while not (self._is_stopping or await self._patiently(partial(_wait, queue))):
                    pass
            if self._is_stopping and job is None:
                return
            self._slots.ask(grant, alone=claimed == [ALONE])
            if job is not None:
                await self._hand_over(slot, source, job)

    async def _claim(self, queue: AsyncQueue[Any], slot: Slot) -> list[bytes]:
        if self._is_stopping:
            return []
        return await queue._wait_for(partial(queue._claim, is_alone=self._slots.is_alone(slot)), 0)

    async def _deliver(self, queue: AsyncQueue[Any], claimed: list[bytes]) -> AsyncJob[Any] | None:
        """Return the job that a step has claimed, if it has, and if the job is to run."""
        job = await queue._deliver(claimed, True) if len(claimed) > 1 else None
        if job is not None and self._is_stopping:
            await _give_back(job)
            return None
        return job

    async def _hand_over(self, slot: Slot, source: _Source, job: AsyncJob[Any]) -> None:
        if not job._was_lost:
            self._slots.share(slot)
        if slot.inbox is None:
            inbox = self._shell.inbox()
            try:
                self._start("marram-worker", partial(self._serve, slot, inbox))
            except RuntimeError:  # there is no room for another thread
                await _give_back(job)
                self._slots.free(slot)
                raise
            slot.inbox = inbox
        slot.handed = job
        slot.inbox.put_nowait((source, job))
        if self._is_over:  # _end() has not seen this inbox
            slot.inbox.put_nowait(None)

    # -- a slot ------------------------------------------------------------------------------------

    async def _serve(self, slot: Slot, inbox: Inbox[tuple[_Source, AsyncJob[Any]] | None]) -> None:
        while (work := await inbox.get()) is not None:
            source = work[0]
            job: AsyncJob[Any] | None = work[1]
            del work  # a job that is garbage collected loses its lease
            try:
                while job is not None:
                    job = await self._work(slot, source, job)
            finally:
                self._slots.free(slot)

    async def _work(self, slot: Slot, source: _Source, job: AsyncJob[Any]) -> AsyncJob[Any] | None:
        """Run a job and end it; return the next one for this slot, if there is one."""
        job._lease.lift_limit()
        self._set_job(slot, job, job)
        slot.handed = None
        try:
            if self._is_over:
                await _give_back(job)
                return None
            error = await self._shell.call(slot, source.route, job)
        finally:
            self._set_job(slot, job, None)
        if self._is_over and job._has_ended:  # _end() has given it back
            return None
        try:
            if error is not None:
                await self._fail(job, error, is_late=slot.interrupted is job)
            elif not job._has_ended:
                return await self._deliver(source.queue, await self._complete(slot, source, job))
        finally:
            job._lease.end()
        return None

    def _set_job(self, slot: Slot, job: AsyncJob[Any], running: AsyncJob[Any] | None) -> None:
        """Begin or end the time in which a handler runs, and report the next deadline."""
        slot.job, report = running, self._plan.on_deadline
        if report is not None and job._deadline_ns is not None:
            with self._reporting:
                deadlines = [each._deadline_ns for _, each in self._running() if each._deadline_ns]
                report(min(deadlines) + self._plan.grace_ns if deadlines else None)

    async def _fail(self, job: AsyncJob[Any], error: BaseException, *, is_late: bool) -> None:
        _logger.error("%s has failed", _name(job), exc_info=error)
        is_cancelled = is_late and not isinstance(error, Exception)
        reason = job._late_reason() if is_cancelled else reason_of(type(error), error)
        with suppress(JobLost):
            await self._patiently(partial(job.retry, None, reason))

    async def _complete(self, slot: Slot, source: _Source, job: AsyncJob[Any]) -> list[bytes]:
        """Complete a job; return the reply of take() if the same step has claimed the next one."""
        is_in_doubt = False
        try:
            try:
                if self._is_stopping or not self._slots.may_keep(source.inbox.put_nowait):
                    await job.done()
                    return []
                return await source.queue._done_and_claim(job, self._slots.is_alone(slot))
            except _PASSING:
                is_in_doubt = True
            await self._patiently(job.done)
        except JobLost:
            if not (is_in_doubt or self._is_over):  # then the first try, or _end(), has ended it
                _logger.warning("%s was lost before its end, and may run again", _name(job))
        return []

    # -- the keeper --------------------------------------------------------------------------------

    async def _keep(self) -> None:
        env, sweep_at_ns = posix_env(), 0
        while not self._is_stopping:
            for schedule in self._plan.schedules:
                while schedule.next_ms <= env.wall_ms() and not self._is_stopping:
                    await self._patiently(schedule.fire)
            if env.monotonic_ns() >= sweep_at_ns:
                sweep_at_ns = env.monotonic_ns() + _SWEEP_NS
                for source in self._sources:
                    await self._patiently(partial(source.queue._steps.run_pages, SWEEP))
            if self._until_empty and await self._patiently(self._is_empty):
                self._plan.stop()
                return
            waits_s = [(each.next_ms - env.wall_ms()) / 1000 for each in self._plan.schedules]
            await self._shell.sleep(
                max(0, min([_TICK_S if self._until_empty else _IDLE_S, *waits_s]))
            )

    async def _is_empty(self) -> bool:
        """Whether no job is ready or taken. A handler of this worker may not have run meanwhile."""
        grants = self._slots.grants
        if not self._slots.are_free:
            return False
        for source in self._sources:
            if await with_snapshot(source.queue._db, partial(_has_work, source.queue)):
                return False
        return grants == self._slots.grants


async def _wait(queue: AsyncQueue[Any]) -> bool:
    """Wait a while for a job to be ready, without claiming it; return whether one is."""
    look = partial(queue._steps.run, READY, ())
    return bool(await queue._wait_for(look, _IDLE_S, is_patient=False))


async def _has_work(queue: AsyncQueue[Any], snapshot: AnySnapshot) -> bool:
    """Whether a job is ready, due or taken."""
    keys = queue._keys
    due = keys.waiting(b"", posix_env().wall_ms() + 1)
    for prefix, stop in ((keys.ready, None), (keys.taken, None), (keys.delayed, due)):
        if await rows(snapshot.scan(prefix, stop=stop, limit=1)):
            return True
    return False


async def _give_back(job: AsyncJob[Any]) -> None:
    """Release a job whose handler has not been called."""
    with suppress(Error):  # otherwise its lease expires
        await job.release()
    job._lease.end()


def _name(job: AsyncJob[Any]) -> str:
    """Name a job for the log, without its value, which may be private."""
    return f"job {job.id} of the queue {job._terms.name!r} (attempt {job.attempt})"
