"""The change feed: every committed change of a keyspace after a position, in order, exactly once.

Changes are read from the log, and only once they are committed. If the log no longer reaches back
to a position, or the batch there was rolled back, reading raises LogGone; or, if the consumer
allows it, the feed starts over with an initial copy.

An initial copy is a deletion of the whole range, and then a put for each key of one snapshot. The
changes continue from that snapshot's position. The first snapshot is taken when the feed is made.
In a copy of all keyspaces, an event "select" precedes the keys of each one, and has its number.

When a shard imports slots through a feed, a large collection is sent as a series of edits, over
several reads. In one piece it might not fit into a message, and the importing leader would stall
when it decodes the collection for the next edit.

Rule caught-up-is-asked: an empty read does not mean that the consumer has caught up. Only
has_read() tells that. A read does a bounded amount of work, so it may find no event although more
follow. And an initial copy yields no event until its snapshot is committed.

Rule feed-names-its-history: two stores, or a store and its backup, may have different batches at
the same position. So a feed has a `mark`, the checksum of the history that it has read. A consumer
that resumes with both position and mark gets LogGone from a store with a different history. The
mark is that of the position's own batch, so every copy that has this batch gives and accepts it.

Between two calls a feed holds at most one piece of the log, and during a copy the snapshot.

Not here: the events of a batch (coding/event.py), and waiting for more (api/embedded/watch.py,
server/node/features/feeds.py).
Threading: a feed belongs to one consumer.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Final

from marram.errors import Forked, LogGone, Moved, StoreFailed
from marram.foundation.coding.batch import DATABASES, decode
from marram.foundation.coding.collections import DUE, by_clock
from marram.foundation.coding.entry import TYPE_STRING, Entry, entry_of, flat
from marram.foundation.coding.event import Event, FeedPosition, Scope, events_of, read_feed_position
from marram.foundation.coding.live import TYPE_NAMES, read_slices
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.foundation.native.elements import op
from marram.storage.engines.contract import SLICE_KEYS, Pin
from marram.storage.log.tail import Frame
from marram.storage.store.clock import wall_time
from marram.storage.store.history import Mark, batches_in, read_mark
from marram.storage.store.store import Store

_PIECE_BYTES: Final = knob("store.feed.piece_bytes", 256 * 1024)
ANSWER_BYTES: Final = knob("store.feed.answer_bytes", 16 << 20)
"""read() returns early once the values of its events add up to this many bytes."""
# A read ends once it has examined _READ_BYTES of the log. Each batch counts as _BATCH_BYTES extra,
# to account for the time of decoding it.
_READ_BYTES: Final = knob("store.feed.read_bytes", 8 << 20)
_BATCH_BYTES: Final = 4096
# For an import of slots, a collection of at least this size is sent as a series of edits.
_LONG_BYTES: Final = knob("store.feed.long_bytes", 8 * 1024)


class Feed:
    """One consumer's position in the changes of a store."""

    def __init__(
        self,
        store: Store,
        scope: Scope,
        after: FeedPosition | None,
        *,
        may_copy: bool = False,
        holds: bool = False,
    ) -> None:
        """Start a feed of the changes in `scope`.

        after: the position to resume from. If None, start with an initial copy if `may_copy` is
            set, and otherwise at the current position.
        holds: keep unread logs from being removed, as long as the disk has space.
        """
        if after is None and not may_copy:
            after = FeedPosition(*store.position, 0, str(store.history.newest()))
        self.scope = scope
        self._store = store
        self._cursor = _Cursor(store, scope, after, holds=holds)
        self.set_may_copy(may_copy)
        self._generator = self._cursor.generate(after)
        # Run the generator to its first yield, so that an initial copy's snapshot is taken now.
        next(self._generator)
        self._error: Exception | None = None  # the error that ended the feed

    @property
    def position(self) -> str:
        """How far the feed has read; "" during an initial copy, which cannot be resumed."""
        return self._cursor.position

    @property
    def marked_position(self) -> str:
        """`position` with its mark."""
        return self.position and read_feed_position(self.position, self.mark).text

    @property
    def mark(self) -> str:
        """The history checksum to pass with `position` when resuming (see FeedPosition)."""
        return str(self._cursor.mark)

    @property
    def awaited(self) -> int:
        """The batch that has to be committed before an initial copy begins; 0 for none."""
        pinned = self._cursor.pinned
        return pinned if pinned > self._store.committed else 0

    def has_read(self, sequence: int) -> bool:
        """Whether read() has returned all events up to this batch."""
        return self._cursor.examined >= sequence

    def has_more(self) -> bool:
        """Whether another read() would make progress now."""
        return not self.awaited and not self.has_read(self._store.committed)

    @property
    def sequence(self) -> int:
        """The sequence number up to which the feed has read; 0 during an initial copy."""
        return int(self.position.partition("-")[2].partition(".")[0] or 0)

    def set_may_copy(self, may_copy: bool) -> None:
        """Say whether later reads start over with a copy, instead of raising LogGone."""
        self._cursor.may_copy = may_copy

    def read(self, limit: int) -> list[Event]:
        """Return up to `limit` further events, without waiting for new commits.

        An empty result does not mean that the feed has caught up (rule caught-up-is-asked).

        Raises LogGone; StoreFailed if no more events will come; Closed, Corruption, OSError.
        An error ends the feed. A new feed can resume from `position`; after Moved, it must be
        opened at the store's new owner.
        """
        if self._store.has_moved:
            # Release the snapshot of an initial copy, which would keep the old map in memory.
            self.close()
        self._store.check_open()
        if self._error is not None:
            raise self._error
        events: list[Event] = []
        size = self._cursor.read_bytes = 0
        try:
            while len(events) < limit and size < ANSWER_BYTES:
                self._cursor.is_within_read = bool(events)
                event = next(self._generator)
                if event is None:
                    break
                self._cursor.position = event.position.partition("~")[0]
                events.append(event)
                size += len(event.value or b"")
        except Exception as error:
            # After a hand-over the log files are inaccessible, so report any error as Moved.
            if self._store.has_moved:
                if events:
                    return events
                raise Moved from None
            # Any exception finishes the generator, so later reads must raise it too.
            self._error = error
            if not events:
                # If the store was closed meanwhile, raise Closed instead of the resulting file
                # error.
                self._store.check_open()
                raise
        failure = self._store.failure
        if failure is not None and not events and not self.has_more():
            raise StoreFailed(f"the store failed and must be reopened: {failure}") from failure
        return events

    def close(self) -> None:
        """Release the feed's snapshot and its hold on the log; idempotent."""
        self._generator.close()


