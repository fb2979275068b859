"""A window: some rows of one keyspace, on their way from a merge or a memtable into a table.

There are two shapes. A RowWindow has the rows in columns, as a table is written: a row is a key and
a value in two lists, and no object of its own. A CopiedWindow, which compiled code uses, has them
copied into buffers (frozen.py), so keys and values are not objects either. If survivors.py has to
look at the rows one by one, versions() makes them.

Threading: a window belongs to one thread.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import repeat
from typing import TYPE_CHECKING

from marram.storage.engines.sstable.block import NUMBERED_SIZE, TOMBSTONE, VersionRow
from marram.storage.engines.sstable.frozen import FrozenRows

if TYPE_CHECKING:
    from marram.storage.engines.sstable.writer import TableWriter


class RowWindow:
    """Rows of one keyspace in table order, at least one.

    The columns keys, values, sequences, deadlines and types have the same length, and must not be
    changed. deadlines and types are None if all of them would be 0.
    """

    __slots__ = ("_rows", "deadlines", "keys", "keyspace", "sequences", "types", "values")

    def __init__(
        self,
        keyspace: int,
        keys: list[bytes],
        values: list[bytes],
        deadlines: Sequence[int] | None,
        types: Sequence[int] | None,
        sequences: Sequence[int],
        rows: list[VersionRow] | None = None,
    ) -> None:
        """rows: the same rows as tuples, if the caller has them."""
        self.keyspace: int = keyspace
        self.keys: list[bytes] = keys
        self.values: list[bytes] = values
        self.deadlines: Sequence[int] | None = deadlines
        self.types: Sequence[int] | None = types
        self.sequences: Sequence[int] = sequences
        self._rows = rows

    @classmethod
    def of(cls, rows: list[VersionRow]) -> RowWindow:
        """Return a window with these rows, which must not be changed any more."""
        _, keys, values, deadlines, types, sequences = zip(*rows, strict=True)
        return cls(
            rows[0][0],
            list(keys),
            list(values),
            deadlines if any(deadlines) else None,
            types if any(types) else None,
            sequences,
            rows,
        )

    def __len__(self) -> int:
        return len(self.keys)

    def key(self, row: int) -> bytes:
        """The key of a row, 0 <= row < len."""
        return self.keys[row]

    def find(self, key: bytes, start: int, stop: int) -> int:
        """The first of the rows [start, stop) whose key is >= `key`, else stop."""
        return bisect_left(self.keys, key, start, stop)

    def reach(self, start: int, size: int) -> int:
        """Return the index, > start, at which the rows from `start` on fill `size` block bytes."""
        total = 0
        for row in range(start, len(self.keys)):
            total += len(self.keys[row]) + len(self.values[row]) + NUMBERED_SIZE
            if total >= size:
                return row + 1
        return len(self.keys)

    def outlasts(self, time_ms: int) -> bool:
        """Whether all rows are plain values that have not expired at time_ms, in ms since 1970."""
        if self.types is not None:
            return False
        return self.deadlines is None or not any(0 < ms <= time_ms for ms in self.deadlines)

    def versions(self) -> list[VersionRow]:
        """Return the rows as tuples."""
        if self._rows is None:
            self._rows = list(
                zip(
                    repeat(self.keyspace),
                    self.keys,
                    self.values,
                    self.deadlines or repeat(0),
                    self.types or repeat(0),
                    self.sequences,
                    strict=False,
                )
            )
        return self._rows

    def write(self, table: TableWriter, start: int, stop: int) -> None:
        """Add the rows [start, stop) to a table. Raises InvalidArgument, OSError."""
        table.add_columns(
            self.keyspace,
            self.keys[start:stop],
            self.values[start:stop],
            None if self.deadlines is None else self.deadlines[start:stop],
            None if self.types is None else self.types[start:stop],
            self.sequences[start:stop],
        )

    def without_tombstones(self) -> RowWindow | None:
        """Return the rows that are not tombstones, or None if there are none."""
        if self.types is None or TOMBSTONE not in self.types:
            return self
        rows = [row for row in self.versions() if row[4] != TOMBSTONE]
        return RowWindow.of(rows) if rows else None


class CopiedWindow:
    """Rows of one keyspace in table order, at least one, packed into buffers.

    The rows are plain values: no collections, tombstones or blob pointers.
    """

    __slots__ = ("_rows", "keyspace")

    def __init__(self, keyspace: int, rows: FrozenRows) -> None:
        self.keyspace: int = keyspace
        self._rows = rows

    def __len__(self) -> int:
        return self._rows.count

    def key(self, row: int) -> bytes:
        """See RowWindow."""
        return self._rows.key(row)

    def find(self, key: bytes, start: int, stop: int) -> int:
        """See RowWindow."""
        return self._rows.find(key, start, stop)

    def reach(self, start: int, size: int) -> int:
        """See RowWindow."""
        return self._rows.reach(start, size)

    def outlasts(self, time_ms: int) -> bool:
        """See RowWindow."""
        return self._rows.outlast(time_ms)

    def versions(self) -> list[VersionRow]:
        """Return the rows as tuples."""
        keys, values, deadlines, sequences = self._rows.columns(0, self._rows.count)
        columns = keys, values, deadlines or repeat(0), repeat(0), sequences
        return list(zip(repeat(self.keyspace), *columns, strict=False))

    def write(self, table: TableWriter, start: int, stop: int) -> None:
        """See RowWindow."""
        while start < stop:
            start = table.add_frozen(self.keyspace, self._rows, start, stop)
