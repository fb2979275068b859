"""The merging iterator: it compares each source's next row in place.

The sources are given newest first. If several have a key, the first one's row wins. snapshot.py
uses a chain for scans, and survivors.py for compactions. Objects are made only for the rows that it
returns.

A source yields *parts*, none of them empty, in one of two shapes:

    [(key, entry), ...]             rows of a memtable, in the scan's order; a tombstone is DELETED
    (block, first row, end)         a stretch of a table's block, whose order was checked

Keys strictly ascend within a part, and from one part to the next. A reverse source yields the later
parts first, and its stretches still ascend. A memtable's rows don't name their keyspace, so if any
source yields those, all sources must be of one keyspace.

Hot: it runs for every row of a scan or a compaction.

Threading: a chain belongs to one thread.
"""

from __future__ import annotations

from collections.abc import Iterator

from marram.foundation.coding.entry import Stored
from marram.foundation.knobs import knob
from marram.storage.engines.contract import Rows
from marram.storage.engines.lsm.files.window import CopiedWindow, RowWindow
from marram.storage.engines.lsm.memtable.memtable import DELETED, is_visible, stored_of
from marram.storage.engines.lsm.read.emptied import TombstoneRuns
from marram.storage.engines.sstable.block import DataBlock, VersionRow
from marram.storage.engines.sstable.frozen import FrozenRowsBuilder

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.raw import order, view

# A window of rows that are not copied ends once their values reach this size.
_WINDOW_BYTES = knob("lsm.chain.window_bytes", 4 * 1024 * 1024)

Stretch = tuple[DataBlock, int, int]
Part = Rows | Stretch


