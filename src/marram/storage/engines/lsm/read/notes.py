"""Cached results that were computed from a table. They are kept until its file is removed.

Not here: computing it (tables.py, deadlines.py).
Threading: any thread may fill in a field that is None. The other fields need the store's lock.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from marram.storage.engines.lsm.ranges.coverage import Coverage
from marram.storage.engines.lsm.ranges.key_ranges import KeyRanges

DueBlock = tuple[int, bytes, bytes]
"""A block's earliest deadline, and its range [start, stop) of stored keys."""


@dataclass(slots=True)
class TableNotes:
    """The notes on one table.

    coverage, deleted: its range deletions, for lookups and for scans.
    half_expired_ms: when half of its data has expired.
    deadlines: by physical keyspace, the deadline of each key that has one, the earliest first.
    search_from: the stored key at which the first search for expired keys resumes; None at its end.
    due_blocks: a heap of the blocks before that key in which a key has yet to expire.
    least_rows: the result of Tables.least_rows().
    """

    coverage: Coverage | None = None
    deleted: KeyRanges | None = None
    half_expired_ms: int | None = None
    deadlines: dict[int, dict[bytes, int]] = field(default_factory=dict)
    search_from: bytes | None = b""
    due_blocks: list[DueBlock] = field(default_factory=list)
    least_rows: list[int] | None = None
