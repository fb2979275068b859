"""The source of events for db.watch() on a store in this process.

A source reads the store's change feed, and sleeps until the next commit notifies it. An embedded
store has no background task that deletes expired keys. So while any key has a deadline, the source
also wakes ten times a second and deletes the keys that are due, which produces their events.

Its time is up only once it has read all that was committed by then (rule caught-up-is-asked).

A source that is closed or dropped unregisters its listener, and ends its feed's hold on the log.

After the store was handed over to another process, more() returns the events that it had read
already, and then raises Moved. `position` says where to continue at the new owner.

Not here: iteration (handles/watch.py), and the source for asyncio (aio_watch.py).
Threading: more() by one thread at a time; close() from any thread.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Generic, TypeVar

from marram.api.handles.watch import Closable, OnQuiet, ignore_quiet
from marram.errors import Error, LogGone, Moved, OutcomeUnknown, StoreFull
from marram.foundation.coding.event import Event, FeedPosition, Scope
from marram.foundation.env.forks import freed_lock, notice_fork
from marram.foundation.env.skipping import sleep_limit_s
from marram.foundation.knobs import knob
from marram.storage.store.commit.wait_queue import CommitListener, ThreadListener
from marram.storage.store.read.feed import Feed
from marram.storage.store.store import Store

AT_ONCE: Final = knob("embedded.watch.at_once", 1000)
"""The most events that are read from the feed at once."""
# The most expired keys that are deleted in one batch.
_DUE_KEYS: Final = knob("embedded.watch.due_keys", 1000)
_NEVER_NS: Final = -(10**18)
_EXPIRY_CHECK_S: Final = 0.1  # between two checks for expired keys


B = TypeVar("B", bound=CommitListener)


class LocalFeed(Closable, Generic[B]):
    """A store's change feed, and the listener that commits notify. Base of both sources."""

    __slots__ = (
        "_checked_ns",
        "_feed",
        "_is_open",
        "_listener",
        "_reading",
        "_ready",
        "_ready_after",
        "_resumes",
        "_store",
    )

    def __init__(
        self, store: Store, scope: Scope, after: FeedPosition | None, listener: B, *, copies: bool
    ) -> None:
        """copies: start with a copy of all keys if `after` is None or no longer in the log."""
        if store.has_moved:
            raise Moved
        # Check for a fork now: the feed takes the history's lock before the store's own check.
        notice_fork()
        self._store = store
        self._is_open = True
        self._checked_ns = _NEVER_NS
        self._feed = Feed(store, scope._replace(marks=True), after, may_copy=copies, holds=True)
        self._reading = freed_lock()  # held while the feed is used
        self._resumes = after is not None
        self._ready: list[Event] = []  # read, but not handed out yet
        self._ready_after = ""  # the position before them
        self._listener = listener
        store.group_commit.wait_queue.listeners[listener] = None
        if scope.is_programs:
            store.expiry.watches.add(listener)

    @property
    def position(self) -> str:
        """Where a watch continues after the events returned so far; "" during an initial copy."""
        return self._ready_after if self._ready else self._feed.marked_position

    def check(self) -> None:
        """Check the position to resume after. If its log is gone, raise LogGone or start a copy."""
        if self._resumes:
            self._resumes = False
            try:
                self._store.env.uninterrupted(lambda: self._read(1))
            except LogGone:
                self.close()
                raise
            except Error:
                pass  # the first call of more() raises the error again

    def close(self) -> None:
        """Stop listening, wake the consumer, and release the feed."""
        self._is_open = False
        self._store.group_commit.wait_queue.listeners.pop(self._listener, None)
        self._store.expiry.watches.discard(self._listener)
        self._listener.notify()
        self._release_if_closed()

    def _read(self, limit: int) -> None:
        """Read the next events into `_ready`."""
        try:
            with self._reading:
                if self._is_open:
                    self._ready_after = self._feed.marked_position
                    self._ready = self._feed.read(limit)
        finally:
            self._release_if_closed()

    def _release_if_closed(self) -> None:
        """Release the feed after close(). If a consumer is using it, leave that to the consumer."""
        if not self._is_open and self._reading.acquire(blocking=False):
            try:
                self._feed.close()
            finally:
                self._reading.release()

    def _commit_copy(self) -> None:
        """Wait until the snapshot of an initial copy is committed."""
        with suppress(OutcomeUnknown):  # the next read raises StoreFailed
            self._store.wait(self._feed.awaited)

    @property
    def _has_deadlines(self) -> bool:
        try:
            return any(space.may_expire for space in self._store.engine.spaces)
        except Moved:
            # The feed's next read raises Moved, and releases what the feed holds.
            return False

    def _is_time_to_expire(self) -> bool:
        """Return whether it is time to check for expired keys again."""
        now_ns = self._store.env.monotonic_ns()
        if now_ns - self._checked_ns < _EXPIRY_CHECK_S * 1e9 or not self._has_deadlines:
            return False
        self._checked_ns = now_ns
        return True

    def _expire(self) -> None:
        """Delete the keys that are due, and wait until that is committed."""
        store = self._store
        # On a full store, the expired keys are deleted and reported later.
        with suppress(StoreFull):
            count = store.expire_due(_DUE_KEYS)
            if count:
                store.wait(store.last)
            if count >= _DUE_KEYS or store.expiry.is_searching:
                # More keys may have expired, so check again at once.
                self._checked_ns = _NEVER_NS

    def _sleep_limit_s(self, left_s: float | None) -> float | None:
        """Return how long to sleep, of the time that is left. An expiry notifies no listener."""
        if left_s is not None:
            left_s = sleep_limit_s(self._store.env, left_s)
        if not self._has_deadlines:
            return left_s
        if self._checked_ns == _NEVER_NS:
            return 0
        return _EXPIRY_CHECK_S if left_s is None else min(left_s, _EXPIRY_CHECK_S)

    def __del__(self) -> None:
        listener = getattr(self, "_listener", None)
        if listener is not None:
            self._store.group_commit.wait_queue.listeners.pop(listener, None)
            self._store.expiry.watches.discard(listener)


class LocalSource(LocalFeed[ThreadListener]):
    """The source for a thread.

    Events that were read when a signal handler raised are kept for later.
    """

    __slots__ = ()

    def _read_next(self) -> None:
        if self._is_time_to_expire():
            self._expire()
        if self._feed.awaited:
            self._commit_copy()
        self._read(AT_ONCE)

    def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        """See Source in handles/watch.py."""
        store, env = self._store, self._store.env
        until_ns = None if wait_s is None else env.monotonic_ns() + int(wait_s * 1e9)
        # At the timeout, `due` is set to the committed position. The feed is still read up to
        # there.
        due = None
        while self._is_open:
            self._listener.clear()
            left_s = None if until_ns is None else max(0, until_ns - env.monotonic_ns()) / 1e9
            if left_s == 0 and due is None:
                due = store.committed
            if not self._ready:
                env.uninterrupted(self._read_next)
            # Take the events without a call, in which a signal handler could raise and lose them
            # (rule events-move-without-calls).
            events, self._ready = self._ready, []
            if events:
                return events
            on_quiet()
            # Check _is_open again: clear() may have discarded the notification from close().
            if not self._is_open or (due is not None and self._feed.has_read(due)):
                break
            if self._feed.has_read(store.committed):
                self._listener.listen(self._sleep_limit_s(left_s))
        return []
