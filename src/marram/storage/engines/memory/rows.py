"""Scanning a keyspace in slices, between which the lock is free; for both engines.

Hot: this is a class and not a generator, because most short scans are dropped before their end.
Closing a generator raises an exception in it, which takes as long as reading ten rows.

Threading: an iterator belongs to one thread.
"""

from __future__ import annotations

from marram.storage.engines.contract import Lock, Rows
from marram.storage.engines.memory.space import Space

# The second read of a short scan takes 1/_MORE_SHARE as many keys as the first, but at least
# _MORE_MIN. Each later read doubles that number.
_MORE_SHARE = 4
_MORE_MIN = 8


class SpaceRows:
    """An iterator over the rows of [start, stop) at a pinned position, in nonempty lists.

    now_ms: rows that have expired by then are left out. lock: taken for each list.
    most: the most keys to read for one list.
    first: how many keys to read for the first list. If it is below `most`, the reader probably
        needs no more than that, so the second read is small.
    """

    __slots__ = (
        "_following",
        "_limit",
        "_lock",
        "_most",
        "_now_ms",
        "_position",
        "_reverse",
        "_space",
        "_start",
        "_stop",
    )

    def __init__(
        self,
        space: Space,
        start: bytes,
        stop: bytes | None,
        position: int,
        now_ms: int,
        lock: Lock,
        reverse: bool,
        first: int,
        most: int,
    ) -> None:
        self._space = space
        self._start, self._stop = start, stop
        self._position = position
        self._now_ms = now_ms
        self._lock = lock
        self._reverse = reverse
        self._most = most
        self._limit = first  # keys for the next read; 0 once the scan has ended
        self._following = most if first == most else max(first // _MORE_SHARE, _MORE_MIN)

    def __iter__(self) -> SpaceRows:
        return self

    def __next__(self) -> Rows:
        while self._limit:
            with self._lock:
                rows, resume_at = self._space.rows_at(
                    self._start,
                    self._stop,
                    self._limit,
                    self._position,
                    self._now_ms,
                    self._reverse,
                )
            if resume_at is None:
                self._limit = 0
            else:
                if self._reverse:
                    self._stop = resume_at
                else:
                    self._start = resume_at
                self._limit = min(self._following, self._most)
                # Double the capped _limit. Doubling _following itself would overflow a C integer.
                self._following = 2 * self._limit
            if rows:
                return rows
        raise StopIteration
