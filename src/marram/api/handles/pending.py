"""A transaction's pending writes, and scans that show them on top of the stored rows.

A scan needs the writes in key order, as they were when it began. They are kept like an LSM tree: a
scan sorts only what was written since the last scan, as a new run, and runs of similar size are
merged. So there are O(log n) runs. A run never changes, so a scan that keeps the list of runs has a
snapshot.

Not here: what a commit writes, and the check for conflicts.
Threading: one thread or task at a time.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

_Pair = tuple[bytes, bytes]
_Write = tuple[bytes, bytes | None]  # None: the key is deleted
_Run = list[_Write]  # in key order

_key_of: Final = itemgetter(0)


class PendingWrites:
    """The last write of each key. newest: the values by key, with None for a deleted key."""

    __slots__ = ("_runs", "_unsorted", "newest")

    def __init__(self) -> None:
        self.newest: dict[bytes, bytes | None] = {}
        # These are the writes that are in no sorted run yet. Until the first scan, that is all of
        # them.
        self._unsorted = self.newest
        self._runs: tuple[_Run, ...] = ()  # the newest and shortest first

    def set(self, key: bytes, value: bytes | None) -> None:
        """Record a put, or with None a deletion."""
        self.newest[key] = self._unsorted[key] = value

    def overlay(self) -> Overlay:
        """Return the writes so far. Later ones don't change the result."""
        if self._unsorted:
            run, older = sorted(self._unsorted.items(), key=_key_of), self._runs
            while older and len(older[0]) <= 2 * len(run):
                run, older = sorted(dict(older[0] + run).items(), key=_key_of), older[1:]
            self._runs, self._unsorted = (run, *older), {}
        return Overlay(self._runs)


class Overlay:
    """A snapshot of pending writes."""

    __slots__ = ("_runs",)

    def __init__(self, runs: tuple[_Run, ...]) -> None:
        self._runs = runs

    def __contains__(self, key: bytes) -> bool:
        return any(_indexes(run, key, key + b"\0") for run in self._runs)

    def count(self, start: bytes, stop: bytes | None) -> int:
        """Return an upper bound of the number of written keys in [start, stop)."""
        return sum([len(_indexes(run, start, stop)) for run in self._runs])

    def over(
        self, stored: Iterable[_Pair], start: bytes, stop: bytes | None, reverse: bool
    ) -> Iterator[_Pair]:
        """Yield the rows in [start, stop) as the transaction sees them.

        stored: the store's rows in that range, in the scan's order.
        """
        sources: list[Iterable[_Write]] = []
        for run in self._runs:
            if indexes := _indexes(run, start, stop):
                sources.append(map(run.__getitem__, reversed(indexes) if reverse else indexes))
        last = None
        # Among equal keys merge() keeps the order of its arguments, so the newest comes first.
        for key, value in heapq.merge(*sources, stored, key=_key_of, reverse=reverse):
            if key != last and value is not None:
                yield key, value
            last = key


def _indexes(run: _Run, start: bytes, stop: bytes | None) -> range:
    """Return the indexes of the writes in [start, stop)."""
    first = bisect_left(run, start, key=_key_of)
    return range(first, len(run) if stop is None else bisect_left(run, stop, first, key=_key_of))