class SourceCursor:
    """A cursor on the current row of one source.

    key, size: the row's key, as a pointer and a length (raw.py). keyspace: the row's, if the part
    names it. following: the next cursor in the chain.
    """

    __slots__ = (
        "_block",
        "_is_plain",
        "_left",
        "_reverse",
        "_row",
        "_rows",
        "_source",
        "age",
        "following",
        "key",
        "keyspace",
        "size",
    )

    key: bytes
    size: int

    def __init__(self, source: Iterator[Part], age: int, reverse: bool) -> None:
        """age: the source's index, 0 for the newest."""
        self._source = source
        self._reverse = reverse
        self.age: int = age
        self.following: SourceCursor | None = None
        self.keyspace: int = 0
        # The current part is either a table's block or a list of rows. The other field is None.
        self._block: DataBlock | None = None
        self._rows: Rows | None = None
        self._is_plain = False  # whether the part has only plain values without a deadline
        self._row = 0
        self._left = 0  # rows left in the part, the current one included

    def load(self) -> bool:
        """Move to the first row of the next part; return False at the end."""
        part = next(self._source, None)
        if part is None:
            return False
        self._block = self._rows = None
        if isinstance(part, list):
            self._rows, low, high = part[::-1] if self._reverse else part, 0, len(part)
            self._is_plain = _are_plain(part)
        else:
            self._block, low, high = part
            self.keyspace, self._is_plain = self._block.keyspace, self._block.is_plain
        self._row = high - 1 if self._reverse else low
        self._left = high - low
        self._point()
        return True

    def advance(self) -> bool:
        """Move to the next row; return False at the end."""
        if self._left == 1:
            return self.load()
        self._left -= 1
        self._row += -1 if self._reverse else 1
        self._point()
        return True

    def show(self, rows: Rows, now_ms: int, runs: TombstoneRuns) -> None:
        """Append the current row to `rows`, unless it is DELETED or has expired."""
        block = self._block
        entry: Stored
        if block is not None:
            key = block.key(self._row)
            entry = (
                block.value(self._row) if block.is_plain else stored_of(block.version(self._row))
            )
        else:
            assert self._rows is not None
            key, entry = self._rows[self._row]
        if type(entry) is bytes or is_visible(entry, now_ms):
            rows.append((key, entry))
        elif entry is DELETED:
            runs.add(key, key + b"\0", 1, len(rows))
        else:
            # An expired key ends the run of tombstones, because other scans may still see it.
            runs.end()

    def show_rest(self, rows: Rows, now_ms: int, most: int, runs: TombstoneRuns) -> bool:
        """Append rows until `rows` has `most` or the part ends; False if the source ends."""
        if self._is_plain and not self._reverse:
            return self.show_some(rows, min(most - len(rows), self._left))
        left = self._left
        while left > 0 and len(rows) < most:
            self.show(rows, now_ms, runs)
            if not self.advance():
                return False
            left -= 1
        return True

    def show_some(self, rows: Rows, count: int) -> bool:
        """Append the next `count` rows of a plain part. Return False at the source's end."""
        block = self._block
        if block is not None:
            block.add_pairs(rows, self._row, self._row + count)
        else:
            assert self._rows is not None
            rows += self._rows[self._row : self._row + count]
        self._row += count - 1
        self._left -= count - 1
        return self.advance()

    def lead(self, other: SourceCursor, most: int) -> int:
        """Count the next rows, up to `most`, that come before the current row of `other`.

        Returns 1 in a reverse scan, or if the part is not plain.

        Hot: this is a galloping search, which passes a hundred rows in about ten comparisons.
        """
        if self._reverse or not self._is_plain:
            return 1
        known, ahead, high = 1, 1, min(most, self._left)
        while known < high:  # double the step until it overshoots, then bisect
            at = min(known + ahead, high) - 1
            if not self._precedes(self._row + at, other):
                high = at
                break
            known = at + 1
            ahead *= 2
        while known < high:
            at = (known + high) // 2
            if self._precedes(self._row + at, other):
                known = at + 1
            else:
                high = at
        return known

    def copy_to(self, copies: FrozenRowsBuilder) -> bool:
        """Copy the row if it fits and its block has only plain values; return True if copied."""
        block, row = self._block, self._row
        if block is None or block.has_types:
            return False
        start, stop = block.value_ends[row - 1] if row else 0, block.value_ends[row]
        return copies.add(
            self.key,
            self.size,
            view(block.values, start, stop),
            stop - start,
            block.deadlines[row] if block.has_deadlines else 0,
            block.sequence(row),
        )

    def version(self) -> VersionRow:
        """Return the current row of a block, with all its fields."""
        assert self._block is not None
        return self._block.version(self._row)

    def _precedes(self, row: int, other: SourceCursor) -> bool:
        """Whether a row of the part comes before another cursor's row."""
        block = self._block
        if block is None:
            key = self._key_at(row)
            return order(view(key, 0, len(key)), len(key), other.key, other.size) < 0
        start = block.key_ends[row - 1] if row else 0
        stop = block.key_ends[row]
        return order(view(block.keys, start, stop), stop - start, other.key, other.size) < 0

    def _point(self) -> None:
        block = self._block
        if block is not None:
            start = block.key_ends[self._row - 1] if self._row else 0
            stop = block.key_ends[self._row]
            self.key, self.size = view(block.keys, start, stop), stop - start
        else:
            key = self._key_at(self._row)
            self.key, self.size = view(key, 0, len(key)), len(key)

    def _key_at(self, row: int) -> bytes:
        assert self._rows is not None
        found = self._rows[row]
        return found[0]


def _are_plain(rows: Rows) -> bool:
    """Whether all rows are plain values without a deadline."""
    for row in rows:  # noqa: SIM110 - compiled, a generator would take longer than the rows
        if type(row[1]) is not bytes:
            return False
    return True


