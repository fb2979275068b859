"""run(): call a function in a transaction, and retry it after a conflict.

The function's writes are committed once or not at all, but its other effects happen once per
attempt. Only Conflict is retried here, because it guarantees that nothing was written.

Not here: once=, which also retries after an OutcomeUnknown (once.py), and the turns of exclusive=
(exclusive.py).
Threading: as the handle; run() runs on both kinds (coroutines.py).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from marram.api.handles.operations import Operations
from marram.api.handles.readers import Transaction
from marram.api.handles.writes import ReadsAndWrites
from marram.api.recipes.coroutines import (
    AnyHandle,
    AnyTransaction,
    backoff,
    countdown,
    done,
    finished,
    pause,
)
from marram.errors import Conflict, Error, InvalidArgument, Unsupported
from marram.foundation.arguments import Duration
from marram.foundation.env import posix_env

if TYPE_CHECKING:
    from marram.api.recipes.exclusive import Acquirable

T = TypeVar("T")

KEEP_S: Final = 7 * 24 * 3600
"""How long a marker of once= is kept by default. Senders of webhooks retry for several days."""

_PAUSE_S: Final = 0.001
_PAUSE_MAX_S: Final = 0.1
# An attempt that takes longer than this stretches the next pause of a program's call by as much, up
# to _STRETCH_MAX times. With short pauses, many slow callers would always be in an attempt at once.
_QUICK_S: Final = 0.02
_STRETCH_MAX: Final = 20
# A call reports its conflicts only after this many attempts, and _PATIENCE_S. Fewer would not do:
# among eight equally fast writers of one key, one has needed 47 attempts.
_ATTEMPTS: Final = 50
_PATIENCE_S: Final = 30.0
_NAMED_KEYS_MAX: Final = 3


class Retrying(Operations):
    """The base of Handle that has run(), whose types cannot be generated from aio_retry.py."""

    __slots__ = ()

    def run(
        self,
        function: Callable[[Transaction], T],
        attempts: int | None = None,
        *,
        exclusive: bool = False,
        once: str | None = None,
        keep: Duration = KEEP_S,
    ) -> T:
        """Call `function` with a transaction, commit it, and return the function's result.

            def deposit(t):
                balance = int(t.get(b"balance", b"0")) + 30
                t.put(b"balance", b"%d" % balance)
                return balance

            with marram.open("example") as db:
                print(db.run(deposit, once="payment/1"))  # 30
                print(db.run(deposit, once="payment/1"))  # 30
                print(db.run(deposit))  # 60

        After a conflict the function is called again, with a growing pause between attempts, so its
        other side effects must be safe to repeat. A write through the handle inside the function
        raises InvalidArgument. If the function raises, nothing is written and the exception is
        passed on.

        attempts: raise Conflict after this many conflicts. By default that happens only after both
        50 attempts and 30 seconds.
        exclusive: take turns instead of conflicting, as for a key that many callers change. Raises
        Locked if the turn does not come within 30 seconds.
        once: a name for this operation. The result is committed with the writes, and a later call
        with that name returns it without calling `function`. So run() can find out by itself what
        has become of a commit whose outcome is unknown. A result that is not plain data raises
        InvalidType, and nothing is written. With several shards, the name needs the keys' {tag}.
        keep: the seconds for which the name and the result are kept; by default, 7 days.
        """
        result: T = finished(run_for(self, self.lock, function, attempts, exclusive, once, keep))
        return result

    @abstractmethod
    def lock(self, name: str, ttl: Duration = 30.0) -> Acquirable:
        """See Handle."""


class Patience:
    """The rule by which run(), edit() and update() give up. Create it at the first conflict."""

    def __init__(self, attempts: int | None = None) -> None:
        """attempts: give up after exactly this many, however little time they have taken."""
        self._attempts = attempts or _ATTEMPTS
        self._left_s = countdown(0 if attempts else _PATIENCE_S)

    def ends_at(self, conflicts: int) -> bool:
        """Return whether a call with that many conflicts should give up now."""
        return conflicts >= self._attempts and self._left_s() <= 0


class _NoWriteLock(Exception):
    """The store has no exclusive transactions."""


def run_for(
    db: AnyHandle,
    lock: Callable[[str, Duration], Acquirable],
    function: Callable[..., Any],
    attempts: int | None,
    exclusive: bool,
    once: str | None,
    keep: Duration,
) -> Awaitable[Any]:
    """Check the arguments of a program's run(), and return its work. lock: the handle's lock()."""
    if not callable(function):
        raise InvalidArgument(f"run() takes a function of a transaction, not {function!r}")
    if attempts is not None and attempts < 1:
        raise InvalidArgument(f"attempts must be at least 1, not {attempts!r}")

    def commit(work: Callable[..., Any]) -> Awaitable[Any]:
        if exclusive:
            return _exclusively(db, lock, partial(run, db, work, attempts, is_guarded=True))
        return run(db, work, attempts, is_guarded=True)

    if once is None:
        return commit(function)
    from marram.api.recipes.once import Once

    return Once(db, function, once, keep).run(commit, partial(run, db, attempts=None))


async def run(
    db: AnyHandle,
    function: Callable[..., Any],
    attempts: int | None,
    reads: Sequence[bytes] = (),
    *,
    is_guarded: bool = False,
    lock_s: float | None = None,
) -> Any:
    """Return the function's result once its transaction has committed.

    attempts: as for Patience.
    reads: keys that the function will get. A handle may fetch them as it opens the transaction.
    is_guarded: the function is the program's, so refuse its writes that bypass the transaction.
    lock_s: take the store's write lock, and wait this long for it.

    Raises Conflict if all attempts conflict. If the function raises, the transaction is rolled back
    and the exception is passed on.
    """
    pause_s, patience, conflicts = backoff(_PAUSE_S, _PAUSE_MAX_S), None, 0
    while True:
        is_last = attempts == 1 if patience is None else patience.ends_at(conflicts + 1)
        began_ns = posix_env().monotonic_ns() if conflicts and is_guarded else 0
        begun = db._transaction_with(reads) if lock_s is None else _begin_exclusive(db, lock_s)
        transaction: AnyTransaction = begun if isinstance(begun, Transaction) else await begun
        seen: dict[bytes, bytes | None] = {}
        try:
            if is_guarded:
                transaction._begin_block()
            result = await done(function(transaction))
            if is_last and conflicts:
                seen = await _values_read(transaction)
            await done(transaction.commit())
        except Conflict as error:
            await done(transaction.rollback())
            conflicts += 1
            if is_last:
                suspects = await _changed(db, seen) or _what_was_read(transaction._done)
                raise _given_up(conflicts, suspects, error) from error
            transaction._is_repeated = True
        except BaseException:
            await done(transaction.rollback())
            raise
        else:
            return result
        patience = patience or Patience(attempts)
        took_s = began_ns and (posix_env().monotonic_ns() - began_ns) / 1e9
        await pause(db, pause_s() * min(max(took_s / _QUICK_S, 1), _STRETCH_MAX))


async def _exclusively(
    db: AnyHandle, lock: Callable[[str, Duration], Acquirable], work: Callable[..., Awaitable[T]]
) -> T:
    """Await work(), which is run(), with the store's write lock, or else with `lock`."""
    from marram.api.recipes.exclusive import in_line, with_lock

    async def as_first(left_s: float) -> T:
        with suppress(_NoWriteLock):
            return await work(lock_s=left_s)
        return await with_lock(lock, work, left_s)

    return await in_line(db, as_first, _PATIENCE_S)


