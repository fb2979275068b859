"""Writes a frozen memtable to a table.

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

Not here: when to flush (flush_steps.py), and merging tables (merge.py).

Threading: in the background, beside readers and writers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set

from marram.compiled import state
from marram.foundation.coding.entry import Stored, is_large
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS, Lock
from marram.storage.engines.lsm.blob import is_pointer
from marram.storage.engines.lsm.memtable.memtable import Memtable, window_of
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.write.new_files import NewTable
from marram.storage.engines.sstable.frozen import FrozenRows
from marram.storage.engines.sstable.ranges import RangeDeletion

# So many consecutive plain rows are worth copying straight into blocks; fewer go through windows.
_LONG_STRETCH = knob("lsm.flush.long_stretch", 4 * SLICE_KEYS)


def flush(
    memtable: Memtable,
    table: NewTable,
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
    pause = table.files.env.pause
    ranges: Sequence[RangeDeletion] = ()
    if not bottom:
        ranges = [
            deletion._replace(sequence=memtable.last) for deletion in memtable.ranges.deletions
        ]

    def take(keyspace: int, keys: list[bytes], entries: list[Stored]) -> None:
        window = window_of(keyspace, keys, entries, memtable.last, pause)
        on_rows(len(window))
        kept = window.without_tombstones() if bottom else window
        if kept is not None:
            kept = table.add(kept)
            for key, pointer, type_ in zip(kept.keys, kept.values, kept.types or (), strict=False):
                entry = memtable.spaces[keyspace].map[key] if is_pointer(type_) else b""
                if is_large(entry):
                    on_large(keyspace, key, entry, pointer)
        pause()

    try:
        if state() == "compiled":
            _add_frozen(table, memtable, hidden, check, on_rows, take)
        else:
            for keyspace, keys, entries in memtable.columns(lock):
                check()
                if keyspace not in hidden:
                    take(keyspace, keys, entries)
        meta = table.finish(ranges)
        if meta is not None:
            table.sync()
            table.files.sync_names()
        return meta
    finally:
        table.close()


def _add_frozen(
    table: NewTable,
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
        rows = FrozenRows(space.map, table.large_bytes, table.files.env.pause, memtable.last)
        at = 0
        while at < rows.count:
            check()
            stop = rows.plain_stop(at)
            if stop - at >= _LONG_STRETCH:
                while at < stop:
                    before, at = at, table.writer.add_frozen(keyspace, rows, at, stop)
                    on_rows(at - before)
                    check()
            else:
                before, at = at, min(at + SLICE_KEYS, rows.count)
                take(keyspace, *rows.columns(before, at))
