"""Delivery: a job from its claim to its end. Job and AsyncJob show a part of it to the program.

* A job is complete once done() has committed, and is never delivered after that. Until then it is
  delivered again if its worker fails, as long as it has attempts left.
* Only the worker that took the job last can end it. An earlier worker gets JobLost, and so does
  its transaction. `attempt`, which grows with each delivery, tells the workers apart.
* The worker keeps the job for as long as it lives, because the lease is renewed (leases.py); but
  not beyond the queue's time limit.
* A delivery counts as ended only when its commit is known.

Not here: which worker gets which job (claims.py), and the commits (commands/queue_steps.py).
Threading: one thread or task at a time for each object. A Worker may end a job whose handler still
runs; the store then decides between the two.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from traceback import format_exception, format_tb
from typing import Final, Generic, NamedTuple, TypeVar

from marram.api.handles.bypasses import check_write
from marram.api.handles.job_steps import JobSteps
from marram.api.handles.places import check_place
from marram.api.handles.writes import BatchWrites
from marram.api.queues.outages import Outage, is_too_long, logger
from marram.api.recipes.coroutines import AnyHandle, AnyTransaction, done, pause
from marram.api.recipes.leases import Lease
from marram.api.recipes.stepping import Stepper
from marram.commands.queue_steps import (
    BURY,
    DONE,
    RELEASE,
    RELEASE_AND_CLEAR,
    RETRY,
    SUCCEED,
    is_suspect,
)
from marram.commands.steps import Argument
from marram.errors import DoNotRetry, Error, InvalidArgument, JobLost, OutcomeUnknown, StoreFull
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.queue_keys import (
    LOST,
    REASON_CHARS,
    TRACEBACK_CHARS,
    QueueKeys,
    attempts_of,
    read_deliveries,
)
from marram.foundation.env.forks import fork_count

V = TypeVar("V")
T = TypeVar("T")

ATTEMPTS: Final = 5
"""How many attempts a job has if neither its producer nor its worker gives a number."""
DONE_TEXT: Final = "is done"
UNDECODABLE: Final = "cannot be decoded"
NO_TASK: Final = "this worker has no task"

_BACKOFF_MAX_S: Final = 3600.0
# A result that is too large looks like a transient error: a server disconnects above its request
# limit, and a store stays full above max_bytes. So storing a result is retried this often, for a
# few seconds, before the job becomes dead.
_REFUSALS_MAX: Final = 8
# `with job` releases a job at most this often, so that a handler that always exits runs out of
# attempts.
_RELEASES_MAX: Final = 10


class Terms(NamedTuple):
    """The handle and the settings that all jobs of one queue object share.

    sql: PostgreSQL's own statements to add and take jobs; None on other stores. With these,
    commit_if() takes one round trip.
    attempts: the argument of queue(), which may be None.
    """

    db: AnyHandle
    steps: Stepper
    keys: QueueKeys
    sql: JobSteps | None
    name: str
    lease_s: float
    attempts: int | None
    time_limit_s: float | None
    backoff_s: float


class Delivery(Generic[V]):
    """A taken job. The methods that end it raise JobLost if it is no longer this worker's.

    deadline_ns: the job's time limit, by the handle's monotonic clock.
    ending: how the job was ended through this object, in the words of the log; "" until then.
    retries: has the job's attempts and backoff, which a task can set in place of its queue.
    may_retry: False makes a failure final, whatever attempts are left.
    task, keep_ms, record: of a task, its name, how long its result is kept, and that result.
    """

    value: V

    def __init__(self, terms: Terms, id_: bytes, state: bytes) -> None:
        self.terms = terms
        self.id_ = id_
        self._state = state
        self._deliveries = deliveries = read_deliveries(state)
        self.attempt = deliveries.times
        self.releases = deliveries.releases
        self.lease = Lease(terms.db, terms.lease_s)
        self._lease_key = terms.keys.lease(id_, deliveries.times)
        self.taken_ns = terms.db._clock.monotonic_ns()
        self.deadline_ns: int | None = None
        if terms.time_limit_s is not None:
            self.deadline_ns = self.taken_ns + int(terms.time_limit_s * 1e9)
        self.is_asked_to_stop = False
        self.ending = ""
        self.retries = terms
        self.may_retry = True
        self.task = ""
        self.keep_ms = 0
        self.record: bytes | None = None
        self._forks = fork_count()
        # This counts how often the store has refused `record`.
        self._refusals = 0
        # This is the transaction that was passed to the last done(on=...).
        self._transaction: AnyTransaction | None = None

    def __str__(self) -> str:
        """Name the job for the log, without its value, which may be private."""
        job = f"job {self.id_.decode()} of the queue {self.terms.name!r}"
        return f"{job} ({self.task}{', ' if self.task else ''}attempt {self.attempt})"

    @property
    def has_ended(self) -> bool:
        """Whether the job has ended, or will end with a transaction that has not failed."""
        on = self._transaction
        return bool(self.ending) or (on is not None and on._shows_writes)

    @property
    def failure(self) -> Error | None:
        """An error if the transaction of done(on=...) did not commit; else None.

        The job must then fail although its handler has returned, because its writes are missing.
        """
        on = self._transaction
        if on is None or on._is_repeated or self.has_ended:
            return None
        return Error("the transaction of done(on=...) did not commit")

    @property
    def is_overdue(self) -> bool:
        """Whether the job is past its time limit."""
        deadline_ns = self.deadline_ns
        return deadline_ns is not None and self.terms.db._clock.monotonic_ns() >= deadline_ns

    @property
    def should_stop(self) -> bool:
        """See Job."""
        # A forked child does not see the renewals, so it cannot tell whether the lease is lost.
        is_lost = self.lease.is_lost and not self.has_ended and fork_count() == self._forks
        return self.is_asked_to_stop or self.is_overdue or is_lost

    @property
    def is_suspect(self) -> bool:
        """Whether the job may have crashed its previous workers."""
        return is_suspect(self.id_, self._deliveries, self.terms.attempts or ATTEMPTS)

    @property
    def backoff_s(self) -> float:
        """The seconds until the job's next retry."""
        first_s = self.retries.backoff_s
        doubled_s = first_s * 2.0 ** min(self._deliveries.attempts - 1, 40)
        return min(doubled_s, max(first_s, _BACKOFF_MAX_S))

    def keep(self) -> None:
        """Start renewing the lease."""
        self.lease.keep(self._lease_key, self.deadline_ns)

    async def renew(self) -> None:
        """See Job."""
        if not await self.lease.renew(self._lease_key):
            raise self._lost()

    # -- ending it ---------------------------------------------------------------------------------

    def completion(self) -> tuple[Argument, ...]:
        """Return the arguments of the step that completes the job. Raises InvalidArgument."""
        if not self.keep_ms:
            return self.id_, self.attempt
        if self.record is None:
            raise InvalidArgument(
                f"the task {self.task} cannot complete its job before it has returned its result: "
                "annotate it with `-> None`, or give it keep=0"
            )
        return self.id_, self.attempt, self.record, self.keep_ms

    async def checked_done(self, on: AnyTransaction | None = None) -> None:
        """See Job.done(). The program may call this inside a block, which a worker never does."""
        try:
            if on is None:
                check_write(self.terms.db)
        except InvalidArgument:
            raise InvalidArgument(
                f"{self} was not completed: it would stay completed if the transaction or batch "
                "around this call failed. Write `job.done(on=t)` in a transaction `t`, or complete "
                "the job after the block, as `with job, db.batch() as b:` does"
            ) from None
        await self.done(on)

    async def done(self, on: AnyTransaction | None = None) -> None:
        """Complete the job, or let a transaction do that."""
        steps, sql = self.terms.steps, self.terms.sql
        step = SUCCEED if self.keep_ms else DONE
        if on is None and sql is not None and b"-u" not in self.id_:
            self.ended(await self._complete_unread(), DONE_TEXT)
        elif on is None:
            self.ended(await steps.run(step, self.completion()), DONE_TEXT)
        elif isinstance(on, BatchWrites):
            raise InvalidArgument("done(on=...) needs a transaction: a batch cannot read the job")
        else:
            check_place(on, self.terms.db)
            if not await steps.run_on(on, step, self.completion()):
                raise JobLost(f"{self._lost()}, or the transaction began before the job was taken")
            self._transaction = on

    async def retry(self, delay: Duration | None, reason: str, traceback: str = "") -> None:
        """See Job. traceback: what the job keeps if this was its last attempt."""
        due_ms = self._due_ms(self.backoff_s if delay is None else delay)
        if self._is_last_attempt or not self.may_retry:
            return await self.bury(reason, traceback)
        args = self.id_, self.attempt, due_ms, self.retries.attempts or ATTEMPTS, _text(reason)
        return self.ended(await self.terms.steps.run(RETRY, args), "will be retried")

    async def bury(self, reason: str, traceback: str) -> None:
        """Make the job dead, whatever attempts it has left."""
        args = self.id_, self.attempt, _text(reason)
        end = traceback[-TRACEBACK_CHARS:].encode("utf-8", "replace")
        try:
            found = await self.terms.steps.run(BURY, (*args, end))
        except InvalidArgument:
            # The traceback exceeds the store's max_value_bytes, so leave it out.
            found = await self.terms.steps.run(BURY, (*args, b""))
        self.ended(found, "is dead")
        logger.warning("%s is dead: %.200s", self, loggable(reason or "it has no attempts left"))

    async def fail(self, error: BaseException) -> None:
        """Retry the job after an exception of its handler, unless that is DoNotRetry."""
        # A group is needed to also find the exception within one that a TaskGroup has raised.
        if BaseExceptionGroup("", [error]).subgroup(DoNotRetry):
            self.may_retry = False
        is_cancelled = self.is_overdue and not isinstance(error, Exception)
        reason = self._late_reason() if is_cancelled else reason_of(error)
        await self.retry(None, reason, traceback_of(error))

    async def release(self, delay: Duration = 0) -> None:
        """See Job. Its handler has not killed this worker, so the job is no longer suspect."""
        if self.is_overdue:
            await self.retry(delay if delay_ms(delay) else None, self._late_reason())
        elif self._deliveries.reason == LOST:
            args = self.id_, self.attempt, self._due_ms(delay), 1
            self.ended(await self.terms.steps.run(RELEASE_AND_CLEAR, args), "is released")
        else:
            await self.give_back(delay)

    async def give_back(self, delay: Duration = 0) -> None:
        """Return the job to the queue as it was claimed, also past its time limit."""
        args = self.id_, self.attempt, self._due_ms(delay)
        self.ended(await self.terms.steps.run(RELEASE, args), "is released")

    async def abandon(self, stack: str) -> None:
        """End a job whose handler has not returned. stack: the handler's present stack trace."""
        if self.is_overdue:
            await self.retry(None, self._late_reason(), stack)
        else:
            await self.give_back()

    async def leave(self, error: BaseException | None) -> None:
        """End the job at the end of its `with` block."""
        if self.lease.is_inherited:
            return
        error = self.failure if error is None else error
        try:
            if error is not None:
                # End the job even after done(on=...), because that transaction may still fail.
                with suppress(Error):
                    if isinstance(error, Exception) or self.is_overdue:
                        await self.fail(error)
                    elif self.releases < _RELEASES_MAX:
                        await self.give_back()
                    else:
                        await self.retry(0, reason_of(error))
            elif not self.has_ended:
                await self.checked_done()
        finally:
            self.lease.end()  # if the store was unreachable, the expiring lease frees the job

    async def patiently(
        self, end: Callable[[], Awaitable[T]], gives_up: Callable[[], bool]
    ) -> T | None:
        """Call end(), which ends the job, and return its result. Retry after transient errors.

        Returns None if the job was lost, or if gives_up() is true after such an error.
        """
        outage = None
        try:
            while True:
                try:
                    return await (end() if self.record is None else self._end_or_bury(end))
                except JobLost:
                    break
                except Error as error:
                    outage = outage or Outage(self.terms.name)
                    outage.note(error)
                if gives_up():
                    logger.warning("%s could not be ended, and may run again", self)
                    return None
                await pause(self.terms.db, outage.pause_s())
        finally:
            self.lease.end()
        if outage is None:
            logger.warning("%s was lost before its end, and may run again", self)
        else:
            # JobLost may just mean that an earlier attempt, during the outage, has ended the job.
            self.ending = "has ended or was lost during an outage"
        return None

    def ended(self, was_taken: object, ending: str) -> None:
        """Record the reply of a step that ends the job. Raises JobLost if the job was not taken."""
        self.lease.end()
        if not was_taken:
            raise self._lost()
        self.ending = ending

    # -- private -----------------------------------------------------------------------------------

    async def _complete_unread(self) -> bool:
        """Complete the job in one conditional commit; return False if its state has changed.

        This writes the same keys as the step done() or succeed().
        """
        db, keys = self.terms.db, self.terms.keys
        taken, value = keys.taken + self.id_, keys.job + self.id_
        writes: dict[bytes, bytes | None] = {taken: None, self._lease_key: None, value: None}
        if self.keep_ms:
            self.completion()  # raises if there is no result yet
            writes[keys.result + self.id_] = self.record
        return bool(
            await done(db._commit_if({taken: self._state}, writes, None, self.keep_ms, 0, None))
        )

    async def _end_or_bury(self, end: Callable[[], Awaitable[T]]) -> T | None:
        """Call end(). Make the job dead if the store refuses its result, but takes other writes."""
        try:
            return await end()
        except Error as error:
            if isinstance(error, OutcomeUnknown | StoreFull):
                # In an outage this small write raises too. The error then does not count, or the
                # first write after a long outage could be the one that makes the job dead.
                has_lease = await self.lease.renew(self._lease_key)
                self._refusals += 1
                if self._refusals <= _REFUSALS_MAX:
                    raise
                if not has_lease:
                    # The renewal has written nothing, so it does not prove that the store works.
                    raise self._lost() from error
            elif not is_too_long(error):
                raise
            await self.bury(f"its result cannot be stored: {reason_of(error)}", "")
            self.may_retry = False
            return None

    @property
    def _is_last_attempt(self) -> bool:
        allowed = attempts_of(self.id_, self.retries.attempts or ATTEMPTS)
        return self._deliveries.attempts >= allowed

    def _due_ms(self, delay: Duration) -> int:
        """Return the time at which a delay ends; 0 for none."""
        wait_ms = delay_ms(delay)
        return wait_ms and self.terms.db._wall_ms() + wait_ms

    def _late_reason(self) -> str:
        return f"it exceeded its time limit of {self.terms.time_limit_s:g} seconds"

    def _lost(self) -> JobLost:
        return JobLost(f"job {self.id_.decode()} has expired, or was ended already")


