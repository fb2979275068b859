"""Bulk loading: sorted rows are written straight to tables of the last level.

It cuts the rows into tables and counts the keys. write_store() creates a new store this way.

Not here: writing a table (flush.py), and replacing the data of a running store (replacement.py).

Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import count, groupby
from operator import itemgetter

from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.engines.lsm.budget import Budget
from marram.storage.engines.lsm.flush import TableFile, blob_policy, table_options
from marram.storage.engines.lsm.manifest import Listing, write_manifest
from marram.storage.engines.lsm.options import LevelOptions
from marram.storage.engines.lsm.version import LAST_LEVEL, TableMeta, Version, VersionEdit
from marram.storage.engines.lsm.window import RowWindow
from marram.storage.engines.sstable.block import Row


def write_store(
    env: Env, directory: str, options: Options, origin: Origin, slices: Iterable[list[Row]]
) -> None:
    """Write the tables and checkpoint.0 of a new store from sorted rows.

    Both are durable on return. The file `version` and the log are the caller's. Raises OSError.
    """
    folder = layout.tables_path(directory)
    env.make_dir(folder)
    env.sync_dir(directory)
    for name in env.list_dir(folder):  # left by a creation that a crash cut short
        env.remove(f"{folder}/{name}")
    numbers = count(1)
    loader = BulkLoader(env, directory, options, origin.store_id, origin.sequence, numbers.__next__)
    try:
        for rows in slices:
            loader.add(rows)
            env.pause()
        version = loader.finish()
    finally:
        loader.close()
    spaces = tuple(range(KEYSPACES))
    listing = Listing(origin, spaces, version, next(numbers), tuple(loader.counts))
    write_manifest(env, directory, 0, listing).close()


class BulkLoader:
    """Writes sorted rows to a series of tables. End with finish() or close().

    tables: the completed ones. counts: (keys, keys with a deadline) so far, by keyspace.
    numbers: of all files that were begun.
    """

    def __init__(
        self,
        env: Env,
        directory: str,
        options: Options,
        store_id: bytes,
        sequence: int,
        allocate: Callable[[], int],
    ) -> None:
        """sequence: the rows' sequence number. allocate: returns ascending file numbers."""
        self.tables: list[TableMeta] = []
        self.counts: list[tuple[int, int]] = [(0, 0)] * KEYSPACES
        self.numbers: list[int] = []
        self._env = env
        self._directory = directory
        self._options = options
        self._store_id = store_id
        self._sequence = sequence
        self._allocate = allocate
        self._table: TableFile | None = None
        self._size_bytes = 0  # about the size of the rows in _table
        self._target_bytes = LevelOptions.for_memtable(
            Budget.of(options).memtable_bytes
        ).table_bytes

    def add(self, rows: Sequence[Row]) -> None:
        """Take the next rows. Raises InvalidArgument: they are out of order; OSError."""
        if not rows:
            return
        if self._table is None:
            self._table = TableFile(
                self._env, self._directory, self._store_id, self._numbered(),
                table_options(self._options), blob_policy(self._options, self._numbered),
            )  # fmt: skip
            self._size_bytes = 0
        for _, group in groupby(rows, itemgetter(0)):
            self._table.add(RowWindow.of([(*row, self._sequence) for row in group]))
        for keyspace, key, value, deadline_ms, _ in rows:
            keys, volatile = self.counts[keyspace]
            self.counts[keyspace] = keys + 1, volatile + (deadline_ms != 0)
            self._size_bytes += len(key) + len(value) + 8
        if self._size_bytes >= self._target_bytes:
            self._end_table()

    def finish(self) -> Version:
        """Make the last table durable, and return the version with all tables. Raises OSError."""
        self._end_table()
        return Version().apply(VersionEdit(tuple((LAST_LEVEL, table) for table in self.tables)))

    def close(self) -> None:
        """Close the file of an unfinished table; idempotent."""
        table, self._table = self._table, None
        if table is not None:
            table.close()

    def _end_table(self) -> None:
        table = self._table
        if table is not None:
            made = table.finish(())
            self._table = None
            if made is not None:
                self.tables.append(made)

    def _numbered(self) -> int:
        number = self._allocate()
        self.numbers.append(number)
        return number
