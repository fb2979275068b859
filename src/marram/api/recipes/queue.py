"""db.queue(): jobs that are there if and only if the data is, and are given until they are done.

Owns who gets which job; where they are kept is places.py's, how one ends jobs.py's.

Q1  a job is put by two keys in one batch: one of its own, or that of the data it belongs to.
Q2  a job has one holder at a time. It loses the job if its process was not heard of for a lease, by
    the store's clock: the clocks of the workers have no part in it.
Q3  the oldest job that is ready is given first; one that is so again, after a failure, is seen
    within a second. Where many take at once, they may overtake each other by a few places.
Q4  a job that was taken as often as `attempts` says is given to nobody any more, also if its
    workers died without a word: it is dead, and stays to be looked at.
Q5  a waiting take() is woken by a change, or when something is due. Over several groups, where no
    one position covers the queue, it polls some times a second.
Q6  who is cancelled while a job is given to it has not had it: others get it at once.

Delays are by the clocks of those who ask for them: a wrong one makes a job late or early.

Threading: threads, or tasks, may share a queue; a job is one's at a time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, NamedTuple, Self, TypeVar, overload

from marram.api.recipes.codecs import Codec, decoded, encoded
from marram.api.recipes.jobs import AsyncJob, delay_ms
from marram.api.recipes.leases import checked_ttl
from marram.api.recipes.queue_keys import Places, Tries, due_of, id_of, new_id, read_tries
from marram.api.recipes.running import run
from marram.api.recipes.steps import at_one_moment, changed, done, growing, rows
from marram.errors import Conflict, Error, InvalidArgument, InvalidType
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.event import Event
from marram.foundation.env import posix_env

V = TypeVar("V")

_FOR_EVER: Final = 2**62
_NEVER_S: Final = 3600.0  # a wait that only a change ends
_LOOK_NS: Final = 10**9  # how long what is due may stay unseen while others are ready
_FEW: Final = 8  # jobs that those who take at once are spread over
_MOVES: Final = 30  # of either kind in one step: etcd takes 128 changes
_PAUSE_S: Final = 0.05  # between two looks where there is no feed; it grows
_PAUSE_MAX_S: Final = 0.5
_PLACES: Final = ("ready", "delayed", "taken", "dead")


class Entry(NamedTuple, Generic[V]):
    """A job, to be looked at.

    state: "ready", "delayed", "taken" or "dead". attempts: how often it was taken. reason: why it
    failed last, "" if it has not.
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


class _Seen(NamedTuple):
    """The first jobs that are ready, as of a position; and when more may be due."""

    ids: list[bytes]
    at: Any = None
    wait_s: float = 0.0


