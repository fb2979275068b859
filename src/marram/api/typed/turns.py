"""After a conflict on a key, the tasks of a handle retry one at a time.

Otherwise they would all read the same value again, and n tasks would need n * n / 2 attempts.
New calls wait behind them. The loop runs its tasks in the same order each time, so a task that
changes the key again and again would otherwise win every round.

Not here: atomicity, which compare_and_set() alone provides (aio_methods.py).
Threading: each object by one thread or task.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Self
from weakref import WeakValueDictionary

from marram.errors import ConnectionLost, Locked, NotLeader, OutcomeUnknown

if TYPE_CHECKING:
    import asyncio

_turns: Final[WeakValueDictionary[object, asyncio.Lock]] = WeakValueDictionary()


class Turn:
    """A `with` block around the attempts of one call."""

    _held: asyncio.Lock | None = None

    def __enter__(self) -> Self:
        return self

    def take(self, db: object, key: bytes) -> None:
        """Do nothing: a process has too few threads for their retries to need turns."""

    join = take

    async def async_join(self, db: object, key: bytes) -> None:
        """Before the first attempt: take a turn if other calls do."""
        if _turns:
            import asyncio

            if (asyncio.get_running_loop(), id(db), key) in _turns:
                await self.async_take(db, key)

    async def async_take(self, db: object, key: bytes) -> None:
        """Wait for the calls that have asked for their turn earlier; idempotent."""
        import asyncio

        if self._held is None:
            self._name = asyncio.get_running_loop(), id(db), key
            lock = _turns.setdefault(self._name, asyncio.Lock())
            await lock.acquire()
            if _turns.get(self._name) is lock:
                self._held = lock
            else:
                lock.release()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._held is not None:
            if isinstance(error, ConnectionLost | Locked | NotLeader | OutcomeUnknown):
                # Let all waiters go on at once, or each would wait for its own timeout in turn.
                del _turns[self._name]
            self._held.release()
