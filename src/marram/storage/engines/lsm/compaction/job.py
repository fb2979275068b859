"""The description of one compaction: its input tables, its output level, and where outputs end.

A job is picked by picker.py. For a merge, merge.py reads the inputs and writes the outputs.
Then edit() gives the change of the version.

Newer rows have to stay above older ones (rule newer-above-older). These conditions ensure it:

* A job that takes a table out of level 0 also takes every older table there that overlaps it.
* A job takes every table of its output level that overlaps the tables it takes from above.
* The levels between an input level and the output level are empty.
* The outputs lie within the job's range [start, stop).
* `below` covers every key of that range that a level deeper than the output level may hold. It
  stays right while the job runs, because no other job runs, and flushes only add newer tables.

A merge drops the rows that a newer row or a range deletion among its inputs hides. It also drops
tombstones that have nothing left to hide, either among the inputs or below. An expired row becomes
a tombstone and its key is reported. survivors.py has the details.

Threading: frozen values; an OutputCuts belongs to one merge.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Literal, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import VersionEdit
from marram.storage.engines.sstable.block import SEQUENCE_LIMIT

Kind = Literal["merge", "move", "drop"]

MERGE: Kind = "merge"
"""The inputs are rewritten as new tables on the output level."""

MOVE: Kind = "move"
"""The inputs move to the output level as they are: nothing is read or written."""

DROP: Kind = "drop"
"""The inputs are deleted unread: each row is hidden, or hides nothing and has no live value."""

EXPIRED_KEYS_LIMIT = knob("lsm.job.expired_keys_limit", 262_144)
"""The most expired rows that one merge turns into tombstones. It reports their keys, which have to
fit into memory. Further expired rows are left for another job."""

Reason = Literal["level0", "size", "garbage", "dead", "expired", "range", "blobs", "rest"]
"""Why a job was picked. "range" is a manual compaction, "rest" one of an idle store."""


class Boundary(NamedTuple):
    """A table of the level below the output level: its first stored key, and its size."""

    key: bytes
    size_bytes: int


class Job(NamedTuple):
    """A compaction.

    kind: MERGE, MOVE or DROP. reason: why it was picked; shown in the statistics.
    inputs: (level, tables) for each level it takes from, upper levels first, tables in the
        level's order; never empty.
    output_level: where its outputs go; for a DROP, where the inputs are.
    target_bytes: the size that outputs aim at; 0 for a single output of any size.
    grandparent_bytes: how much of the level below the output level one output may overlap.
    boundaries: the tables of that level, ascending. Outputs are best cut where one of them starts.
    below: ranges [start, stop) of stored keys that deeper levels may hold, ascending, disjoint.
    collect: the numbers of the blobs to collect, ascending. Values in them are copied to a new
        blob. Values in other blobs stay where they are, and only their pointers are rewritten.
    kept_after: deletions with a higher sequence number are kept even if they hide nothing
        (rule keep-deletions-for-snapshots).
    """

    kind: Kind
    reason: Reason
    inputs: tuple[tuple[int, tuple[TableMeta, ...]], ...]
    output_level: int
    target_bytes: int = 0
    grandparent_bytes: int = 0
    boundaries: tuple[Boundary, ...] = ()
    below: tuple[tuple[bytes, bytes], ...] = ()
    collect: tuple[int, ...] = ()
    kept_after: int = SEQUENCE_LIMIT

    @property
    def tables(self) -> tuple[TableMeta, ...]:
        """All inputs, newest first where they share keys."""
        return tuple(table for _, tables in self.inputs for table in tables)

    @property
    def start(self) -> bytes:
        """Where the range of its inputs starts, a stored key."""
        return min(table.start for table in self.tables)

    @property
    def stop(self) -> bytes:
        """Where the range of its inputs stops, a stored key that is not in it."""
        return max(table.stop for table in self.tables)

    @property
    def input_bytes(self) -> int:
        """The size of its inputs: about what a MERGE reads, and the most that it writes."""
        return sum(table.size_bytes for table in self.tables)

    def edit(self, outputs: Iterable[TableMeta] = ()) -> VersionEdit:
        """Return the change of the version that completes the job.

        outputs: the tables that a MERGE wrote; none for the other kinds. Raises InvalidArgument.
        """
        written = tuple(outputs)
        if written and self.kind != MERGE:
            raise InvalidArgument(f"a {self.kind} job must not have output tables")
        if written and not self._encloses(written):
            raise InvalidArgument("an output table must lie within its job's key range")
        if self.kind == MOVE:
            written = self.tables
        removed = tuple((level, table.number) for level, tables in self.inputs for table in tables)
        return VersionEdit(tuple((self.output_level, table) for table in written), removed)

    def _encloses(self, tables: tuple[TableMeta, ...]) -> bool:
        start, stop = self.start, self.stop
        return all(start <= table.start and table.stop <= stop for table in tables)


class OutputCuts:
    """Decides where one output table of a merge ends and the next begins.

    Outputs are cut at boundaries, where a table of the level below starts. A later compaction of
    the output then need not rewrite a table that it barely overlaps. An output ends:

    * at the boundary closest to the job's target_bytes, once it has two thirds of that size;
    * at a boundary, before it would overlap more than grandparent_bytes of the level below;
    * without a boundary at twice the target, or at the target if no boundaries are left.
    """

    __slots__ = ("_crossed", "_job", "_next", "_overlap_bytes")

    def __init__(self, job: Job) -> None:
        self._job = job
        self._next = 0  # the boundary that comes next
        self._crossed = 0  # boundaries inside the current output
        self._overlap_bytes = 0  # the size of the tables below that the current output overlaps

    @property
    def next_key(self) -> bytes | None:
        """The next boundary. An output under small_bytes does not end before this key."""
        boundaries = self._job.boundaries
        return boundaries[self._next].key if self._next < len(boundaries) else None

    @property
    def small_bytes(self) -> int:
        """An output below this size is small: it may only end at a boundary."""
        target = self._job.target_bytes
        if not target:
            return sys.maxsize
        return 2 * target if self._next < len(self._job.boundaries) else target

    def cut_before(self, key: bytes, size_bytes: int) -> bool:
        """Whether the current output, which has size_bytes, ends before the stored key `key`.

        Call it with ascending keys, once for each. Keys below next_key may be skipped while the
        output is under small_bytes. size_bytes is 0 before the first output. If a range deletion
        extends beyond next_key, call it with next_key as well.
        """
        boundaries = self._job.boundaries
        first = self._next
        overlap_bytes = self._overlap_bytes
        while self._next < len(boundaries) and boundaries[self._next].key <= key:
            overlap_bytes += boundaries[self._next].size_bytes
            self._next += 1
        crossed = self._next - first
        is_full = size_bytes > 0 and self._is_full(size_bytes, overlap_bytes, crossed > 0)
        if is_full or size_bytes == 0:
            # A new output begins. It overlaps the table below that started last.
            self._crossed = 0
            self._overlap_bytes = boundaries[self._next - 1].size_bytes if self._next else 0
        else:
            self._crossed += crossed
            self._overlap_bytes = overlap_bytes
        return is_full

    def _is_full(self, size_bytes: int, overlap_bytes: int, crossing: bool) -> bool:
        target = self._job.target_bytes
        if not target:
            return False
        if size_bytes >= self.small_bytes:
            return True
        if not crossing:
            return False
        # Assume that the boundaries are evenly spaced. Cut here if a cut at the next boundary would
        # miss the target size by more.
        expected_bytes = size_bytes + size_bytes // (self._crossed + 1)
        nearest = size_bytes + expected_bytes >= 2 * target
        return nearest or overlap_bytes > self._job.grandparent_bytes
