"""db.watch(): changes as they are committed.

Owns iterating, its time limit and its end, also for a server's store; and how one in this process
is waited for. aio_watch.py has the same for asyncio, client/watch.py what a server is asked.

W1  whoever waits is woken by the next commit: only for what expires does it look now and then.
W2  an iteration that is dropped lets go of all it held.

Threading: a Watch by one thread at a time; close() from any.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import Final, Generic, Protocol, Self, TypeVar

from marram.errors import InvalidArgument, InvalidType, StoreFull
from marram.foundation.coding.event import Event, FeedPosition, Scope, read_feed_position
from marram.foundation.coding.position import Position
from marram.storage.store.feed import Feed
from marram.storage.store.store import Store
from marram.storage.store.wait_queue import CommitListener, ThreadListener

AT_ONCE: Final = 1000
"""Events that are read together."""
_DUE_KEYS: Final = 1000  # that are deleted together
_NEVER_NS: Final = -(10**18)
_LOOK_S: Final = 0.1  # between two looks at deadlines


class Closes(Protocol):
    """Where changes come from, for threads (Source) or for tasks (aio_watch.py)."""

    def close(self) -> None:
        """Let go of everything; idempotent, from any thread."""
        ...


class Source(Closes, Protocol):
    """Where changes come from."""

    def more(self, wait_s: float | None) -> list[Event]:
        """The next ones; [] if none came in that time, or it was closed meanwhile."""
        ...


S = TypeVar("S", bound=Closes)


class Watched(Generic[S]):
    """Changes that were read, and those to come from a source."""

    __slots__ = ("_events", "_is_open", "_source", "_timeout_s")

    def __init__(self, source: S, timeout_s: float | None) -> None:
        """timeout_s: the iteration ends when nothing came for so long; None for no end."""
        self._source = source
        self._timeout_s = checked_timeout(timeout_s)
        self._events: deque[Event] = deque()
        self._is_open = True

    def close(self) -> None:
        """End it, also for whoever waits for the next event; idempotent."""
        self._is_open = False
        self._source.close()


class Watch(Watched[Source]):
    """Changes as they are committed: iterate over it. close(), or `with`, ends it."""

    __slots__ = ()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if not self._events and self._is_open:
            self._events.extend(self._source.more(self._timeout_s))
        if not self._events or not self._is_open:
            raise StopIteration
        return self._events.popleft()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def place_of(after: str | Position | None) -> FeedPosition | None:
    """Where a feed is to begin; None, and "", for none. Raises InvalidArgument."""
    if after is None or after == "":
        return None
    if isinstance(after, tuple) and len(after) == 2:
        after = "{}-{}".format(*after)
    if not isinstance(after, str):
        raise InvalidType(f"after is an event's position, not {after!r}")
    try:
        return read_feed_position(after)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def checked_timeout(timeout_s: float | None) -> float | None:
    """How long an iteration bears silence. Raises InvalidArgument."""
    if timeout_s is not None and (isinstance(timeout_s, bool) or not timeout_s >= 0):
        raise InvalidArgument(f"timeout_s must be a number of seconds, not {timeout_s!r}")
    return timeout_s


# -- a store in this process -----------------------------------------------------------------------


B = TypeVar("B", bound=CommitListener)


class Heard(Generic[B]):
    """A store's feed, and the bell that tells of more."""

    __slots__ = ("_feed", "_is_open", "_listener", "_looked_ns", "_store")

    def __init__(
        self, store: Store, scope: Scope, after: FeedPosition | None, listener: B, *, copies: bool
    ) -> None:
        """copies: begin with a copy of what there is, if nothing else is possible."""
        self._store = store
        self._is_open = True
        self._looked_ns = _NEVER_NS
        self._feed = Feed(store, scope, after, may_copy=copies, holds=True)
        self._listener = listener
        store.group_commit.wait_queue.listeners[listener] = None

    def close(self) -> None:
        """Source's. The feed goes with whoever reads it."""
        self._is_open = False
        self._store.group_commit.wait_queue.listeners.pop(self._listener, None)
        self._listener.notify()

    @property
    def _has_deadlines(self) -> bool:
        return any(space.may_expire for space in self._store.engine.spaces)

    def _is_to_look(self) -> bool:
        """Whether it is time to see which keys are due."""
        now_ns = self._store.env.monotonic_ns()
        if now_ns - self._looked_ns < _LOOK_S * 1e9 or not self._has_deadlines:
            return False
        self._looked_ns = now_ns
        return True

    def _expire(self) -> None:
        """Delete keys that are due: in a store of this process nobody does so as time goes by."""
        store = self._store
        with suppress(StoreFull):  # they are told of later
            count = store.expire_due(_DUE_KEYS)
            if count:
                store.wait(store.last)
            if count >= _DUE_KEYS:
                self._looked_ns = _NEVER_NS  # there may be more

    def _look_within(self, left_s: float | None) -> float | None:
        """How long to wait for the bell, of the time that is left: a deadline rings none."""
        if not self._has_deadlines:
            return left_s
        return _LOOK_S if left_s is None else min(left_s, _LOOK_S)

    def __del__(self) -> None:
        listener = getattr(self, "_listener", None)  # W2
        if listener is not None:
            self._store.group_commit.wait_queue.listeners.pop(listener, None)


class LocalSource(Heard[ThreadListener]):
    """A store's feed, for a thread. What a signal handler interrupts is told later (apart.py)."""

    __slots__ = ("_ready",)

    def __init__(
        self,
        store: Store,
        scope: Scope,
        after: FeedPosition | None,
        listener: ThreadListener,
        *,
        copies: bool,
    ) -> None:
        """As Heard's."""
        super().__init__(store, scope, after, listener, copies=copies)
        self._ready: list[Event] = []

    def _read(self) -> None:
        if self._is_to_look():
            self._expire()
        self._ready = self._feed.read(AT_ONCE)

    def more(self, wait_s: float | None) -> list[Event]:
        """Source's."""
        env = self._store.env
        until_ns = None if wait_s is None else env.monotonic_ns() + int(wait_s * 1e9)
        while self._is_open:
            self._listener.clear()
            if not self._ready:
                env.apart(self._read)
            events, self._ready = self._ready, []  # no call comes up to who gets them
            if events:
                return events
            left_s = None if until_ns is None else max(0, until_ns - env.monotonic_ns()) / 1e9
            if (
                left_s == 0 or not self._is_open
            ):  # after clear(), which may have missed close()'s ring
                break
            self._listener.listen(self._look_within(left_s))
        return []
