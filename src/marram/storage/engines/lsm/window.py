"""A window: some rows of one keyspace; how rows go from sources to a table.

Owns its two shapes, and nothing of what becomes of the rows.

In columns, since that is how a table is written: a row on its way from one table to another is a
key and a value in two lists, and no object of its own. Or, compiled, copied (frozen.py): then keys
and values are no objects either. Where the rules of merge.py have to look at rows one by one,
versions() makes them.

Threading: a window is one thread's.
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


class Window:
    """Rows of one keyspace in table order, at least one.

    keyspace, and the columns, of one length: keys, values; sequences; deadlines, types: None where
    all of them are 0. They are not to be changed.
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
        """rows: the same, where they are at hand."""
        self.keyspace: int = keyspace
        self.keys: list[bytes] = keys
        self.values: list[bytes] = values
        self.deadlines: Sequence[int] | None = deadlines
        self.types: Sequence[int] | None = types
        self.sequences: Sequence[int] = sequences
        self._rows = rows

    @classmethod
    def of(cls, rows: list[VersionRow]) -> Window:
        """The window with these rows, which are not to be changed any more."""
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
        """Up to where the rows from `start` on come to a size in blocks, bytes; > start."""
        total = 0
        for row in range(start, len(self.keys)):
            total += len(self.keys[row]) + len(self.values[row]) + NUMBERED_SIZE
            if total >= size:
                return row + 1
        return len(self.keys)

    def outlasts(self, time_ms: int) -> bool:
        """Whether all rows are strings, and no deadline comes by then, ms since 1970."""
        if self.types is not None:
            return False
        return self.deadlines is None or not any(0 < ms <= time_ms for ms in self.deadlines)

    def versions(self) -> list[VersionRow]:
        """The rows."""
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

    def without_tombstones(self) -> Window | None:
        """The rows that are none; None where all are."""
        if self.types is None or TOMBSTONE not in self.types:
            return self
        rows = [row for row in self.versions() if row[4] != TOMBSTONE]
        return Window.of(rows) if rows else None


class CopiedWindow:
    """Strings of one keyspace in table order, at least one, without an object each."""

    __slots__ = ("_rows", "keyspace")

    def __init__(self, keyspace: int, rows: FrozenRows) -> None:
        self.keyspace: int = keyspace
        self._rows = rows

    def __len__(self) -> int:
        return self._rows.count

    def key(self, row: int) -> bytes:
        """As Window has it."""
        return self._rows.key(row)

    def find(self, key: bytes, start: int, stop: int) -> int:
        """As Window has it."""
        return self._rows.find(key, start, stop)

    def reach(self, start: int, size: int) -> int:
        """As Window has it."""
        return self._rows.reach(start, size)

    def outlasts(self, time_ms: int) -> bool:
        """As Window has it."""
        return self._rows.outlast(time_ms)

    def versions(self) -> list[VersionRow]:
        """The rows."""
        keys, values, deadlines, sequences = self._rows.plain_columns(0, self._rows.count)
        columns = keys, values, deadlines or repeat(0), repeat(0), sequences
        return list(zip(repeat(self.keyspace), *columns, strict=False))

    def write(self, table: TableWriter, start: int, stop: int) -> None:
        """As Window has it."""
        while start < stop:
            start = table.add_frozen(self.keyspace, self._rows, start, stop)
