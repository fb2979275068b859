"""The numbers of the compaction policy. They are internal: a store derives them from its memtable.

The defaults are for memtables of 64 MiB, and were chosen with the simulator in
tests/simulated/compaction.py. for_memtable() scales them to other sizes.

Not here: how they are applied (levels.py, job.py, picker.py).

Threading: frozen values.
"""

from __future__ import annotations

from typing import NamedTuple, Self

from marram.errors import InvalidArgument
from marram.foundation.options import MIB

GIB = 1024 * MIB

_MEMTABLE_BYTES = 64 * MIB
"""The memtable size that the defaults are for."""


class LevelOptions(NamedTuple):
    """The compaction policy. Sizes are in bytes, and at least 1.

    level0_trigger: level 0 is due when one key may be in this many of its tables, >= 1.
    level0_soft, level0_stop: the depths of level 0 at which writers are slowed down, and stopped.
        level0_trigger <= level0_soft <= level0_stop.
    base_bytes: the largest target size of the base level. It works best at about twice the size
        that level 0 has when it is due.
    multiplier: how much larger each level is than the one above it, >= 2. Space amplification
        approaches 1 + 1 / (multiplier - 1).
    table_bytes: the size that outputs aim at. They have two thirds of it to twice as much, so that
        they can end where a table of the next level begins.
    grandparent_bytes: an output ends, however small, before it overlaps more than this of the next
        level. So compacting it later stays cheap.
    job_bytes: the picker adds no optional tables to a job beyond this size. One table and those
        that it overlaps below are always allowed.
    garbage_ratio: a table is rewritten when this share of its rows is garbage; above 0, up to 1.
    blob_garbage_ratio: a blob's live values are moved to a new blob when this share of it is
        garbage and nothing else is due; above 0, up to 1.
    debt_soft_bytes, debt_stop_bytes: at this compaction debt writers begin to slow down, and stop.
    """

    level0_trigger: int = 4
    level0_soft: int = 8
    level0_stop: int = 20
    base_bytes: int = 512 * MIB
    multiplier: int = 10
    table_bytes: int = 32 * MIB
    grandparent_bytes: int = 640 * MIB
    job_bytes: int = 1 * GIB
    garbage_ratio: float = 0.5
    blob_garbage_ratio: float = 0.5
    debt_soft_bytes: int = 16 * GIB
    debt_stop_bytes: int = 64 * GIB

    @classmethod
    def for_memtable(cls, memtable_bytes: int) -> Self:
        """Return the defaults, scaled to this size of a memtable. Raises InvalidArgument."""
        if not 1 <= memtable_bytes <= 2**48:
            raise InvalidArgument(f"memtable_bytes must be 1 to {2**48}, not {memtable_bytes!r}")

        def scaled(size_bytes: int) -> int:
            return max(1, size_bytes * memtable_bytes // _MEMTABLE_BYTES)

        defaults = cls()
        return cls(
            base_bytes=scaled(defaults.base_bytes),
            table_bytes=scaled(defaults.table_bytes),
            grandparent_bytes=scaled(defaults.grandparent_bytes),
            job_bytes=scaled(defaults.job_bytes),
            debt_soft_bytes=scaled(defaults.debt_soft_bytes),
            debt_stop_bytes=scaled(defaults.debt_stop_bytes),
        )

    def for_fewer_writes(self, *, is_scanned: bool) -> Self:
        """Return a policy that merges twice as much at a time. It needs more disk space.

        is_scanned: keep level 0 as shallow as before, because a scan reads each of its tables.
        """
        return self._replace(
            level0_trigger=self.level0_trigger * (1 if is_scanned else 2),
            level0_soft=2 * self.level0_soft,
            level0_stop=self.level0_stop + self.level0_soft,
            base_bytes=2 * self.base_bytes,
        )
