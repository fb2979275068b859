"""db.lock(): one holder at a time, among all programs that use the same keys.

Owns who is next. Whoever wants a lock puts a key into its queue; the first of the queue holds it,
and each waits for the one before it alone.

    marram-locks/{name}            the greatest token so far; stays for ever
    marram-locks/{name}/TOKEN      a place in the queue, with a ttl: whose it is

L1  a place is renewed while its owner lives. One whose process died is free when its ttl is over.
L2  a token is greater than every earlier one of its lock: by one, or as the clock says if that is
    more. So tokens grow too if the first key was lost, to clear() or with a server.
L3  whoever gives up, or is cancelled, takes its place away; not that of another one, who got the
    token for which it had tried in vain.

What no lock can promise: that its holder still has it while it works. A process may stop for longer
than the ttl, and go on without knowing. So whatever the lock guards should refuse a token that is
smaller than one it has seen; or be written in a transaction that reads lock.key.

Threading: one thread, or task, at a time for each object.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Self
from urllib.parse import quote

from marram.api.recipes.leases import Lease
from marram.api.recipes.running import run
from marram.api.recipes.steps import at_one_moment, changed, done, rows
from marram.errors import Error, InvalidArgument, InvalidType, LockLost
from marram.foundation.env import posix_env

LOCKS: Final = "marram-locks/"
"""What the keys of all locks begin with."""

_FOR_EVER: Final = 2**62


class AsyncLock:
    """A lock; `async with` takes it and gives it back. It cannot be taken twice."""

    def __init__(self, db: Any, name: str, ttl: float) -> None:
        """Use lock() of a handle."""
        if not isinstance(name, str):
            raise InvalidType(f"a lock's name is a str, not {name!r}")
        if not name:
            raise InvalidArgument("a lock has a name")
        self._db = db
        self._lease = Lease(db, ttl)
        # The braces keep its keys together where several groups share the keys.
        self._queue = f"{LOCKS}{{{quote(name, safe='')}}}".encode()
        self._owner = posix_env().random_bytes(8)
        self.key: bytes = b""
        """Its place in the queue: there as long as it is held; b"" while it is not."""
        self.name: str = name
        """What it is called."""
        self.token: int = 0
        """Greater than that of every holder before (L2); 0 while it is not held."""

    async def acquire(self, timeout_s: float | None = None) -> bool:
        """Take it; False if it was not free in time. timeout_s: None to wait for ever."""
        if self.key:
            raise InvalidArgument(f"lock {self.name!r} is taken by this very object")
        now_ns = posix_env().monotonic_ns
        until_ns = now_ns() + int(_FOR_EVER if timeout_s is None else timeout_s * 1e9)
        places: list[bytes] = []
        at: Any = None
        token = 0
        try:
            while not places or self.key != places[0]:
                if self.key not in places:  # not yet, or not any more: it begins at the end
                    await self._lease.end()
                    token = await run(self._db, self._enter, _FOR_EVER)
                    self._lease.keep(self.key)
                else:
                    left_s = (until_ns - now_ns()) / 1e9
                    if left_s <= 0:
                        return False
                    before = places[places.index(self.key) - 1]
                    await changed(self._db, before, at, min(left_s, self._lease.ttl / 3))
                places, at = await self._places()
            self.token = token
        finally:
            if not self.token:
                with suppress(Error):
                    await self.release()  # L3
        return True

    async def renew(self) -> None:
        """Make sure that it is held yet, for a whole ttl from now on. Raises LockLost."""
        if not self.key or not await self._lease.renew(self.key):
            raise LockLost(f"lock {self.name!r} is not held any more")

    async def release(self) -> None:
        """Give it back. Raises LockLost: it was not held to the end."""
        key, self.key, self.token = self.key, b"", 0
        try:  # first the key: whoever is cancelled while the lease ends has given the lock back
            was_held = key and await done(self._db.compare_and_set(key, self._owner, None))
        finally:
            await self._lease.end()
        if not was_held:
            raise LockLost(f"lock {self.name!r} was not held to the end")

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._lease.enter()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._lease.is_parents:
            return
        try:
            await self.release()
        except Error:
            if kind is None:
                raise

    def __reduce__(self) -> Any:
        """Where it arrives it is another one of the same name, and not taken."""
        return AsyncLock, (self._db, self.name, self._lease.ttl)

    async def _enter(self, transaction: Any) -> int:
        """Take the last place of the queue; its token (L2)."""
        last = int(await done(transaction.get(self._queue)) or 0)
        token = max(last + 1, posix_env().wall_ms())
        self.key = b"%s/%020d" % (self._queue, token)
        transaction.put(self._queue, b"%d" % token)
        transaction.put(self.key, self._owner, self._lease.ttl)
        return token

    async def _places(self) -> tuple[list[bytes], Any]:
        """The queue, and a position at which it was so."""

        async def look(snapshot: Any) -> tuple[list[bytes], Any]:
            found = await rows(snapshot.scan(prefix=self._queue + b"/"))
            return [key for key, _ in found], snapshot.position

        return await at_one_moment(self._db, look)
