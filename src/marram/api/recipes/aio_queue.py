"""db.queue(): a durable job queue with at-least-once delivery.

put() writes two keys, the job's value and its state, in one batch. That can be the caller's own
transaction or batch, so that the job exists if and only if the data it belongs to does. take()
moves a job from "ready" to "taken" in a transaction, and starts a lease. There is no background
process: take() also requeues the jobs whose lease has expired or whose delay is over.

* A job has one worker at a time. The worker loses the job if it does not renew the lease in time.
  The store's clock decides that, not the workers' clocks.
* The oldest ready job is delivered first. A job that becomes ready again after a failure is
  noticed within a second. If many workers take jobs at once, the order can be off by a few places.
* After `attempts` deliveries a job becomes a dead letter, also if its workers crashed. It is not
  delivered again, and is kept for inspection. The producer's `attempts` is stored with the job.
  Only a job that has none gets the worker's.
* A waiting take() is woken by the change feed, or when a job is due. On a cluster with several
  shards, where no single position covers the queue, it polls a few times a second.
* If take() is cancelled while it claims a job, that does not count as an attempt, and the job is
  ready again at once.

A delay uses the clock of the process that asks for it; a wrong clock makes the job early or late.

Not here: the layout of the keys (queue_keys.py), and completing or retrying a job (aio_jobs.py).
Threading: threads or tasks may share a queue. A job is used by one of them at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from math import ceil
from numbers import Real
from typing import Final, Generic, NamedTuple, Self, TypeVar, overload

from marram.api.handles.job_steps import JobSteps
from marram.api.handles.scans import Pair
from marram.api.recipes.aio_jobs import (
    FIRST_DELIVERY,
    NOT_DELIVERED,
    AsyncJob,
    delay_ms,
)
from marram.api.recipes.codecs import Codec, decoded, encoded
from marram.api.recipes.leases import checked_ttl
from marram.api.recipes.queue_keys import (
    Deliveries,
    QueueKeys,
    attempts_of,
    due_of,
    id_of,
    new_id,
    read_deliveries,
)
from marram.api.recipes.retry import run
from marram.api.recipes.steps import (
    AnyHandle,
    AnySnapshot,
    AnyTransaction,
    Writer,
    backoff,
    changed,
    countdown,
    done,
    pause,
    rows,
    with_snapshot,
)
from marram.errors import (
    Conflict,
    ConnectionLost,
    Error,
    InvalidArgument,
    InvalidType,
    NotLeader,
    OutcomeUnknown,
)
from marram.foundation.arguments import NOT_GIVEN, Duration, check_seconds, renamed
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.knobs import knob

_logger = logging.getLogger("marram.queue")

V = TypeVar("V")

_FOR_EVER: Final = 2**62
_ATTEMPTS: Final = 5  # if neither the producer nor the worker gives a number
_NEVER_S: Final = 3600.0  # a wait that only a change ends
_REQUEUE_NS: Final = 10**9  # how long a due job may go unnoticed while other jobs are ready
_CANDIDATES: Final = 8  # competing workers spread over this many of the oldest jobs
# Abandoned jobs, and due ones, per transaction: etcd allows 128 changes.
_REQUEUE_MAX: Final = knob("recipes.queue.requeue_max", 30)
_PAUSE_S: Final = 0.05  # the first pause between polls where there is no change feed
_PAUSE_MAX_S: Final = 0.5
_OUTAGE_PAUSE_MAX_S: Final = 2.0
_NEW_ROW: Final = NOT_DELIVERED.encode()
_STATES: Final = ("ready", "delayed", "taken", "dead")


class Entry(NamedTuple, Generic[V]):
    """A job as entries() lists it.

    state: "ready", "delayed", "taken" or "dead".
    attempts: how often it has been taken.
    reason: why it last failed; "" if it never has.
    """

    id: str
    state: str
    value: V
    attempts: int
    reason: str


class Counts(NamedTuple):
    """How many jobs there are in each state."""

    ready: int
    delayed: int
    taken: int
    dead: int


class _ReadyJobs(NamedTuple):
    """The oldest ready jobs as of position `at`, and the seconds until more may be due."""

    ids: list[bytes]
    at: Position | None = None
    wait_s: float = 0.0


class AsyncQueue(Generic[V]):
    """A durable queue of jobs of one type; `async for job in queue` takes them one by one."""

    def __init__(
        self,
        db: AnyHandle,
        name: str,
        values: Codec[V],
        lease: Duration = 30.0,
        attempts: int | None = None,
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
        self._lease_s = checked_ttl(lease, "lease")
        self._attempts = _checked_attempts(attempts)
        self._keys = QueueKeys(name)
        self._requeue_at_ns = 0  # when to check for due jobs, even if others are ready
        self._first = b""  # the oldest ready job last seen; until that check, scans start here

    async def put(
        self,
        value: V,
        delay: Duration = 0,
        on: Writer | None = None,
        *,
        attempts: int | None = None,
    ) -> str:
        """Add a job, and return its id.

        delay: the seconds until the job can be taken.
        on: a transaction or batch; the job is added if and only if that commits.
        attempts: for this job, in place of the queue's.

        Raises InvalidType if `value` is not of the queue's type.
        """
        id_ = new_id(_checked_attempts(attempts) or self._attempts)
        data = encoded(self._values, value, "job")
        wait_ms = delay_ms(delay)
        state_key = self._keys.ready + id_
        if wait_ms:
            state_key = self._keys.delayed_until(posix_env().wall_ms() + wait_ms, id_)
        job, state = (self._keys.job + id_, data), (state_key, _NEW_ROW)
        if on is not None:
            await done(on.put(*job))
            await done(on.put(*state))
        elif (steps := self._db._job_steps) is not None:
            await steps.add(*job, *state)
        else:
            await done(self._db.put_many([job, state]))
        return id_.decode()

    @overload
    async def take(self) -> AsyncJob[V]: ...
    @overload
    async def take(self, timeout_s: Duration | None) -> AsyncJob[V] | None: ...
    @overload
    async def take(
        self, timeout_s: Duration | None = ..., *, timeout: Duration | None
    ) -> AsyncJob[V] | None: ...
    async def take(
        self, timeout_s: Duration | None = NOT_GIVEN, *, timeout: Duration | None = None
    ) -> AsyncJob[V] | None:
        """Wait for the next job and return it, or return None after `timeout` seconds.

        timeout: 0 does not wait, and None waits without a limit. timeout_s: its former name.

        While the server is away, this keeps trying. It raises the last error, such as
        ConnectionLost, only if the server is still away at the timeout.

        Raises WrongType if the job's value is not of the queue's type. That counts as a failed
        attempt, and the job is returned to the queue as by retry().
        """
        time_left = countdown(renamed("timeout", timeout, None, timeout_s))
        pause_s, has_warned = backoff(_PAUSE_S, _OUTAGE_PAUSE_MAX_S), False
        while True:
            try:
                return await self._wait_for_job(time_left)
            except (ConnectionLost, NotLeader, OutcomeUnknown) as error:
                if time_left() <= 0:
                    raise
                if not has_warned:
                    _logger.warning("the queue %r waits for its server: %s", self.name, error)
                    has_warned = True
            await pause(self._db, max(0, min(time_left(), pause_s())))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        return await self.take()

    async def counts(self) -> Counts:
        """Return the number of jobs in each state."""
        found = [await rows(self._db.scan(getattr(self._keys, name))) for name in _STATES]
        return Counts(*map(len, found))

    async def entries(self, state: str | None = None, limit: int = 100) -> list[Entry[V]]:
        """List up to `limit` jobs without taking them: by state, and in each the oldest first.

        state: list only the "ready", "delayed", "taken" or "dead" jobs. Delayed jobs are in the
        order in which they are due. Raises WrongType if a value is not of the queue's type.
        """
        if state not in (None, *_STATES):
            raise InvalidArgument(f"state is one of {', '.join(_STATES)}, not {state!r}")
        found: list[Entry[V]] = []
        for name in _STATES if state is None else (state,):
            remaining = limit - len(found)
            states = await rows(self._db.scan(getattr(self._keys, name), limit=remaining))
            jobs = [self._keys.job + id_of(key) for key, _ in states]
            for (key, row), data in zip(states, await done(self._db.get_many(jobs)), strict=True):
                if data is not None:  # otherwise it was completed since the scan
                    id_ = id_of(key).decode()
                    value = decoded(self._values, data, id_)
                    found.append(Entry(id_, name, value, *read_deliveries(row)))
        return found

    async def revive(self, job_id: str) -> bool:
        """Give a dead job one more attempt. Return False if no dead job has this id."""
        id_ = job_id.encode()

        async def work(transaction: AnyTransaction) -> bool:
            row = await done(transaction.get(self._keys.dead + id_))
            if row is not None:
                transaction.delete(self._keys.dead + id_)
                transaction.put(self._keys.ready + id_, row)
            return row is not None

        return bool(await run(self._db, work, _FOR_EVER))

    async def drop(self, job_id: str) -> bool:
        """Delete a job in any state. Return False if no job has this id.

        A worker that has the job gets JobLost when it tries to complete it.
        """
        id_ = job_id.encode()
        keys = self._keys
        delayed = await rows(self._db.scan(keys.delayed))
        states = [key for key, _ in delayed if id_of(key) == id_]
        states += [prefix + id_ for prefix in (keys.ready, keys.taken, keys.dead)]

        async def work(transaction: AnyTransaction) -> bool:
            was_there = await done(transaction.get(keys.job + id_)) is not None
            row = await done(transaction.get(keys.taken + id_))
            if row is not None:
                transaction.delete(keys.lease_key(id_, read_deliveries(row)))
            for key in (keys.job + id_, *states):
                transaction.delete(key)
            return was_there

        return bool(await run(self._db, work, _FOR_EVER))

    # -- private -----------------------------------------------------------------------------------

    async def _wait_for_job(self, time_left: Callable[[], float]) -> AsyncJob[V] | None:
        """take(), for as long as the server answers."""
        pause_s = backoff(_PAUSE_S, _PAUSE_MAX_S)
        steps = self._db._job_steps
        while True:
            if steps is not None and posix_env().monotonic_ns() < self._requeue_at_ns:
                job = await self._take_oldest(steps)
                if job is not None:
                    return job
            ready = await self._find_ready()
            for id_ in _spread(ready.ids):
                job = await self._take(id_)
                if job is not None:
                    return job
            if ready.ids:
                continue  # other workers took them first
            left_s = time_left()
            if left_s <= 0:
                return None
            wait_s = min(left_s, ready.wait_s)
            root = self._keys.root
            await changed(self._db, root, ready.at, wait_s, self._should_wake, pause_s())

    def _should_wake(self, event: Event) -> bool:
        """Return whether a change should wake take(): a job was queued, or a lease expired."""
        if event.kind == "put":
            return event.key.startswith((self._keys.ready, self._keys.delayed))
        return event.is_expired

    def _attempts_of(self, id_: bytes) -> int:
        return attempts_of(id_, self._attempts or _ATTEMPTS)

    def _lease_key(self, taken: bytes, row: bytes) -> bytes:
        """Return the lease key of a job, given its key and value under taken/."""
        return self._keys.lease_key(id_of(taken), read_deliveries(row))

    async def _find_ready(self) -> _ReadyJobs:
        """Return the oldest ready jobs.

        If there are none, and otherwise once a second, first requeue the jobs that are due or whose
        lease has expired.
        """
        now_ns = posix_env().monotonic_ns()
        if now_ns < self._requeue_at_ns:
            ids = await self._ready(self._db, self._first)
            if ids:
                return _ReadyJobs(ids)
        while True:
            self._requeue_at_ns = now_ns + _REQUEUE_NS
            now_ms = posix_env().wall_ms()
            taken, leases, delayed, ready = await with_snapshot(self._db, self._read_state)
            alive = {key for key, _ in leases}
            abandoned = [key for key, row in taken if self._lease_key(key, row) not in alive]
            due_ms = due_of(delayed[0][0]) - now_ms if delayed else int(_NEVER_S * 1000)
            if not abandoned and due_ms > 0:
                wait_s = min(due_ms / 1000, self._lease_s / 3 if taken else _NEVER_S)
                return ready._replace(wait_s=wait_s)
            with suppress(Conflict):  # another worker is requeueing them
                await run(self._db, partial(self._requeue, abandoned[:_REQUEUE_MAX], now_ms), 1)
            ids = await self._ready(self._db)
            if ids:
                self._requeue_at_ns = 0  # there may be more
                return _ReadyJobs(ids)

    async def _read_state(
        self, snapshot: AnySnapshot
    ) -> tuple[list[Pair], list[Pair], list[Pair], _ReadyJobs]:
        """Read the taken jobs, their leases, the next delayed job, and the oldest ready jobs."""
        taken = await rows(snapshot.scan(self._keys.taken))
        leases = await rows(snapshot.scan(self._keys.held)) if taken else []
        delayed = await rows(snapshot.scan(self._keys.delayed, limit=1))
        return taken, leases, delayed, _ReadyJobs(await self._ready(snapshot), snapshot.position)

    async def _ready(self, part: AnyHandle | AnySnapshot, start: bytes = b"") -> list[bytes]:
        """Return the ids of the oldest ready jobs, from id `start` on.

        With the lsm engine, a scan steps over the tombstones of all earlier jobs until they are
        compacted. So most scans start where the previous one found its first job.
        """
        ready = self._keys.ready
        found = await rows(part.scan(ready, ready + start, limit=_CANDIDATES))
        ids = [id_of(key) for key, _ in found]
        if ids:
            self._first = ids[0]
        return ids

    async def _requeue(
        self, abandoned: list[bytes], now_ms: int, transaction: AnyTransaction
    ) -> None:
        """Requeue the delayed jobs that are due, and the taken jobs whose lease has expired."""
        keys = self._keys
        stop = keys.delayed_until(now_ms + 1)
        for key, row in await rows(transaction.scan(keys.delayed, stop=stop, limit=_REQUEUE_MAX)):
            transaction.delete(key)
            transaction.put(keys.ready + id_of(key), row)
        for key in abandoned:
            found = await done(transaction.get(key))
            if found is None:
                continue  # it has been completed meanwhile
            if await done(transaction.get(self._lease_key(key, found))) is not None:
                continue  # another worker has taken it meanwhile
            transaction.delete(key)
            deliveries = read_deliveries(found)
            if deliveries.times < self._attempts_of(id_of(key)):
                transaction.put(keys.ready + id_of(key), found)
            else:
                lost = deliveries._replace(reason="its worker was lost")
                transaction.put(keys.dead + id_of(key), lost.encode())

    async def _take(self, id_: bytes) -> AsyncJob[V] | None:
        """Claim a ready job. Return None if another worker was faster."""
        keys = self._keys
        holder = posix_env().random_bytes(8)
        before: list[tuple[bytes, Deliveries]] = []

        async def work(transaction: AnyTransaction) -> tuple[bytes, Deliveries] | None:
            row = await done(transaction.get(keys.ready + id_))
            if row is None:
                return None
            transaction.delete(keys.ready + id_)
            data = await done(transaction.get(keys.job + id_))
            if data is None:
                return None  # its value was deleted by hand, so the state key is deleted too
            deliveries = read_deliveries(row)
            deliveries = deliveries._replace(times=deliveries.times + 1)
            transaction.put(keys.taken + id_, deliveries.encode())
            transaction.put(keys.lease_key(id_, deliveries), holder, self._lease_s)
            before.append((row, deliveries))
            return data, deliveries

        try:
            found = await run(self._db, work, 1, (keys.ready + id_, keys.job + id_))
        except Conflict:
            return None
        except BaseException:  # cancelled, or the outcome is unknown: it may have committed
            if before:
                undo = partial(self._put_back, id_, holder, *before[0])
                with suppress(Error):
                    await run(self._db, undo, _FOR_EVER)
            raise
        return None if found is None else await self._deliver(id_, *found)

    async def _take_oldest(self, steps: JobSteps) -> AsyncJob[V] | None:
        """Claim the oldest ready job in one step, if the store's step can do that."""
        holder, lease_ms = posix_env().random_bytes(8), check_seconds(self._lease_s, "lease")
        try:
            found = await steps.claim(self._keys, self._first, holder, lease_ms)
        except BaseException:  # cancelled, or the outcome is unknown: it may have committed
            with suppress(Error):
                await self._put_back_first(holder)
            raise
        if found is None:
            return None
        self._first, data = found
        return await self._deliver(found[0], data, FIRST_DELIVERY)

    async def _deliver(self, id_: bytes, data: bytes, deliveries: Deliveries) -> AsyncJob[V]:
        """Return a job that has been claimed. Raises WrongType."""
        job: AsyncJob[V] = AsyncJob(self._db, self._keys, id_, deliveries, self._attempts_of(id_))
        try:
            job.value = decoded(self._values, data, job.id)
        except WrongType as error:
            await job.retry(reason=str(error))
            raise
        job.keep(self._lease_s)
        return job

    async def _put_back_first(self, holder: bytes) -> None:
        """Undo _take_oldest(), if it did commit. Only the lease tells which job it took."""
        for key, value in await rows(self._db.scan(self._keys.held)):
            if value == holder:
                id_ = id_of(key).rpartition(b".")[0]
                undo = partial(self._put_back, id_, holder, _NEW_ROW, FIRST_DELIVERY)
                await run(self._db, undo, _FOR_EVER)

    async def _put_back(
        self,
        id_: bytes,
        holder: bytes,
        row: bytes,
        deliveries: Deliveries,
        transaction: AnyTransaction,
    ) -> None:
        """Undo _take(), if it did commit and this holder still has the lease."""
        keys = self._keys
        lease_key = keys.lease_key(id_, deliveries)
        if await done(transaction.get(lease_key)) == holder:
            transaction.delete(keys.taken + id_)
            transaction.delete(lease_key)
            transaction.put(keys.ready + id_, row)

    def __repr__(self) -> str:
        return f"<marram.{type(self).__name__} {self.name!r} of {self._db!r}>"


def _checked_attempts(attempts: int | None) -> int | None:
    """Return a number of attempts as an int; infinity becomes a number that is never reached."""
    if attempts is None:
        return None
    if not isinstance(attempts, int | float | Real) or not attempts >= 1:
        raise InvalidArgument(f"attempts must be a number, at least 1, not {attempts!r}")
    return ceil(min(attempts, _FOR_EVER))


def _spread(ids: list[bytes]) -> Iterator[bytes]:
    """Yield the jobs to try: the oldest, then a random other one, so competing workers spread."""
    yield from ids[:1]
    if len(ids) > 1:
        yield ids[1 + posix_env().random_bytes(1)[0] % (len(ids) - 1)]
