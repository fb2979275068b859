"""The change feed: every committed change of a keyspace after a position, in order, once.

Owns reading on, and the first copy; not what a batch's events are (coding/event.py), nor who waits
for more (api/handles/watch.py, server/node/feeds.py).

F1  nothing is told before it is committed.
F2  where the log does not go on from a position any more, or what the position names was undone,
    reading raises LogGone; or a first copy begins, if that is allowed.
F3  a first copy begins with the deletion of all that there may be, and shows one moment, from which
    the changes go on: that in which the feed was made.
F4  between two calls a feed holds one piece of the log at most, and a snapshot while it copies.

Threading: one reader's.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final

from marram.errors import Error, LogGone, StoreFailed
from marram.foundation.coding.batch import batch_end, decode
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.entry import entry_of, flat
from marram.foundation.coding.event import Event, FeedPosition, Scope, events_of
from marram.foundation.coding.live import TYPE_NAMES
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import slot_of
from marram.storage.engines.contract import SLICE_KEYS, Pin
from marram.storage.log.tail import Frame
from marram.storage.store.clock import wall_time
from marram.storage.store.store import Store

_PIECE_BYTES: Final = 256 * 1024
_ANSWER_BYTES: Final = 16 << 20
"""Where read() ends early, values together."""


class Feed:
    """One reader's way through the changes."""

    def __init__(
        self,
        store: Store,
        scope: Scope,
        after: FeedPosition | None,
        *,
        may_copy: bool = False,
        holds: bool = False,
    ) -> None:
        """after: where to begin; None for a first copy if that is allowed, else for now.

        holds: have the log keep what was not told yet, while the disk has room.
        """
        if after is None and not may_copy:
            after = FeedPosition(*store.position)
        self.scope = scope
        self._store = store
        self._way = _Way(store, scope, after, holds=holds)
        self._told = self._way.tell(after, may_copy=may_copy)
        next(self._told)  # F3
        self._error: Error | None = None  # that ended it

    @property
    def position(self) -> str:
        """Up to where it has read; "" while it copies, and nothing can go on from there."""
        return self._way.position

    @property
    def sequence(self) -> int:
        """The batch up to which it has read; 0 while it copies."""
        return int(self.position.partition("-")[2].partition(".")[0] or 0)

    def read(self, limit: int) -> list[Event]:
        """The next events, `limit` at most; [] where there is none yet.

        Blocks for nothing but the disk. Raises LogGone (F2), StoreFailed: none will come any more;
        Closed, Corruption.
        """
        self._store.check_open()
        if self._error is not None:
            raise self._error
        events: list[Event] = []
        size = 0
        try:
            while len(events) < limit and size < _ANSWER_BYTES:
                event = next(self._told)
                if event is None:
                    break
                self._way.position = event.position
                events.append(event)
                size += len(event.value or b"")
        except Error as error:
            self._error = error
            if not events:
                raise
        failure = self._store.failure
        if failure is not None and not events:
            raise StoreFailed(f"the store failed and must be reopened: {failure}") from failure
        return events

    def close(self) -> None:
        """Let go of what it holds; idempotent."""
        self._told.close()


Telling = Generator[Event | None, None, None]
"""Gives None where there is nothing to tell yet."""


class _Way:
    """Where a feed is, and what comes next. A feed has it and not the other way round: so a feed
    that is dropped lets go of all at once."""

    def __init__(
        self, store: Store, scope: Scope, after: FeedPosition | None, *, holds: bool
    ) -> None:
        self._holds = holds
        self.position = "" if after is None else str(after)
        self._store = store
        self._scope = scope
        self._name = f"feed-{id(self):x}"  # of its hold on the log
        self._pinned_ms = 0

    def tell(self, after: FeedPosition | None, *, may_copy: bool) -> Telling:
        """All there is to tell, for ever. Raises as Feed.read()."""
        pin = self._pin() if after is None else None
        try:
            yield None  # to whoever made the feed
            while True:
                if after is None:
                    pin = pin or self._pin()
                    after = yield from self._copy(pin)
                    self._store.release(pin)
                    pin = None
                try:
                    yield from self._changes(after)
                except LogGone as error:
                    if not may_copy:
                        oldest = self._store.position_at(self._store.history.oldest)
                        where = f"begin with a snapshot, or after {oldest}"
                        raise LogGone(f"{error}: {where}") from error
                    after = None
        finally:
            if pin is not None:
                self._store.release(pin)
            self._store.history.unhold(self._name)

    def _changes(self, after: FeedPosition) -> Telling:
        """What the log has behind a place. Ends by LogGone alone."""
        store, history = self._store, self._store.history
        epoch, sequence, part = after
        if sequence > store.committed or epoch > store.epoch:
            raise LogGone(f"{after} is not here, the newest position is {store.position}")
        if self._holds:
            history.hold(self._name, sequence - 1 if part else sequence)
        tail = history.tail(sequence - 1 if part else sequence)
        try:
            # After the log was opened: another history may take the place of this one in between.
            mark = history.mark(sequence)
            if mark is None or mark.epoch > epoch:
                raise LogGone(f"{after} is of a history that was not gone on with")
            while True:
                frames = tail.read(_PIECE_BYTES, store.committed)  # F1
                if not frames:
                    if not self._holds:  # the copy's hold: from here on it may be late
                        history.unhold(self._name)
                    yield None
                for frame in frames:
                    yield from self._events(frame, after)
                    self.position = f"{frame.epoch}-{frame.last_sequence}"
                    if self._holds:
                        history.hold(self._name, frame.last_sequence)
        finally:
            tail.close()

    def _events(self, frame: Frame, after: FeedPosition) -> Iterator[Event]:
        payload, at, ahead_ms = frame.payload, 0, self._store.clock.ahead_ms
        for sequence in range(frame.first_sequence, frame.last_sequence + 1):
            end = batch_end(payload, at, len(payload))
            seen = after.part if sequence == after.sequence else 0
            place = FeedPosition(frame.epoch, sequence, seen)
            yield from events_of(decode(payload, at, end), self._scope, place, ahead_ms)
            at = end

    def _pin(self) -> Pin:
        """What a copy shows; the log keeps what is behind it until that was told, too."""
        # Before the state: so what has expired by then is not given more time by a later change.
        self._pinned_ms = self._store.now_ms()
        pin = self._store.snapshot()
        self._store.history.hold(self._name, pin.position)
        return pin

    def _copy(self, pin: Pin) -> Generator[Event | None, None, FeedPosition]:
        """What there is (F3); returns the place from which the log goes on."""
        store, (keyspace, prefix, slots, _) = self._store, self._scope
        slots = slots or store.served
        while store.committed < pin.position:  # F1
            yield None
        now_ms, ahead_ms = self._pinned_ms, store.clock.ahead_ms
        stop = after_prefix(prefix)
        before = Event("delete_range", prefix, stop, 0, "", "")
        onward: bytes | None = prefix
        while onward is not None:
            with store.lock:
                store.check_open()
                rows, onward = pin.chunk(keyspace, onward, stop, SLICE_KEYS, now_ms)
            for key, held in rows:
                if slots is not None and not slots[slot_of(key)]:
                    continue
                yield before
                value, deadline_ms, type_ = flat(entry_of(held))
                until_ms = wall_time(deadline_ms, ahead_ms)
                value = by_clock(type_, value, -ahead_ms)
                before = Event("put", key, value, until_ms, "", TYPE_NAMES[type_])
        place = FeedPosition(*store.position_at(pin.position))
        yield before._replace(position=str(place))
        return place
