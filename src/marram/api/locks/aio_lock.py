"""db.lock(): a fair lock, shared by all programs that use the same store.

Each acquire() appends an entry to the lock's queue in the store, and waits until that is the first
(commands/lock_steps.py). So threads or tasks that share one object take turns like any others.

* An entry is renewed until it is released, its handle is closed, or its process ends. After
  acquire() that holds also if the object is garbage collected. A `with` block keeps the object
  itself, so its entry ends with the object: an interrupt has then skipped the block's end.
* A step next to the store grants the lock to an entry that has joined lately. Otherwise a write
  does: a read would not wait for an exclusive transaction, and a late reply may be outdated.
* A waiter that times out or is cancelled deletes its entry.
* An entry belongs to the process that made it. In a forked child the object holds nothing.
* Rule one-holder-per-object: an object is its holder's from acquire() to release(), even if the
  lock expires in between. Any thread or task may release it, and its other callers wait for that.
* After renew() has reported a loss, the holder may acquire again without a release. Any other
  caller is refused if the release has not come a TTL after the report.
* A wait without a limit is refused if the caller holds the lock, through whichever object.

No lock can promise that its holder still has it while it works: a process may be paused for longer
than the TTL and continue without noticing. So the protected resource should refuse a token that is
lower than one it has seen, or be written in a transaction that reads lock.key.

Not here: the keys (keys.py), which waiter of a handle waits at the store (lines.py), and what
counts as the same caller (handles/callers.py).
Threading: any thread or task. One setdefault() takes an object, and one pop() frees it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self
from weakref import WeakValueDictionary

from marram.api.handles.callers import BlockCaller, Caller, has_loop, like_async_def
from marram.api.locks.keys import FLOOR, counter_of, is_sweep_due, read_floor, read_newest, sweep
from marram.api.locks.lines import Place
from marram.api.recipes.clean_ups import repeated_if_cancelled
from marram.api.recipes.coroutines import AnyHandle, AnyTransaction, backoff, countdown, done, pause
from marram.api.recipes.leases import Lease, checked_ttl
from marram.api.recipes.passing import is_passing
from marram.api.recipes.retry import run
from marram.api.recipes.stepping import Stepper, Veto
from marram.commands.lock_steps import BEGIN, FIRST, GIVE_UP, JOIN, LEAVE, TURN, entry_of
from marram.commands.steps import AGAIN, Keys, Result
from marram.errors import (
    CrossSlot,
    Error,
    InvalidArgument,
    InvalidType,
    Locked,
    LockLost,
    OutcomeUnknown,
    ServerError,
    StoreFull,
)
from marram.foundation.arguments import FOR_EVER_S, NOT_GIVEN, Duration, check_seconds
from marram.foundation.env import posix_env
from marram.foundation.env.forks import fork_count
from marram.foundation.native.stack import check_stack

_RELEASE_POLL_S: Final = 0.02


class _Entry:
    """One acquisition: a place in the lock's queue.

    caller: the thread or task that has asked for the lock.
    block: the same if a `with` block has asked, until the release; otherwise None.
    is_released: release() has been called.
    thread: the thread on which the lock was asked for.
    key: the entry's key; b"" until the store has assigned it.
    fresh_s: returns the seconds for which a step's reply still proves that the entry is alive.
    joining: the Stepper that adds the entry to the queue.
    notified: the last caller to which renew() has reported that the entry is lost.
    grace_s: returns the seconds for which the object's other callers still wait for the release.
    """

    fresh_s: Callable[[], float]
    joining: Stepper

    def __init__(self, lease: Lease, caller: Caller) -> None:
        self.caller = caller
        self.block = caller if isinstance(caller, BlockCaller) else None
        self.is_released = False
        self.thread = threading.current_thread()
        self.lease = lease
        self.owner = posix_env().random_bytes(8)
        self.key = b""
        self.token = 0
        self.is_new_name = False
        self.notified: Caller | None = None
        self.grace_s: Callable[[], float] = lambda: FOR_EVER_S


_granted: Final[WeakValueDictionary[tuple[object, ...], _Entry]] = WeakValueDictionary()
"""The entry that last got each lock in this process, by fork_count(), the store and the name."""


class _Taken(Exception):
    """The call's timeout has passed, and another caller has held the lock meanwhile."""


