"""Writes a frozen memtable to a table. Bulk loading (loading.py) uses the same TableFile.

A memtable becomes one table. All its rows and range deletions get the sequence number of its last
batch, so a flush is a single point in the order of tables. Values of blob_bytes and more go
to a blob beside the table, in key order, and their rows point to them.

Two things are left out. If there is no older data, tombstones and range deletions have nothing to
hide. And a keyspace that a newer memtable of the same generation has cleared is skipped: a full
disk would have no room for it, and only this flush can make room.

The store's lock is held for one slice of keys at a time, and other threads run in between, as they
do between the slices of a large collection.
Compiled, rows that are not compressed are found and written without the lock, because the dicts of
a frozen memtable don't change.

Not here: when to flush (generation.py), and merging tables (compaction.py).

Threading: in the background, beside readers and writers.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from marram.compiled import state
from marram.foundation.coding.entry import Stored, is_large
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.knobs import knob
from marram.foundation.options import Options
from marram.storage.engines.contract import SLICE_KEYS, Lock
from marram.storage.engines.lsm.blob import BlobWriter, is_pointer
from marram.storage.engines.lsm.blobs import BlobReferences, separated
from marram.storage.engines.lsm.compaction import finish_table
from marram.storage.engines.lsm.memtable import Memtable, window_of
from marram.storage.engines.lsm.version import TableMeta
from marram.storage.engines.lsm.window import RowWindow
from marram.storage.engines.sstable.frozen import LARGE_BYTES, FrozenRows
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.engines.sstable.writer import TableOptions, TableWriter

# So many consecutive plain rows are worth copying straight into blocks; fewer go through windows.
_LONG_STRETCH = knob("lsm.flush.long_stretch", 4 * SLICE_KEYS)


def table_options(options: Options) -> TableOptions:
    """Return the options with which a store's tables are written."""
    return TableOptions(
        compression=options.compression,
        filter_bits_per_key=options.filter_bits_per_key,
    )


class BlobPolicy(NamedTuple):
    """Values of least_bytes and more go to a blob. allocate() gives the blob its file number."""

    allocate: Callable[[], int]
    least_bytes: int


def flush(
    memtable: Memtable,
    table: TableFile,
    lock: Lock,
    check: Callable[[], None],
    on_rows: Callable[[int], None],
    on_large: Callable[[int, bytes, Stored, bytes], None] = lambda *_: None,
    *,
    bottom: bool,
    hidden: Set[int] = frozenset(),
) -> TableMeta | None:
    """Write a frozen memtable to a new table, make that durable, and close it.

    check: raises to cancel the flush. on_rows: called with each number of rows that were written.
    on_large(keyspace, key, entry, pointer): called for each large collection that went to the blob.
    bottom: there is no older data. hidden: the keyspaces to leave out.
    Returns None if there was nothing to write. Raises OSError; the caller then removes the file.
    """
    ranges: Sequence[RangeDeletion] = ()
    if not bottom:
        ranges = [
            deletion._replace(sequence=memtable.last) for deletion in memtable.ranges.deletions
        ]

    def take(keyspace: int, keys: list[bytes], entries: list[Stored]) -> None:
        window = window_of(keyspace, keys, entries, memtable.last, table.env.pause)
        on_rows(len(window))
        kept = window.without_tombstones() if bottom else window
        if kept is not None:
            kept = table.add(kept)
            for key, pointer, type_ in zip(kept.keys, kept.values, kept.types or (), strict=False):
                entry = memtable.spaces[keyspace].map[key] if is_pointer(type_) else b""
                if is_large(entry):
                    on_large(keyspace, key, entry, pointer)
        table.env.pause()

    try:
        if state() == "compiled":
            _add_frozen(table, memtable, hidden, check, on_rows, take)
        else:
            for keyspace, keys, entries in memtable.columns(lock):
                check()
                if keyspace not in hidden:
                    take(keyspace, keys, entries)
        return table.finish(ranges)
    finally:
        table.close()


def blob_policy(options: Options, allocate: Callable[[], int]) -> BlobPolicy | None:
    """Return which values go to a blob under these options, or None if none do."""
    return BlobPolicy(allocate, options.blob_bytes) if options.blob_bytes else None


def remove_tables(env: Env, directory: str, numbers: Iterable[int]) -> None:
    """Remove the tables and blobs with these numbers, if they exist. No manifest may list them.

    They are what a failed flush or merge left behind, or the merge process of an owner that was
    killed (compaction.py). Only the store's owner may call this. The next open removes them too.
    """
    for number in numbers:
        for path in (layout.table_path(directory, number), layout.blob_path(directory, number)):
            with contextlib.suppress(OSError):
                env.remove(path)


