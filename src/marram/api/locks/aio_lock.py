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
* A call refers to the entry that its thread or task has asked for, also through a helper such as
  asyncio.wait_for() (askers.py). So a holder that has lost the lock cannot pass for the next one.
* Any other caller refers to the oldest entry, so a lock may be handed to another thread or task. If
  that entry is lost and the object has a second one, the caller may be either holder. So it is
  treated as the one that has lost it, and the lock stays held until both have released it. That is
  not so if renew() had reported the loss before the second acquire() began.
* A holder need not release a lock after renew() has reported its loss. So once such a report may
  have gone to the second holder, an entry that has no asker left is not renewed any more.

No lock can promise that its holder still has it while it works: a process may be paused for longer
than the TTL and continue without noticing. So the protected resource should refuse a token that is
lower than one it has seen, or be written in a transaction that reads lock.key.

Not here: the layout of the keys, and how long they stay (keys.py).
Threading: any thread or task. Each changes only its own item of an object's dicts, except to
release an entry, which one pop() decides.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Self
from weakref import ref

from marram.api.locks.askers import TASKS, THREADS, Asker, like_async_def
from marram.api.locks.keys import FLOOR, counter_of, is_sweep_due, read_floor, read_newest, sweep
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
from marram.foundation.arguments import NOT_GIVEN, Duration, check_seconds
from marram.foundation.env import posix_env
from marram.foundation.env.forks import fork_count
from marram.foundation.native.stack import check_stack