Events = Generator[Event | None, None, None]
"""A generator of events. It yields None when the current read() should return."""


class _Cursor:
    """Generates a Feed's events.

    It does not refer to the Feed, so a feed that is dropped releases everything at once, without
    waiting for the garbage collector.
    """

    def __init__(
        self, store: Store, scope: Scope, after: FeedPosition | None, *, holds: bool
    ) -> None:
        self._holds = holds
        self.may_copy = False
        self.is_within_read = False  # the current read() has events already
        self.read_bytes = 0  # how much the current read() has examined
        self.position = "" if after is None else str(after)
        self.mark: Mark | str = "" if after is None else after.mark
        # `examined` is the last batch whose events were all generated.
        self.examined = -1
        # `pinned` is the sequence number of the latest initial copy's snapshot.
        self.pinned = 0
        self._store = store
        self._scope = scope
        self._name = f"feed-{id(self):x}"  # identifies this feed in History.hold()
        self._pinned_ms = self._pinned_epoch = 0
        self._pinned_slots: bytes | None = None

    def generate(self, after: FeedPosition | None) -> Events:
        """Generate all events, without end. Raises what Feed.read() raises."""
        pin = self._pin() if after is None else None
        try:
            # Hold the log right away, because a checkpoint could remove it before the first read.
            if self._holds and after is not None:
                self._store.history.hold(self._name, after.sequence - bool(after.part))
            # Feed.__init__() runs the generator up to here.
            yield None
            while True:
                while after is None:
                    pin = self._pin() if pin is None else pin
                    after = yield from self._copy(pin)
                    self._store.release(pin)
                    pin = None
                try:
                    yield from self._changes(after)
                except LogGone as error:
                    # Deliver the events found so far. The caller may change `may_copy` before the
                    # next read.
                    if self.is_within_read:
                        yield from self._end_read()
                    if not self.may_copy:
                        raise LogGone(f"{error}: {self._way_out()}") from error
                    after = None
        finally:
            # In a forked child, the snapshot and the hold belong to the parent.
            with suppress(Forked):
                if pin is not None:
                    self._store.release(pin)
                self._store.history.unhold(self._name)

    def _way_out(self) -> str:
        """Return the advice for the message of LogGone.

        Resuming at the oldest logged position is suggested only if the feed is before that
        position. Any other feed would get duplicate events, or events of another history.
        """
        at, oldest = read_feed_position(self.position), self._store.history.oldest
        if at.sequence - bool(at.part) >= oldest:
            return "begin with a snapshot"
        return f"begin with a snapshot, or after {self._store.position_at(oldest)}"

    def _end_read(self) -> Iterator[None]:
        """End the current read early, unless the feed is for an import of slots.

        An importer would mistake a short read for the end of the log.
        """
        if self._scope.slots is None:
            yield None

    def _changes(self, after: FeedPosition) -> Events:
        """Generate the events in the log after a position. Only LogGone ends this."""
        store, history = self._store, self._store.history
        if after.sequence > store.committed or after.epoch > store.epoch:
            raise LogGone(
                f"{after} is not in this store, whose newest position is {store.position}"
            )
        start = after.sequence - bool(after.part)
        if self._holds:
            history.hold(self._name, start)
        tail = history.tail(start)
        try:
            # Check the mark only after opening the log. In the other order, the history could be
            # replaced between the check and the opening.
            self.mark = mark = self._checked_mark(after)
            chain = (self._mark_at(start, after) if after.part else mark).chain
            while True:
                committed = store.committed
                frames = tail.read(_PIECE_BYTES, committed)
                for frame in frames:
                    chain = yield from self._events(frame, chain, after)
                    self.position = f"{frame.epoch}-{frame.last_sequence}"
                    self.examined = frame.last_sequence
                    self.read_bytes += len(frame.payload) + frame.count * _BATCH_BYTES
                    if self.read_bytes >= _READ_BYTES:
                        yield from self._end_read()
                if self._holds:
                    history.hold(self._name, tail.position)
                elif not frames:
                    # The feed has caught up, so release the hold that _pin() placed for the initial
                    # copy.
                    history.unhold(self._name)
                if not frames:
                    self.examined = committed
                    yield None
        finally:
            tail.close()

    def _checked_mark(self, after: FeedPosition) -> Mark:
        """Return the Mark of the batch at `after`.

        Raises LogGone if `after` is from another history.
        """
        history = self._store.history
        mark = self._mark_at(after.sequence, after)
        if mark.epoch < after.epoch != self._store.epoch:
            # `after` comes from a store that had just been restored or promoted. If that was in
            # this history, the next batch must have the epoch of `after`.
            following = history.mark(after.sequence + 1)
            if following is None or following.epoch != after.epoch:
                raise LogGone(f"{after} belongs to another history of this store")
        known = read_mark(after.mark) if after.mark else mark
        if known != mark and known != history.mark(known.sequence):
            raise LogGone(f"{after} belongs to another store, or to writes that this one has lost")
        return mark

    def _mark_at(self, sequence: int, after: FeedPosition) -> Mark:
        mark = self._store.history.mark(sequence)
        if mark is None or mark.epoch > after.epoch:
            raise LogGone(f"{after} belongs to a history that was discarded")
        return mark

    def _events(self, frame: Frame, chain: int, after: FeedPosition) -> Generator[Event, None, int]:
        """Generate a frame's events. It takes and returns the history checksum."""
        ahead_ms = self._store.clock.ahead_ms
        for mark, at, end in batches_in(frame, chain):
            self.mark, seen = mark, after.part if mark.sequence == after.sequence else 0
            place = FeedPosition(mark.epoch, mark.sequence, seen, str(mark))
            yield from events_of(decode(frame.payload, at, end), self._scope, place, ahead_ms)
        return mark.chain

    def _pin(self) -> Pin:
        """Take the snapshot for an initial copy, and hold the log that follows the snapshot."""
        # Read the time before taking the snapshot, and use the time of the oldest running command.
        # Then no later write can extend the deadline of a key that the copy skips as expired.
        self._pinned_ms = self._store.expiry.passed_ms()
        self._pinned_epoch = self._store.positions.newest_epoch
        self._store.group_commit.check_outermost()
        # Take the slots together with the snapshot, because they may move before the copy is read.
        with self._store.lock:
            self._store.check_open()
            self._pinned_slots = self._store.served
            pin: Pin = self._store.engine.snapshot(self._store.last)
        self.position, self.mark, self.examined, self.pinned = "", "", -1, pin.position
        self._store.history.hold(self._name, pin.position)
        return pin

    def _copy(self, pin: Pin) -> Generator[Event | None, None, FeedPosition | None]:
        """Generate the initial copy; return the position at which the changes continue.

        Returns None, without an event, if a failover may have discarded the snapshot.
        """
        store, scope = self._store, self._scope
        while store.committed < pin.position <= store.last:
            yield None
        # Check whether the snapshot is still in the history. A new epoch alone does not mean that
        # batches were discarded: a new or restored store also begins one.
        mark = store.history.mark(pin.position)
        is_kept = self._pinned_epoch in (store.positions.newest_epoch, mark and mark.epoch)
        if store.last < pin.position or (pin.position and not is_kept):
            return None
        before = Event("delete_range", scope.prefix, after_prefix(scope.prefix), 0, "", "")
        for keyspace in range(DATABASES) if scope.copies_all else (scope.keyspace,):
            if scope.copies_all:
                yield before
                before = Event("select", b"", None, keyspace, "", "")
            before = yield from self._copy_keyspace(pin, keyspace, before)
        # Name the snapshot's own epoch, so that _changes() notices a failover during the copy.
        place = FeedPosition(self._pinned_epoch, pin.position)
        self.mark = store.history.mark(pin.position) or ""
        mark_text = str(self.mark) if self._scope.marks else ""
        yield before._replace(position=place._replace(mark=mark_text).text)
        return place

    def _copy_keyspace(
        self, pin: Pin, keyspace: int, before: Event
    ) -> Generator[Event | None, None, Event]:
        """Generate `before` and the keys' events, except the last event, which is returned."""
        store, (_, prefix, slots, *_) = self._store, self._scope
        # An import of slots gets expired keys too, so that the new shard reports their deletion.
        now_ms = self._pinned_ms if slots is None else 0
        slots = slots or self._pinned_slots
        ahead_ms = store.clock.ahead_ms
        stop = after_prefix(prefix)
        onward: bytes | None = prefix
        while onward is not None:
            with store.lock:
                store.check_open()
                rows, onward = pin.chunk(keyspace, onward, stop, SLICE_KEYS, now_ms)
            # All keys of this chunk have expired. End the read, to bound its work.
            if not rows and onward is not None:
                yield from self._end_read()
            for key, stored in rows:
                if slots is not None and not slots[slot_of(key)]:
                    continue
                for event in self._building(key, flat(entry_of(stored), store.env.pause), ahead_ms):
                    yield before
                    before = event
                    if event.kind == "edit":
                        self.read_bytes += len(event.value or b"")
                        if self.read_bytes >= _PIECE_BYTES:
                            yield None
        return before

    def _building(self, key: bytes, entry: Entry, ahead_ms: int) -> Iterator[Event]:
        """Generate the events that recreate one key in an initial copy."""
        value, deadline_ms, type_ = entry
        until_ms, name = wall_time(deadline_ms, ahead_ms), TYPE_NAMES[type_]
        if self._scope.slots is None or type_ == TYPE_STRING or len(value) < _LONG_BYTES:
            yield Event("put", key, by_clock(type_, value, -ahead_ms), until_ms, "", name)
            return
        for some in read_slices(type_, value):
            if ops := b"".join([op(kind, items) for kind, items in some if kind != DUE]):
                yield Event("edit", key, by_clock(type_, ops, -ahead_ms), 0, "", name)
        if until_ms:
            yield Event("expire", key, None, until_ms, "")
