"""What a store counts about its writers.

Threading: counted by whoever has the lock or the log; read at any time, about right.
"""

from __future__ import annotations


class Figures:
    """Counters since the store was opened.

    sync_counts: how long write-and-sync took, in buckets that double, from 32 microseconds up;
    recent_sync_ns: on average, the last ones counting most.
    """

    BOUNDS_US = tuple(32 << shift for shift in range(17))  # 32 us .. 2.1 s

    __slots__ = (
        "recent_sync_ns", "stall_ns", "stalls", "sync_counts", "sync_max_ns", "sync_sum_ns",
        "syncs",
    )  # fmt: skip

    def __init__(self) -> None:
        self.stalls: int = 0  # how often writers were held back, ...
        self.stall_ns: int = 0  # ... and how long
        self.sync_counts: list[int] = [0] * (len(self.BOUNDS_US) + 1)
        self.syncs: int = 0
        self.sync_sum_ns: int = 0
        self.sync_max_ns: int = 0
        self.recent_sync_ns: int = 0
