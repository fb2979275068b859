"""Lock: a fair lock, for threads. It runs the coroutines of aio_lock.py without an event loop.

Not here: how the lock works (aio_lock.py).
Threading: any thread.
"""

from __future__ import annotations

from typing import Self

from marram.api.handles.operations import Operations
from marram.api.locks.aio_lock import AsyncLock
from marram.api.recipes.coroutines import finished
from marram.foundation.arguments import NOT_GIVEN, Duration


class Lock:
    """A fair lock; `with` acquires and releases it. It is not reentrant."""

    __slots__ = ("__weakref__", "_waited")

    def __init__(self, db: Operations, name: str, ttl: Duration, timeout: Duration | None) -> None:
        """Use lock() of a handle."""
        self._waited = AsyncLock(db, name, ttl, timeout)

    @property
    def key(self) -> bytes:
        """The holder's key, which exists for as long as the lock is held; b"" after release."""
        return self._waited.key

    @property
    def name(self) -> str:
        """The lock's name."""
        return self._waited.name

    @property
    def token(self) -> int:
        """The fencing token: higher than that of every earlier holder; 0 while not held."""
        return self._waited.token

    def acquire(
        self,
        wait: Duration | None = NOT_GIVEN,
        /,
        *,
        timeout: Duration | None = NOT_GIVEN,
        blocking: bool = True,
    ) -> bool:
        """Wait for the lock; return True once it is held, or False after `timeout` seconds.

            with marram.open("example") as db:
                lock = db.lock("nightly")
                if lock.acquire(timeout=5):
                    try:
                        print("working alone")  # working alone
                    finally:
                        lock.release()

        timeout: 0 or False does not wait; None, True or -1 waits without a limit, as in threading.
        The default is what lock() was given.
        wait: `timeout`, given by position. As in threading, acquire(True, timeout=5) works too.
        blocking: False does not wait, and takes no timeout.

        Raises InvalidArgument if the caller holds the lock, and would wait for itself for ever.
        """
        return finished(self._waited.acquire(wait, timeout=timeout, blocking=blocking))

    def renew(self) -> None:
        """Extend the lock to a full TTL from now. Raises LockLost if it is no longer held."""
        finished(self._waited.renew())

    def release(self) -> None:
        """Release the lock. Raises LockLost if it had expired, or was not held."""
        finished(self._waited.release())

    def __enter__(self) -> Self:
        finished(self._waited.__aenter__())
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        finished(self._waited.__aexit__(kind, *_))