def _add_frozen(
    table: TableFile,
    memtable: Memtable,
    hidden: Set[int],
    check: Callable[[], None],
    on_rows: Callable[[int], None],
    take: Callable[[int, list[bytes], list[Stored]], None],
) -> None:
    """Add the rows of a frozen memtable. Long stretches of plain rows are copied from its dicts.

    take: adds some of the other rows, and reports the progress.
    """
    for keyspace, space in enumerate(memtable.spaces):
        if not space.map or keyspace in hidden:
            continue
        rows = FrozenRows(space.map, table.large_bytes, table.env.pause, memtable.last)
        at = 0
        while at < rows.count:
            check()
            stop = rows.plain_stop(at)
            if stop - at >= _LONG_STRETCH:
                while at < stop:
                    before, at = at, table.add_frozen(keyspace, rows, at, stop)
                    on_rows(at - before)
                    check()
            else:
                before, at = at, min(at + SLICE_KEYS, rows.count)
                take(keyspace, *rows.columns(before, at))


class TableFile:
    """A table and its blob, being written from sorted rows. End with finish() or close()."""

    def __init__(
        self,
        env: Env,
        directory: str,
        store_id: bytes,
        number: int,
        options: TableOptions,
        blob: BlobPolicy | None,
    ) -> None:
        """blob: None to keep all values in the table. Raises OSError."""
        self.env: Env = env
        self._directory = directory
        self._number = number
        self._path = layout.table_path(directory, number)
        remove_tables(env, directory, [number])
        self._file = env.open(self._path, write=True, create=True, exclusive=True)
        self._blob = blob
        self._values: BlobWriter | None = None
        self._references = BlobReferences()
        try:
            if blob is not None:
                # A method would be a cycle, which keeps the memtables that the policy refers to.
                allocate = partial(_allocate_blob, env, directory, blob)
                self._values = BlobWriter(env, directory, allocate, store_id, options)
            self._writer = TableWriter(self._file, number, store_id, options)
        except BaseException:
            self._file.close()
            raise

    def add(self, window: RowWindow) -> RowWindow:
        """Write the next rows; return them as the table has them, with pointers into the blob.

        Raises InvalidArgument: they are out of order; OSError.
        """
        if self._values is not None and self._blob is not None:
            window = _separated(window, self._values, self._blob.least_bytes, self._references)
        self._writer.add_columns(
            window.keyspace, window.keys, window.values,
            window.deadlines, window.types, window.sequences,
        )  # fmt: skip
        return window

    @property
    def large_bytes(self) -> int:
        """Values of this size and more can't go through add_frozen(); in bytes."""
        return LARGE_BYTES if self._blob is None else min(LARGE_BYTES, self._blob.least_bytes)

    def add_frozen(self, keyspace: int, rows: FrozenRows, start: int, stop: int) -> int:
        """Add frozen rows, like TableWriter.add_frozen(). Values must be below large_bytes."""
        return self._writer.add_frozen(keyspace, rows, start, stop)

    def finish(self, ranges: Sequence[RangeDeletion]) -> TableMeta | None:
        """Make the table durable and describe it; None if it is empty. Raises OSError."""
        table = finish_table(self.env, self._writer, self._number, ranges)
        if table is None:
            self.env.remove(self._path)
            self.close()
            return None
        made = None if self._values is None else self._values.finish()
        if made is not None:
            table = replace(table, blobs=self._references.refs({made.number: made}))
        self._file.sync()
        self.close()
        self.env.sync_dir(layout.tables_path(self._directory))
        return table

    def close(self) -> None:
        """Close the files; idempotent. Raises OSError."""
        self._file.close()
        if self._values is not None:
            self._values.close()


def _allocate_blob(env: Env, directory: str, blob: BlobPolicy) -> int:
    """Allocate a blob's number, and remove any leftover file that has it."""
    number = blob.allocate()
    remove_tables(env, directory, [number])
    return number


def _separated(
    window: RowWindow, values: BlobWriter, least_bytes: int, references: BlobReferences
) -> RowWindow:
    """Move the large values to the blob, count the pointers, and return the rows with them."""
    if max(map(len, window.values)) < least_bytes:
        return window
    rows = separated(window.versions(), values, least_bytes)
    references.count(rows)
    return RowWindow.of(rows)