async def _begin_exclusive(db: AnyHandle, timeout_s: float) -> AnyTransaction:
    try:
        begun = db.transaction(exclusive=True, timeout=timeout_s)
        return begun if isinstance(begun, Transaction) else await begun
    except Unsupported:
        raise _NoWriteLock from None


# -- the error of the last attempt -----------------------------------------------------------------


async def _values_read(t: AnyTransaction) -> dict[bytes, bytes | None]:
    """Return what the store had in the keys that were read. No store says which has conflicted."""
    keys = list(t._done.keys)
    with suppress(Error):
        return dict(zip(keys, await done(t._reader.get_many(keys)), strict=True))
    return {}


async def _changed(db: AnyHandle, seen: dict[bytes, bytes | None]) -> list[str]:
    """Name the keys that have other values now."""
    with suppress(Error):
        now = await done(db.get_many(seen)) if seen else []
        return [repr(key) for key, value in zip(seen, now, strict=True) if value != seen[key]]
    return []


def _what_was_read(read: ReadsAndWrites) -> list[str]:
    ranges = [f"the keys from {start!r} to {stop!r}" for start, stop in read.ranges]
    return [*ranges, *map(repr, read.keys)]


def _given_up(conflicts: int, suspects: list[str], last: Conflict) -> Conflict:
    more = " or others" if len(suspects) > _NAMED_KEYS_MAX else ""
    on = f" on {' or '.join(suspects[:_NAMED_KEYS_MAX])}{more}" if suspects else ""
    return Conflict(
        f"run() has written nothing, and gives up at its conflict number {conflicts}{on}: {last}. "
        "If many callers change one key, let them take turns with run(function, exclusive=True)"
    )
