"""Writes a frozen memtable to a table.

A memtable becomes one table. All its rows and range deletions get the sequence number of its last
batch, so a flush is a single point in the order of tables. Values of blob_bytes and more go
to a blob beside the table, in key order, and their rows point to them.

Two things are left out. If there is no older data, tombstones and range deletions have nothing to
hide. And a keyspace that a newer memtable of the same generation has cleared is skipped: a full
disk would have no room for it, and only this flush can make room.

The store's lock is held for one slice of keys at a time, and other threads run in between. They
also run between the slices of a large collection. In the compiled build, plain values are packed
into blocks without the GIL (sstable/frozen.py), in about half the time.

Not here: when to flush (flush_steps.py), and merging tables (merge.py).

Threading: in the background, beside readers and writers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Set

from marram.compiled import state
from marram.foundation.knobs import knob
from marram.foundation.native.packed import INLINE_BYTES
from marram.storage.engines.contract import SLICE_KEYS, Lock, Rows
from marram.storage.engines.lsm.files.blob import is_pointer
from marram.storage.engines.lsm.files.new_files import NewTable
from marram.storage.engines.lsm.memtable.memtable import NEWEST, Memtable, window_of
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.frozen import FrozenRows, frozen_copies, frozen_strings
from marram.storage.engines.sstable.ranges import RangeDeletion

# The most rows that are read each time the lock is held: _SLICE if they become Python objects, and
# _COPIES if they are copied into a buffer.
_SLICE = knob("lsm.flush.slice", 4 * SLICE_KEYS)
_COPIES = knob("lsm.flush.copies", 32 * SLICE_KEYS)


def flush(
    memtable: Memtable,
    table: NewTable,
    lock: Lock,
    check: Callable[[], None],
    on_rows: Callable[[int], None],
    on_pointer: Callable[[int, bytes, bytes], None] = lambda *_: None,
    *,
    bottom: bool,
    hidden: Set[int] = frozenset(),
) -> TableMeta | None:
    """Write a frozen memtable to a new table, make that durable, and close it.

    check: raises to cancel the flush. on_rows: called with each number of rows that were written.
    on_pointer(keyspace, key, pointer): called for each value that went to the blob.
    bottom: there is no older data. hidden: the keyspaces to leave out.
    Returns None if there was nothing to write. Raises OSError; the caller then removes the file.
    """
    pause = table.files.env.pause
    ranges: Sequence[RangeDeletion] = ()
    if not bottom:
        ranges = [
            deletion._replace(sequence=memtable.last) for deletion in memtable.ranges.deletions
        ]

    def take(keyspace: int, rows: Rows) -> None:
        window = window_of(keyspace, rows, memtable.last, pause)
        on_rows(len(window))
        kept = window.without_tombstones() if bottom else window
        if kept is not None:
            kept = table.add(kept)
            for key, pointer, type_ in zip(kept.keys, kept.values, kept.types or (), strict=False):
                if is_pointer(type_):
                    on_pointer(keyspace, key, pointer)
        pause()

    try:
        for keyspace, space in enumerate(memtable.spaces):
            if not len(space) or keyspace in hidden:
                continue
            for rows in _slices(space, table.large_bytes, memtable.last, lock):
                check()
                if isinstance(rows, FrozenRows):
                    at = 0
                    while at < rows.count:
                        at = table.writer.add_frozen(keyspace, rows, at, rows.count)
                    on_rows(rows.count)
                else:
                    take(keyspace, rows)
        meta = table.finish(ranges)
        if meta is not None:
            table.sync()
            table.files.sync_names()
        return meta
    finally:
        table.close()


def _slices(
    space: Space, large_bytes: int, sequence: int, lock: Lock
) -> Iterator[FrozenRows | Rows]:
    """Yield all rows of a keyspace in order. The compiled build yields plain rows as FrozenRows."""
    is_compiled = state() == "compiled"
    copies = is_compiled and large_bytes >= INLINE_BYTES
    start: bytes | None = b""
    while start is not None:
        with lock:
            found = space.stream_copies(start, _COPIES, NEWEST, False) if copies else None
            if found is None:
                rows, start = space.rows_at(start, None, _SLICE, NEWEST, 0, False)
        if found is not None:
            strings, count, others, start = found
            yield frozen_copies(strings, count, others, sequence)
        elif is_compiled and (frozen := frozen_strings(rows, large_bytes, sequence)) is not None:
            yield frozen
        else:
            for at in range(0, len(rows), SLICE_KEYS):
                yield rows[at : at + SLICE_KEYS]
