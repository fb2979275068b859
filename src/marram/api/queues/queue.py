"""Queue and Job, for threads. They run the coroutines of their asyncio twins without an event loop.

Not here: how the queue works (aio_queue.py, claims.py, deliveries.py).
Threading: a queue from any thread; a job by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    Literal,
    ParamSpec,
    Self,
    TypeVar,
    overload,
)

from marram.api.codecs.values import Codec
from marram.api.handles.operations import Operations
from marram.api.queues.aio_queue import KEEP_S, AsyncQueue
from marram.api.queues.deliveries import Delivery
from marram.api.queues.entries import Counts, Entry
from marram.api.recipes.coroutines import AnyTransaction, Writer, finished
from marram.foundation.arguments import Duration

if TYPE_CHECKING:
    from marram.api.queues.tasks import Task

V = TypeVar("V")
P = ParamSpec("P")
R = TypeVar("R")


class Queue(Generic[V]):
    """A durable queue of jobs of one type; `for job in queue` takes them one by one.

    Run each job in `with job:`, which completes it. Otherwise the job is delivered again.

    The iteration logs a job that is not of the queue's type, and retries it after a minute or more.
    """

    __slots__ = ("_waited",)

    def __init__(
        self,
        db: Operations,
        name: str,
        values: Codec[V],
        lease: Duration,
        attempts: int | None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> None:
        """Use queue() of a handle."""
        self._waited = AsyncQueue(db, name, values, lease, attempts, time_limit, backoff)

    @property
    def name(self) -> str:
        """The queue's name."""
        return self._waited.name

    def put(
        self,
        value: V,
        delay: Duration = 0,
        on: Writer | None = None,
        *,
        attempts: int | None = None,
        unique: str | None = None,
        ahead: Duration = 0,
    ) -> str:
        """Add a job, and return its id.

            with marram.open("example") as db:
                mails = db.queue("mails", str)
                mails.put("reminder", delay=3600)
                mails.put("welcome")
                with mails.take() as job:
                    print(job.value)  # welcome

        delay: the seconds until the job can be taken.
        on: a transaction or batch; the job is added if and only if that commits.
        attempts: for this job, in place of the queue's.
        unique: if the last job that was added with this key is ready or delayed, add none, and
            return its id. One that is running or dead does not count, and may be retried beside
            the new one. `on` has to be a transaction then.
        ahead: order the job as if it had been put so many seconds earlier; negative for later.

        Raises InvalidType if `value` is not of the queue's type.
        """
        putting = self._waited.put(value, delay, on, attempts=attempts, unique=unique, ahead=ahead)
        return finished(putting)

    def put_many(
        self,
        values: Iterable[V],
        delay: Duration = 0,
        on: Writer | None = None,
        *,
        attempts: int | None = None,
        ahead: Duration = 0,
    ) -> list[str]:
        """Add a job for each value, all or none, and return their ids. See put()."""
        putting = self._waited.put_many(values, delay, on, attempts=attempts, ahead=ahead)
        return finished(putting)

    @overload
    def task(
        self,
        function: Callable[P, R],
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[False] = ...,
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> Task[P, R]: ...
    @overload
    def task(
        self,
        function: Callable[Concatenate[Job[Any], P], R],
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[True],
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> Task[P, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[False] = ...,
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[True],
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> Callable[[Callable[Concatenate[Job[Any], P], R]], Task[P, R]]: ...
    def task(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        name: str | None = None,
        takes_job: bool = False,
        keep: Duration = KEEP_S,
        attempts: int | None = None,
        backoff: Duration | None = None,
    ) -> object:
        """Make a function a task, which a Worker that is given this queue can run.

            with marram.open("example") as db:
                jobs = db.queue("jobs")

                @jobs.task
                def add(a: int, b: int) -> int:
                    return a + b

                result = add.enqueue(2, 3)
                marram.Worker(jobs).run(until_empty=True)
                print(result.get())  # 5

        name: what its jobs call it, in place of its __qualname__.
        takes_job: pass the Job as the first argument, for `should_stop` and `attempt`.
        keep: the seconds that a result is kept; 0 keeps none.
        attempts, backoff: for this task's jobs, in place of the queue's.

        Arguments and results are stored by their annotations, as for typed(), or else as "auto".
        Raises InvalidArgument if another function has this name, or the queue has a handler.
        """
        from marram.api.queues.tasks import Task

        def register(call: Callable[..., object]) -> object:
            return Task(*self._waited._register(call, name, takes_job, keep, attempts, backoff))

        return register if function is None else register(function)

    @overload
    def take(self) -> Job[V]: ...

    @overload
    def take(self, timeout: Duration | None) -> Job[V] | None: ...

    def take(self, timeout: Duration | None = None) -> Job[V] | None:
        """Wait for the next job and return it, or return None after `timeout` seconds.

            with marram.open("example") as db:
                mails = db.queue("mails", str)
                mails.put("welcome")
                with mails.take() as job:
                    print(job.value)  # welcome
                print(mails.take(timeout=0))  # None

        The `with` block completes the job. A job that is not completed is delivered again.

        timeout: 0 does not wait, and None waits without a limit.

        While the server is away, this keeps trying. It raises the last error, such as
        ConnectionLost, only if the server is still away at the timeout.

        Raises WrongType if the job's value is not of the queue's type. That counts as a failed
        attempt, and the job is returned to the queue as by retry().
        """
        found = finished(self._waited._claims.take(self._waited._values, timeout))
        return None if found is None else Job(found)

    # Without this, `value in queue` would iterate, and so take jobs for ever.
    __contains__ = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job[V]:
        return Job(finished(self._waited._claims.take_next(self._waited._values)))

    def counts(self) -> Counts:
        """Return the number of jobs in each state, at one point in time.

        Except with the memory engine, the time that this takes grows with the number of jobs.
        """
        return finished(self._waited.counts())

    def entries(self, state: str | None = None, limit: int = 100) -> list[Entry[V]]:
        """List up to `limit` jobs without taking them: by state, and in each the oldest first.

        state: list only the "ready", "delayed", "taken" or "dead" jobs. Delayed jobs are in the
        order in which they are due. A value that is not of the queue's type is an Undecodable.
        """
        return finished(self._waited.entries(state, limit))

    def revive(self, job_id: str) -> bool:
        """Give a dead job one more attempt. Return False if no dead job has this id."""
        return finished(self._waited.revive(job_id))

    def drop(self, job_id: str) -> bool:
        """Delete a job in any state. Return False if no job has this id.

        A worker that has the job sets its `should_stop` when it next renews the lease, and gets
        JobLost when it tries to complete it.
        """
        return finished(self._waited.drop(job_id))

    def __repr__(self) -> str:
        return repr(self._waited).replace("Async", "", 1)


class Job(Generic[V]):
    """A taken job. `with job` calls done() at the end, or retry() after an exception.

    If the block is left by KeyboardInterrupt or SystemExit, it calls release() instead; but only
    ten times for each job.
    """

    __slots__ = ("_delivery",)

    def __init__(self, delivery: Delivery[V]) -> None:
        """Use take() of a queue."""
        self._delivery = delivery

    @property
    def value(self) -> V:
        """The value that was passed to put()."""
        return self._delivery.value

    @property
    def attempt(self) -> int:
        """1 for the first delivery, and higher for each later one; usable as a fencing token."""
        return self._delivery.attempt

    @property
    def id(self) -> str:
        """The id that put() returned."""
        return self._delivery.id_.decode()

    @property
    def releases(self) -> int:
        """How many of the earlier deliveries were released, and so have used no attempt."""
        return self._delivery.releases

    @property
    def should_stop(self) -> bool:
        """Whether the job is past its time limit, lost or dropped, or its Worker is stopping."""
        return self._delivery.should_stop

    def done(self, on: AnyTransaction | None = None) -> None:
        """Complete the job, which deletes it from the queue.

        on: a transaction; the job is completed if and only if that commits. A batch won't do.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile. Without `on`,
        raises InvalidArgument inside a transaction or a batch.
        """
        finished(self._delivery.checked_done(on))

    def retry(self, delay: Duration | None = None, reason: str = "") -> None:
        """Return the job to the queue. If its attempts are used up, it becomes a dead letter.

        delay: the seconds until it can be taken again. None starts with the queue's `backoff`, and
            doubles it with each attempt, up to an hour.
        reason: why it failed, as shown by the queue's entries().

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        finished(self._delivery.retry(delay, reason))

    def release(self, delay: Duration = 0) -> None:
        """Return the job to the queue without using an attempt, unless it is past its time limit.

        delay: the seconds until it can be taken again.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        finished(self._delivery.release(delay))

    def renew(self) -> None:
        """Extend the lease to its full length from now. Raises JobLost if it has been lost."""
        finished(self._delivery.renew())

    def __enter__(self) -> Self:
        self._delivery.lease.enter()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        finished(self._delivery.leave(error))

    def __repr__(self) -> str:
        return f"<marram.Job {self.id} attempt {self.attempt}: {self.value!r:.60}>"
