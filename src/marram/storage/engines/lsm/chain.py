"""Sources of rows merged row by row, each compared where it is; for compiled code.

Owns which source's row is next, and that of rows of one key the newest counts; not what is done
with it (overlay.py shows it, merge.py keeps it).

A source yields *parts*, none empty:

    (keys, what they hold)          columns of a memtable, as overlay.py describes them
    (block, first row, end)         a stretch of a table's block, whose order was checked
    [rows]                          VersionRows of one keyspace

Within a part keys strictly ascend, and so they do from one to the next; a reverse source yields the
later parts first, each still ascending. Columns do not say of which keyspace they are: where there
are any, all sources are of one.

H1  sources come newest first: of a key in several, the row of the first one is the newest.

Interpreted this is slow, ten times a merge by whole lists, and nothing uses it but the tests.

Threading: a chain is one thread's.
"""

from __future__ import annotations

from collections.abc import Iterator

from marram.foundation.coding.entry import Stored
from marram.storage.engines.contract import Rows
from marram.storage.engines.lsm.memtable import is_seen, stored_of
from marram.storage.engines.lsm.window import CopiedWindow, Window
from marram.storage.engines.sstable.block import DataBlock, VersionRow
from marram.storage.engines.sstable.frozen import Copies

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import order, view

# A window of rows that are not copied ends once their values come to this.
_WINDOW_BYTES = 4 * 1024 * 1024

Column = tuple[list[bytes], list[Stored]]
Stretch = tuple[DataBlock, int, int]
Part = Column | Stretch | list[VersionRow]


class Row:
    """The next row of a source, where it is.

    key, size: its key, as raw.py has it; keyspace: its keyspace, where the part says it. following:
    the row behind it in a chain.
    """

    __slots__ = (
        "_block", "_held", "_keys", "_left", "_reverse", "_row", "_rows", "_source", "age",
        "following", "key", "keyspace", "size",
    )  # fmt: skip

    key: bytes
    size: int

    def __init__(self, source: Iterator[Part], age: int, reverse: bool) -> None:
        """age: its place among the sources, 0 for the newest."""
        self._source = source
        self._reverse = reverse
        self.age: int = age
        self.following: Row | None = None
        self.keyspace: int = 0
        # One of the three shapes of a part; the others are None.
        self._block: DataBlock | None = None
        self._keys: list[bytes] | None = None
        self._held: list[Stored] | None = None
        self._rows: list[VersionRow] | None = None
        self._row = 0
        self._left = 0  # of the part, this one included

    def load(self) -> bool:
        """Have the first row of the next part at hand; False at the end."""
        part = next(self._source, None)
        if part is None:
            return False
        self._block = self._keys = self._held = self._rows = None
        if isinstance(part, list):
            self._rows = part
            self.keyspace = part[0][0]
            low, high = 0, len(part)
        elif len(part) == 2:
            self._keys, self._held = part
            low, high = 0, len(part[0])
        else:
            self._block, low, high = part
            self.keyspace = self._block.keyspace
        self._row = high - 1 if self._reverse else low
        self._left = high - low
        self._point()
        return True

    def advance(self) -> bool:
        """Go on to the next row; False at the end."""
        if self._left == 1:
            return self.load()
        self._left -= 1
        self._row += -1 if self._reverse else 1
        self._point()
        return True

    def show(self, rows: Rows, now_ms: int) -> None:
        """Add it to what a reader sees, if it does: not what is GONE, or past its deadline."""
        block, keys, held_column = self._block, self._keys, self._held
        held: Stored
        if block is not None:
            key = block.key(self._row)
            held = block.value(self._row) if block.is_plain else stored_of(block.version(self._row))
        elif keys is not None and held_column is not None:
            key, held = keys[self._row], held_column[self._row]
        else:
            version = self._version()
            key, held = version[1], stored_of(version)
        if type(held) is bytes or is_seen(held, now_ms):
            rows.append((key, held))

    def show_rest(self, rows: Rows, now_ms: int, most: int) -> bool:
        """show() and advance() until there are `most` rows, or another part; False at the end."""
        if self.is_plain() and not self._reverse:
            return self.show_some(rows, min(most - len(rows), self._left))
        left = self._left
        while left > 0 and len(rows) < most:
            self.show(rows, now_ms)
            if not self.advance():
                return False
            left -= 1
        return True

    def show_some(self, rows: Rows, count: int) -> bool:
        """show() and advance() `count` times, in a plain part; False at the end."""
        block = self._block
        assert block is not None
        rows += block.pairs(self._row, self._row + count)
        self._row += count - 1
        self._left -= count - 1
        return self.advance()

    def lead(self, other: Row, most: int) -> int:
        """How many of the next rows, up to `most`, come before another source's; 1 where not plain.

        Hot: where a table has a hundred rows and a memtable one among them, it looks at ten.
        """
        if self._reverse or not self.is_plain():
            return 1
        known, ahead, high = 1, 1, min(most, self._left)
        while known < high:  # ever larger steps, while that is not too far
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

    def is_plain(self) -> bool:
        """Whether it is certainly a string without a deadline."""
        return self._block is not None and self._block.is_plain

    def copy_to(self, copies: Copies) -> bool:
        """Copy it, if it is certainly a string, and there is room."""
        block, row = self._block, self._row
        if block is None or block.has_types:
            return False
        start, stop = block.value_ends[row - 1] if row else 0, block.value_ends[row]
        return copies.add(
            self.key, self.size, view(block.values, start, stop), stop - start,
            block.deadlines[row] if block.has_deadlines else 0, block.sequence(row),
        )  # fmt: skip

    def version(self) -> VersionRow:
        """All of it."""
        return self._version() if self._block is None else self._block.version(self._row)

    def _version(self) -> VersionRow:
        assert self._rows is not None
        return self._rows[self._row]

    def _precedes(self, row: int, other: Row) -> bool:
        """Whether a row of the block comes before another source's."""
        block = self._block
        assert block is not None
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
            key = self._version()[1] if self._keys is None else self._keys[self._row]
            self.key, self.size = view(key, 0, len(key)), len(key)


