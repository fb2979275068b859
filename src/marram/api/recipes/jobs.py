"""A job that was taken from a queue: what its holder can do with it.

Owns how a job ends; which one is given to whom is queue.py's.

J1  a job is over when done() has committed, and is never given again. Until then it will be.
J2  only its last holder can end it: the others raise JobLost, and so does a transaction of theirs
    in which they tried. `attempt` is greater for each holder.
J3  its holder has it as long as it lives: its lease is renewed (leases.py).

Threading: one thread, or task, at a time for each object.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Generic, Self, TypeVar

from marram.api.recipes.leases import Lease
from marram.api.recipes.queue_keys import Places, Tries
from marram.api.recipes.running import run
from marram.api.recipes.steps import done
from marram.errors import Error, InvalidArgument, InvalidType, JobLost
from marram.foundation.env import posix_env

V = TypeVar("V")

_FOR_EVER: Final = 2**62
_PAUSE_MAX_S: Final = 3600.0


class AsyncJob(Generic[V]):
    """`async with job`: it is done at the end, or given again if there was an error."""

    def __init__(self, db: Any, places: Places, id_: bytes, tries: Tries, limit: int) -> None:
        """Use take() of a queue. limit: how often it may be taken."""
        self._db = db
        self._places = places
        self._id = id_
        self._row = tries.encode()
        self._held = places.held_by(id_, tries)
        self._limit = limit
        self._lease: Lease | None = None
        self._is_over = False
        self.value: V
        """What was put."""
        self.attempt: int = tries.times
        """1 for its first holder, and greater for each later one: a fencing token."""

    @property
    def id(self) -> str:
        """What put() returned."""
        return self._id.decode()

    def keep(self, lease_s: float) -> None:
        """Hold it from now on (J3); take() does this."""
        self._lease = Lease(self._db, lease_s)
        self._lease.keep(self._held)

    async def done(self, on: Any = None) -> None:
        """It is over. on: a transaction, with which that commits. Raises JobLost."""
        if on is None:
            await self._end(self._leave)
        elif hasattr(on, "get"):
            await self._leave(on)
            self._is_over = True
        else:
            raise InvalidArgument("a job is done in a transaction: a batch cannot look whose it is")

    async def retry(self, delay: float | None = None, reason: str = "") -> None:
        """Give it back: it will be given again, or is dead if it was taken too often.

        delay: seconds until then; None for 1, 2, 4, ... after each holder, an hour at most.
        reason: is shown in the queue's entries(). Raises JobLost.
        """
        if delay is None:
            delay = min(2.0 ** min(self.attempt - 1, 20), _PAUSE_MAX_S)
        until_ms = posix_env().wall_ms() + delay_ms(delay)
        row = Tries(self.attempt, reason).encode()

        async def give_back(transaction: Any) -> None:
            await self._check(transaction)
            places, id_ = self._places, self._id
            transaction.delete(places.taken + id_)
            transaction.delete(self._held)
            if self.attempt >= self._limit:
                transaction.put(places.dead + id_, row)
            elif delay:
                transaction.put(places.delayed_until(until_ms, id_), row)
            else:
                transaction.put(places.ready + id_, row)

        await self._end(give_back)

    async def renew(self) -> None:
        """Make sure that it is held yet, for a whole lease from now on. Raises JobLost."""
        assert self._lease is not None
        if not await self._lease.renew(self._held):
            raise self._lost()

    async def __aenter__(self) -> Self:
        if self._lease is not None:
            self._lease.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        if self._lease is not None and self._lease.is_parents:
            return
        try:
            if kind is not None:
                # Also if it is over: the transaction in which it was may have failed.
                with suppress(Error):
                    await self.retry(None if issubclass(kind, Exception) else 0, _said(kind, error))
            elif not self._is_over:
                await self.done()
        finally:
            await self._let_go()  # also if nobody answered: then it is given again, a lease later

    # -- private -----------------------------------------------------------------------------------

    async def _check(self, transaction: Any) -> None:
        """Raises JobLost: it is not this holder's any more (J2)."""
        if await done(transaction.get(self._places.taken + self._id)) != self._row:
            raise self._lost()

    async def _leave(self, transaction: Any) -> None:
        """Take all of it away (J1)."""
        await self._check(transaction)
        for key in (self._places.taken + self._id, self._held, self._places.job + self._id):
            transaction.delete(key)

    async def _end(self, step: Any) -> None:
        try:
            await run(self._db, step, _FOR_EVER)
        except JobLost:
            await self._let_go()
            raise
        self._is_over = True
        await self._let_go()

    async def _let_go(self) -> None:
        if self._lease is not None:
            await self._lease.end()

    def _lost(self) -> JobLost:
        return JobLost(f"job {self.id} is not held any more, or is over")

    def __repr__(self) -> str:
        return (
            f"<marram.{type(self).__name__} {self.id} attempt {self.attempt}: {self.value!r:.60}>"
        )


def delay_ms(delay: float) -> int:
    """Seconds as milliseconds. Raises InvalidType, InvalidArgument."""
    if isinstance(delay, bool) or not isinstance(delay, int | float):
        raise InvalidType(f"delay is of type {type(delay).__name__}; give seconds")
    if not 0 <= delay < 10**9:
        raise InvalidArgument(f"delay must be a number of seconds from now on, not {delay!r}")
    return int(delay * 1000)


def _said(kind: type[BaseException], error: BaseException | None) -> str:
    text = str(error or "")
    return f"{kind.__name__}: {text}" if text else kind.__name__