class AsyncQueue(Generic[V]):
    """Jobs with values of one type; `async for job in queue` takes one after the other."""

    def __init__(
        self, db: Any, name: str, values: Codec[V], lease: float = 30.0, attempts: int = 5
    ) -> None:
        """Use queue() of a handle."""
        if not isinstance(name, str):
            raise InvalidType(f"a queue's name is a str, not {name!r}")
        if not name:
            raise InvalidArgument("a queue has a name")
        if attempts < 1:
            raise InvalidArgument(f"attempts must be at least 1, not {attempts!r}")
        self.name: str = name
        """What it is called."""
        self._db = db
        self._values = values
        self._lease_s = checked_ttl(lease)
        self._attempts = attempts
        self._places = Places(name)
        self._look_ns = 0  # when to look for what is due, whatever is ready
        self._first = b""  # the first job that was ready: until then it does not look before that

    async def put(self, value: V, delay: float = 0, on: Any = None) -> str:
        """Add a job; returns its id. delay: seconds until it may be taken.

        on: a transaction or batch, with which it is there or not (Q1). Raises InvalidType.
        """
        id_ = new_id()
        data = encoded(self._values, value, "job")
        wait_ms = delay_ms(delay)
        place = self._places.ready + id_
        if wait_ms:
            place = self._places.delayed_until(posix_env().wall_ms() + wait_ms, id_)
        pairs = [(self._places.job + id_, data), (place, Tries(0).encode())]
        if on is None:
            await done(self._db.put_many(pairs))
        else:
            for key, row in pairs:
                await done(on.put(key, row))
        return id_.decode()

    @overload
    async def take(self) -> AsyncJob[V]: ...
    @overload
    async def take(self, timeout_s: float | None) -> AsyncJob[V] | None: ...
    async def take(self, timeout_s: float | None = None) -> AsyncJob[V] | None:
        """The next job, as soon as there is one; None if none came in time.

        Raises WrongType: it is not of this queue's type; then it is given back.
        """
        now_ns = posix_env().monotonic_ns
        until_ns = now_ns() + int(_FOR_EVER if timeout_s is None else timeout_s * 1e9)
        pause_s = growing(_PAUSE_S, _PAUSE_MAX_S)
        while True:
            seen = await self._look()
            for id_ in _spread(seen.ids):
                job = await self._take(id_)
                if job is not None:
                    return job
            if seen.ids:
                continue  # others were faster
            left_s = (until_ns - now_ns()) / 1e9
            if left_s <= 0:
                return None
            wait_s = min(left_s, seen.wait_s)
            root = self._places.root
            await changed(self._db, root, seen.at, wait_s, self._is_news, pause_s())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        return await self.take()

    async def counts(self) -> Counts:
        """How many jobs there are, by their state."""
        found = [await rows(self._db.scan(getattr(self._places, name))) for name in _PLACES]
        return Counts(*map(len, found))

    async def entries(self, state: str | None = None, limit: int = 100) -> list[Entry[V]]:
        """Jobs to look at, the oldest first; state: only these. Raises WrongType."""
        if state not in (None, *_PLACES):
            raise InvalidArgument(f"state is one of {', '.join(_PLACES)}, not {state!r}")
        found: list[Entry[V]] = []
        for name in _PLACES if state is None else (state,):
            left = limit - len(found)
            held = await rows(self._db.scan(getattr(self._places, name), limit=left))
            jobs = [self._places.job + id_of(key) for key, _ in held]
            for (key, row), data in zip(held, await done(self._db.get_many(jobs)), strict=True):
                if data is not None:  # else it was done meanwhile
                    id_ = id_of(key).decode()
                    value = decoded(self._values, data, id_)
                    found.append(Entry(id_, name, value, *read_tries(row)))
        return found

    async def revive(self, job_id: str) -> bool:
        """Have a dead job be given once more; False if there is none with this id."""
        id_ = job_id.encode()

        async def work(transaction: Any) -> bool:
            row = await done(transaction.get(self._places.dead + id_))
            if row is not None:
                transaction.delete(self._places.dead + id_)
                transaction.put(self._places.ready + id_, row)
            return row is not None

        return bool(await run(self._db, work, _FOR_EVER))

    async def drop(self, job_id: str) -> bool:
        """Take a job away, whatever its state; False if there is none with this id.

        Whoever is at it is told at its end: JobLost.
        """
        id_ = job_id.encode()
        places = self._places
        delayed = await rows(self._db.scan(places.delayed))
        keys = [key for key, _ in delayed if id_of(key) == id_]
        keys += [place + id_ for place in (places.ready, places.taken, places.dead)]

        async def work(transaction: Any) -> bool:
            was_there = await done(transaction.get(places.job + id_)) is not None
            row = await done(transaction.get(places.taken + id_))
            if row is not None:
                transaction.delete(places.held_by(id_, read_tries(row)))
            for key in (places.job + id_, *keys):
                transaction.delete(key)
            return was_there

        return bool(await run(self._db, work, _FOR_EVER))

    # -- private -----------------------------------------------------------------------------------

    def _is_news(self, event: Event) -> bool:
        """Whether somebody who waits should look: a job came, or its holder is gone (Q5)."""
        if event.kind == "put":
            return event.key.startswith((self._places.ready, self._places.delayed))
        return event.is_expired

    def _held(self, taken: bytes, row: bytes) -> bytes:
        """What the holder of a job renews, by the job's key and value among those taken."""
        return self._places.held_by(id_of(taken), read_tries(row))

    async def _look(self) -> _Seen:
        """What is ready; and from time to time what should be."""
        now_ns = posix_env().monotonic_ns()
        if now_ns < self._look_ns:
            ids = await self._ready(self._db, self._first)
            if ids:
                return _Seen(ids)
        while True:
            self._look_ns = now_ns + _LOOK_NS
            now_ms = posix_env().wall_ms()
            taken, held, delayed, seen = await at_one_moment(self._db, self._shown)
            alive = {key for key, _ in held}
            left = [key for key, row in taken if self._held(key, row) not in alive]
            due_ms = due_of(delayed[0][0]) - now_ms if delayed else int(_NEVER_S * 1000)
            if not left and due_ms > 0:
                wait_s = min(due_ms / 1000, self._lease_s / 3 if taken else _NEVER_S)
                return seen._replace(wait_s=wait_s)
            with suppress(Conflict):  # somebody else does it
                await run(self._db, partial(self._make_ready, left[:_MOVES], now_ms), 1)
            ids = await self._ready(self._db)
            if ids:
                self._look_ns = 0  # there may be more
                return _Seen(ids)

    async def _shown(self, snapshot: Any) -> tuple[list[Any], list[Any], list[Any], _Seen]:
        """Those taken, what their holders renew, the first that is delayed, and what is ready."""
        taken = await rows(snapshot.scan(self._places.taken))
        held = await rows(snapshot.scan(self._places.held)) if taken else []
        delayed = await rows(snapshot.scan(self._places.delayed, limit=1))
        return taken, held, delayed, _Seen(await self._ready(snapshot), snapshot.position)

    async def _ready(self, part: Any, start: bytes = b"") -> list[bytes]:
        """The first jobs that are ready, from `start` on.

        In sorted tables (engine "lsm") a scan passes every job that was there before, until they
        are compacted: so most looks begin where the last one found something.
        """
        ready = self._places.ready
        ids = [id_of(key) for key, _ in await rows(part.scan(ready, ready + start, limit=_FEW))]
        if ids:
            self._first = ids[0]
        return ids

    async def _make_ready(self, left: list[bytes], now_ms: int, transaction: Any) -> None:
        """Put back jobs whose holders are gone, and those that are not delayed any more."""
        places = self._places
        stop = places.delayed_until(now_ms + 1)
        for key, row in await rows(transaction.scan(places.delayed, stop=stop, limit=_MOVES)):
            transaction.delete(key)
            transaction.put(places.ready + id_of(key), row)
        for key in left:
            found = await done(transaction.get(key))
            if found is None or await done(transaction.get(self._held(key, found))) is not None:
                continue  # it was done meanwhile, or has another holder
            transaction.delete(key)
            tries = read_tries(found)
            if tries.times < self._attempts:
                transaction.put(places.ready + id_of(key), found)
            else:
                lost = tries._replace(reason="its worker was lost")
                transaction.put(places.dead + id_of(key), lost.encode())  # Q4

    async def _take(self, id_: bytes) -> AsyncJob[V] | None:
        """Be the holder of a job; None if somebody else is."""
        places = self._places
        holder = posix_env().random_bytes(8)
        before: list[tuple[bytes, Tries]] = []

        async def work(transaction: Any) -> tuple[bytes, Tries] | None:
            row = await done(transaction.get(places.ready + id_))
            if row is None:
                return None
            transaction.delete(places.ready + id_)
            data = await done(transaction.get(places.job + id_))
            if data is None:
                return None  # somebody took a part of it away by hand: what is left goes, too
            tries = read_tries(row)
            tries = tries._replace(times=tries.times + 1)
            transaction.put(places.taken + id_, tries.encode())
            transaction.put(places.held_by(id_, tries), holder, self._lease_s)
            before.append((row, tries))
            return data, tries

        try:
            found = await run(self._db, work, 1)
        except Conflict:
            return None
        except BaseException:  # cancelled, or in doubt: it may be taken all the same
            if before:
                undo = partial(self._put_back, id_, holder, *before[0])
                with suppress(Error):
                    await run(self._db, undo, _FOR_EVER)  # Q6
            raise
        if found is None:
            return None
        job: AsyncJob[V] = AsyncJob(self._db, places, id_, found[1], self._attempts)
        try:
            job.value = decoded(self._values, found[0], job.id)
        except WrongType as error:
            await job.retry(reason=str(error))
            raise
        job.keep(self._lease_s)
        return job

    async def _put_back(
        self, id_: bytes, holder: bytes, row: bytes, tries: Tries, transaction: Any
    ) -> None:
        """Have a job be as it was before it was taken, if it was, and by this holder."""
        places = self._places
        held = places.held_by(id_, tries)
        if await done(transaction.get(held)) == holder:
            transaction.delete(places.taken + id_)
            transaction.delete(held)
            transaction.put(places.ready + id_, row)

    def __repr__(self) -> str:
        return f"<marram.{type(self).__name__} {self.name!r} of {self._db!r}>"


def _spread(ids: list[bytes]) -> Iterator[bytes]:
    """The first one; and if somebody was faster another one, by chance (Q3)."""
    yield from ids[:1]
    if len(ids) > 1:
        yield ids[1 + posix_env().random_bytes(1)[0] % (len(ids) - 1)]
