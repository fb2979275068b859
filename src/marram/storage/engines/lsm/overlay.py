"""Merges memtables and tables for a scan that meets no range deletion, which is the usual case.

Sources are given newest first, and yield the parts that chain.py describes. If several have a key,
the first one wins. An entry that is DELETED or has expired is left out.

There are two implementations with the same result. Compiled, rows are compared one by one in their
blocks, and objects are made only for the rows that are returned. Interpreted, whole columns are
merged, so Python code runs for each row only if there is a deadline or a deletion among some
hundred rows. A stretch of keys that only one source has is passed on as it is.

Not here: the merge for range deletions and compactions, which needs sequence numbers (merge.py).
Threading: pure generators; each belongs to one thread.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from functools import partial

from marram.foundation.coding.entry import Stored
from marram.storage.engines.contract import SLICE_KEYS, Rows
from marram.storage.engines.lsm.chain import Chain, Column, Part
from marram.storage.engines.lsm.memtable import is_visible

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

_BYTES = {bytes}


def overlay(
    sources: list[Iterator[Part]], now_ms: int, reverse: bool, most: int = SLICE_KEYS
) -> Iterator[Rows]:
    """Yield the visible rows in the sources' order of keys, in lists of 1 to `most`.

    now_ms: the time by which deadlines are judged; with 0, nothing has expired.
    """
    if cython.compiled:
        return by_rows(sources, now_ms, reverse, most)
    return in_lists(by_columns(sources, now_ms, reverse), most)  # type: ignore[arg-type]


def in_lists(found: Iterable[Rows], most: int) -> Iterator[Rows]:
    """Regroup rows into lists of `most`. The last list may be shorter, but is not empty."""
    left: Rows = []
    for rows in found:
        left = left + rows if left else rows
        while len(left) >= most:
            yield left[:most]
            left = left[most:]
    if left:
        yield left


# -- by rows ---------------------------------------------------------------------------------------


def by_rows(sources: list[Iterator[Part]], now_ms: int, reverse: bool, most: int) -> Iterator[Rows]:
    """overlay(), in the way that is fast when compiled.

    Hot: 0.1 us a row from one source, 0.2 us from four; interpreted ten times that.
    """
    return iter(partial(Chain(sources, reverse, False).show, now_ms, most), [])


# -- by columns ------------------------------------------------------------------------------------


def by_columns(sources: list[Iterator[Column]], now_ms: int, reverse: bool) -> Iterator[Rows]:
    """overlay() for columns, in the way that is fast when interpreted."""
    columns = sources[0] if len(sources) == 1 else _merged(sources, reverse)
    for keys, entries in columns:
        rows = list(zip(keys, entries, strict=True))
        # Find out in C whether all are plain strings, without a Python step for each row.
        if {*map(type, entries)} != _BYTES:
            rows = [row for row in rows if row[1].__class__ is bytes or is_visible(row[1], now_ms)]
        if rows:
            yield rows[::-1] if reverse else rows


class _ColumnCursor:
    """A source's rows that are loaded but not merged yet: indexes [start, stop) of its column."""

    __slots__ = ("entries", "keys", "source", "start", "stop")

    def __init__(self, source: Iterator[Column]) -> None:
        self.source = source
        self.keys: list[bytes] = []
        self.entries: list[Stored] = []
        self.start = self.stop = 0

    def load(self) -> bool:
        """Make sure that a row is loaded; return False at the end."""
        if self.start == self.stop:
            column = next(self.source, None)
            if column is None:
                return False
            self.keys, self.entries = column
            self.start, self.stop = 0, len(self.keys)
        return True

    def farthest(self, reverse: bool) -> bytes:
        """Return the loaded key that comes last in the source's order."""
        return self.keys[self.start if reverse else self.stop - 1]

    def take(self, bound: bytes, reverse: bool) -> Column:
        """Take the rows up to `bound`, in the order of the source; ascending."""
        start, stop = self.start, self.stop
        if reverse:
            start = self.stop = bisect_left(self.keys, bound, start, stop)
        else:
            stop = self.start = bisect_right(self.keys, bound, start, stop)
        if stop - start == len(self.keys):
            return self.keys, self.entries
        return self.keys[start:stop], self.entries[start:stop]


def _merged(sources: list[Iterator[Column]], reverse: bool) -> Iterator[Column]:
    """Yield the newest entry of each key, in stretches of keys that no source adds to later."""
    cursors = [_ColumnCursor(source) for source in sources]
    choose = max if reverse else min
    while True:
        cursors = [cursor for cursor in cursors if cursor.load()]
        if len(cursors) < 2:
            break
        bound = choose([cursor.farthest(reverse) for cursor in cursors])
        taken = [column for cursor in cursors if (column := cursor.take(bound, reverse))[0]]
        if len(taken) == 1:
            yield taken[0]
            continue
        newest: dict[bytes, Stored] = {}
        for keys, entries in reversed(taken):
            newest.update(zip(keys, entries, strict=True))
        # The dict has the keys in sorted runs, so sorting them is a merge.
        order = sorted(newest)
        yield order, [newest[key] for key in order]
    for cursor in cursors:
        yield cursor.take(cursor.farthest(reverse), reverse)
        yield from cursor.source
