"""Stepper: runs the steps of one queue or lock, next to the store if it can, else in a transaction.

The handle runs a step where its store is (_step()). It declines on etcd and PostgreSQL, on a server
that lacks the step, for a user without the right, on a replica, and during an exclusive
transaction. The step then runs here, and starts again whenever it needs something more
(commands/fetching.py).

A server parks a step that has to wait. Otherwise the caller waits on the change feed.

Not here: the steps (commands/steps.py).
Threading: as the handle; the coroutines run on both kinds (coroutines.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar

from marram.api.handles.scans import Scan
from marram.api.recipes.coroutines import (
    AnyHandle,
    AnyTransaction,
    JustRead,
    changed,
    countdown,
    done,
    rows,
)
from marram.api.recipes.retry import run
from marram.commands.fetching import fetched, run_fetching
from marram.commands.steps import FOR_EVER_MS, Argument, Keys, Result, Row, Step, Wait, end_of
from marram.errors import CrossSlot, ServerError
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.coding.queue_keys import QUEUES, key_to_wake
from marram.foundation.env import posix_env

T = TypeVar("T")
Veto = Callable[[Keys, Result], None]
"""Sees each attempt of a step in a transaction, before the commit, and may end it by raising."""

_FOR_EVER: Final = 2**62
# After this time, an idle worker examines its queue again, even without an event of the feed.
_IDLE_MAX_S: Final = 30.0
_CHUNK: Final = 1000
# After a conflict, a transaction picks among this many of the oldest keys, so that another conflict
# is less likely.
_CANDIDATES: Final = 8


class Stepper:
    """Runs steps on the keys below one root.

    first: the oldest key that a transaction has last found. Its next scan starts there, because
    on etcd and PostgreSQL a scan steps over the deleted keys before it. b"" starts over.
    fallbacks: how many steps the handle has declined.
    """

    __slots__ = ("_idle", "_veto", "db", "fallbacks", "first", "root")

    def __init__(self, db: AnyHandle, root: bytes, veto: Veto | None = None) -> None:
        self._veto = veto
        self.db: AnyHandle = db
        self.root: bytes = root
        self.first: bytes = b""
        self.fallbacks: int = 0
        # This is the last Wait for a job, with a countdown of the time for which it stays valid.
        self._idle: tuple[Wait, Callable[[], float]] | None = None

    async def run(
        self, step: Step, args: Sequence[Argument], wait_s: float = 0, default: Sequence[bytes] = ()
    ) -> list[bytes]:
        """Return a step's reply, or `default` if it has found nothing to do.

        wait_s: how long it may wait in that case. It can return sooner, so run it again.
        """
        found = await self.run_once(step, args, wait_s)
        if not isinstance(found, Wait):
            return found
        if wait_s > 0 and found.ms:
            wait_s = min(wait_s, found.ms / 1000)
            prefix = self.root if found.key.startswith(QUEUES) else found.key
            await changed(self.db, prefix, found.after, wait_s, partial(_ends, found))
        return list(default)

    async def run_once(self, step: Step, args: Sequence[Argument], wait_s: float) -> Result:
        """Return a step's result. A server may park it for `wait_s`; else the caller waits."""
        wait_ms = int(wait_s * 1000) + 1 if wait_s > 0 else 0
        result = self.db._step(step, self.root, args, self.db._wall_ms(), wait_ms)
        if type(result) is list:  # HOT: the usual reply of a blocking handle
            return result
        found = await done(result)
        if found is None:
            self.fallbacks += 1
            reads = step.reads(self.root, *args) if step.reads else ()
            return await self.in_transaction(lambda t: self._noting(step, t, args), reads)
        return found

    async def stays_idle(self, wait_s: float) -> bool:
        """If a transaction has found no job, wait on the feed; return whether there is still none.

        That saves an idle worker the round trips of its steps.
        """
        idle, self._idle = self._idle, None
        if idle is None:
            return False
        wait, left_s = idle
        if left_s() < wait_s or await changed(
            self.db, self.root, wait.after, wait_s, partial(_ends, wait)
        ):
            return False
        self._idle = idle
        return True

    async def run_pages(self, step: Step, *args: Argument) -> None:
        """Run a step whose last argument is where to start, until it has reached the end."""
        onward = [b""]
        while onward:
            onward = await self.run(step, (*args, onward[0]))

    async def run_on(
        self,
        transaction: AnyTransaction,
        step: Step,
        args: Sequence[Argument],
        known: Mapping[bytes, bytes] | None = None,
    ) -> list[bytes]:
        """Run a step in the caller's transaction. The step must never wait.

        known: values that the step gets without reading the store, by key.
        """
        keys = _FetchedKeys(self, transaction, known or {}, False)
        found = await keys.run(lambda t: step.run(t, self.root, *args))
        assert not isinstance(found, Wait)
        return found

    async def in_transaction(
        self, function: Callable[[_FetchedKeys], T], reads: Sequence[bytes] = ()
    ) -> T:
        """Return what a function of Keys returns, once its transaction has committed."""
        has_conflicted = False

        async def work(transaction: AnyTransaction) -> T:
            nonlocal has_conflicted
            keys, has_conflicted = _FetchedKeys(self, transaction, {}, has_conflicted), True
            return await keys.run(function)

        found: T = await run(self.db, work, _FOR_EVER, reads)
        return found

    def _noting(self, step: Step, t: _FetchedKeys, args: Sequence[Argument]) -> list[bytes] | Wait:
        """Run a step. If it returns a Wait, record there the position that the step has read."""
        found = step.run(t, self.root, *args)
        if isinstance(found, Wait):
            found.after = t.position
            if found.key == self.root and found.after is not None:
                self._idle = found, countdown(min(found.ms / 1000, _IDLE_MAX_S), self.db._clock)
        if self._veto is not None:
            self._veto(t, found)
        return found