class Chain:
    """The newest row of each key, from several sources.

    The sources' cursors form a linked list, sorted by their current keys. Cursors at the same key
    are next to each other. The first cursor is put in its place only when the next row is needed.
    """

    __slots__ = ("_first", "_is_taken", "_reverse", "_several")

    def __init__(self, sources: list[Iterator[Part]], reverse: bool, several: bool) -> None:
        """several: whether the rows are of several keyspaces. If not, keyspaces are ignored."""
        self._reverse = reverse
        self._several = several
        self._first: SourceCursor | None = None
        self._is_taken = False  # whether next() has returned the first cursor's row
        for age, source in enumerate(sources):
            self._add(SourceCursor(source, age, reverse))

    def next(self) -> SourceCursor | None:
        """Return the cursor on the next row, or None at the end. Valid until the next call."""
        if self._is_taken:
            self._is_taken = False
            self._pass_first()
        while True:
            first = self._first
            if first is None:
                return None
            second = first.following
            if second is None:
                break
            ordered = self._order(first, second)
            if ordered < 0:
                break
            if ordered > 0:
                self._first = second
                self._put(first, second)
            elif first.age < second.age:  # the same key: skip the older row
                first.following = second.following
                if second.advance():
                    self._put(second, first)
            else:
                self._pass_first()
        self._is_taken = True
        return first

    def show(self, found: Rows, now_ms: int, most: int, runs: TombstoneRuns) -> None:
        """Append the next rows that a reader sees, until `found` has `most`, or the sources end.

        runs: gets the tombstones that are passed.
        """
        while len(found) < most:
            row = self.next()
            if row is None:
                break
            following = row.following
            if following is None:
                self._is_taken = False
                if not row.show_rest(found, now_ms, most, runs):
                    self._first = None
                continue
            count = 1 if self._several else row.lead(following, most - len(found))
            if count == 1:
                row.show(found, now_ms, runs)
                continue
            self._is_taken = False
            if not row.show_some(found, count):
                self._first = following

    def window(self, most: int) -> RowWindow | CopiedWindow | None:
        """Return the next rows of one keyspace, or None at the end. For sources of blocks only.

        As many rows as possible are copied into a CopiedWindow, up to a row that is large or may
        not be a plain value. If even the first row cannot be copied, the result is a RowWindow with
        up to `most` rows of any kind.
        """
        row = self.next()
        if row is None:
            return None
        keyspace = row.keyspace
        copies = FrozenRowsBuilder()
        while row is not None and row.keyspace == keyspace and row.copy_to(copies):
            row = self.next()
        rows: list[VersionRow] = []
        size = 0
        if not copies.count:
            while (
                row is not None
                and row.keyspace == keyspace
                and len(rows) < most
                and size < _WINDOW_BYTES
            ):
                version = row.version()
                rows.append(version)
                size += len(version[2])
                row = self.next()
        # The loop has only peeked at the last row, so let next() return that row again.
        self._is_taken = False
        return RowWindow.of(rows) if rows else CopiedWindow(keyspace, copies.frozen())

    def _pass_first(self) -> None:
        """Advance the first cursor. That may leave it out of order, which next() repairs."""
        first = self._first
        if first is not None and not first.advance():
            self._first = first.following

    def _add(self, row: SourceCursor) -> None:
        """Link a new cursor into the chain, unless its source is empty."""
        first = self._first
        if row.load():
            if first is not None and self._order(first, row) < 0:
                self._put(row, first)
            else:
                row.following = first
                self._first = row

    def _put(self, row: SourceCursor, before: SourceCursor) -> None:
        """Insert `row` in order, somewhere after `before`. `before` must not sort after `row`."""
        following = before.following
        while following is not None and self._order(following, row) < 0:
            before = following
            following = before.following
        row.following = following
        before.following = row

    def _order(self, left: SourceCursor, right: SourceCursor) -> int:
        """Compare two cursors' keys in the direction of the scan: < 0, 0 or > 0."""
        if self._reverse:
            left, right = right, left
        if self._several and left.keyspace != right.keyspace:
            return left.keyspace - right.keyspace
        return order(left.key, left.size, right.key, right.size)
