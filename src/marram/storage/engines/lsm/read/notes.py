"""Cached results that were computed from a table. They are kept until its file is removed.

Not here: computing it (tables.py, deadlines.py).
Threading: any thread may fill in a field that is None. The other fields need the store's lock.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from marram.foundation.coding.entry import NEVER_MS
from marram.storage.engines.lsm.ranges.coverage import Coverage
from marram.storage.engines.lsm.ranges.key_ranges import KeyRanges


@dataclass(slots=True)
class TableNotes:
    """The notes on one table.

    coverage, deleted: its range deletions, for lookups and for scans.
    half_expired_ms: when half of its data has expired.
    deadlines: by physical keyspace, the deadline of each key that has one, the earliest first.
    search_at_ms, search_from: the time and the stored key at which the search for expired keys
        resumes.
    next_deadline_ms: the earliest future deadline that the current search has seen.
    """

    coverage: Coverage | None = None
    deleted: KeyRanges | None = None
    half_expired_ms: int | None = None
    deadlines: dict[int, dict[bytes, int]] = field(default_factory=dict)
    search_at_ms: int = 0
    search_from: bytes = b""
    next_deadline_ms: int = NEVER_MS