class _Entry:
    """One acquisition: a place in the lock's queue.

    asker: a weak reference to the thread or task that has asked for the lock.
    key: the entry's key; b"" until the store has assigned it.
    fresh_s: returns the seconds for which a step's reply still proves that the entry is alive.
    joining: the Stepper that adds the entry to the queue.
    is_lost: renew() has reported that the entry has expired, or it was left to expire.
    is_replaced: acquire() was called after that report, so only the entry's own asker still
    refers to the entry.
    is_disputed: a release() may have been meant for this entry, but has ended an earlier one.
    """

    __slots__ = (
        "asker",
        "fresh_s",
        "is_disputed",
        "is_lost",
        "is_new_name",
        "is_replaced",
        "joining",
        "key",
        "lease",
        "owner",
        "token",
    )

    fresh_s: Callable[[], float]
    joining: Stepper

    def __init__(self, lease: Lease, asker: Asker) -> None:
        self.asker = ref(asker)
        self.lease = lease
        self.owner = posix_env().random_bytes(8)
        self.key = b""
        self.token = 0
        self.is_new_name = self.is_lost = self.is_replaced = self.is_disputed = False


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
        self._askers = TASKS if db._is_async else THREADS
        self._ttl_s = checked_ttl(ttl)
        self._timeout = timeout
        self._steps = Stepper(db, counter_of(name))
        self._held_in: dict[int, dict[object, _Entry]] = {}  # by fork_count()
        # This set has (fork_count(), caller) for each open `with` block.
        self._entered: set[tuple[int, object]] = set()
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

        Raises InvalidArgument if this thread or task already holds the lock through this object.
        """
        # This method is not `async`, so that it runs in the caller's task even if the caller wraps
        # it in asyncio.wait_for().
        return self._acquire_to_keep(self._askers.note(), wait, timeout, blocking)

    async def renew(self) -> None:
        """Extend the lock to a full TTL from now. Raises LockLost if it is no longer held."""
        entry = self._entry()
        if entry is not None and not entry.is_lost:
            # If the counter was lost, the next holder can have the same token, and so the same key.
            is_ours = await read_newest(self._db, entry.key) == entry.owner
            entry.is_lost = not (is_ours and await self._renew(entry, waits=False))
            if entry.is_lost and self._own_holder() is None:
                self._abandon_orphans()
        if entry is None or entry.is_lost:
            raise LockLost(f"lock {self.name!r} is not held any more")

    async def release(self) -> None:
        """Release the lock. Raises LockLost if it had expired, or was not held."""
        await self._release_for(self._holder())

    async def __aenter__(self) -> Self:
        if await self._acquire(self._timeout, self._askers.note()) is None:
            raise Locked(f"lock {self.name!r} has another holder; try again later, or wait longer")
        self._entered.add((fork_count(), self._askers.caller()))
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        forks, caller = fork_count(), self._askers.caller()
        if (forks, caller) not in self._entered:
            inherited = [each for count, each in self._entered.copy() if count != forks]
            if caller in inherited or (inherited and not self._held):
                return  # this process was forked inside the block
            # The block was entered by another thread or task than the one that ends it.
            caller = self._holder()
        elif caller in self._held:
            # A thread of a pool may be ending a block that it has entered for another request.
            caller = self._holder()
        self._entered.discard((forks, caller))
        try:
            await self._release_for(caller)
        except Error:
            if kind is None:
                raise

    def __reduce__(self) -> Any:
        """Pickle as a new object for the same lock, which does not hold it."""
        return AsyncLock, (self._db, self.name, self._ttl_s, self._timeout)

    # -- private -----------------------------------------------------------------------------------

    @property
    def _held(self) -> dict[object, _Entry]:
        """This process's entries, by thread or task, as Askers.caller() names them.

        There are several only if a holder's entry has expired, and it has not released it yet.
        """
        return self._held_in.setdefault(fork_count(), {})

    def _own_holder(self) -> object:
        """Return the thread or task that has acquired the lock for the caller; None if unknown."""
        held, asker = self._held.copy(), self._askers.current()
        # A task makes all its calls for one caller, so it identifies the holder. A thread of a pool
        # serves many callers.
        if self._db._is_async and (task := self._askers.caller()) in held:
            return task
        found = [holder for holder, each in held.items() if asker and each.asker() is asker]
        return found[0] if len(found) == 1 else None

    def _holder(self) -> object:
        """Return the caller's own holder, and else the oldest."""
        return self._own_holder() or next(iter(self._current()), None)

    def _current(self) -> dict[object, _Entry]:
        """Return the entries that a caller without one of its own may refer to."""
        return {holder: each for holder, each in self._held.copy().items() if not each.is_replaced}

    def _entry(self) -> _Entry | None:
        """Return the entry that the caller may use."""
        entry = self._held.get(self._holder())
        return None if entry and entry.is_disputed and self._own_holder() is None else entry

    def _replace_lost(self, caller: object, asker: Asker) -> None:
        """After LockLost from renew(), the lock may be acquired again without a release()."""
        for holder, entry in self._held.copy().items():
            if entry.is_lost and (fork_count(), holder) not in self._entered:
                entry.is_replaced = True
                if holder == caller or entry.asker() is asker:
                    self._held.pop(holder, None)

    def _abandon_orphans(self) -> None:
        """Let the entries expire that have neither an asker nor a block that will release them."""
        for holder, entry in self._current().items():
            if entry.asker() is None and (fork_count(), holder) not in self._entered:
                entry.is_lost = True
                entry.lease.end()

    async def _acquire_to_keep(
        self, asker: Asker, wait: Duration | None, timeout: Duration | None, blocking: bool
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
        entry = await self._acquire(self._timeout if timeout is NOT_GIVEN else timeout, asker)
        if entry is not None:
            entry.lease.outlive_owner()
        return entry is not None

    async def _acquire(self, timeout: Duration | None, asker: Asker) -> _Entry | None:
        """Return the entry that holds the lock; None at the timeout."""
        check_stack(2)
        caller = self._askers.caller()
        self._replace_lost(caller, asker)
        if caller in self._held:
            raise InvalidArgument(f"lock {self.name!r} is already held by this object")
        time_left = countdown(None if timeout == -1 else timeout, self._db._clock)
        entry = _Entry(Lease(self._db, self._ttl_s), asker)
        try:
            if await self._wait_for_turn(entry, time_left):
                self._held[caller] = entry
                return entry
        except BaseException as error:
            self._held.pop(caller, None)
            is_refused = isinstance(error, Error) and not isinstance(error, OutcomeUnknown)
            leave = partial(self._leave, entry, not is_refused)
            await repeated_if_cancelled(leave, self._db._is_async)
            raise
        entry.lease.end()
        return None

    async def _wait_for_turn(self, entry: _Entry, time_left: Callable[[], float]) -> bool:
        """Join the queue, and wait until the entry is the first; False if the time is up before."""
        found: list[bytes] = []
        wait_s, root = 1.0, self._steps.root
        while FIRST not in found:
            if not found:
                # The entry has not joined the queue yet, or has expired.
                entry.joining = Stepper(self._db, root, _unless_taken(self._db, root, time_left))
                try:
                    found = await self._take_place(entry)
                except _Taken:
                    return False
            elif wait_s <= 0 and await self._give_up(entry):
                return False
            else:
                wait_s = min(time_left(), self._ttl_s / 3)
                found = await self._turn(entry, wait_s, time_left)
        return True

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
                if FIRST in found and not (is_sure or await self._renew(entry)):
                    return []
                return found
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

    async def _release_for(self, holder: object) -> None:
        """Release the entry of a thread or task, which need not be the caller."""
        held, is_own = self._held, holder == self._own_holder()
        if (entry := held.get(holder)) is not None:
            # End the lease before pop(). Otherwise an interrupt between the two would leave a lease
            # that is renewed for ever.
            entry.lease.end()
        if entry is None or held.pop(holder, None) is None:
            raise LockLost(f"lock {self.name!r} is not held by this object")
        for later in () if is_own else self._current().values():
            later.is_disputed = True
            # Forget the holder's `with` block, so that the end of that block releases `later`.
            self._entered.discard((fork_count(), holder))
        if entry.is_lost and not is_own:
            self._abandon_orphans()
        await repeated_if_cancelled(partial(self._release, entry), self._db._is_async)
        if entry.is_disputed and not is_own:
            raise LockLost(f"lock {self.name!r} was lost by one of this object's holders")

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
