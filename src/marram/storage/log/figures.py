"""Counters of the write path: how long syncs took, and how long writers were stalled.

Threading: updated by the thread that holds the store's lock or the log. Any thread may read them
without a lock, and may then see an update half done.
"""

from __future__ import annotations


class Figures:
    """Counters since the store was opened.

    sync_counts: a histogram of sync times; its buckets double, from 32 microseconds up.
    recent_sync_ns: a moving average of sync times, in which the latest count most.
    """

    BOUNDS_US = tuple(32 << shift for shift in range(17))  # 32 us .. 2.1 s

    __slots__ = (
        "recent_sync_ns",
        "stall_ns",
        "stalls",
        "sync_counts",
        "sync_max_ns",
        "sync_sum_ns",
        "syncs",
    )

    def __init__(self) -> None:
        self.stalls: int = 0  # how often writers were stalled
        self.stall_ns: int = 0  # the total duration of those stalls
        self.sync_counts: list[int] = [0] * (len(self.BOUNDS_US) + 1)
        self.syncs: int = 0
        self.sync_sum_ns: int = 0
        self.sync_max_ns: int = 0
        self.recent_sync_ns: int = 0