class _Overtaken(Exception):
    """Another caller has joined the queue first, and the store can add an entry by itself."""


def _unless_taken(db: AnyHandle, counter: bytes, time_left: Callable[[], float]) -> Veto:
    """Return a veto that raises _Taken if the timeout has passed and the lock is contended.

    Transactions that join the queue conflict with each other. Without the veto, each of many
    callers would retry many times, only to give up. Before the timeout the veto raises _Overtaken
    where it can, because a caller with slower round trips than the others would never win.
    """
    seen: set[bytes | None] = set()

    def veto(t: Keys, found: Result) -> None:
        seen.add(last := t.get(counter))
        has_another_joined = last is not None and len(seen) > 1
        is_behind = isinstance(found, list) and found and FIRST not in found
        if (is_behind or has_another_joined) and time_left() <= 0:
            raise _Taken
        if has_another_joined and db._job_steps is not None:
            raise _Overtaken

    return veto


class AsyncLock:
    """A fair lock; `async with` acquires and releases it. It is not reentrant."""

    def __init__(
        self, db: AnyHandle, name: str, ttl: Duration, timeout: Duration | None = None
    ) -> None:
        """Use lock() of a handle."""
        if not isinstance(name, str):
            raise InvalidType(f"a lock's name must be a str, not {name!r}")
        if not name:
            raise InvalidArgument("a lock's name must not be empty")
        self._db = db
        self._ttl_s = checked_ttl(ttl)
        self._timeout = timeout
        self._steps = Stepper(db, counter_of(name))
        self._holders: dict[int, _Entry] = {}  # by fork_count()
        self.name: str = name
        """The lock's name."""

    @property
    def key(self) -> bytes:
        """The holder's key, which exists for as long as the lock is held; b"" after release."""
        entry = self._entry()
        return b"" if entry is None else entry.key

    @property
    def token(self) -> int:
        """The fencing token: higher than that of every earlier holder; 0 while not held."""
        entry = self._entry()
        return 0 if entry is None else entry.token

    @like_async_def
    def acquire(
        self,
        wait: Duration | None = NOT_GIVEN,
        /,
        *,
        timeout: Duration | None = NOT_GIVEN,
        blocking: bool = True,
    ) -> Coroutine[Any, Any, bool]:
        """Wait for the lock; return True once it is held, or False after `timeout` seconds.

            async with marram.open_async("example") as db:
                lock = db.lock("nightly")
                if await lock.acquire(timeout=5):
                    try:
                        print("working alone")  # working alone
                    finally:
                        await lock.release()

        timeout: 0 or False does not wait; None, True or -1 waits without a limit, as in threading.
        The default is what lock() was given.
        wait: `timeout`, given by position. As in threading, acquire(True, timeout=5) works too.
        blocking: False does not wait, and takes no timeout.

        Raises InvalidArgument if the caller holds the lock, and would wait for itself for ever.
        """
        caller = Caller(per_job=True)
        return self._acquire_to_keep(caller, self._own_lost(), wait, timeout, blocking)

    @like_async_def
    def renew(self) -> Coroutine[Any, Any, None]:
        """Extend the lock to a full TTL from now. Raises LockLost if it is no longer held."""
        return self._renew_for(Caller(per_job=True))

    async def release(self) -> None:
        """Release the lock. Raises LockLost if it had expired, or was not held."""
        if entry := self._entry():
            # End the lease before pop(). Otherwise an interrupt between the two would leave a lease
            # that is renewed for ever.
            entry.lease.end()
            entry.block, entry.is_released = None, True
        if entry is None or self._holders.pop(fork_count(), None) is None:
            raise LockLost(f"lock {self.name!r} is not held by this object")
        await repeated_if_cancelled(partial(self._release, entry), self._db._is_async)

    async def __aenter__(self) -> Self:
        entry = await self._acquire(self._timeout, BlockCaller(per_job=True), self._own_lost())
        if entry is None:
            raise Locked(f"lock {self.name!r} has another holder; try again later, or wait longer")
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # A process that was forked inside the block has nothing to release.
        blocks = [it for it in self._holders.copy().values() if it.block and it.block.is_calling()]
        if blocks and self._entry() not in blocks:
            return
        try:
            await self.release()
        except Error:
            if kind is None:
                raise

    def __reduce__(self) -> Any:
        """Pickle as a new object for the same lock, which does not hold it."""
        return AsyncLock, (self._db, self.name, self._ttl_s, self._timeout)

    # -- private -----------------------------------------------------------------------------------

    def _entry(self) -> _Entry | None:
        return self._holders.get(fork_count())

    def _own_lost(self) -> _Entry | None:
        """Return the object's entry if it is lost, and the caller may replace it."""
        held = self._entry()
        if held is None or held.notified is None or held.block is not None:
            return None
        return held if held.caller.is_calling() or held.notified.is_calling() else None

    async def _is_stored(self, entry: _Entry) -> bool:
        # If the counter was lost, the next holder can have the same token, and so the same key.
        return await read_newest(self._db, entry.key) == entry.owner

    async def _renew_for(self, caller: Caller) -> None:
        if entry := self._entry():
            if entry.notified is None:
                if await self._is_stored(entry) and await self._renew(entry, waits=False):
                    return
                entry.lease.end()
                entry.grace_s = countdown(None if entry.block else self._ttl_s, self._db._clock)
            entry.notified = caller
        raise LockLost(f"lock {self.name!r} is not held any more")

    async def _acquire_to_keep(
        self,
        caller: Caller,
        lost: _Entry | None,
        wait: Duration | None,
        timeout: Duration | None,
        blocking: bool,
    ) -> bool:
        # Accept threading's forms acquire(True, timeout=5) and acquire(False, timeout=-1).
        if timeout is NOT_GIVEN or (wait is False and timeout == -1):
            timeout = wait
        elif wait is not NOT_GIVEN and wait is not True:
            raise InvalidArgument("acquire() got a timeout by position and by name; give only one")
        if not blocking:
            if timeout not in (NOT_GIVEN, None, -1, 0):
                raise InvalidArgument("acquire(blocking=False) takes no timeout")
            timeout = 0
        timeout = self._timeout if timeout is NOT_GIVEN else timeout
        entry = await self._acquire(timeout, caller, lost)
        if entry is not None:
            entry.lease.keep_owner(entry)
        return entry is not None

    async def _acquire(
        self, timeout: Duration | None, caller: Caller, lost: _Entry | None
    ) -> _Entry | None:
        """Return the entry that holds the lock; None at the timeout. lost: from _own_lost()."""
        check_stack(2)
        time_left = countdown(None if timeout == -1 else timeout, self._db._clock)
        if time_left() > FOR_EVER_S / 2 and await self._is_self_wait(lost):
            raise InvalidArgument(
                f"lock {self.name!r} is already held by this caller, which would wait for itself "
                "for ever: the lock is not reentrant. Release it first, also if it was lost. If "
                "another thread or task releases it, give a timeout"
            )
        entry, forks = _Entry(Lease(self._db, self._ttl_s), caller), fork_count()
        try:
            if lost:
                # The object stays its holder's meanwhile, because a release follows if this fails.
                lost.grace_s = countdown(None)
            while await self._wait_for_turn(entry, time_left):
                if lost and lost is self._entry():
                    self._holders.pop(forks, None)
                if (held := self._holders.setdefault(forks, entry)) is entry:
                    _granted[forks, self._db._place, self.name] = entry
                    return entry
                # The holder has lost the lock. Until its release, other objects may have the lock.
                await self._leave(entry, is_in_doubt=False)
                if not await self._wait_for_release(held, time_left):
                    break
        except BaseException as error:
            if self._entry() is entry:
                del self._holders[forks]
            is_refused = isinstance(error, Error) and not isinstance(error, OutcomeUnknown)
            leave = partial(self._leave, entry, not is_refused)
            await repeated_if_cancelled(leave, self._db._is_async)
            raise
        finally:
            if lost:
                lost.grace_s = countdown(self._ttl_s, self._db._clock)
        entry.lease.end()
        return None

    async def _is_self_wait(self, lost: _Entry | None) -> bool:
        """Return whether the lock's holder cannot go on while the present call waits."""
        held = self._entry()
        if held and held is not lost and (held.caller.is_calling() or self._stops_loop_of(held)):
            return True
        other = _granted.get((fork_count(), self._db._place, self.name))
        if other is None or other.is_released or other is lost:
            return False
        is_own = other.caller.is_inside() or self._stops_loop_of(other)
        return is_own and await self._is_stored(other)

    def _stops_loop_of(self, held: _Entry) -> bool:
        """Return whether a wait would block an event loop on the thread of an entry's holder."""
        return not self._db._is_async and held.thread is threading.current_thread() and has_loop()

    async def _wait_for_release(self, held: _Entry, time_left: Callable[[], float]) -> bool:
        """Wait until a lost entry has left this object; return False if the time is up before."""
        while self._entry() is held:
            if held.grace_s() <= 0:
                raise InvalidArgument(
                    f"this object of lock {self.name!r} still belongs to a holder that got "
                    "LockLost from renew() over a ttl ago. Call release() for a lost lock too, and "
                    "ignore its LockLost; or use a new object from db.lock()"
                )
            if time_left() <= 0:
                return False
            self._db._check_open()
            await pause(self._db, _RELEASE_POLL_S)
        return True

    async def _wait_for_turn(self, entry: _Entry, time_left: Callable[[], float]) -> bool:
        """Join the queue, and wait until the entry is the first; False if the time is up before."""
        root = self._steps.root
        while True:
            entry.joining = Stepper(self._db, root, _unless_taken(self._db, root, time_left))
            try:
                found = await self._take_place(entry)
            except _Taken:
                return False
            if found and FIRST not in found:
                found = await self._wait_in_line(entry, time_left)
            if found:
                return FIRST in found
            # The entry has not joined the queue, or has expired.

    async def _wait_in_line(self, entry: _Entry, time_left: Callable[[], float]) -> list[bytes]:
        """Return [FIRST]; [] if the entry has expired; or [AGAIN] if it has left at the timeout."""
        place, found, wait_s = Place(self._db, self.name, entry.token), [AGAIN], 1.0
        try:
            while found and FIRST not in found:
                if wait_s <= 0 and await self._give_up(entry):
                    break
                wait_s = min(time_left(), self._ttl_s / 3)
                found = await self._turn(entry, await place.wait(wait_s), time_left)
        finally:
            place.leave()
        return found

    async def _take_place(self, entry: _Entry) -> list[bytes]:
        """Join the queue, and keep the entry alive; return the reply of the step join()."""
        # Try twice, because a single pause of this process or of the disk may outlast the TTL.
        for _ in range(2):
            entry.lease.end()
            entry.key = b""
            entry.fresh_s = countdown(self._ttl_s / 3)
            try:
                found = await self._join(entry)
            except _Overtaken:
                if not (found := await self._join_in_store(entry)):
                    return []
            entry.token = int(found[0])
            entry.key = entry_of(self._steps.root, entry.token)
            entry.lease.keep(entry.key)
            if FIRST not in found or entry.fresh_s() > 0 or await self._renew(entry):
                return found
        raise LockLost(f"lock {self.name!r} expired while it was being acquired; use a longer ttl")

    async def _turn(
        self, entry: _Entry, wait_s: float, time_left: Callable[[], float]
    ) -> list[bytes]:
        """Run the step turn(). While the server is away, keep trying for as long as a TTL lasts.

        The entry before this one may have expired during its holder's exclusive transaction, which
        can still commit. The store runs no step meanwhile, and _renew() waits for its end.
        """
        ttl_left, pause_s = countdown(wait_s + self._ttl_s), backoff(0.05, 1.0)
        while True:
            try:
                fallbacks = self._steps.fallbacks
                found = await self._steps.run(TURN, (entry.owner, entry.token), wait_s, [AGAIN])
                is_sure = self._steps.fallbacks == fallbacks and entry.fresh_s() > 0
                if FIRST not in found or is_sure:
                    return found
                if not await self._renew(entry):
                    return []
                if self._db._job_steps is None:
                    return found
                # On PostgreSQL, the holder's renewal may have been in flight while its entry looked
                # expired. The write above has waited for that renewal, so look again.
                return await self._steps.run(TURN, (entry.owner, entry.token), 0, [AGAIN])
            except Error as error:
                left_s, wait_s = min(time_left(), ttl_left()), 0
                if left_s <= 0 or not is_passing(error):
                    raise
                await pause(self._db, min(left_s, pause_s()))

    async def _renew(self, entry: _Entry, *, waits: bool = True) -> bool:
        """Extend an entry's TTL; return False if the entry has expired.

        A slow reply does not prove that the entry is still alive, so the renewal is then repeated.
        """
        for within_s in (self._ttl_s / 3, self._ttl_s):
            time_left = countdown(within_s)
            if not await entry.lease.renew(entry.key, waits=waits):
                return False
            if time_left() > 0:
                return True
        raise LockLost(f"lock {self.name!r} expires before the store answers; use a longer ttl")

    async def _give_up(self, entry: _Entry) -> bool:
        """Leave the queue, unless the entry's turn has just come; return whether it has left."""
        # If the step fails, the entry expires by its TTL.
        with suppress(Error):
            return FIRST not in await self._steps.run(GIVE_UP, (entry.owner, entry.token))
        return True

    async def _join(self, entry: _Entry) -> list[bytes]:
        """Append the entry. If the store is full, delete unused counters and try again."""
        try:
            return await self._append(entry)
        except StoreFull:
            with suppress(Error):
                await sweep(self._db, kept_names=0)
            return await self._append(entry)

    async def _join_in_store(self, entry: _Entry) -> list[bytes]:
        """Let the store append the entry. Return [token], or [] if the lock has no counter."""
        steps, ttl_ms = self._db._job_steps, check_seconds(self._ttl_s, "ttl")
        assert steps is not None
        return await steps.join_lock(self._steps.root, entry.owner, ttl_ms, self._db._wall_ms())

    async def _append(self, entry: _Entry) -> list[bytes]:
        """Return the reply of the step join(), or for a name without a counter that of begin()."""
        db, args = self._db, (entry.owner, check_seconds(self._ttl_s, "ttl"))
        if found := await entry.joining.run(JOIN, args):
            return found
        entry.is_new_name = True
        if db._shard_of(FLOOR) == db._shard_of(self._steps.root):
            try:
                return await entry.joining.run(BEGIN, (*args, FLOOR))
            except (CrossSlot, ServerError) as error:
                if isinstance(error, ServerError) and error.code != "NOPERM":
                    raise
        return list(await run(db, partial(self._begin_apart, args), 2**62))

    async def _begin_apart(
        self, args: tuple[bytes, int], transaction: AnyTransaction
    ) -> list[bytes]:
        """The step begin(), if the floor is on another shard or this user may not read it."""
        # Read the counter before the floor, the lower bound of new tokens. A sweep raises the floor
        # before it deletes a counter. So if the counter is missing, the floor that is read next is
        # at least its last token.
        await done(transaction.get(self._steps.root))
        floor = {FLOOR: b"%d" % await read_floor(self._db)}
        return await self._steps.run_on(transaction, BEGIN, (*args, FLOOR), floor)

    async def _leave(self, entry: _Entry, is_in_doubt: bool) -> None:
        """Remove an entry from the queue after an error.

        is_in_doubt: the store may have the entry although its key was never received.
        """
        entry.lease.end()
        # If the removal fails, the entry expires by its TTL.
        with suppress(Error):
            if entry.key:
                await self._release(entry)
            elif is_in_doubt:
                # The search only reads, so it could overtake the commit that adds the entry.
                await done(self._db._settle(self._steps.root))
                await self._steps.run_pages(LEAVE, entry.owner)

    async def _release(self, entry: _Entry) -> None:
        """Delete an entry whose lease has ended. Raises LockLost if it has expired."""
        try:
            if not await done(self._db.compare_and_set(entry.key, entry.owner, None)):
                raise LockLost(f"lock {self.name!r} was lost before its release")
        except OutcomeUnknown:
            # Try again, or a short failover would block the waiters for a whole TTL. Retry twice,
            # because a leader that is cut off can raise OutcomeUnknown for two attempts in a row:
            # the one during which it steps down, and the next one.
            with suppress(Error):
                for _ in range(2):
                    with suppress(OutcomeUnknown):
                        if await done(self._db.compare_and_set(entry.key, entry.owner, None)):
                            return
            raise
        if entry.is_new_name and is_sweep_due():
            with suppress(Error):  # the lock is released, and a later sweep does the rest
                await sweep(self._db)
