"""Computing a result once, however many threads, tasks and processes ask for it.

A caller that finds no result writes a claim, computes the result, and stores it. Other callers see
the claim and wait. The claim is a lease: if its owner dies, or is a task whose event loop has
stopped, a waiter takes over. A claim is never evicted (store/room/eviction.py).

    KEY          the result, encoded as the return annotation says
    KEY/claim    the id of the caller that computes it, with a TTL

* Exceptions are not cached. An exception reaches its caller, and a waiter takes over.
* A caller waits for at most two others. If a third has the claim, the function probably keeps
  failing. The caller then computes for itself, and stores nothing.
* A task's claim is renewed while its loop is blocked, since the function itself may block it.
* A caller that would wait for ever computes for itself, too (rule no-circular-wait in waits.py).
* A caller that has waited for two seconds logs that, once.
* If the store is too full for a claim, each caller computes for itself, too.
* Forgetting a result deletes its claim, so a computation in flight is not stored.
* The caller that computes a result gets it decoded from its bytes, just as later callers do. A
  stored result that cannot be decoded was written by other code, and is computed again.
* A result that "auto" refuses is converted to JSON if that takes it, as releases up to 0.5 did.

Not here: which key a call has (keys.py).
Threading: any thread, task or process. A task calls a blocking handle on threads that are kept for
that (rule no-default-executor).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeVar
from weakref import WeakValueDictionary

from marram.api.codecs.values import (
    REFUSALS,
    Codec,
    KindCodec,
    decoded,
    decoded_many,
    encoded,
    value_codec,
)
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.operations import Operations
from marram.api.handles.writes import ttl_ms_of
from marram.api.memo.layers import without_loop
from marram.api.memo.record import Record
from marram.api.memo.waits import Pulse, is_blocked, is_deadlocked, pulses
from marram.api.recipes.coroutines import (
    AnyHandle,
    AnyTransaction,
    changed,
    countdown,
    done,
    finished,
    rows,
)
from marram.api.recipes.leases import Lease
from marram.api.recipes.retry import run
from marram.errors import CrossSlot, Error, InvalidArgument, InvalidType, ServerError, StoreFull
from marram.foundation.arguments import LOCK_WAIT_S
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.forks import in_child, notice_fork
from marram.foundation.knobs import knob
from marram.foundation.native.stack import check_stack

if TYPE_CHECKING:
    from concurrent.futures import Executor

R = TypeVar("R")

_logger = logging.getLogger("marram.memo")

_JSON: Final = value_codec("json")
_CLAIM: Final = b"/claim"
_SHORT_BYTES: Final = 256
_FOR_EVER: Final = 2**62
_OWNERS_MAX: Final = 2  # how many other callers one waits for
_POLL_S: Final = 0.05  # the polling interval of a task that waits through a blocking handle
_SILENT_S: Final = 2.0  # how long a caller waits before it logs that, and looks for a deadlock
_WAIT_S: Final = 1.0  # the longest wait for a change, so that the log is on time
_THREADS_S: Final = 1.0  # how long the threads of a loop last at least, unless it is closed
_PAGE_KEYS: Final = knob("memo.claims.page_keys", 1000)

_computing: ContextVar[frozenset[Any]] = ContextVar("marram_computing", default=frozenset())
"""The results that this thread or task is computing. Waiting for one of them would deadlock."""

_executors: Final[WeakValueDictionary[int, Executor]] = WeakValueDictionary()
"""The threads of each loop, by its id. They end when nothing refers to their executor."""
in_child(_executors.clear)  # a child may go on with its parent's loop, but has none of its threads


class _ClaimOutcome(NamedTuple):
    """The outcome of _claim(): the result, or else the claim's owner as of position `at`."""

    result: bytes | None
    owner: bytes
    at: Position | None


