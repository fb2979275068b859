"""db.queue(): a durable job queue with at-least-once delivery.

put() writes two keys, the job's value and its state, in one batch. That can be the caller's own
transaction or batch, so that the job exists if and only if the data it belongs to does. All other
changes are steps (commands/queue_steps.py), each one commit and one round trip.

After `attempts` deliveries a job becomes a dead letter, also if its workers crashed. The producer's
`attempts` is stored with the job. Only a job that has none gets the worker's.

A delay uses the clock of the process that asks for it; a wrong clock makes the job early or late.

Not here: taking a job (claims.py), listing jobs (entries.py), and running handlers (workers/).
Threading: threads or tasks may share a queue. A job is used by one of them at a time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Generic,
    Literal,
    ParamSpec,
    Self,
    TypeVar,
    overload,
)

from marram.api.codecs.values import Codec, KindCodec, encoded, value_codec
from marram.api.handles.bypasses import check_write
from marram.api.handles.places import check_place
from marram.api.handles.writes import BatchWrites
from marram.api.queues.aio_jobs import AsyncJob
from marram.api.queues.claims import Claims
from marram.api.queues.deliveries import Terms, delay_ms
from marram.api.queues.entries import Counts, Entry, read_entries
from marram.api.queues.ids import checked_attempts, checked_id, new_id, stamp
from marram.api.recipes.coroutines import (
    AnyHandle,
    Writer,
    done,
    is_transaction,
    rows,
    with_snapshot,
)
from marram.api.recipes.leases import checked_ttl
from marram.api.recipes.stepping import Stepper
from marram.commands import queue_steps as steps
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.queue_keys import (
    STATES,
    QueueKeys,
    due_of,
    first_due_of,
    id_of,
    root_of,
)

# These modules are imported on first use, so that a program without tasks does not load them.
if TYPE_CHECKING:
    from marram.api.queues.calls import Function
    from marram.api.queues.registry import Registry
    from marram.api.queues.tasks import AsyncTask

V = TypeVar("V")
P = ParamSpec("P")
R = TypeVar("R")

KEEP_S: Final = 86400.0
"""How long the result of a task is kept by default."""


class AsyncQueue(Generic[V]):
    """A durable queue of jobs of one type; `async for job in queue` takes them one by one.

    Run each job in `async with job:`, which completes it. Otherwise the job is delivered again.

    The iteration logs a job that is not of the queue's type, and retries it after a minute or more.
    """

    def __init__(
        self,
        db: AnyHandle,
        name: str,
        values: Codec[V],
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> None:
        """Use queue() of a handle."""
        if not isinstance(name, str):
            raise InvalidType(f"a queue's name must be a str, not {name!r}")
        if not name:
            raise InvalidArgument("a queue's name must not be empty")
        self.name: str = name
        """The queue's name."""
        self._db = db
        self._values = values
        self._keys = QueueKeys(root_of(name))
        self._steps = Stepper(db, self._keys.root)
        self._terms = Terms(
            db,
            self._steps,
            self._keys,
            db._job_steps,
            name,
            checked_ttl(lease, "lease"),
            checked_attempts(attempts),
            None if time_limit is None else checked_ttl(time_limit, "time_limit"),
            delay_ms(backoff, "backoff") / 1000,
        )
        self._claims = Claims(self._terms)
        self._tasks: Registry | None = None
        self._has_handler = False

    async def put(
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

            async with marram.open_async("example") as db:
                mails = db.queue("mails", str)
                await mails.put("reminder", delay=3600)
                await mails.put("welcome")
                async with await mails.take() as job:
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
        id_, due_ms, data = self._new_job(value, delay, attempts, unique, ahead)
        if on is None or on is self._db:
            check_write(self._db)
        if unique is not None:
            return (await self._add_unique(id_, due_ms, data, on)).decode()
        job, state = (self._keys.job + id_, data), (self._keys.waiting(id_, due_ms), b"0")
        if on is None and self._terms.sql is not None:
            await self._terms.sql.add(*job, *state)
        else:
            await self._write([job, state], on)
        return id_.decode()

    async def put_many(
        self,
        values: Iterable[V],
        delay: Duration = 0,
        on: Writer | None = None,
        *,
        attempts: int | None = None,
        ahead: Duration = 0,
    ) -> list[str]:
        """Add a job for each value, all or none, and return their ids. See put()."""
        if isinstance(values, str | bytes | dict):
            raise InvalidType(f"put_many() takes a list of jobs, not a {type(values).__name__}")
        jobs = [self._new_job(value, delay, attempts, None, ahead) for value in values]
        pairs = [(self._keys.job + id_, data) for id_, _, data in jobs]
        await self._write(pairs + [(self._keys.waiting(*job[:2]), b"0") for job in jobs], on)
        return [job[0].decode() for job in jobs]

    @overload
    def task(
        self,
        function: Callable[P, Awaitable[R]],
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[False] = ...,
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> AsyncTask[P, R]: ...
    @overload
    def task(
        self,
        function: Callable[Concatenate[AsyncJob[Any], P], Awaitable[R]],
        /,
        *,
        name: str | None = ...,
        takes_job: Literal[True],
        keep: Duration = ...,
        attempts: int | None = ...,
        backoff: Duration | None = ...,
    ) -> AsyncTask[P, R]: ...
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
    ) -> Callable[[Callable[P, Awaitable[R]]], AsyncTask[P, R]]: ...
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
    ) -> Callable[[Callable[Concatenate[AsyncJob[Any], P], Awaitable[R]]], AsyncTask[P, R]]: ...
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
        """`@queue.task`: make a coroutine function a task of this queue; see Queue.task()."""
        from marram.api.queues.tasks import AsyncTask

        def register(call: Callable[..., object]) -> object:
            return AsyncTask(*self._register(call, name, takes_job, keep, attempts, backoff))

        return register if function is None else register(function)

    @overload
    async def take(self) -> AsyncJob[V]: ...
    @overload
    async def take(self, timeout: Duration | None) -> AsyncJob[V] | None: ...
    async def take(self, timeout: Duration | None = None) -> AsyncJob[V] | None:
        """Wait for the next job and return it, or return None after `timeout` seconds.

            async with marram.open_async("example") as db:
                mails = db.queue("mails", str)
                await mails.put("welcome")
                async with await mails.take() as job:
                    print(job.value)  # welcome
                print(await mails.take(timeout=0))  # None

        The `with` block completes the job. A job that is not completed is delivered again.

        timeout: 0 does not wait, and None waits without a limit.

        While the server is away, this keeps trying. It raises the last error, such as
        ConnectionLost, only if the server is still away at the timeout.

        Raises WrongType if the job's value is not of the queue's type. That counts as a failed
        attempt, and the job is returned to the queue as by retry().
        """
        found = await self._claims.take(self._values, timeout)
        return None if found is None else AsyncJob(found)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        return AsyncJob(await self._claims.take_next(self._values))

    async def counts(self) -> Counts:
        """Return the number of jobs in each state, at one point in time.

        Except with the memory engine, the time that this takes grows with the number of jobs.
        """
        return Counts(*map(int, await self._steps.run(steps.COUNTS, ())))

    async def entries(self, state: str | None = None, limit: int = 100) -> list[Entry[V]]:
        """List up to `limit` jobs without taking them: by state, and in each the oldest first.

        state: list only the "ready", "delayed", "taken" or "dead" jobs. Delayed jobs are in the
        order in which they are due. A value that is not of the queue's type is an Undecodable.
        """
        if state not in (None, *STATES):
            raise InvalidArgument(f"state must be one of {', '.join(STATES)}, not {state!r}")
        states = STATES if state is None else (state,)
        look = partial(read_entries, self._keys, self._values, states, limit)
        return await with_snapshot(self._db, look)

    async def revive(self, job_id: str) -> bool:
        """Give a dead job one more attempt. Return False if no dead job has this id."""
        check_write(self._db)
        id_ = checked_id(job_id)
        return bool(id_ and await self._steps.run(steps.REVIVE, (id_,)))

    async def drop(self, job_id: str) -> bool:
        """Delete a job in any state. Return False if no job has this id.

        A worker that has the job sets its `should_stop` when it next renews the lease, and gets
        JobLost when it tries to complete it.
        """
        check_write(self._db)
        id_ = checked_id(job_id)
        found = await self._steps.run(steps.DROP, (id_, first_due_of(id_), 0)) if id_ else []
        while found == [steps.SEARCH]:
            # The job waits for a retry. Its id does not have that due time, so scan for its key.
            delayed = await rows(self._db.scan(self._keys.delayed))
            due_ms = next((due_of(key) for key, _ in delayed if id_of(key) == id_), 0)
            found = await self._steps.run(steps.DROP, (id_, due_ms, int(not due_ms)))
        return bool(found)

    def __repr__(self) -> str:
        return f"<marram.{type(self).__name__} {self.name!r} of {self._db!r}>"

    def __reduce__(self) -> Any:
        return AsyncQueue, (self._db, self.name, self._values, *self._options)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Unpickle a queue of 0.4."""
        names = "_db", "name", "_values", "_lease_s", "_attempts"
        AsyncQueue.__init__(self, *(state[name] for name in names))

    # -- private -----------------------------------------------------------------------------------

    @property
    def _options(self) -> tuple[float, int | None, float | None, float]:
        terms = self._terms
        return terms.lease_s, terms.attempts, terms.time_limit_s, terms.backoff_s

    def _register(
        self,
        call: Callable[..., object],
        name: str | None,
        takes_job: bool,
        keep: Duration,
        attempts: int | None,
        backoff: Duration | None,
    ) -> tuple[AsyncQueue[bytes], Function]:
        """Add a task. Return this queue for encoded calls, and the function that encodes them."""
        from marram.api.queues.registry import Registry

        is_json = isinstance(self._values, KindCodec) and self._values.kind in ("json", Any)
        if self._has_handler or not is_json:
            what = "a handler" if self._has_handler else "a type for its jobs"
            raise InvalidArgument(
                f"the queue {self.name!r} has {what}: tasks need a queue of their own"
            )
        tasks = self._tasks or Registry(is_async=self._db._is_async)
        terms = self._terms
        calls: AsyncQueue[bytes] = AsyncQueue(
            self._db,
            self.name,
            value_codec(bytes),
            terms.lease_s,
            terms.attempts if attempts is None else attempts,
            terms.time_limit_s,
            terms.backoff_s if backoff is None else backoff,
        )
        function, self._tasks = tasks.add(call, name, takes_job, keep, calls._terms), tasks
        return calls, function

    def _new_job(
        self, value: V, delay: Duration, attempts: int | None, unique: str | None, ahead: Duration
    ) -> tuple[bytes, int, bytes]:
        """Return a new job's id, due time (0 without a delay) and encoded value.

        Raises InvalidArgument.
        """
        wait_ms, ahead_s = delay_ms(delay), to_seconds(ahead, "ahead")
        if not abs(ahead_s) < 10**9:
            raise InvalidArgument(f"ahead must be a number of seconds below 10**9, not {ahead!r}")
        if unique is not None and not isinstance(unique, str):
            raise InvalidType(f'unique must be a str such as "doc/7", not {unique!r}')
        attempts = checked_attempts(attempts) or self._terms.attempts
        now_ms, number = stamp(self._db._wall_ms)
        time_ms = max(0, now_ms - int(ahead_s * 1000))
        id_ = new_id(time_ms, number, now_ms + wait_ms, unique, attempts)
        return id_, wait_ms and now_ms + wait_ms, encoded(self._values, value, "job")

    async def _write(self, pairs: list[tuple[bytes, bytes]], on: Writer | None) -> None:
        if on is None or on is self._db:
            await done(self._db.put_many(pairs))
        elif isinstance(getattr(on, "_values", None), Codec):
            # A typed view would put its own prefix before the job's keys.
            raise InvalidType("on= needs the transaction or batch itself, not a typed view of it")
        else:
            check_place(on, self._db)
            for pair in pairs:
                await done(on.put(*pair))

    async def _add_unique(self, id_: bytes, due_ms: int, data: bytes, on: Writer | None) -> bytes:
        """Add a unique job. Return its id, or that of the waiting job with the same unique key."""
        args = id_, due_ms, data
        if on is None or on is self._db:
            return (await self._steps.run(steps.ADD, args))[0]
        if not is_transaction(on):
            what = "a batch cannot read the queue" if isinstance(on, BatchWrites) else f"not {on!r}"
            raise InvalidArgument(f"with unique=, on= needs a transaction: {what}")
        check_place(on, self._db)
        (waiting,) = await self._steps.run_on(on, steps.ADD, args)
        if waiting != id_:
            # A worker may take the waiting job before this transaction commits. A transaction
            # without writes never conflicts, so delete a key that does not exist, to have the reads
            # checked.
            on.delete(self._keys.job + id_)
        return waiting
