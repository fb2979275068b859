"""Bulk loading: sorted rows are written straight to tables of the last level.

It cuts the rows into tables and counts the keys. write_store() creates a new store this way.

Not here: writing a table (new_files.py), and replacing a running store's data (replacement.py).

Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count, groupby
from operator import itemgetter

from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.engines.lsm.budget import Budget
from marram.storage.engines.lsm.compaction.options import LevelOptions
from marram.storage.engines.lsm.files.new_files import NewFiles, NewTable, table_options
from marram.storage.engines.lsm.files.window import RowWindow
from marram.storage.engines.lsm.versions.manifest import Listing, write_manifest
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import LAST_LEVEL, Version, VersionEdit
from marram.storage.engines.sstable.block import Row


def write_store(
    env: Env, directory: str, options: Options, origin: Origin, slices: Iterable[list[Row]]
) -> None:
    """Write the tables and checkpoint.0 of a new store from sorted rows.

    Both are durable on return. The caller creates the file `version` and the log. Raises OSError.
    """
    folder = layout.tables_path(directory)
    env.make_dir(folder)
    env.sync_dir(directory)
    # Remove the files that a crash during an earlier creation has left.
    for name in env.list_dir(folder):
        env.remove(f"{folder}/{name}")
    numbers = count(1)
    files = NewFiles(env, directory, origin.store_id, table_options(options), numbers.__next__)
    loader = BulkLoader(files, options, origin.sequence)
    try:
        for rows in slices:
            loader.add(rows)
        version = loader.finish()
    finally:
        loader.close()
    spaces = tuple(range(KEYSPACES))
    listing = Listing(origin, spaces, version, next(numbers), tuple(loader.counts))
    write_manifest(env, directory, 0, listing).close()


class BulkLoader:
    """Writes sorted rows to a series of tables. End with finish() or close().

    counts: (keys, keys with a deadline) so far, by keyspace.
    """

    def __init__(self, files: NewFiles, options: Options, sequence: int) -> None:
        """sequence: the rows' sequence number."""
        self.counts: list[tuple[int, int]] = [(0, 0)] * KEYSPACES
        self._files = files
        self._options = options
        self._sequence = sequence
        self._tables: list[TableMeta] = []
        self._table: NewTable | None = None
        self._size_bytes = 0  # about the size of the rows in _table
        memtable_bytes = Budget.of(options).memtable_bytes
        self._target_bytes = LevelOptions.for_memtable(memtable_bytes).table_bytes

    def add(self, rows: Sequence[Row]) -> None:
        """Take the next rows, then let other threads run.

        Raises InvalidArgument: they are out of order; OSError.
        """
        for _, group in groupby(rows, itemgetter(0)):
            if self._table is None:
                self._table, self._size_bytes = NewTable(self._files, self._options.blob_bytes), 0
            self._table.add(RowWindow.of([(*row, self._sequence) for row in group]))
        for keyspace, key, value, deadline_ms, _ in rows:
            keys, volatile = self.counts[keyspace]
            self.counts[keyspace] = keys + 1, volatile + (deadline_ms != 0)
            self._size_bytes += len(key) + len(value) + 8
        if self._size_bytes >= self._target_bytes:
            self._end_table()
        self._files.env.pause()

    def finish(self) -> Version:
        """Make the tables durable, and return the version with all of them. Raises OSError."""
        self._end_table()
        self._files.sync_names()
        return Version().apply(VersionEdit(tuple((LAST_LEVEL, table) for table in self._tables)))

    def close(self) -> None:
        """Close the file of an unfinished table; idempotent."""
        if self._table is not None:
            self._table.close()

    def _end_table(self) -> None:
        if self._table is not None and (meta := self._table.finish()) is not None:
            self._table.sync()
            self._tables.append(meta)
            table_bytes = sum(table.size_bytes for table in self._tables)
            self._files.options = table_options(self._options, table_bytes)
        self._table = None