class Results:
    """The results of one function, for threads or for tasks."""

    def __init__(
        self,
        db: AnyHandle,
        function: Callable[..., Any],
        record: Record,
        values: Codec[Any],
        ttl_s: float | None,
        hold_s: float,
        *,
        for_tasks: bool,
    ) -> None:
        self.record = record
        self._db = db
        self._function = function
        self._values = values
        self._ttl = ttl_s
        self._hold = hold_s
        self._for_tasks = for_tasks
        # A task must not block its event loop, so calls on a blocking handle run on a thread.
        self._uses_thread = for_tasks and not db._is_async

    def read(self, key: bytes, stored: bytes, args: Any, kwargs: Any) -> Any:
        """answer() for a thread that has found a result."""
        try:
            return self._decoded(stored, key)
        except WrongType:
            pass
        return finished(self._answer(key, stored, args, kwargs))

    def compute(self, db: Operations, key: bytes, args: Any, kwargs: Any) -> Any:
        """answer() for a thread that has found none. It takes two commits unless callers meet."""
        check_stack(2)
        claim, owner = key + _CLAIM, _owner_ids.new()
        try:
            if _claim_at_once(db, key, owner, self._hold):
                with _Computing(self, key, owner) as computing:
                    made = without_loop(self._function, self._function(*args, **kwargs))
                    result = self._encoded(made)
                    computing.log_if_lost()
                    try:
                        _commit(db, {claim: owner}, {key: result, claim: None}, self._ttl)
                    except (StoreFull, InvalidArgument):  # there is no room, or it is too long
                        db.compare_and_set(claim, owner, None)
                return self._decoded(result, key)
        except BaseException:  # also if the claim was interrupted: it may have committed
            with suppress(Error):
                db.compare_and_set(claim, owner, None)
            raise
        return finished(self._answer(key, None, args, kwargs))

    async def answer(self, key: bytes, args: Any, kwargs: Any) -> Any:
        """Return the result of a call: the stored one, another caller's, or one computed here."""
        result = await self._answer(key, await self._do(_get, key), args, kwargs)
        if not self.record.is_checked:
            await self.check_record()
        return result

    async def check_record(self) -> None:
        """Warn if other code has had this function's name and version first."""
        self.record.check(await self._do(self.record.first))

    async def forget(self, key: bytes) -> bool:
        """Delete a result and its claim; return whether there was a result."""
        return await self._do(_forget, key)

    async def forget_below(self, prefix: bytes) -> int:
        """Delete the results and claims with a prefix, in pages; return the number of results."""
        limit = min(_PAGE_KEYS, self._db._portion.rows // 2)  # a key may take two deletions
        forgotten, start = 0, prefix
        while True:
            page = await self._do(_delete_page, prefix, start, limit)
            forgotten += sum(not key.endswith(_CLAIM) for key in page)
            if len(page) < limit:
                return forgotten
            start = page[-1] + b"\0"

    async def _answer(self, key: bytes, stored: bytes | None, args: Any, kwargs: Any) -> Any:
        while True:
            result, is_ours = await self._result(key, stored, args, kwargs)
            try:
                return self._decoded(result, key)
            except WrongType:
                if is_ours:
                    raise
                await self.forget(key)  # other code wrote it: compute it again
                stored = None

    def _decoded(self, result: bytes, key: bytes) -> Any:
        if len(result) < _SHORT_BYTES:
            try:
                (value,) = decoded_many(self._values, [result])  # HOT: json.loads() starts slowly
                return value
            except REFUSALS:
                pass
        return decoded(self._values, result, key)

    def _encoded(self, made: object) -> bytes:
        try:
            return encoded(self._values, made, "result")
        except InvalidType:
            if isinstance(self._values, KindCodec) and self._values.kind == "auto":
                with suppress(InvalidType):
                    return encoded(_JSON, made, "result")
            raise

    async def _result(
        self, key: bytes, result: bytes | None, args: Any, kwargs: Any
    ) -> tuple[bytes, bool]:
        """Return the encoded result, and whether this call computed it. result: the stored one."""
        others: set[bytes] = set()
        silence_left, is_logged = countdown(_SILENT_S), False
        while result is None:
            check_stack(2)
            owner = _owner_ids.new()
            try:
                try:
                    found = await self._do(_claim, key, owner, self._hold)
                except StoreFull:  # no room for a claim: each caller computes its own result
                    found = _ClaimOutcome(
                        None, b"" if (id(self), key) in _computing.get() else owner, None
                    )
                if found.owner == owner:
                    return await self._compute(key, owner, args, kwargs), True
            except BaseException:  # also if _claim() was interrupted: it may have committed
                with suppress(Error):
                    await self._do(_release_claim, key, owner)
                raise
            result = found.result
            if result is None:
                if not found.owner or found.owner in _computing.get():
                    raise InvalidArgument("the function needs its own result for these arguments")
                others.add(found.owner)
                is_long = silence_left() <= 0
                if len(others) > _OWNERS_MAX or await self._is_stuck(found.owner, is_long=is_long):
                    return await self._encoded_result(args, kwargs), True
                if is_long:
                    if not is_logged:
                        await self._do(_log_wait, key)
                    silence_left, is_logged = countdown(_SILENT_S), True
                await self._wait(key, found.at)
                result = await self._do(_get, key)
        return result, False

    async def _is_stuck(self, awaited: bytes, *, is_long: bool) -> bool:
        """Return whether a claim cannot end while this caller waits. is_long: ask the store."""
        if is_blocked(awaited, is_task=self._for_tasks):
            return True
        if not is_long:
            return False
        held = {mark for mark in _computing.get() if isinstance(mark, bytes)}
        held.update(each for each in pulses.copy() if is_blocked(each, is_task=self._for_tasks))
        return bool(held) and await self._do(is_deadlocked, awaited, held)

    async def _compute(self, key: bytes, owner: bytes, args: Any, kwargs: Any) -> bytes:
        with _Computing(self, key, owner) as computing:
            result = await self._encoded_result(args, kwargs)
            computing.log_if_lost()
            try:
                await self._do(_store_result, key, owner, result, self._ttl)
            except (StoreFull, InvalidArgument):  # there is no room for it, or it is too long
                await self._do(_release_claim, key, owner)
        return result

    async def _encoded_result(self, args: Any, kwargs: Any) -> bytes:
        made = self._function(*args, **kwargs)
        made = await done(made) if self._for_tasks else without_loop(self._function, made)
        return self._encoded(made)

    async def _wait(self, key: bytes, at: Position | None) -> None:
        if self._uses_thread:
            import asyncio

            await asyncio.sleep(_POLL_S)
        else:
            await changed(self._db, key, at, min(self._hold / 3, _WAIT_S))

    def _do(self, work: Callable[..., Awaitable[R]], *args: Any) -> Awaitable[R]:
        return self._do_on_thread(work, *args) if self._uses_thread else work(self._db, *args)

    async def _do_on_thread(self, work: Callable[..., Awaitable[R]], *args: Any) -> R:
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        notice_fork()
        self._db._load_for_threads()
        loop = asyncio.get_running_loop()
        if (executor := _executors.get(id(loop))) is None:
            executor = _executors[id(loop)] = ThreadPoolExecutor(thread_name_prefix="marram-memo")
            loop.call_later(_THREADS_S, id, executor)  # the timer keeps it for the next calls
        call = partial(copy_context().run, lambda: finished(work(self._db, *args)))
        in_thread = loop.run_in_executor(executor, call)
        try:
            return await asyncio.shield(in_thread)
        except asyncio.CancelledError:  # the thread runs on; wait, so that cleanup comes after it
            while not in_thread.done():  # anyio cancels each further await, too
                with suppress(Exception, asyncio.CancelledError):
                    await asyncio.shield(in_thread)
            raise


class _Computing:
    """A `with` block in which a claim is renewed, and waiting for its result is refused."""

    __slots__ = ("_before", "_claim", "_for_tasks", "_lease", "_marks", "_owner")

    def __init__(self, results: Results, key: bytes, owner: bytes) -> None:
        self._lease = Lease(results._db, results._hold)
        self._claim = key + _CLAIM
        self._for_tasks = results._for_tasks
        self._owner = owner
        self._marks = {owner, (id(results), key)}

    def __enter__(self) -> Self:
        self._lease.keep(self._claim, needs_loop=self._for_tasks)
        if self._for_tasks:
            pulses[self._owner] = Pulse(self._lease.ttl)
        self._before = _computing.set(_computing.get() | self._marks)
        return self

    def __exit__(self, *_: object) -> None:
        self._lease.end()
        if self._for_tasks:
            pulses.pop(self._owner).timer.cancel()
        _computing.reset(self._before)

    def log_if_lost(self) -> None:
        """Explain why a result will not be stored. Call it before that deletes the claim."""
        if self._lease.is_lost:
            _logger.warning(
                "memoize() has lost the claim %s, and may not store its result. Unless that was "
                "forgotten meanwhile, the process was stalled, as by a call that keeps the GIL: "
                "raise hold= above the longest such time",
                self._claim.decode(),
            )


class _OwnerIds:
    """Ids for claims. HOT: they count from a random number, because randomness is a system call."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start at another number, as a forked child must."""
        self._numbers = count(int.from_bytes(posix_env().random_bytes(8)))

    def new(self) -> bytes:
        """Return an id that no other claim has."""
        notice_fork()
        return b"%016x" % next(self._numbers)


_owner_ids: Final = _OwnerIds()
in_child(_owner_ids.reset)


def _claim_at_once(db: Operations, key: bytes, owner: bytes, hold_s: float) -> bool:
    """Claim a result with one commit; return False if that is refused."""
    claim = key + _CLAIM
    try:
        return _commit(db, {key: None, claim: None}, {claim: owner}, hold_s).committed
    except (StoreFull, ServerError):  # a server of release 0.2 lacks the command
        return False


def _commit(db: Operations, expected: Values, writes: Values, ttl: float | None) -> Outcome:
    """commit_if(), with a time to live for the keys that it puts."""
    return db._commit_if(expected, writes, None, ttl_ms_of(ttl), LOCK_WAIT_S, None)


# -- on both kinds of handle (coroutines.py) -------------------------------------------------------


def _get(db: AnyHandle, key: bytes) -> Awaitable[bytes | None]:
    return done(db.get(key))


async def _claim(db: AnyHandle, key: bytes, owner: bytes, hold_s: float) -> _ClaimOutcome:
    """Return the result, or else the claim's owner. If there is no claim, claim it for `owner`."""
    if await done(db.compare_and_set(key + _CLAIM, None, owner, ttl=hold_s)):
        result = await _get(db, key)  # another caller may have finished just now
        if result is not None:
            await _release_claim(db, key, owner)
        return _ClaimOutcome(result, owner if result is None else b"", None)

    async def work(transaction: AnyTransaction) -> _ClaimOutcome:
        result = await done(transaction.get(key))
        if result is not None:
            return _ClaimOutcome(result, b"", None)
        at = transaction.position
        taken = await done(transaction.get(key + _CLAIM))
        if taken is None:
            transaction.put(key + _CLAIM, owner, hold_s)
        return _ClaimOutcome(None, taken or owner, at)

    outcome: _ClaimOutcome = await run(db, work, _FOR_EVER)
    return outcome


async def _log_wait(db: AnyHandle, key: bytes) -> None:
    with suppress(Error):  # the claim may have ended just now
        if (left_s := await done(db.ttl(key + _CLAIM))) is not None:
            _logger.warning(
                "memoize() has waited %.0f s for another caller that computes %s. It waits until "
                "that has finished or, if its process has died, for %.0f s more",
                _SILENT_S,
                key.decode(),
                left_s,
            )


async def _store_result(
    db: AnyHandle, key: bytes, owner: bytes, result: bytes, ttl: float | None
) -> None:
    """Store a result and delete the claim, unless `owner` has lost the claim."""

    async def work(transaction: AnyTransaction) -> None:
        if await done(transaction.get(key + _CLAIM)) == owner:
            transaction.put(key, result, ttl)
            transaction.delete(key + _CLAIM)

    await run(db, work, _FOR_EVER)


async def _release_claim(db: AnyHandle, key: bytes, owner: bytes) -> None:
    await done(db.compare_and_set(key + _CLAIM, owner, None))


async def _forget(db: AnyHandle, key: bytes) -> bool:
    async def work(transaction: AnyTransaction) -> bool:
        was_there = await done(transaction.get(key)) is not None
        transaction.delete(key)
        transaction.delete(key + _CLAIM)
        return was_there

    return bool(await run(db, work, _FOR_EVER))


async def _delete_page(db: AnyHandle, prefix: bytes, start: bytes, limit: int) -> list[bytes]:
    """Delete the first results and claims with a prefix from `start` on, and return their keys."""
    chunks = await rows(db._key_chunks(prefix, start, limit=limit))
    page = [key for chunk in chunks for key, _ in chunk]
    # A claim may have become a result since the scan. That cannot happen once it is deleted.
    claims = [key for key in page if key.endswith(_CLAIM)]
    keys = [*claims, *{key.removesuffix(_CLAIM) for key in page}]

    def work(transaction: AnyTransaction) -> None:
        for key in keys:
            transaction.delete(key)

    try:
        await run(db, work, _FOR_EVER)
    except CrossSlot:
        for key in keys:
            await done(db.delete(key))
    return page
