"""db.watch(): changes as they are committed.

Owns iterating, its time limit and its end, also for a server's store; and how one in this process
is waited for. aio_watch.py has the same for asyncio, client/watch.py what a server is asked.

W1  whoever waits is woken by the next commit: only for what expires does it look now and then.
W2  an iteration that is dropped lets go of all it held.

Threading: a Watch by one thread at a time; close() from any.
"""

from __future__ import annotations

from collections import deque
from typing import Generic, Protocol, Self, TypeVar

from marram.errors import InvalidArgument, InvalidType
from marram.foundation.coding.event import Event, FeedPosition, read_feed_position
from marram.foundation.coding.position import Position


class Closable(Protocol):
    """Where changes come from, for threads (Source) or for tasks (aio_watch.py)."""

    def close(self) -> None:
        """Let go of everything; idempotent, from any thread."""
        ...


class Source(Closable, Protocol):
    """Where changes come from."""

    def more(self, wait_s: float | None) -> list[Event]:
        """The next ones; [] if none came in that time, or it was closed meanwhile."""
        ...


S = TypeVar("S", bound=Closable)


class BufferedWatch(Generic[S]):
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


class Watch(BufferedWatch[Source]):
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


def parse_after(after: str | Position | None) -> FeedPosition | None:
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
