"""The lsm engine's part of stats(): its names and units.

Not here: the numbers themselves, which each part of the engine keeps.
Threading: any thread; the numbers may be slightly out of date.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from marram.storage.engines.lsm.budget import Budget
from marram.storage.engines.lsm.compaction.compactor import Compactor
from marram.storage.engines.lsm.editor import TreeEditor
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.read.cache import CacheStats

if TYPE_CHECKING:
    from marram.storage.engines.stats import CacheFigures, LsmStats, PressureStats


def memory_bytes(map_: LsmMap) -> int:
    """Estimate the memory in use: memtables, caches, open tables and blobs."""
    blocks, tables = map_.tables.stats()
    size_bytes = sum(memtable.memory_bytes() for memtable in map_.tree.memtables)
    size_bytes += map_.tables.row_stats().bytes + map_.tables.blob_memory_bytes
    return size_bytes + blocks.bytes + tables.bytes


def describe(
    map_: LsmMap, editor: TreeEditor, compactor: Compactor | None, budget: Budget
) -> LsmStats:
    """Return levels, amplification, caches, memory and compactions as nested plain values."""
    tree = map_.tree
    blocks, tables = map_.tables.stats()
    rows = map_.tables.row_stats()
    memtable_bytes = sum(memtable.memory_bytes() for memtable in tree.memtables)
    blobs = tree.version.blobs.values()
    deepest = max((n for n, level in enumerate(tree.version.levels) if level.tables), default=0)
    flushed = editor.flushed_bytes
    compacted = 0 if compactor is None else compactor.totals.written_bytes
    return {
        "levels": [
            {
                "level": n,
                "tables": len(level.tables),
                "bytes": level.size_bytes,
                "rows": level.rows,
                "tombstones": level.tombstones,
                "range_deletions": level.range_deletions,
            }
            for n, level in enumerate(tree.version.levels)
            if level.tables
        ],
        "tables": len(tree.version),
        "obsolete_tables": len(map_.tables.obsolete()),
        "table_bytes": tree.version.size_bytes,
        "blobs": {
            "files": len(blobs),
            "bytes": sum(ref.size_bytes for ref in blobs),
            "values": sum(ref.rows for ref in blobs),
            "live_bytes": sum(ref.live_bytes for ref in blobs),
            "garbage_ratio": _ratio(
                sum(ref.garbage_bytes for ref in blobs),
                sum(ref.data_bytes for ref in blobs),
            ),
        },
        "space_amplification": _ratio(
            tree.version.size_bytes + tree.version.blob_bytes,
            sum(
                table.size_bytes + table.blob_bytes for table in tree.version.levels[deepest].tables
            ),
        ),
        "memtable": {
            "bytes": memtable_bytes,
            "limit_bytes": budget.memtable_bytes,
            "frozen": len(tree.frozen),
        },
        "memory": {
            "limit_bytes": budget.total_bytes,
            "bytes": memory_bytes(map_),
        },
        "block_cache": _cache(blocks),
        "row_cache": _cache(rows),
        "table_cache": _cache(tables),
        "flushed_bytes": flushed,
        "write_amplification": _ratio(flushed + compacted, flushed),
        **_pressure(compactor),
    }


def _pressure(compactor: Compactor | None) -> PressureStats:
    if compactor is None:
        return {}
    totals, pressure = compactor.totals, compactor.pressure()
    running = compactor.running
    return {
        "compaction_debt_bytes": pressure.debt_bytes,
        "level0_depth": pressure.level0_depth,
        "throttle": round(pressure.throttle, 3),
        "compaction": {
            "running": "" if running is None else f"{running.kind} {running.reason}",
            "silent_s": compactor.silent_s,
            "paused": compactor.paused,
            "merges": totals.merges,
            "moves": totals.moves,
            "drops": totals.drops,
            "read_bytes": totals.read_bytes,
            "written_bytes": totals.written_bytes,
            "rows_read": totals.rows_read,
            "rows_written": totals.rows_written,
            "expired_rows": totals.expired_rows,
            "failures": totals.failures,
            "error": compactor.error,
        },
    }


def _cache(stats: CacheStats) -> CacheFigures:
    return {
        "bytes": stats.bytes,
        "limit_bytes": stats.capacity_bytes,
        "entries": stats.entries,
        "hits": stats.hits,
        "misses": stats.misses,
        "evictions": stats.evictions,
        "hit_ratio": round(_ratio(stats.hits, stats.hits + stats.misses), 4),
    }


def _ratio(part: float, whole: float) -> float:
    return round(part / whole, 4) if whole else 0.0
