"""Reads the deadlines of a table's rows. The manifest has only the earliest and the latest.

The compactor asks when a table is worth rewriting, a full or a watched store asks for expired keys,
and eviction asks which keys expire next. The results stay in the table's notes (notes.py). All
functions may raise Corruption and OSError.

Not here: removing expired rows (compactor.py, store/expiry.py).
Threading: half_expired_ms() from any thread; the others under the store's lock.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from heapq import heappop, heappush, merge
from itertools import accumulate, chain, repeat
from operator import itemgetter
from typing import Final

from marram.foundation.coding.entry import NEVER_MS, deadline_of
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.files.blob import is_pointer, pointer_of
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.ranges.key_ranges import stored_range
from marram.storage.engines.lsm.read.notes import DueBlock, TableNotes
from marram.storage.engines.lsm.read.tables import Tables
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import Version, stop_after
from marram.storage.engines.sstable.block import TOMBSTONE, VersionRow, stored_key

_DEADLINE: Final = itemgetter(3)
_SAMPLES: Final = 128
# Multiples of the golden ratio spread the samples evenly, even if the rows have a periodic pattern.
_GOLDEN: Final = 0.6180339887

# One search for expired keys decodes this many rows at most, which takes some milliseconds.
_SEARCHED_ROWS: Final = 8192
# A block without deadlines is not decoded. Reading it counts as this many rows.
_SKIPPED_ROWS: Final = 16
# soonest() sorts the deadlines only if the tables that have any total at most this many rows.
_SORTED_ROWS: Final = knob("lsm.deadlines.sorted_rows", 8192)


def expirable_tables(version: Version) -> list[TableMeta]:
    """Return the tables that have rows with a deadline, newest first."""
    levels = [level for level in version.occupied if level.expirable_rows]
    return [meta for level in levels for meta in level.tables if meta.expirable_rows]


def half_expired_ms(tables: Tables, meta: TableMeta) -> int:
    """Estimate from a sample when half of a table's bytes, blob values included, have expired.

    The result is the deadline of one of its rows, or NEVER_MS.
    """
    notes = tables.notes[meta.number]
    if notes.half_expired_ms is None:
        table, sample = tables.get(meta), [(NEVER_MS, 0)]
        for row in {int(n * _GOLDEN % 1 * meta.rows) for n in range(_SAMPLES)}:
            _, key, value, deadline_ms, type_, _ = table.row_at(row)
            if type_ != TOMBSTONE:
                size_bytes = pointer_of(value).stored_bytes if is_pointer(type_) else len(value)
                sample.append((deadline_ms or NEVER_MS, len(key) + size_bytes))
        sample.sort()
        sums = list(accumulate(size_bytes for _, size_bytes in sample))
        notes.half_expired_ms = sample[bisect_left(sums, sums[-1] / 2)][0]
    return notes.half_expired_ms


def find_expired(map_: LsmMap, now_ms: int, wanted: int) -> list[tuple[int, bytes]]:
    """Resume the search of the tables; return about `wanted` expired (physical keyspace, key).

    A table is first read when one of its rows is due. That pass notes the earliest deadline of each
    block, so later searches read only the blocks that are due.
    """
    found: list[tuple[int, bytes]] = []
    rows_left = _SEARCHED_ROWS
    searched: list[tuple[TableNotes, DueBlock]] = []
    try:
        for notes, since_ms, rows in _due_blocks(map_, now_ms):
            rows_left -= len(rows) or _SKIPPED_ROWS
            due_ms = NEVER_MS
            for physical, key, _, deadline_ms, _, _ in filter(_DEADLINE, rows):
                if deadline_ms > now_ms:
                    due_ms = min(due_ms, deadline_ms)
                elif deadline_ms >= since_ms and _has_deadline(map_, physical, key, deadline_ms):
                    found.append((physical, key))
                    # The block stays due, because the caller may fail to delete the key.
                    due_ms = min(due_ms, deadline_ms)
            if due_ms < NEVER_MS:
                start, last = stored_key(*rows[0][:2]), stored_key(*rows[-1][:2])
                searched.append((notes, (due_ms, start, stop_after(last))))
            if len(found) >= wanted or rows_left <= 0:
                break
    except BaseException:
        # The block that was being read is in no list now, so the search has to start over.
        for _, notes in _due_tables(map_, now_ms):
            notes.due_blocks, notes.search_from = [], b""
        raise
    for notes, block in searched:
        heappush(notes.due_blocks, block)
    return found


def has_unsearched(map_: LsmMap, now_ms: int) -> bool:
    """Whether find_expired() has more to read."""
    return any(
        notes.search_from is not None or _has_due_block(notes, now_ms)
        for _, notes in _due_tables(map_, now_ms)
    )


def _due_tables(map_: LsmMap, now_ms: int) -> list[tuple[TableMeta, TableNotes]]:
    """Return the tables that have an expired row, with their notes."""
    metas = expirable_tables(map_.tree.version)
    return [(it, map_.tables.notes[it.number]) for it in metas if it.earliest_deadline_ms <= now_ms]


def _has_due_block(notes: TableNotes, now_ms: int) -> bool:
    return bool(notes.due_blocks) and notes.due_blocks[0][0] <= now_ms


def _due_blocks(map_: LsmMap, now_ms: int) -> Iterator[tuple[TableNotes, int, list[VersionRow]]]:
    """Yield the rows of the blocks that are known to be due, and then of the unread blocks.

    The list is empty for a block without deadlines. The number before it is a time: the rows that
    have expired earlier are known to be deleted.
    """
    due = _due_tables(map_, now_ms)
    for meta, notes in due:
        while _has_due_block(notes, now_ms):
            since_ms, start, stop = heappop(notes.due_blocks)
            yield (
                notes,
                since_ms,
                [*chain.from_iterable(map_.tables.get(meta).versions(start, stop))],
            )
    # Begin with the tables in which an expired key is likely.
    for meta, notes in sorted(due, key=lambda it: -it[0].expired_rows(now_ms) / it[0].rows):
        if notes.search_from is None:
            continue
        table = map_.tables.get(meta)
        for block, first, end in table.stretches(notes.search_from):
            if first < end:
                start = notes.search_from
                notes.search_from = stop = stop_after(
                    stored_key(block.keyspace, block.key(end - 1))
                )
                rows = table.versions(start, stop) if block.has_deadlines else ()
                yield notes, 0, [*chain.from_iterable(rows)]
        notes.search_from = None


def soonest(map_: LsmMap, physical: int, count: int) -> list[tuple[bytes, int]]:
    """See contract.Space.soonest(). Returns [] if there are too many rows to sort."""
    tree = map_.tree
    metas = expirable_tables(tree.version)
    frozen_rows = sum(space.volatile for memtable in tree.frozen for space in memtable.spaces)
    if frozen_rows + sum(meta.rows for meta in metas) > _SORTED_ROWS:
        return []
    sources = [_sorted_deadlines(map_.tables, meta, physical) for meta in metas]
    # Each key of a newer memtable may hide a key of an older one, so fetch that many extra keys.
    newer_keys = 0
    for memtable in tree.memtables:
        sources.append(dict(memtable.spaces[physical].soonest(count + newer_keys)))
        newer_keys += len(memtable.spaces[physical])
    found: dict[bytes, int] = {}
    replaced: list[tuple[dict[bytes, int], bytes]] = []
    rows = [zip(source.values(), source, repeat(source)) for source in sources]
    for deadline_ms, key, source in merge(*rows, key=itemgetter(0)):
        if len(found) == count:
            break
        if _has_deadline(map_, physical, key, deadline_ms):
            found[key] = deadline_ms
        else:
            replaced.append((source, key))
    for source, key in replaced:
        del source[key]
    return list(found.items())


def _sorted_deadlines(tables: Tables, meta: TableMeta, physical: int) -> dict[bytes, int]:
    known = tables.notes[meta.number].deadlines
    if physical not in known:
        blocks = tables.get(meta).versions(*stored_range(physical, b"", None))
        pairs = [(row[1], row[3]) for rows in blocks for row in rows if row[3]]
        known[physical] = dict(sorted(pairs, key=itemgetter(1)))
    return known[physical]


def _has_deadline(map_: LsmMap, physical: int, key: bytes, deadline_ms: int) -> bool:
    """Whether a key still has this deadline: a row may have been overwritten or deleted."""
    return deadline_of(map_.get_pointer(physical, key) or b"") == deadline_ms
