"""The shapes of Engine.stats(). They are plain dicts, so the engines import this for types only.

Not here: the numbers (lsm/stats.py).
Threading: types only.
"""

from __future__ import annotations

from typing import TypedDict


class LevelStats(TypedDict):
    """One level that has tables."""

    level: int
    tables: int
    bytes: int
    rows: int
    tombstones: int
    range_deletions: int


class BlobStats(TypedDict):
    """All blobs together."""

    files: int
    bytes: int
    values: int
    live_bytes: int
    garbage_ratio: float


class MemoryStats(TypedDict):
    """The memory in use, and its budget."""

    bytes: int
    limit_bytes: int


class MemtableStats(MemoryStats):
    """All memtables, and the size at which one is flushed."""

    frozen: int


class CacheFigures(MemoryStats):
    """One cache."""

    entries: int
    hits: int
    misses: int
    evictions: int
    hit_ratio: float


class CompactionStats(TypedDict):
    """What compactions do now, and have done since the store was opened."""

    running: str
    silent_s: int
    paused: bool
    merges: int
    moves: int
    drops: int
    read_bytes: int
    written_bytes: int
    rows_read: int
    rows_written: int
    expired_rows: int
    failures: int
    error: str


class PressureStats(TypedDict, total=False):
    """How far compactions are behind. The keys are absent if the engine has no compactor."""

    compaction_debt_bytes: int
    level0_depth: int
    throttle: float
    compaction: CompactionStats


class LsmStats(PressureStats):
    """The lsm engine."""

    levels: list[LevelStats]
    tables: int
    obsolete_tables: int
    table_bytes: int
    blobs: BlobStats
    space_amplification: float
    memtable: MemtableStats
    memory: MemoryStats
    block_cache: CacheFigures
    row_cache: CacheFigures
    table_cache: CacheFigures
    flushed_bytes: int
    write_amplification: float


class EngineStats(TypedDict, total=False):
    """An engine's own figures, under its name."""

    lsm: LsmStats