def log_lost(terms: Terms, id_: bytes, *, is_dead: bool) -> None:
    """Log that a job's lease has expired."""
    text = "job %s of the queue %r has lost its worker, and %s"
    fate = "is dead" if is_dead else "will run again"
    logger.warning(text, id_.decode(errors="replace"), terms.name, fate)


def loggable(reason: str) -> str:
    """Return a job's reason for the log. A codec's error is left out, as it can quote the value."""
    what, _, cause = f"{reason}".partition(": ")
    if what == UNDECODABLE and not cause.startswith(NO_TASK):
        return f"{what}; `marram queue show` has the reason"
    return reason


def delay_ms(delay: Duration, what: str = "delay") -> int:
    """Convert a delay to milliseconds. Raises InvalidType, InvalidArgument."""
    seconds = to_seconds(delay, what)
    if not 0 <= seconds < 10**9:
        raise InvalidArgument(f"{what} must be a number of seconds from now on, not {delay!r}")
    return int(seconds * 1000)


def reason_of(error: BaseException) -> str:
    """Return the reason of a job that has failed with an exception."""
    try:
        text = str(error)
    except Exception:  # a faulty __str__() must not end the worker
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def traceback_of(error: BaseException) -> str:
    """Return an exception's traceback as text."""
    try:
        return "".join(format_exception(error))
    except Exception:
        # format_exception() fails for some classes, such as one whose __getattr__() raises
        # KeyError.
        return "".join(format_tb(error.__traceback__)) + reason_of(error)


def _text(reason: str) -> bytes:
    return f"{reason or ''}"[:REASON_CHARS].encode("utf-8", "replace")