class Chain:
    """The rows of several sources, the newest of each key (H1).

    The sources' rows at hand are chained in the order of their keys, those of one key next to each
    other.
    """

    __slots__ = ("_first", "_is_taken", "_reverse", "_several")

    def __init__(self, sources: list[Iterator[Part]], reverse: bool, several: bool) -> None:
        """several: the rows are of several keyspaces; else of one, whatever it is called."""
        self._reverse = reverse
        self._several = several
        self._first: Row | None = None
        self._is_taken = False  # whether next() gave the first row away
        for age, source in enumerate(sources):
            self._add(Row(source, age, reverse))

    def next(self) -> Row | None:
        """The next row; None at the end. It is good until somebody asks again."""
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
            elif first.age < second.age:  # the older one of a key does not count
                first.following = second.following
                if second.advance():
                    self._put(second, first)
            else:
                self._pass_first()
        self._is_taken = True
        return first

    def show(self, now_ms: int, most: int) -> Rows:
        """The next rows that a reader sees, `most` of them; fewer at the end."""
        found: Rows = []
        while len(found) < most:
            row = self.next()
            if row is None:
                break
            following = row.following
            if following is None:
                self._is_taken = False
                if not row.show_rest(found, now_ms, most):
                    self._first = None
                continue
            count = 1 if self._several else row.lead(following, most - len(found))
            if count == 1:
                row.show(found, now_ms)
                continue
            self._is_taken = False
            if not row.show_some(found, count):
                self._first = following
        return found

    def window(self, most: int) -> Window | CopiedWindow | None:
        """The next rows of a keyspace; None at the end.

        As many as can be copied, which ends at one that may be no string, or is large; if the first
        is that, `most` of whatever kind, or fewer.
        """
        row = self.next()
        if row is None:
            return None
        keyspace = row.keyspace
        copies = Copies()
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
        self._is_taken = False  # the last one was looked at only
        return Window.of(rows) if rows else CopiedWindow(keyspace, copies.frozen())

    def _pass_first(self) -> None:
        """Go on to the next row of the first source; it may have to go further back."""
        first = self._first
        if first is not None and not first.advance():
            self._first = first.following

    def _add(self, row: Row) -> None:
        """Chain a source's first row, if it has any."""
        first = self._first
        if row.load():
            if first is not None and self._order(first, row) < 0:
                self._put(row, first)
            else:
                row.following = first
                self._first = row

    def _put(self, row: Row, before: Row) -> None:
        """Chain a row where it belongs behind `before`, whose key does not come after its own."""
        following = before.following
        while following is not None and self._order(following, row) < 0:
            before = following
            following = before.following
        row.following = following
        before.following = row

    def _order(self, left: Row, right: Row) -> int:
        """< 0, 0 or > 0, as their keys come."""
        if self._reverse:
            left, right = right, left
        if self._several and left.keyspace != right.keyspace:
            return left.keyspace - right.keyspace
        return order(left.key, left.size, right.key, right.size)
