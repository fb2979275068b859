"""The newest changes in the log, read and decoded once for all change feeds that have caught up.

RecentChanges buffers a gapless run of committed batches, RECENT_BYTES at most, while any feed is
open. ByPrefix finds the consumers that a change concerns by their key prefixes, so each change is
examined once, however many consumers wait.

Not here: the consumers and their requests (feeds.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, Generic, TypeVar

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DELETE_RANGE, SWAP, Change, decode
from marram.foundation.coding.event import Event, FeedPosition, Scope, events_of, is_move
from marram.foundation.knobs import knob
from marram.storage.store.history import LogTail, batches_in, read_mark
from marram.storage.store.store import Store

RECENT_BYTES: Final = knob("node.live.recent_bytes", 4 << 20)
_PIECE_BYTES: Final = knob("node.live.piece_bytes", 256 * 1024)
_OVERHEAD: Final = 200  # bytes of memory that a batch needs in addition to its contents

T = TypeVar("T")


_RecentBatch = tuple[FeedPosition, int, list[Change]]
"""The position after a batch, with its mark; the batch's size in bytes; and its changes."""


class RecentChanges:
    """A buffer of the newest committed batches. end: the position of the last one."""

    end: FeedPosition

    def __init__(self, store: Store) -> None:
        self._store = store
        self._tail: LogTail | None = None
        self._recent: deque[_RecentBatch] = deque()
        self._size_bytes = 0
        self._start = self.end = FeedPosition(0, 0)
        # The last call of since(): all that its result depends on, and that result.
        self._last_since: tuple[object, list[Event]] = None, []

    @property
    def is_on(self) -> bool:
        """Whether this buffer is following the log."""
        return self._tail is not None

    def begin(self, position: FeedPosition) -> None:
        """Start following the log after a position, which has its batch's mark. Raises LogGone."""
        self.stop()
        # InvalidArgument means that the store's history was replaced in the meantime.
        with suppress(InvalidArgument):
            self._tail = self._store.history.tail(position.sequence)
        self._start = self.end = position

    def stop(self) -> None:
        """Stop following, and empty the buffer. Idempotent."""
        if self._tail is not None:
            self._tail.close()
            self._tail = None
        self._recent.clear()
        self._size_bytes = 0
        self._last_since = None, []

    def poll(self) -> list[Change]:
        """Read and return the changes committed since the last call. Raises LogGone, Corruption."""
        found: list[Change] = []
        tail = self._tail
        # Read even if nothing seems new, because only the tail can tell that the log was replaced.
        while tail is not None:
            frames = tail.read(_PIECE_BYTES, self._store.committed)
            if not frames:
                break
            for frame in frames:
                for mark, at, end in batches_in(frame, read_mark(self.end.mark).chain):
                    changes, size_bytes = decode(frame.payload, at, end), end - at + _OVERHEAD
                    self.end = FeedPosition(mark.epoch, mark.sequence, 0, str(mark))
                    self._recent.append((self.end, size_bytes, changes))
                    self._size_bytes += size_bytes
                    found += changes
                while self._size_bytes > RECENT_BYTES:
                    self._start, size_bytes, _ = self._recent.popleft()
                    self._size_bytes -= size_bytes
        return found

    def covers(self, position: FeedPosition) -> bool:
        """Whether a position belongs to this history, and all that follows it is in the buffer."""
        first, last = position.sequence - bool(position.part), position.sequence
        if not self.is_on or not self._start.sequence <= first <= last <= self.end.sequence:
            return False
        own = self.batch_at(position)
        # A position with another epoch or mark may belong to a different history. The consumer's
        # own Feed checks that.
        return position.epoch == own.epoch and position.mark in ("", own.mark)

    def batch_at(self, position: FeedPosition) -> FeedPosition:
        """Return the end of the batch at a position in the buffer, with its epoch and mark."""
        at = position.sequence - self._start.sequence
        return self._start if at == 0 else self._recent[at - 1][0]

    def since(self, position: FeedPosition, scope: Scope, limit: int) -> list[Event]:
        """Return up to `limit` events after `position`, for which covers() must be True.

        The caller must not change the list. Raises LogGone at a SWAPDB.
        """
        # A commit wakes all consumers of a prefix in one turn, and they need the same events.
        ahead_ms = self._store.clock.ahead_ms
        asked = position, scope, limit, self.end, ahead_ms
        if asked != self._last_since[0]:
            self._last_since = asked, self._events_since(position, scope, limit, ahead_ms)
        return self._last_since[1]

    def _events_since(
        self, position: FeedPosition, scope: Scope, limit: int, ahead_ms: int
    ) -> list[Event]:
        events: list[Event] = []
        first = position.sequence - self._start.sequence - (1 if position.part else 0)
        for at in range(first, len(self._recent)):
            place, _, changes = self._recent[at]
            if place.sequence == position.sequence:
                place = place._replace(part=position.part)
            events += islice(events_of(changes, scope, place, ahead_ms), limit - len(events))
            if len(events) == limit:
                break
        return events


class ByPrefix(Generic[T]):
    """Waiting consumers, indexed by the keyspace and key prefix that they follow."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[int, bytes], dict[T, None]] = {}  # by keyspace and prefix
        self._lengths: dict[int, int] = {}  # the number of prefixes of each length

    def add(self, scope: Scope, consumer: T) -> None:
        """Add a consumer."""
        if scope[:2] not in self._waiting:
            self._waiting[scope[:2]] = {}
            size = len(scope.prefix)
            self._lengths[size] = self._lengths.get(size, 0) + 1
        self._waiting[scope[:2]][consumer] = None

    def remove(self, scope: Scope, consumer: T) -> None:
        """Remove a consumer, if it is there."""
        waiting = self._waiting.get(scope[:2])
        if waiting is None or consumer not in waiting:
            return
        del waiting[consumer]
        if not waiting:
            del self._waiting[scope[:2]]
            size = len(scope.prefix)
            self._lengths[size] -= 1
            if not self._lengths[size]:
                del self._lengths[size]

    def concerned(self, changes: Sequence[Change]) -> list[T]:
        """Return the consumers that these changes may concern."""
        found: dict[T, None] = {}
        # The search ends once every prefix has had a change.
        met: set[tuple[int, bytes]] = set()
        for change in changes:
            if len(met) == len(self._waiting):
                break
            kind, keyspace, key = change[:3]
            if kind in (DELETE_RANGE, SWAP) or is_move(change):
                return list(self)
            for size in self._lengths:
                prefix = keyspace, key[:size]
                if prefix in self._waiting and prefix not in met:
                    met.add(prefix)
                    found.update(self._waiting[prefix])
        return list(found)

    def __iter__(self) -> Iterator[T]:
        return iter([consumer for waiting in self._waiting.values() for consumer in waiting])
