"""A job that a worker has taken from a queue, and the ways to end it.

* A job is complete once done() has committed, and is never delivered after that. Until then it is
  delivered again if its worker fails, as long as it has attempts left.
* Only the worker that took the job last can end it. An earlier worker gets JobLost, and so does
  its transaction. `attempt`, which grows with each delivery, tells the workers apart.
* The worker keeps the job for as long as it lives, because the lease is renewed (leases.py); but
  not beyond the queue's time limit.

Not here: which worker gets which job (aio_queue.py), and the commits (commands/queue_steps.py).
Threading: one thread or task at a time for each object. A Worker may end a job whose handler still
runs; the store then decides between the two.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Generic, NamedTuple, Self, TypeVar

from marram.api.handles.job_steps import JobSteps
from marram.api.handles.writes import BatchWrites
from marram.api.recipes.coroutines import AnyTransaction
from marram.api.recipes.leases import Lease
from marram.api.recipes.stepping import Stepper
from marram.commands.queue_steps import DONE, RELEASE, RETRY
from marram.errors import Error, InvalidArgument, JobLost
from marram.former_names import former_module
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.queue_keys import LOST, REASON_CHARS, QueueKeys, read_deliveries
from marram.foundation.env import posix_env

V = TypeVar("V")

_BACKOFF_MAX_S: Final = 3600.0
_RELEASES_MAX: Final = 10  # by `with`, so that a handler that always exits runs out of attempts


class Terms(NamedTuple):
    """What the jobs of one queue object share.

    sql: the store's own way to complete a job, if it has one.
    attempts: of the jobs whose producer gave none.
    """

    steps: Stepper
    keys: QueueKeys
    sql: JobSteps | None
    name: str
    lease_s: float
    attempts: int
    time_limit_s: float | None
    backoff_s: float


class AsyncJob(Generic[V]):
    """A taken job. `async with job` calls done() at the end, or retry() after an exception.

    If the block is cancelled, or left by KeyboardInterrupt or SystemExit, it calls release()
    instead; but only ten times for each job, and not after the job's time limit.
    """

    def __init__(self, terms: Terms, id_: bytes, state: bytes) -> None:
        """Use take() of a queue."""
        self._terms = terms
        self._id = id_
        self._state = state
        self._deliveries = deliveries = read_deliveries(state)
        self._lease = Lease(terms.steps.db, terms.lease_s)
        self._lease_key = terms.keys.lease(id_, deliveries.times)
        self._has_ended = False
        self._is_asked_to_stop = False
        self._deadline_ns: int | None = None
        if terms.time_limit_s is not None:
            self._deadline_ns = posix_env().monotonic_ns() + int(terms.time_limit_s * 1e9)
        self.value: V
        """The value that was passed to put()."""
        self.attempt: int = deliveries.times
        """1 for the first delivery, and higher for each later one; usable as a fencing token."""

    @property
    def id(self) -> str:
        """The id that put() returned."""
        return self._id.decode()

    @property
    def releases(self) -> int:
        """How many of the earlier deliveries were released, and so have used no attempt."""
        return self._deliveries.releases

    @property
    def should_stop(self) -> bool:
        """Whether the job is past its time limit, or its Worker is stopping."""
        return self._is_asked_to_stop or self._is_overdue()

    def keep(self, lease_s: float) -> None:
        """Start renewing the lease. take() calls this."""
        self._lease.ttl = lease_s
        self._lease.keep(self._lease_key, self._deadline_ns)

    async def done(self, on: AnyTransaction | None = None) -> None:
        """Complete the job, which deletes it from the queue.

        on: a transaction; the job is completed if and only if that commits. A batch won't do.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        steps, keys, sql = self._terms[:3]
        if on is None and sql is not None and b"-u" not in self._id:
            taken, value = keys.taken + self._id, keys.job + self._id
            self._ended(await sql.complete(taken, self._lease_key, value, self._state))
        elif on is None:
            self._ended(await steps.run(DONE, (self._id, self.attempt)))
        elif isinstance(on, BatchWrites):
            raise InvalidArgument("done(on=...) needs a transaction: a batch cannot read the job")
        elif await steps.run_on(on, DONE, (self._id, self.attempt)):
            self._has_ended = True
        else:
            raise self._lost()

    async def retry(self, delay: Duration | None = None, reason: str = "") -> None:
        """Return the job to the queue. If its attempts are used up, it becomes a dead letter.

        delay: the seconds until it can be taken again. None starts with the queue's `backoff`, and
            doubles it with each attempt, up to an hour.
        reason: why it failed, as shown by the queue's entries().

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        due_ms = _due_ms(self._backoff_s() if delay is None else delay)
        text = f"{reason or ''}"[:REASON_CHARS].encode("utf-8", "replace")
        args = self._id, self.attempt, due_ms, self._terms.attempts, text
        self._ended(await self._terms.steps.run(RETRY, args))

    async def release(self, delay: Duration = 0) -> None:
        """Return the job to the queue without using an attempt.

        delay: the seconds until it can be taken again.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        self._ended(await self._terms.steps.run(RELEASE, (self._id, self.attempt, _due_ms(delay))))

    async def renew(self) -> None:
        """Extend the lease to its full length from now. Raises JobLost if it has been lost."""
        if not await self._lease.renew(self._lease_key):
            raise self._lost()

    async def __aenter__(self) -> Self:
        self._lease.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        if self._lease.is_inherited:
            return
        try:
            if kind is not None:
                # Also after done(on=...), because that transaction may have failed.
                with suppress(Error):
                    if issubclass(kind, Exception):
                        await self.retry(None, reason_of(kind, error))
                    else:
                        await self._interrupt(reason_of(kind, error))
            elif not self._has_ended:
                await self.done()
        finally:
            self._lease.end()  # if the store was unreachable, the expiring lease frees the job

    # -- private, and for Worker -------------------------------------------------------------------

    @property
    def _was_lost(self) -> bool:
        """Whether its last worker has died, perhaps of this very job."""
        return self._deliveries.reason == LOST

    def _is_overdue(self) -> bool:
        return self._deadline_ns is not None and posix_env().monotonic_ns() >= self._deadline_ns

    def _late_reason(self) -> str:
        return f"it exceeded its time limit of {self._terms.time_limit_s:g} seconds"

    def _backoff_s(self) -> float:
        first_s = self._terms.backoff_s
        doubled_s = first_s * 2.0 ** min(self._deliveries.attempts - 1, 40)
        return min(doubled_s, max(first_s, _BACKOFF_MAX_S))

    async def _interrupt(self, reason: str) -> None:
        """Give the job back because its worker is stopping, or its time is up."""
        if self._is_overdue():
            await self.retry(None, self._late_reason())
        elif self.releases < _RELEASES_MAX:
            await self.release()
        else:
            await self.retry(0, reason)

    def _ended(self, was_taken: object) -> None:
        """Take the reply of a step that ends the job. Raises JobLost."""
        self._lease.end()
        if not was_taken:
            raise self._lost()
        self._has_ended = True

    def _lost(self) -> JobLost:
        return JobLost(f"job {self.id} has expired, or was ended already")

    def __repr__(self) -> str:
        return (
            f"<marram.{type(self).__name__} {self.id} attempt {self.attempt}: {self.value!r:.60}>"
        )


def delay_ms(delay: Duration, what: str = "delay") -> int:
    """Convert a delay to milliseconds. Raises InvalidType, InvalidArgument."""
    seconds = to_seconds(delay, what)
    if not 0 <= seconds < 10**9:
        raise InvalidArgument(f"{what} must be a number of seconds from now on, not {delay!r}")
    return int(seconds * 1000)


def reason_of(kind: type[BaseException], error: BaseException | None) -> str:
    """Return the reason of a job that has failed with an exception."""
    try:
        text = "" if error is None else str(error)
    except Exception:  # a faulty __str__() must not end the worker
        text = ""
    return f"{kind.__name__}: {text}" if text else kind.__name__


def _due_ms(delay: Duration) -> int:
    """Return the time at which a delay ends; 0 for none."""
    wait_ms = delay_ms(delay)
    return wait_ms and posix_env().wall_ms() + wait_ms


former_module(AsyncJob)
