"""Reads the deadlines of a table's rows. The manifest has only the earliest and the latest.

The compactor asks when a table is worth rewriting, a full store asks for expired keys, and eviction
asks which keys expire next. The results stay in the table's notes (notes.py). All functions may
raise Corruption and OSError.

Not here: removing expired rows (compactor.py, store/expiry.py).
Threading: half_expired_ms() from any thread; the others under the store's lock.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from itertools import accumulate, repeat
from operator import itemgetter
from typing import Final

from marram.foundation.coding.entry import NEVER_MS, deadline_of
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.files.blob import is_pointer, pointer_of
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.ranges.key_ranges import stored_range
from marram.storage.engines.lsm.read.tables import Tables
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import Version, stop_after
from marram.storage.engines.sstable.block import TOMBSTONE, VersionRow, stored_key

_SAMPLES: Final = 128
# Multiples of the golden ratio spread the samples evenly, even if the rows have a periodic pattern.
_GOLDEN: Final = 0.6180339887

# One search for expired keys reads this many rows at most, which takes some milliseconds.
_SEARCHED_ROWS: Final = 8192
# Before a table is searched again, at least 1 ms must pass for each _ROWS_PER_MS rows in the store.
# So a full store that keeps refusing writes spends little of its time on searches.
_ROWS_PER_MS: Final = 50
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

    The caller must delete these keys, because a later search may not find them again.
    """
    found: list[tuple[int, bytes]] = []
    rows_left = _SEARCHED_ROWS
    for rows in _searched_blocks(map_.tables, map_.tree.version, now_ms):
        for physical, key, _, deadline_ms, _, _ in rows:
            if 0 < deadline_ms <= now_ms and _has_deadline(map_, physical, key, deadline_ms):
                found.append((physical, key))
        rows_left -= len(rows)
        if len(found) >= wanted or rows_left <= 0:
            break
    return found


def _searched_blocks(tables: Tables, version: Version, now_ms: int) -> Iterator[list[VersionRow]]:
    """Yield the rows of the next blocks that may have expired keys, likely tables first."""
    due = [meta for meta in expirable_tables(version) if meta.earliest_deadline_ms <= now_ms]
    for meta in sorted(due, key=lambda meta: -meta.expired_rows(now_ms) / meta.rows):
        notes = tables.notes[meta.number]
        if notes.search_at_ms > now_ms:
            continue
        for rows in tables.get(meta).versions(notes.search_from):
            later = [row[3] for row in rows if row[3] > now_ms]
            notes.next_deadline_ms = min([notes.next_deadline_ms, *later])
            notes.search_from = stop_after(stored_key(*rows[-1][:2]))
            yield rows
        notes.search_at_ms = max(notes.next_deadline_ms, now_ms + version.rows // _ROWS_PER_MS)
        notes.search_from, notes.next_deadline_ms = b"", NEVER_MS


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
