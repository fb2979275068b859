"""The version: an immutable listing of the tables on each level. Reads and compactions share it.

apply() makes a new version, which shares the levels that did not change. A reader or a snapshot
simply holds on to the version that it began with (rule files-outlive-versions).

* A table is on one level, and no file number appears twice. A table has one row of a key at most.
* The levels from 1 on are *ordered*: their tables ascend, and their ranges don't overlap.
* Level 0 is sorted newest first, by (max_sequence, number). If two of its tables overlap,
  everything in the one is newer than everything in the other.
* A version's blobs are those that its tables point into. All tables agree on a blob's file, and
  each value has one row that points to it.

Rule newer-above-older: for any key, a row on one level is newer than a row on a deeper level. So
the first row that a read finds is the newest. A version can't check this; the jobs keep it true
(job.py).

A *stored key* is a keyspace byte followed by a key. Ranges of stored keys are half-open, [start,
stop). The range of a table covers its rows and its range deletions, which have no last key.

Not here: what is known of one table (meta.py), an edit's bytes (edit.py), the files (sstable/), and
what to compact next (picker.py).

Threading: frozen values and pure functions.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import NamedTuple

from marram.errors import InvalidArgument
from marram.storage.engines.lsm.versions.meta import BlobRef, TableMeta

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.raw import order, view

LEVELS = 7
"""Level 0 takes the flushes, the last one holds most of the data."""

LAST_LEVEL = LEVELS - 1

Counts = tuple[int, int] | None
"""(keys, keys with a deadline) in one keyspace, or None if they are not known (counts.py)."""


def stop_after(key: bytes) -> bytes:
    """Return the stop of a range whose last stored key is `key`."""
    return key + b"\0"


Slot = tuple[int, bool]
"""(a table's number, whether the table has range deletions)."""


class Level:
    """The tables of one level, with lists of their bounds for binary search. Immutable.

    tables: ascending; or newest first if `ordered` is False, as on level 0.
    size_bytes, rows, tombstones, expirable_rows, range_deletions, covered_bytes: sums over the
        tables.
    """

    __slots__ = (
        "_bytes_before",
        "_slots",
        "_starts",
        "_stops",
        "covered_bytes",
        "expirable_rows",
        "ordered",
        "range_deletions",
        "rows",
        "size_bytes",
        "tables",
        "tombstones",
    )

    def __init__(self, tables: Iterable[TableMeta], *, ordered: bool) -> None:
        """Sort the tables. Raises InvalidArgument if they overlap in a way the level forbids."""
        self.ordered: bool = ordered
        if ordered:
            self.tables: tuple[TableMeta, ...] = tuple(sorted(tables, key=_by_start))
            _check_disjoint(self.tables)
        else:
            self.tables = tuple(sorted(tables, key=_by_age, reverse=True))
            _check_ages(self.tables)
        self._starts = [table.start for table in self.tables]
        self._stops = [table.stop for table in self.tables]
        self._slots = [(table.number, table.range_deletions > 0) for table in self.tables]
        self._bytes_before = [0, *accumulate(table.size_bytes for table in self.tables)]
        self.size_bytes: int = self._bytes_before[-1]
        self.rows: int = sum(table.rows for table in self.tables)
        self.tombstones: int = sum(table.tombstones for table in self.tables)
        self.expirable_rows: int = sum(table.expirable_rows for table in self.tables)
        self.range_deletions: int = sum(table.range_deletions for table in self.tables)
        self.covered_bytes: int = sum(table.covered_bytes for table in self.tables)

    def __len__(self) -> int:
        return len(self.tables)

    def holding(self, key: bytes) -> Sequence[TableMeta]:
        """Return the tables whose range contains a stored key, newest first.

        On an ordered level that is at most one, in O(log n). Level 0 takes O(n).
        """
        if not self.ordered:
            return [t for t in self.tables if t.start <= key < t.stop]
        at = _first_after(self._stops, key)
        if at < len(self._starts) and self._starts[at] <= key:
            return self.tables[at : at + 1]
        return ()

    def slots(self, key: bytes) -> Sequence[Slot]:
        """Like holding(), but return only what a lookup needs of each table.

        Hot: every point read that misses the memtables calls it for each level.
        """
        if not self.ordered:
            if cython.compiled:
                return self._slots_around(key)
            spans = zip(self._slots, self._starts, self._stops, strict=True)
            return [slot for slot, start, stop in spans if start <= key < stop]
        at = _first_after(self._stops, key)
        if at < len(self._starts) and self._starts[at] <= key:
            return (self._slots[at],)
        return ()

    def _slots_around(self, key: bytes) -> list[Slot]:
        """slots() for level 0, in the form that is fast when compiled."""
        wanted, size = view(key, 0, len(key)), len(key)
        found: list[Slot] = []
        for at in range(len(self._starts)):
            start, stop = self._starts[at], self._stops[at]
            if (
                order(view(start, 0, len(start)), len(start), wanted, size) <= 0
                and order(view(stop, 0, len(stop)), len(stop), wanted, size) > 0
            ):
                found.append(self._slots[at])
        return found

    def span(self, start: bytes, stop: bytes | None) -> tuple[int, int]:
        """Return the indexes [first, end) of the tables that overlap [start, stop). O(log n).

        stop is None for no bound. Only for an ordered level: on level 0 they need not be adjacent.
        """
        assert self.ordered
        first = bisect_right(self._stops, start)
        end = bisect_left(self._starts, stop, first) if stop is not None else len(self._starts)
        return first, end

    def overlapping(self, start: bytes, stop: bytes | None) -> tuple[TableMeta, ...]:
        """Return the tables that overlap [start, stop), in the level's order; None: no bound."""
        if not self.ordered:
            starts, stops = self._starts, self._stops
            met = [at for at in range(len(starts)) if start < stops[at]]
            return tuple([self.tables[at] for at in met if stop is None or starts[at] < stop])
        first, end = self.span(start, stop)
        return self.tables[first:end]

    def overlaps(self, start: bytes, stop: bytes | None) -> bool:
        """Whether any table overlaps [start, stop)."""
        if not self.ordered:
            return any(t.overlaps(start, stop) for t in self.tables)
        first, end = self.span(start, stop)
        return first < end

    def bytes_between(self, first: int, end: int) -> int:
        """The size of the tables with indexes [first, end), bytes. O(1)."""
        return self._bytes_before[end] - self._bytes_before[first]


def _first_after(keys: list[bytes], key: bytes) -> int:
    """bisect_right() for bytes; compiled, it compares them in C."""
    if not cython.compiled:
        return bisect_right(keys, key)
    wanted, size = view(key, 0, len(key)), len(key)
    low, high = 0, len(keys)
    while low < high:
        middle = (low + high) >> 1
        found = keys[middle]
        if order(view(found, 0, len(found)), len(found), wanted, size) <= 0:
            low = middle + 1
        else:
            high = middle
    return low


def _by_start(table: TableMeta) -> bytes:
    return table.start


def _by_age(table: TableMeta) -> tuple[int, int]:
    return table.max_sequence, table.number


def _check_disjoint(tables: Sequence[TableMeta]) -> None:
    for left, right in pairwise(tables):
        if left.stop > right.start:
            raise InvalidArgument(
                f"tables {left.number} and {right.number} share keys on an ordered level"
            )


def _check_ages(tables: Sequence[TableMeta]) -> None:
    """Check that of two overlapping tables one is entirely newer.

    Their ranges of sequence numbers seldom overlap, so this takes about linear time.
    """
    for at, newer in enumerate(tables):
        for older in tables[at + 1 :]:
            if older.max_sequence < newer.min_sequence:
                # The tables descend by max_sequence, so all remaining ones are entirely older too.
                break
            if older.overlaps(newer.start, newer.stop):
                raise InvalidArgument(
                    f"tables {newer.number} and {older.number} on level 0 share keys, and neither"
                    " is newer"
                )


class VersionEdit(NamedTuple):
    """An atomic change of a version: first `removed` is applied, then `added`.

    added: (level, table); removed: (level, number). A table that moves is in both.
    """

    added: tuple[tuple[int, TableMeta], ...] = ()
    removed: tuple[tuple[int, int], ...] = ()


Run = tuple[tuple[TableMeta, ...], int]
"""A sorted run: ascending tables that don't overlap, and an upper bound of their rows."""


class Version:
    """The tables of a tree at one point in time.

    levels: LEVELS of them.
    occupied: the levels that have tables. Lookups use it, because most levels are usually empty.
    rows: of all tables, including tombstones and overwritten rows.
    has_ranges: whether any table has a range deletion.
    blobs: the blobs that the tables point into, by number, with the sums over all tables.
    """

    # tables.py finds the versions that are still in use through weak references.
    __slots__ = (
        "__weakref__",
        "_level_of",
        "blobs",
        "has_ranges",
        "levels",
        "occupied",
        "rows",
    )

    levels: tuple[Level, ...]
    occupied: tuple[Level, ...]
    rows: int
    has_ranges: bool
    blobs: Mapping[int, BlobRef]
    _level_of: dict[int, int]  # table number -> level

    def __init__(self) -> None:
        """Create the empty version. All others come from apply()."""
        self._take(tuple([Level((), ordered=level > 0) for level in range(LEVELS)]), {}, {})

    def __len__(self) -> int:
        """How many tables there are."""
        return len(self._level_of)

    @property
    def size_bytes(self) -> int:
        """The size of all tables, without blobs."""
        return sum(level.size_bytes for level in self.levels)

    def level_of(self, number: int) -> int | None:
        """Return the level of a table, or None if there is no such table."""
        return self._level_of.get(number)

    def has_file(self, number: int) -> bool:
        """Whether a table or a blob has that number."""
        return number in self._level_of or number in self.blobs

    @property
    def blob_bytes(self) -> int:
        """The size of all blobs."""
        return sum(ref.size_bytes for ref in self.blobs.values())

    def holding(self, key: bytes) -> Iterator[TableMeta]:
        """Yield the tables that may hold a stored key, newest first."""
        for level in self.occupied:
            yield from level.holding(key)

    def runs(self, start: bytes, stop: bytes) -> list[Run]:
        """Return the tables that overlap [start, stop) as sorted runs, newest first."""
        found: list[Run] = []
        for level in self.occupied:
            tables = level.overlapping(start, stop)
            if not level.ordered:
                for table in tables:
                    found.append(((table,), table.rows))
            elif tables:
                found.append((tables, level.rows))
        return found

    def overlaps_below(self, level: int, start: bytes, stop: bytes) -> bool:
        """Whether a level deeper than `level` has tables that overlap [start, stop)."""
        return any(deeper.overlaps(start, stop) for deeper in self.levels[level + 1 :])

    def enclosed_bytes(self, level: int, start: bytes, stop: bytes) -> int:
        """The size of the tables on levels deeper than `level` that lie within [start, stop)."""
        total = 0
        for deeper in self.levels[level + 1 :]:
            first, end = deeper.span(start, stop)
            # Only the first and the last table can extend beyond [start, stop).
            first += first < end and deeper.tables[first].start < start
            end -= first < end and deeper.tables[end - 1].stop > stop
            total += deeper.bytes_between(first, end)
        return total

    def apply(self, edit: VersionEdit) -> Version:
        """Return the version after an edit. O(tables) of the levels that change.

        Raises InvalidArgument if the edit removes a table that is not there, adds one that is, or
        breaks one of the conditions in the module's docstring.
        """
        level_of = dict(self._level_of)
        removed: dict[int, set[int]] = {}
        for level, number in edit.removed:
            if not 0 <= level < LEVELS or level_of.get(number) != level:
                raise InvalidArgument(f"level {level} has no table {number} to remove")
            del level_of[number]
            removed.setdefault(level, set()).add(number)
        new: dict[int, list[TableMeta]] = {}
        for level, table in edit.added:
            if not 0 <= level < LEVELS:
                raise InvalidArgument(f"there is no level {level}")
            if table.number in level_of:
                raise InvalidArgument(f"table {table.number} is added twice")
            level_of[table.number] = level
            new.setdefault(level, []).append(table)
        levels = list(self.levels)
        for level in removed.keys() | new.keys():
            leaving = removed.get(level, set())
            kept = [t for t in levels[level].tables if t.number not in leaving]
            levels[level] = Level([*kept, *new.get(level, ())], ordered=level > 0)
        blobs = self._blobs_after(removed, new)
        if not level_of.keys().isdisjoint(blobs):
            raise InvalidArgument("a table and a blob must not have the same number")
        version = Version.__new__(Version)
        version._take(tuple(levels), level_of, blobs)
        return version

    def _take(
        self, levels: tuple[Level, ...], level_of: dict[int, int], blobs: Mapping[int, BlobRef]
    ) -> None:
        self.levels = levels
        self.occupied = tuple([level for level in levels if level.tables])
        self.rows = sum([level.rows for level in levels])
        self.has_ranges = any(level.range_deletions for level in levels)
        self._level_of = level_of
        self.blobs = blobs

    def _blobs_after(
        self, removed: Mapping[int, set[int]], new: Mapping[int, Sequence[TableMeta]]
    ) -> Mapping[int, BlobRef]:
        """Return the blobs after some tables were removed and others added; both by level."""
        less = [
            ref
            for level, numbers in removed.items()
            for table in self.levels[level].tables
            if table.blobs and table.number in numbers
            for ref in table.blobs
        ]
        more = [ref for tables in new.values() for table in tables for ref in table.blobs]
        if not (less or more):
            return self.blobs
        blobs = dict(self.blobs)
        for sign, refs in ((1, more), (-1, less)):
            for ref in refs:
                sums = blobs.get(ref.number, ref._replace(rows=0, live_bytes=0))
                if sums[:3] != ref[:3]:
                    raise InvalidArgument(f"tables do not agree on blob {ref.number}")
                blobs[ref.number] = sums._replace(
                    rows=sums.rows + sign * ref.rows,
                    live_bytes=sums.live_bytes + sign * ref.live_bytes,
                )
        for number in {ref.number for ref in (*less, *more)}:
            after = blobs[number]
            if not after.rows and not after.live_bytes:
                del blobs[number]
            elif not (after.rows > 0 and 0 < after.live_bytes <= after.data_bytes):
                raise InvalidArgument(
                    f"blob {number} cannot have {after.live_bytes} bytes in use by {after.rows} "
                    "rows"
                )
        return blobs

    def listing(self) -> VersionEdit:
        """Return the edit that makes this version out of an empty one."""
        return VersionEdit(
            tuple((n, table) for n, level in enumerate(self.levels) for table in level.tables)
        )

    def _check(self) -> None:
        """Assert the module's conditions, and that sums and lookups agree with the tables."""
        numbers = [table.number for level in self.levels for table in level.tables]
        assert len(self.levels) == LEVELS
        assert self.occupied == tuple(level for level in self.levels if level.tables)
        assert len(set(numbers)) == len(numbers) == len(self)
        for n, level in enumerate(self.levels):
            assert level.ordered == (n > 0)
            assert all(self.level_of(table.number) == n for table in level.tables)
            assert level.size_bytes == sum(table.size_bytes for table in level.tables)
            assert level.rows == sum(table.rows for table in level.tables)
            for newer, older in pairwise(level.tables):
                if n:
                    assert newer.stop <= older.start
                else:
                    assert _by_age(newer) > _by_age(older)
            for at, table in enumerate(level.tables):
                for other in level.tables[at + 1 :] if not n else ():
                    if table.overlaps(other.start, other.stop):
                        assert table.min_sequence > other.max_sequence
                assert table in level.holding(table.start)
                assert table not in level.holding(table.stop)
        sums: dict[int, tuple[int, int]] = {}
        for ref in (ref for level in self.levels for t in level.tables for ref in t.blobs):
            rows, live_bytes = sums.get(ref.number, (0, 0))
            sums[ref.number] = rows + ref.rows, live_bytes + ref.live_bytes
            assert self.blobs[ref.number][:3] == ref[:3]
        assert {n: (ref.rows, ref.live_bytes) for n, ref in self.blobs.items()} == sums
