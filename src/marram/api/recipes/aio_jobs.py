"""A job that a worker has taken from a queue, and the ways to end it.

* A job is complete once done() has committed, and is never delivered after that. Until then it is
  delivered again if its worker fails, as long as it has attempts left.
* Only the worker that took the job last can end it. An earlier worker gets JobLost, and so does
  its transaction. `attempt`, which grows with each delivery, tells the workers apart.
* The worker keeps the job for as long as it lives, because the lease is renewed (leases.py).

Not here: which worker gets which job (aio_queue.py).
Threading: one thread or task at a time for each object.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Generic, Self, TypeVar

from marram.api.handles.writes import BatchWrites
from marram.api.recipes.leases import Lease
from marram.api.recipes.queue_keys import Deliveries, QueueKeys
from marram.api.recipes.retry import run
from marram.api.recipes.steps import AnyHandle, AnyTransaction, done
from marram.errors import Error, InvalidArgument, JobLost
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.env import posix_env

V = TypeVar("V")

_FOR_EVER: Final = 2**62
_PAUSE_MAX_S: Final = 3600.0

NOT_DELIVERED: Final = Deliveries(0)
FIRST_DELIVERY: Final = Deliveries(1)


class AsyncJob(Generic[V]):
    """A taken job. `async with job` calls done() at the end, or retry() after an exception."""

    def __init__(
        self, db: AnyHandle, keys: QueueKeys, id_: bytes, deliveries: Deliveries, limit: int
    ) -> None:
        """Use take() of a queue. limit: how many attempts the job has."""
        self._db = db
        self._keys = keys
        self._id = id_
        self._row = deliveries.encode()
        self._lease_key = keys.lease_key(id_, deliveries)
        self._limit = limit
        self._lease: Lease | None = None
        self._has_ended = False
        self.value: V
        """The value that was passed to put()."""
        self.attempt: int = deliveries.times
        """1 for the first delivery, and higher for each later one; usable as a fencing token."""

    @property
    def id(self) -> str:
        """The id that put() returned."""
        return self._id.decode()

    def keep(self, lease_s: float) -> None:
        """Start renewing the lease. take() calls this."""
        self._lease = Lease(self._db, lease_s)
        self._lease.keep(self._lease_key)

    async def done(self, on: AnyTransaction | None = None) -> None:
        """Complete the job, which deletes it from the queue.

        on: a transaction; the job is completed if and only if that commits. A batch won't do.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        if on is None:
            await self._end(self._complete())
        elif not isinstance(on, BatchWrites):
            await self._delete_keys(on)
            self._has_ended = True
        else:
            raise InvalidArgument("done(on=...) needs a transaction: a batch cannot read the job")

    async def retry(self, delay: Duration | None = None, reason: str = "") -> None:
        """Return the job to the queue. If its attempts are used up, it becomes a dead letter.

        delay: the seconds until it can be taken again. None doubles the delay with each attempt:
            1, 2, 4, ... seconds, up to an hour.
        reason: why it failed, as shown by the queue's entries().

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        if delay is None:
            delay = min(2.0 ** min(self.attempt - 1, 20), _PAUSE_MAX_S)
        until_ms = posix_env().wall_ms() + delay_ms(delay)
        row = Deliveries(self.attempt, reason).encode()

        async def give_back(transaction: AnyTransaction) -> None:
            await self._check(transaction)
            keys, id_ = self._keys, self._id
            transaction.delete(keys.taken + id_)
            transaction.delete(self._lease_key)
            if self.attempt >= self._limit:
                transaction.put(keys.dead + id_, row)
            elif delay:
                transaction.put(keys.delayed_until(until_ms, id_), row)
            else:
                transaction.put(keys.ready + id_, row)

        await self._end(self._run(give_back))

    async def renew(self) -> None:
        """Extend the lease to its full length from now. Raises JobLost if it has been lost."""
        assert self._lease is not None
        if not await self._lease.renew(self._lease_key):
            raise self._lost()

    async def __aenter__(self) -> Self:
        if self._lease is not None:
            self._lease.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        if self._lease is not None and self._lease.is_inherited:
            return
        try:
            if kind is not None:
                # Also after done(on=...), because that transaction may have failed.
                with suppress(Error):
                    await self.retry(
                        None if issubclass(kind, Exception) else 0, _reason_of(kind, error)
                    )
            elif not self._has_ended:
                await self.done()
        finally:
            self._end_lease()  # if the store was unreachable, the expiring lease frees the job

    # -- private -----------------------------------------------------------------------------------

    async def _check(self, transaction: AnyTransaction) -> None:
        """Raise JobLost unless the job is still taken, and by this worker."""
        if await done(transaction.get(self._keys.taken + self._id)) != self._row:
            raise self._lost()

    async def _delete_keys(self, transaction: AnyTransaction) -> None:
        """Delete all keys of the job. Raises JobLost."""
        await self._check(transaction)
        for key in self._own_keys():
            transaction.delete(key)

    def _own_keys(self) -> tuple[bytes, bytes, bytes]:
        return self._keys.taken + self._id, self._lease_key, self._keys.job + self._id

    async def _complete(self) -> None:
        steps = self._db._job_steps
        if steps is None:
            await self._run(self._delete_keys)
        elif not await steps.complete(*self._own_keys(), self._row):
            raise self._lost()

    def _run(self, work: Callable[[AnyTransaction], Awaitable[None]]) -> Awaitable[None]:
        return run(self._db, work, _FOR_EVER, (self._keys.taken + self._id,))

    async def _end(self, step: Awaitable[None]) -> None:
        try:
            await step
        except JobLost:
            self._end_lease()
            raise
        self._has_ended = True
        self._end_lease()

    def _end_lease(self) -> None:
        if self._lease is not None:
            self._lease.end()

    def _lost(self) -> JobLost:
        return JobLost(f"job {self.id} has expired, or was ended already")

    def __repr__(self) -> str:
        return (
            f"<marram.{type(self).__name__} {self.id} attempt {self.attempt}: {self.value!r:.60}>"
        )


def delay_ms(delay: Duration) -> int:
    """Convert a delay to milliseconds. Raises InvalidType, InvalidArgument."""
    seconds = to_seconds(delay, "delay")
    if not 0 <= seconds < 10**9:
        raise InvalidArgument(f"delay must be a number of seconds from now on, not {delay!r}")
    return int(seconds * 1000)


def _reason_of(kind: type[BaseException], error: BaseException | None) -> str:
    text = str(error or "")
    return f"{kind.__name__}: {text}" if text else kind.__name__
