"""Estimates the disk space that the live rows take in compressed tables, for `max_bytes`.

The tables' size is known, but it includes garbage, which may compress quite differently from the
live rows: think of deleted images beside documents. So the garbage is subtracted:

    live size = the tables' size - the stored size of their garbage

The uncompressed size of the garbage is exact: it is the tables' uncompressed size minus that of the
live rows. Its stored size is an estimate, which improves as compactions remove the garbage. Here a
*ratio* is a stored size divided by the uncompressed size.

* A row that became garbage while it was in a table counts with the ratio of its own block.
* Once their table is merged, those of these rows that remain count with their average ratio.
* After a scan of all live rows, as when the store was opened, a sample gives the stored size of the
  live rows. The rest of the tables' size is garbage.
* Any other garbage counts with the overall ratio of the tables. Such a row was overwritten while
  its memtable was being flushed.

Not here: the uncompressed sizes, and values in blobs (weights.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from weakref import ref

from marram.errors import Corruption, UnsupportedFormat
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.versions.version import Version

UNREADABLE: Final = (Corruption, UnsupportedFormat)
"""The errors that are ignored while sizes are measured. A read of the row reports them."""

# A scan samples about this many rows, evenly spaced by bytes.
_SAMPLES: Final = 1000


class _Garbage:
    """The uncompressed and the stored size of some rows."""

    __slots__ = ("raw_bytes", "stored_bytes")

    def __init__(self, raw_bytes: float = 0.0, stored_bytes: float = 0.0) -> None:
        self.raw_bytes = raw_bytes
        self.stored_bytes = stored_bytes

    def add(self, raw_bytes: float, stored_bytes: float) -> None:
        self.raw_bytes += raw_bytes
        self.stored_bytes += stored_bytes


class Shrinkage:
    """The sizes of an LsmMap's tables and of their garbage, as of the last follow().

    raw_bytes: the uncompressed size of the tables.
    ratio: the stored size of the tables divided by raw_bytes, at most 1.0.
    blob_bytes: the stored size of the values that their rows point to.
    """

    def __init__(self, map_: LsmMap) -> None:
        self.raw_bytes = self.blob_bytes = 0
        self.ratio = 1.0
        self._map = map_
        # A strong reference would keep obsolete files on disk (rule files-outlive-versions).
        self._version: ref[Version] | None = None
        self._raw_by_table: dict[int, int] = {}
        self._in_tables: dict[int, _Garbage] = {}
        self._in_all = _Garbage()  # the sum over _in_tables
        self._merged = _Garbage()
        self._sample: list[float] = []  # the ratios of live rows
        self._unsampled_bytes = 0

    @property
    def is_sampling(self) -> bool:
        """Whether a scan has passed rows since the last end_scan()."""
        return bool(self._sample)

    def follow(self) -> None:
        """Update the sizes if a flush or a compaction has changed the version. Raises OSError."""
        version, tables = self._map.tree.version, self._map.tables
        if self._version is not None and self._version() is version:
            return
        found: dict[int, int] = {}
        stored_bytes = 0
        for level in version.occupied:
            for meta in level.tables:
                with suppress(*UNREADABLE):
                    known = self._raw_by_table.get(meta.number)
                    found[meta.number] = known or tables.raw_bytes(meta)
                    stored_bytes += meta.size_bytes
        for number in self._in_tables.keys() - found.keys():
            garbage = self._in_tables.pop(number)
            self._merged.add(garbage.raw_bytes, garbage.stored_bytes)
            self._in_all.add(-garbage.raw_bytes, -garbage.stored_bytes)
        self._version, self._raw_by_table, self.raw_bytes = ref(version), found, sum(found.values())
        self.ratio = stored_bytes / self.raw_bytes if stored_bytes < self.raw_bytes else 1.0
        self.blob_bytes = sum(blob.live_bytes for blob in version.blobs.values())

    def shrunk(self, live_bytes: int) -> int:
        """Estimate the stored size of the live rows from their uncompressed size, `live_bytes`.

        `live_bytes` excludes the active memtable. Frozen memtables count with the overall `ratio`.
        """
        if self.ratio == 1.0:
            return live_bytes
        known, merged = self._in_all, self._merged
        left_bytes = max(0.0, self._garbage_bytes(live_bytes) - known.raw_bytes)
        if merged.raw_bytes > left_bytes:
            merged.stored_bytes *= left_bytes / merged.raw_bytes
            merged.raw_bytes = left_bytes
        stored_bytes = self.ratio * (live_bytes + known.raw_bytes + merged.raw_bytes)
        stored_bytes -= known.stored_bytes + merged.stored_bytes
        return min(live_bytes, max(0, round(stored_bytes)))

    def ratio_of(self, physical: int, key: bytes) -> float:
        """Return the compression ratio of a live row's block, at most 1.0. Raises OSError."""
        place = self._place_of(physical, key)
        return self.ratio if place is None else min(1.0, place[1])

    def note_garbage(self, physical: int, key: bytes, raw_bytes: int) -> None:
        """Record that a live row is about to be overwritten or deleted. Raises OSError."""
        if (place := self._place_of(physical, key)) is not None:
            number, ratio = place
            self._in_tables.setdefault(number, _Garbage()).add(raw_bytes, raw_bytes * ratio)
            self._in_all.add(raw_bytes, raw_bytes * ratio)

    def note_scanned(self, physical: int, key: bytes, raw_bytes: int) -> None:
        """Pass the next live row of a scan to the sampler. Raises OSError."""
        count, self._unsampled_bytes = divmod(
            self._unsampled_bytes + raw_bytes, 1 + self.raw_bytes // _SAMPLES
        )
        if count and (place := self._place_of(physical, key)) is not None:
            self._sample += [place[1]] * count

    def end_scan(self, live_bytes: int) -> None:
        """Estimate the garbage's stored size from the sample, once all keyspaces are scanned.

        live_bytes: as for shrunk().
        """
        sample, self._sample = self._sample, []
        raw_bytes = self._garbage_bytes(live_bytes)
        if raw_bytes > 0:
            of_live = (self.raw_bytes - raw_bytes) * sum(sample) / len(sample)
            stored_bytes = min(raw_bytes, max(0.0, self.ratio * self.raw_bytes - of_live))
            self._in_tables, self._in_all = {}, _Garbage()
            self._merged = _Garbage(raw_bytes, stored_bytes)

    def _garbage_bytes(self, live_bytes: int) -> int:
        """Return the uncompressed size of the tables' garbage. live_bytes: as for shrunk()."""
        frozen_bytes = sum(
            space.data_bytes for memtable in self._map.tree.frozen for space in memtable.spaces
        )
        return self.raw_bytes - max(0, live_bytes - frozen_bytes)

    def _place_of(self, physical: int, key: bytes) -> tuple[int, float] | None:
        """Return (table number, the block's ratio) for a live row.

        Returns None if the tables are not compressed, or the row is not in a readable table.
        """
        self.follow()
        tree = self._map.tree
        if self.ratio < 1.0 and all(each.get(physical, key) is None for each in tree.memtables):
            with suppress(*UNREADABLE):
                return self._map.tables.stored_share(tree.version, physical, key)
        return None