def _ends(wait: Wait, event: Event) -> bool:
    """Return whether an event ends a wait.

    Renewals, completions of other jobs and expiries of results do not.
    """
    if event.kind == "put":
        return key_to_wake(event.key) == wait.key
    if event.kind == "delete":
        return event.key == wait.key or (event.is_expired and b"}/held/" in event.key)
    return event.kind == "delete_range"


class _FetchedKeys(Keys):
    """The Keys of a step that runs in a transaction.

    Only get() reads through the transaction. Ranges are read from its snapshot, so that they don't
    conflict (rule steps-rely-on-get).
    """

    def __init__(
        self,
        stepper: Stepper,
        transaction: AnyTransaction,
        known: Mapping[bytes, bytes],
        spreads: bool,
    ) -> None:
        self.now_ms = stepper.db._wall_ms()
        self._stepper = stepper
        self._transaction = transaction
        self._reader = transaction._reader
        self._skipped = posix_env().random_bytes(1)[0] if spreads else 0
        self._values: dict[Hashable, bytes | None] = dict(known.items())
        self._rows: dict[Hashable, list[Row]] = {}
        self._numbers: dict[Hashable, list[int]] = {}
        self._writes: list[tuple[bytes, bytes | None, int]] = []

    @property
    def position(self) -> Position | None:
        """The position that the transaction reads; None if it has one for each shard."""
        try:
            return JustRead(*self._reader.position)
        except CrossSlot:
            return None

    async def run(self, function: Callable[[_FetchedKeys], T]) -> T:
        """Call a function, and add its writes to the transaction.

        If the function reads data that is not fetched yet, fetch that data and call it again.
        """

        def attempt() -> T:
            self._writes.clear()
            return function(self)

        found = await run_fetching(attempt)
        for key, value, ttl_ms in self._writes:
            if value is None:
                self._transaction.delete(key)
            else:
                self._transaction.put(key, value, ttl_ms / 1000 if ttl_ms else None)
        return found

    def get(self, key: bytes) -> bytes | None:
        return fetched(self._values, key, lambda: done(self._transaction.get(key)))

    def counter(self, key: bytes) -> bytes | None:
        return self.get(key)

    def rows(self, prefix: bytes, limit: int, start: bytes = b"") -> list[Row]:
        return self._scan(Scan(prefix, prefix + start, end_of(prefix), False, limit, limit))

    def oldest(self, prefix: bytes) -> bytes | None:
        limit = _CANDIDATES if self._skipped else 1
        start = fetched(self._values, None, lambda: done(self._stepper.first)) or b""
        found = self.rows(prefix, limit, start) or self.rows(prefix, limit)
        if not found:
            return None
        self._stepper.first = found[0][0][len(prefix) :]
        return found[self._skipped % len(found)][0]

    def previous(self, prefix: bytes, key: bytes) -> bytes | None:
        found = self._scan(Scan(prefix, prefix, key, True, 1, 1))
        if found:
            return found[0][0]
        if self._stepper.db._job_steps is not None:
            # On PostgreSQL, a renewal in flight can bring back a key that this read has seen
            # expired. So the commit must check that the range is still empty.
            self._transaction._done.ranges.append((prefix, key))
        return None

    def count(self, prefix: bytes, stop: bytes = b"") -> int:
        async def fetch() -> list[int]:
            try:
                return [await done(self._reader.count(prefix, end))]
            except ServerError as error:
                if error.code != "NOPERM":
                    raise
            chunks = self._reader.chunks(Scan(prefix, prefix, end, False, None, _CHUNK, True))
            # The ACL forbids counting, so scan the keys.
            return [sum(map(len, await rows(chunks)))]

        end = prefix + stop if stop else end_of(prefix)
        return fetched(self._numbers, (prefix, stop), fetch)[0]

    def left_ms(self, keys: list[bytes]) -> list[int]:
        async def fetch() -> list[int]:
            values = await done(self._reader.get_many(keys)) if keys else []
            return [0 if value is None else FOR_EVER_MS for value in values]

        return fetched(self._numbers, frozenset(keys), fetch)

    def put(self, key: bytes, value: bytes, ttl_ms: int = 0) -> None:
        self._writes.append((key, value, ttl_ms))

    def delete(self, key: bytes) -> None:
        self._writes.append((key, None, 0))

    def _scan(self, wanted: Scan) -> list[Row]:
        async def fetch() -> list[Row]:
            return [row for chunk in await rows(self._reader.chunks(wanted)) for row in chunk]

        return fetched(self._rows, wanted, fetch)
