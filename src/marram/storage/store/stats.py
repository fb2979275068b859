"""The TypedDicts that Store.stats() returns. The store imports this module only for type checks.

Not here: the numbers, which each part of the store keeps.
Threading: types only.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict

from marram.storage.engines.stats import EngineStats


class PositionStats(TypedDict):
    """The newest committed position."""

    epoch: int
    sequence: int


class KeyspaceStats(TypedDict):
    """The statistics of one non-empty keyspace. With the lsm engine they are estimates."""

    keys: int
    volatile_keys: int
    data_bytes: int


class EvictionStats(TypedDict):
    """Statistics on the size limit and eviction. `bounded_bytes` is 0 if there is no limit."""

    policy: str
    max_bytes: int
    bounded_bytes: int
    evicted_keys: int


class LogStats(TypedDict):
    """The current log, and what was written since the store was opened."""

    number: int
    bytes: int
    groups: int
    batches: int


class HistoryStats(TypedDict):
    """Statistics on old logs. The kept_* fields count the logs that recovery no longer needs."""

    oldest_sequence: int
    kept_logs: int
    kept_bytes: int
    limit_bytes: int
    limit_age_s: int
    followers: dict[str, int]
    dropped_logs: int
    dropped_while_needed: int


class StallStats(TypedDict):
    """How often and how long writers were held back."""

    count: int
    ms: int


class SyncStats(TypedDict):
    """The syncs of the log."""

    count: int
    mean_us: int
    max_us: int


class CheckpointStats(TypedDict):
    """The checkpoints since the store was opened."""

    count: int
    running: bool
    last_ms: int
    last_error: str
    failures: int
    pause_s: int


class RecoveryStats(TypedDict):
    """What recovery did when the store was opened."""

    replayed_batches: int
    cut_bytes: int


class BackupStats(TypedDict):
    """A continuous backup; server/node/maintenance/backups.py explains the names."""

    every_s: float
    running: bool
    count: int
    failures: int
    last_ms: int
    last_sequence: int
    last_error: str
    url: str
    replaced: bool
    uploaded_bytes: int
    upload_s: float


class StoreStats(EngineStats):
    """All statistics of a store."""

    engine: str
    durability: str
    directory: str
    num_keys: int
    data_bytes: int
    position: PositionStats
    unsettled_batches: int
    durable_sequence: int
    read_only: str
    keyspaces: dict[str, KeyspaceStats]
    expired_keys: int
    eviction: EvictionStats
    generation: int
    log: LogStats
    history: HistoryStats
    stalls: StallStats
    sync: SyncStats
    checkpoint: CheckpointStats
    recovery: RecoveryStats
    failure: str | None
    failed_threads: dict[str, str]
    backup: NotRequired[BackupStats]
