"""db.lock(): a fair lock, shared by all programs that use the same store.

To acquire the lock, a client appends a key to the lock's queue. The client with the first key holds
the lock. Each of the others watches only the key before its own, so a release wakes one waiter.

* An entry is renewed while its owner lives. If the process dies, the entry expires with its TTL.
* Tokens only grow. The next one is the last one plus one, or the time in milliseconds if that is
  higher. So they keep growing if the key with the highest token is lost, to clear() or with a
  server.
* A waiter that times out or is cancelled deletes its entry, but only if the entry has its id:
  after a conflict, another client may have got the same token.

No lock can promise that its holder still has it while it works: a process may be paused for longer
than the TTL and continue without noticing. So the protected resource should refuse a token that is
lower than one it has seen, or be written in a transaction that reads lock.key.

Not here: the layout of the keys, and how long they stay (lock_keys.py).
Threading: one thread or task at a time for each object.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Self

from marram.api.recipes.leases import Lease
from marram.api.recipes.lock_keys import counter_of, is_sweep_due, read_floor, sweep
from marram.api.recipes.retry import run
from marram.api.recipes.steps import (
    AnyHandle,
    AnySnapshot,
    AnyTransaction,
    changed,
    countdown,
    done,
    rows,
    with_snapshot,
)
from marram.errors import Error, InvalidArgument, InvalidType, Locked, LockLost, StoreFull
from marram.foundation.arguments import NOT_GIVEN, Duration, renamed
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env

_FOR_EVER: Final = 2**62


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
        self._lease = Lease(db, ttl)
        self._timeout = timeout
        self._queue = counter_of(name)
        self._is_new_name = False  # the last _enqueue() found no counter
        self._owner = posix_env().random_bytes(8)
        self.key: bytes = b""
        """The holder's key, which exists for as long as the lock is held; b"" after release."""
        self.name: str = name
        """The lock's name."""
        self.token: int = 0
        """The fencing token: higher than that of every earlier holder; 0 while not held."""

    async def acquire(
        self, timeout_s: Duration | None = NOT_GIVEN, *, timeout: Duration | None = NOT_GIVEN
    ) -> bool:
        """Wait for the lock; return True once it is held, or False after `timeout` seconds.

        timeout: 0 does not wait, and None waits without a limit. The default is what lock() was
        given. timeout_s: its former name.

        Raises InvalidArgument if this object already has the lock.
        """
        if self.key:
            raise InvalidArgument(f"lock {self.name!r} is already held by this object")
        timeout = renamed("timeout", timeout, NOT_GIVEN, timeout_s)
        time_left = countdown(self._timeout if timeout is NOT_GIVEN else timeout)
        queue: list[bytes] = []
        at: Position | None = None
        token = 0
        try:
            while not queue or self.key != queue[0]:
                if self.key not in queue:  # not queued yet, or expired: join at the end
                    self._lease.end()
                    token = await self._join()
                    self._lease.keep(self.key)
                else:
                    left_s = time_left()
                    if left_s <= 0:
                        return False
                    before = queue[queue.index(self.key) - 1]
                    await changed(self._db, before, at, min(left_s, self._lease.ttl / 3))
                queue, at = await self._read_queue()
            self.token = token
        finally:
            if not self.token:
                with suppress(Error):
                    await self.release()  # timed out or cancelled: leave the queue
        return True

    async def renew(self) -> None:
        """Extend the lock to a full TTL from now. Raises LockLost if it is no longer held."""
        if not self.key or not await self._lease.renew(self.key):
            raise LockLost(f"lock {self.name!r} is not held any more")

    async def release(self) -> None:
        """Release the lock. Raises LockLost if it had expired, or was not held."""
        key, self.key, self.token = self.key, b"", 0
        try:
            was_held = key != b"" and await done(self._db.compare_and_set(key, self._owner, None))
        finally:
            self._lease.end()
        if not was_held:
            raise LockLost(f"lock {self.name!r} was lost before its release")
        if self._is_new_name and is_sweep_due():
            with suppress(Error):  # the lock is released, and a later sweep does the rest
                await sweep(self._db)

    async def __aenter__(self) -> Self:
        if not await self.acquire():
            raise Locked(f"lock {self.name!r} has another holder; try again later, or wait longer")
        self._lease.enter()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._lease.is_inherited:
            return
        try:
            await self.release()
        except Error:
            if kind is None:
                raise

    def __reduce__(self) -> Any:
        """Pickle as a new object for the same lock, which does not hold it."""
        return AsyncLock, (self._db, self.name, self._lease.ttl, self._timeout)

    async def _join(self) -> int:
        """Commit _enqueue(). On a full store, first delete the counters that may have filled it."""
        try:
            return int(await run(self._db, self._enqueue, _FOR_EVER))
        except StoreFull:
            with suppress(Error):
                await sweep(self._db, kept_names=0)
            return int(await run(self._db, self._enqueue, _FOR_EVER))

    async def _enqueue(self, transaction: AnyTransaction) -> int:
        """Append an entry to the queue, and return its token."""
        counter = await done(transaction.get(self._queue))
        self._is_new_name = not counter
        last = int(counter) if counter else await read_floor(self._db, transaction)
        token = max(last + 1, posix_env().wall_ms())
        self.key = b"%s/%020d" % (self._queue, token)
        transaction.put(self._queue, b"%d" % token)
        transaction.put(self.key, self._owner, self._lease.ttl)
        return token

    async def _read_queue(self) -> tuple[list[bytes], Position]:
        """Return the keys in the queue, and the position of the snapshot they were read from."""

        async def look(snapshot: AnySnapshot) -> tuple[list[bytes], Position]:
            found = await rows(snapshot.scan(prefix=self._queue + b"/"))
            return [key for key, _ in found], snapshot.position

        return await with_snapshot(self._db, look)
