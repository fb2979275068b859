"""db.watch() over a foreign store.

This module turns the driver's changes into events with positions, makes the initial copy, and
resumes the feed after a broken connection.

* A position within a commit counts only the changes that have the feed's prefix, so it is valid
  only for a feed with the same prefix.
* A position needs no mark, because the driver can tell by its epoch whether it belongs to another
  history.
* The position also moves on while only other keys change. So a watch on a quiet prefix can resume
  after the store has dropped the history that followed its last event.
* An initial copy starts with the deletion of the whole range, and shows one point in time. The
  changes continue from there.

Not here: iteration (handles/watch.py, handles/aio_watch.py).
Threading: more() by one task or thread at a time; close() from any thread.
"""

from __future__ import annotations

from marram.api.client.calls import Slices
from marram.api.client.run_sync import PAUSE_S, Timeouts, pause
from marram.api.handles.scans import CHUNK_ROWS
from marram.api.handles.watch import Closable, OnQuiet, ignore_quiet, parse_after
from marram.api.recipes.coroutines import JustRead
from marram.api.recipes.passing import is_away
from marram.errors import Error, LogGone
from marram.foreign.driver import Change, Feed
from marram.foreign.keys import Keys, Pages, ReadAt
from marram.foundation.coding.event import Event, FeedPosition
from marram.foundation.coding.position import Position
from marram.foundation.coding.prefix import after_prefix


class AsyncForeignSource(Closable):
    """The source of events for a watch on a foreign store."""

    _feed: Feed | None = None

    def __init__(
        self,
        keys: Keys,
        prefix: bytes,
        after: str | Position | None,
        *,
        copies: bool,
        timeout_s: float | None,
    ) -> None:
        self._keys = keys
        self._prefix = prefix
        self._within = keys.within(prefix, after_prefix(prefix))
        self._after = parse_after(after)
        self._copies = copies
        self._timeouts = Timeouts(timeout_s)
        self._is_open = True
        self._has_begun = isinstance(after, JustRead)
        self._copy: _Copy | None = None

    @property
    def position(self) -> str:
        """The position after the events that were delivered; "" if there is none yet."""
        return "" if self._after is None else str(self._after)

    async def begin(self) -> None:
        """Start at the current position, or check that the feed can resume. Raises LogGone."""
        if self._copies or self._has_begun:
            return
        if self._after is None:
            self._after = FeedPosition(*await self._keys.position())
        else:
            await self._keys.driver.check_has(Position(*self._after[:2]))
            newest = await self._keys.position()
            first = min(_last_complete(self._after) + 1, newest.sequence)
            # This read raises LogGone if the history no longer reaches back to `first`.
            await self._keys.read([b"\0"], Position(newest.epoch, first))
        self._has_begun = True

    async def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        """Return the next events; [] if none came in time. Raises LogGone, ConnectionLost."""
        until_ns = self._timeouts.end_of(wait_s)
        while self._is_open:
            try:
                events = await self._next(self._timeouts.left_s(until_ns))
            except LogGone:
                self._close_feed()
                if not self._copies:
                    raise
                self._after = self._copy = None
                continue
            except Error as error:
                if not is_away(error):
                    raise
                self._close_feed()
                self._timeouts.lost(error)
                await pause(PAUSE_S)
                continue
            self._timeouts.heard()
            if not events:
                on_quiet()
            if events or (self._copy is None and self._timeouts.is_over(until_ns)):
                return events
        self._close_feed()
        return []

    def close(self) -> None:
        """End the feed, and wake a caller that waits in more(); idempotent."""
        self._is_open = False
        feed = self._feed
        if feed is not None:
            feed.close()

    def __del__(self) -> None:
        self._close_feed()

    def _close_feed(self) -> None:
        feed, self._feed = self._feed, None
        if feed is not None:
            feed.close()

    async def _next(self, wait_s: float | None) -> list[Event]:
        await self.begin()
        if self._after is None:
            self._copy = self._copy or _Copy(self._keys, self._prefix)
            events, self._after = await self._copy.next()
            if self._after is not None:
                self._copy = None
            return events
        if self._feed is None:
            self._feed = await self._follow(self._after)
        feed = self._feed
        try:
            return self._events_of(await feed.more(wait_s), self._after)
        finally:
            if feed.examined is not None and feed.examined.sequence > self._after.sequence:
                self._after = FeedPosition(*feed.examined)

    async def _follow(self, after: FeedPosition) -> Feed:
        """Open the driver's feed after a position. Raises LogGone."""
        return await self._keys.driver.watch(
            self._within, _last_complete(after), Position(*after[:2])
        )

    def _events_of(self, changes: list[Change], after: FeedPosition) -> list[Event]:
        """Convert complete commits to events, skipping the changes up to `after`."""
        events = []
        bare, number, last = len(self._keys.prefix), 0, len(changes) - 1
        for at, (key, value, (epoch, sequence)) in enumerate(changes):
            number += 1
            is_last = at == last or changes[at + 1].at.sequence != sequence
            position = FeedPosition(epoch, sequence, 0 if is_last else number)
            if sequence > after.sequence or number > after.part:
                kind = "delete" if value is None else "put"
                events.append(Event(kind, key[bare:], value, 0, str(position)))
            number = 0 if is_last else number
            self._after = position
        return events


class _Copy:
    """The initial copy: all keys with the prefix, as events."""

    def __init__(self, keys: Keys, prefix: bytes) -> None:
        stop = after_prefix(prefix)
        self._reader = ReadAt()
        self._pages = Pages(keys, Slices(prefix, None, None, False, None, CHUNK_ROWS), self._reader)
        # One event is always kept back, because the last one has to carry the position.
        self._last = Event("delete_range", prefix, stop, 0, "", "")

    async def next(self) -> tuple[list[Event], FeedPosition | None]:
        """Return the next events; with the last ones, also the position to continue from."""
        rows = await self._pages.fetch()
        if rows is None:
            assert self._reader.position is not None
            position = FeedPosition(*self._reader.position)
            return [self._last._replace(position=str(position))], position
        events = [self._last, *(Event("put", key, value, 0, "") for key, value in rows)]
        self._last = events.pop()
        return events, None


def _last_complete(after: FeedPosition) -> int:
    """Return the sequence of the newest commit that was delivered completely."""
    return after.sequence - 1 if after.part else after.sequence
