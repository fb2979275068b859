"""Reading the tables of a version, and removing their files when no version needs them.

A lookup asks the tables newest first, so the first row that it finds is the newest. Tables are
opened through cache.py. One that doesn't match its description in the manifest raises Corruption,
and never gives an answer.

Rule files-outlive-versions: a file is removed only when no live Version object names it. So a
reader keeps its files simply by holding a reference to the version.

New tables are loaded into the block cache ahead of time, while it has room. Otherwise reads of the
latest writes would be the slowest. Tables of the last level are loaded only if all tables fit: a
scan needs a block of each level, and the other levels are small. If the tables do not all fit,
loading starts only after the first read from a table.

Not here: which tables make up a version (version.py), and the memtables (memtable.py).

Threading: any thread.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from types import EllipsisType
from weakref import WeakSet

from marram.foundation.coding.entry import Stored, entry_of
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.env.forks import freed_lock
from marram.foundation.env.long_work import working
from marram.foundation.knobs import knob
from marram.storage.engines.contract import Rows
from marram.storage.engines.lsm.files.blob import is_pointed
from marram.storage.engines.lsm.files.blobs import OpenBlobs
from marram.storage.engines.lsm.files.large_collections import LargeCollections
from marram.storage.engines.lsm.files.table_meta import check_table
from marram.storage.engines.lsm.memtable.memtable import DELETED, stored_of
from marram.storage.engines.lsm.ranges.coverage import Coverage, clip
from marram.storage.engines.lsm.ranges.key_ranges import NO_KEYS, KeyRanges
from marram.storage.engines.lsm.read.cache import (
    BlockCache,
    CacheStats,
    RowCache,
    TableCache,
)
from marram.storage.engines.lsm.read.chain import Part
from marram.storage.engines.lsm.read.descriptors import PooledFiles
from marram.storage.engines.lsm.read.kept_files import KeptFiles
from marram.storage.engines.lsm.read.notes import TableNotes
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import Version, stop_after
from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.filter import Probe, probe_of
from marram.storage.engines.sstable.table import Blocks, Table

# The row cache gets 1/_ROW_CACHE_SHARE of block_cache_bytes.
_ROW_CACHE_SHARE = 2
# How many blocks warm() loads before it lets other threads run. That takes half of the
# interpreter's switch interval.
_KEPT_AT_ONCE = knob("lsm.tables.kept_at_once", 256)
# The size of a decoded block in memory, relative to its size on disk.
_KEPT_SIZE = 1.5
# The fewest rows that a short scan reads at first from each of several sources.
_SHARE_MIN = 4
# A scan nests one read_around() call for each newer source with range deletions, up to this depth.
# The ranges of further sources are merged into one KeyRanges.
_NESTED_MAX = 8

_logger = logging.getLogger("marram.lsm")


class Tables:
    """All tables that live versions name, and the obsolete ones that are yet to be removed.

    was_scanned: a scan has read tables since the compactor last reset this.
    notes: the TableNotes of each table, by file number.
    passed_tombstones: about how many tombstones scans have stepped over, also in memtables.
    """

    __slots__ = (
        "_blocks",
        "_cache",
        "_directory",
        "_env",
        "_files",
        "_lock",
        "_metas",
        "_obsolete",
        "_open_blobs",
        "_removing",
        "_row_cache",
        "_versions",
        "_written",
        "notes",
        "passed_tombstones",
        "was_scanned",
    )

    def __init__(
        self,
        env: Env,
        directory: str,
        store_id: bytes,
        *,
        block_cache_bytes: int,
        table_cache_bytes: int,
        max_open_tables: int,
    ) -> None:
        """max_open_tables: the most table files to keep open; as many blobs may be open too."""
        self.passed_tombstones: int = 0
        self.was_scanned: bool = False
        self.notes: defaultdict[int, TableNotes] = defaultdict(TableNotes)
        self._env = env
        self._directory = directory
        self._files = PooledFiles(env)
        self._metas: dict[int, TableMeta] = {}  # all table files that exist, by number
        row_cache_bytes = block_cache_bytes // _ROW_CACHE_SHARE
        self._blocks = BlockCache(block_cache_bytes - row_cache_bytes)
        self._row_cache = RowCache(row_cache_bytes, None)
        self._cache = TableCache(
            self._files,
            lambda number: layout.table_path(directory, number),
            store_id,
            self._blocks,
            # A bound method would create a reference cycle here.
            check=partial(_check_opened, self._metas, directory),
            capacity_bytes=table_cache_bytes,
            max_tables=max_open_tables,
        )
        self._open_blobs = OpenBlobs(
            self._files, directory, store_id, max_open_tables, cache_bytes=table_cache_bytes // 4
        )
        self._removing = freed_lock()  # one collect() at a time
        self._lock = BriefLock()
        self._versions: WeakSet[Version] = WeakSet()  # guarded by _lock
        self._obsolete: set[int] = set()  # guarded by _lock
        # For each table that warm() has yet to load: the next block. Guarded by _lock.
        self._written: dict[int, int] = {}

    # -- adding and removing ---------------------------------------------------------------------

    def add(self, version: Version, tables: Iterable[TableMeta], is_new: bool = False) -> None:
        """Register a version, and the tables that it adds.

        is_new: they were just written, so warm() should load them.
        """
        with self._lock:
            for table in tables:
                # A table that is in _metas already has only moved to another level.
                if is_new and table.number not in self._metas:
                    self._written[table.number] = 0
                self._metas[table.number] = table
            self._versions.add(version)

    def warm(
        self, version: Version, is_over: Callable[[], bool], on_error: Callable[[Exception], None]
    ) -> None:
        """Load the new tables of a version into the block cache.

        The call ends when is_over() returns True, and the next call continues. It passes errors
        to on_error() instead of raising them, because warming is only an optimization.
        """
        if not self._written:
            return
        fits = _KEPT_SIZE * version.size_bytes < self._blocks.capacity_bytes
        hits, misses, *_ = self._blocks.stats()
        if not (fits or hits or misses):
            return
        levels = version.levels if fits else version.levels[:-1]
        for number in [table.number for level in levels for table in level.tables]:
            while not is_over():
                # Claim the table by popping it, because another thread may be in warm() too.
                with self._lock:
                    at = self._written.pop(number, -1)
                if at < 0:
                    break
                try:
                    at = self._cache.get(number).keep_blocks(at, _KEPT_AT_ONCE)
                    with self._lock:
                        if at >= 0 and number in self._metas:
                            self._written[number] = at
                except Exception as error:
                    on_error(error)
                self._env.pause()

    def retire(self, numbers: Iterable[int]) -> None:
        """Mark tables and blobs as obsolete: no later version has them. collect() removes them."""
        with self._lock:
            self._obsolete.update(numbers)

    def collect(self, is_over: Callable[[], bool] = lambda: False) -> None:
        """Remove the obsolete files that no live version names. Never raises.

        The call ends early when is_over() returns True. Removing a large file takes up to 60 ms.
        """
        with working(self._removing, self._env):
            for number in self._removable():
                if is_over():
                    break
                self._remove(number)
                # Forget the file only after its removal, so that every existing file stays
                # accounted for.
                with self._lock:
                    self._obsolete.discard(number)
                    self._written.pop(number, None)
                    self._metas.pop(number, None)
                    self.notes.pop(number, None)

    def _removable(self) -> list[int]:
        with self._lock:
            if not self._obsolete:
                return []
            versions = list(self._versions)
            return [
                number
                for number in self._obsolete
                if not any(version.has_file(number) for version in versions)
            ]

    def _remove(self, number: int) -> None:
        path = self._path(number)
        self._open_blobs.drop(number)
        self._cache.drop(number)
        try:
            self._env.remove(path)
        except OSError as error:
            # The file is removed as an orphan when the store is next opened.
            _logger.warning("%s could not be removed: %s", path, error)

    def obsolete(self) -> frozenset[int]:
        """Return the numbers of the files that are kept for readers of an older version."""
        with self._lock:
            return frozenset(self._obsolete)

    def obsolete_names(self) -> frozenset[str]:
        """Return the names of the obsolete files."""
        with self._lock:
            return frozenset(self._path(number).rpartition("/")[2] for number in self._obsolete)

    def has_obsolete(self) -> bool:
        """Whether there are obsolete files."""
        return bool(self._obsolete)

    def close(self) -> None:
        """Close all files; idempotent."""
        self._cache.close()
        self._open_blobs.close()
        self._files.switch(None)

    def hand_over(self, is_pinned: bool) -> None:
        """Stop using the directory. is_pinned: keep the files of live versions open, for snapshots.

        Obsolete files stay in the directory; the next opening removes them as orphans.
        """
        with working(self._removing, self._env), self._lock:
            self._obsolete.clear()
            versions = list(self._versions) if is_pinned else []
        numbers: set[int] = set()
        for version in versions:
            numbers.update(version.blobs)
            for level in version.levels:
                numbers.update([table.number for table in level.tables])
        # Clear the caches first, which frees descriptors for KeptFiles.
        self._cache.clear()
        self._open_blobs.clear()
        self._files.switch(KeptFiles(self._env, [self._path(number) for number in sorted(numbers)]))

    @property
    def blob_memory_bytes(self) -> int:
        """About how much memory the open blobs take."""
        return self._open_blobs.memory_bytes

    def row_stats(self) -> CacheStats:
        """Return the row cache's statistics. They restart with each version."""
        return self._row_cache.stats()

    def stats(self) -> tuple[CacheStats, CacheStats]:
        """Return the statistics of the block cache and the table cache."""
        return self._blocks.stats(), self._cache.stats()

    # -- reading ---------------------------------------------------------------------------------

    def get(self, meta: TableMeta) -> Table:
        """Return an open table. Raises Corruption, UnsupportedFormat, OSError, Closed."""
        return self._cache.get(meta.number)

    def raw_bytes(self, meta: TableMeta) -> int:
        """Return the uncompressed size of a table's keys and values. Raises what get() raises."""
        properties = self.get(meta).properties
        return sum([int(properties.get(f"table.{part}_bytes", 0)) for part in ("key", "value")])

    def least_rows(self, meta: TableMeta, keyspaces: range) -> list[int]:
        """Return a lower bound of a table's rows in each of the keyspaces that it spans.

        This reads nothing from disk, so the bounds are 0 until the table has been opened.
        """
        notes = self.notes[meta.number]
        if notes.least_rows is None:
            table = self._cache.open_tables.get(meta.number)
            if table is None:
                return [0] * len(keyspaces)
            notes.least_rows = [table.least_rows(bytes([n]), bytes([n + 1])) for n in keyspaces]
        return notes.least_rows

    def stored_share(self, version: Version, keyspace: int, key: bytes) -> tuple[int, float] | None:
        """Return the number of the table with a key's newest row, and Table.stored_share() of it.

        Returns None if no table has a row of the key. Raises what get() raises.
        """
        wanted, probe = stored_key(keyspace, key), probe_of(keyspace, key)
        for meta in version.holding(wanted):
            table = self.get(meta)
            if table.find(wanted, probe) is not None:
                return meta.number, table.stored_share(wanted)
        return None

    @property
    def large(self) -> LargeCollections:
        """The cache of large collections that are stored in blobs."""
        return self._open_blobs.large

    def newest(self, version: Version, keyspace: int, key: bytes) -> Stored | EllipsisType | None:
        """Return a key's newest entry in the current version's tables, through the row cache.

        Returns Ellipsis for a large collection that is not cached, as at_hand() does.
        """
        wanted = stored_key(keyspace, key)
        rows = self._row_cache
        if rows.levels is not version.levels:
            rows = self._new_rows(version)
        entry = rows.young.get(wanted)
        if entry is not None:
            rows.hits += 1
            return entry if type(entry) is bytes else self._with_value(version, entry)
        entry = rows.old.get(wanted)
        if entry is None:
            entry = self._find(version, wanted, keyspace, key)
            if entry is not None and entry is not DELETED:
                rows.offer(wanted, entry)
        else:
            rows.hits += 1
            rows.put(wanted, entry)
        return entry if type(entry) is bytes or entry is None else self._with_value(version, entry)

    def newest_many(
        self, version: Version, keyspace: int, keys: Sequence[bytes]
    ) -> dict[bytes, Stored]:
        """find_many() for the current version, through the row cache."""
        prefix = stored_key(keyspace, b"")
        rows = self._row_cache
        if rows.levels is not version.levels:
            rows = self._new_rows(version)
        young, old = rows.young, rows.old
        found: dict[bytes, Stored] = {}
        for key in keys:
            wanted = prefix + key
            entry = young.get(wanted)
            if entry is None:
                entry = old.get(wanted)
            if entry is not None:
                found[key] = entry
        rows.hits += len(found)
        left = [key for key in keys if key not in found] if found else keys
        if left:
            read = self.find_many(version, keyspace, left, False)
            for key, entry in read.items():
                if entry is not DELETED:
                    rows.offer(prefix + key, entry)
            found.update(read)
        return self._with_values(version, found) if version.blobs else found

    def find(
        self, version: Version, keyspace: int, key: bytes, with_value: bool = True
    ) -> Stored | None:
        """Return a key's newest entry in the tables: a value, DELETED, or None if there is none.

        with_value: False if only existence and deadline matter. A value in a blob is not read then,
        and the result is an Entry with the pointer to it.
        """
        entry = self._find(version, stored_key(keyspace, key), keyspace, key)
        if entry is None or type(entry) is bytes or not with_value:
            return entry
        found = self._with_value(version, entry)
        if found is ...:
            return self._open_blobs.large_stored(version.blobs, entry_of(entry), keeps=True)
        return found

    def at_hand(self, version: Version, entry: Stored) -> Stored | EllipsisType:
        """Return `entry` with its blob pointer, if it has one, replaced by the value.

        Returns Ellipsis for a large collection that is not cached, because reading it is slow.
        """
        return self._with_value(version, entry)

    def _find(self, version: Version, wanted: bytes, keyspace: int, key: bytes) -> Stored | None:
        """Return a key's newest entry, without reading a blob. wanted: its stored_key()."""
        probe = probe_of(keyspace, key)
        open_tables = self._cache.open_tables
        for level in version.occupied:
            for number, has_ranges in level.slots(wanted):
                table = open_tables.get(number)
                if table is None:
                    table = self._cache.get(number)
                else:
                    table.recent = True
                found = table.look(wanted, key, probe)
                if found is not None:
                    return found if isinstance(found, bytes) else stored_of(found)
                if has_ranges and self._deleted_at(table, wanted):
                    return DELETED
        return None

    def find_many(
        self,
        version: Version,
        keyspace: int,
        keys: Iterable[bytes],
        with_values: bool = True,
    ) -> dict[bytes, Stored]:
        """find() for many keys, reading each block once. Keys without an entry are left out.

        It goes level by level, with the keys that the levels above had no entry for.
        """
        prefix = stored_key(keyspace, b"")
        rows = [prefix + key for key in sorted(set(keys))]
        probes = [probe_of(keyspace, row[1:]) for row in rows]
        found: dict[bytes, Stored] = {}
        for level in version.occupied:
            if not rows:
                break
            for meta in level.overlapping(rows[0], stop_after(rows[-1])):
                first = bisect_left(rows, meta.start)
                end = bisect_left(rows, meta.stop, first)
                if first < end:
                    self._find_in(meta, rows[first:end], probes[first:end], found)
                    # The tables of level 0 overlap, so don't ask older tables for keys that were
                    # found.
                    if not level.ordered:
                        rows, probes = _unfound(rows, probes, found)
            if level.ordered:
                rows, probes = _unfound(rows, probes, found)
        return self._with_values(version, found) if with_values and version.blobs else found

    def with_values(self, version: Version, rows: Rows, limit: int) -> Iterator[Rows]:
        """Replace the pointers in rows by their values, and yield lists of 1 to `limit` rows.

        About blob.READ_BYTES of values are read for each list.
        """
        return self._open_blobs.portions(version.blobs, rows, limit)

    def _with_value(self, version: Version, entry: Stored) -> Stored | EllipsisType:
        """The body of at_hand(), which compiled code calls as a C function."""
        return self._open_blobs.stored(version.blobs, entry) if is_pointed(entry) else entry

    def _with_values(self, version: Version, found: dict[bytes, Stored]) -> dict[bytes, Stored]:
        """Replace the pointers in `found` by their values, in place."""
        pointed = [(key, entry) for key, entry in found.items() if is_pointed(entry)]
        for rows in self._open_blobs.portions(version.blobs, pointed, len(pointed) or 1):
            found.update(rows)
        return found

    def _new_rows(self, version: Version) -> RowCache:
        """Start an empty row cache for a version. If threads race, only cached rows are lost."""
        self._row_cache = rows = RowCache(self._row_cache.capacity_bytes, version.levels)
        return rows

    def _find_in(
        self,
        meta: TableMeta,
        rows: list[bytes],
        probes: list[Probe],
        found: dict[bytes, Stored],
    ) -> None:
        """Add a table's entries for ascending stored keys to `found`."""
        table = self._cache.get(meta.number)
        for row, entry in zip(rows, table.look_many(rows, probes), strict=True):
            if entry is not None:
                found[row[1:]] = entry if isinstance(entry, bytes) else stored_of(entry)
            elif meta.range_deletions and self._deleted_at(table, row):
                found[row[1:]] = DELETED

    def newest_sequence(self, version: Version, keyspace: int, key: bytes) -> int:
        """Return the sequence number of a key's newest row or range deletion; -1 for none."""
        wanted = stored_key(keyspace, key)
        probe = probe_of(keyspace, key)
        for meta in version.holding(wanted):
            table = self._cache.get(meta.number)
            row = table.find(wanted, probe)
            covering = self._deleted_at(table, wanted) if meta.range_deletions else 0
            if row is not None or covering:
                return max(covering, 0 if row is None else row[5])
        return -1

    def written_since(
        self, version: Version, start: bytes, stop: bytes, sequence: int
    ) -> Iterator[bytes | None]:
        """Yield the keys in a range of stored keys whose rows are newer than `sequence`.

        Tombstones are included. For a newer range deletion, it yields None.
        """
        for level in version.levels:
            for meta in level.overlapping(start, stop):
                if meta.max_sequence <= sequence:
                    continue
                table = self._cache.get(meta.number)
                for deletion in clip(table.ranges, start, stop):
                    if deletion.sequence > sequence:
                        yield None
                for rows in table.versions(start, stop):
                    for row in rows:
                        if row[5] > sequence:
                            yield row[1]

    def has_entry(self, meta: TableMeta, row: bytes) -> bool:
        """Whether a table has a row of a stored key, or a range deletion over it."""
        keyspace, key = row[0], row[1:]
        table = self._cache.get(meta.number)
        if meta.range_deletions and self._deleted_at(table, row):
            return True
        return table.find(row, probe_of(keyspace, key)) is not None

    def parts(
        self,
        version: Version,
        start: bytes,
        stop: bytes,
        reverse: bool,
        first: int,
        hidden: KeyRanges,
    ) -> list[Iterator[Part]]:
        """Return the sources of stored keys [start, stop) for chain.py, newest first.

        first: how many rows a short scan probably needs in all; 0 for a long scan. The blocks for
        them are requested from the disk for all sources at once, so an uncached scan waits once.
        hidden: the keys that the range deletions of the memtables hide.
        """
        self.was_scanned = True
        runs = version.runs(start, stop)
        whole = sum([rows for _, rows in runs]) or 1
        found: list[Iterator[Part]] = []
        # `deleted` collects the range deletions of the newer sources.
        deleted = [hidden] if hidden.bounds else []
        for run, rows in runs:
            share = first
            if first and len(runs) > 1:
                share = max(_SHARE_MIN, -(-first * rows // whole))
            if deleted:
                read: Callable[[bytes, bytes], Iterator[Part]]
                read = partial(self._rows_within, version, run, reverse, share)
                for ranges in deleted:
                    read = partial(ranges.read_around, read, reverse=reverse)
                found.append(read(start, stop))
            else:
                rows_of_run = RunRows(self._cache, version, run, start, stop, reverse, share)
                if first and len(runs) > 1:
                    rows_of_run.expect()
                found.append(rows_of_run)
            if version.has_ranges and (bounds := self._deleted_bounds(run, start, stop)):
                deleted.append(KeyRanges(bounds))
                if len(deleted) > _NESTED_MAX:
                    deleted.append(deleted.pop().union(deleted.pop()))
        return found

    # -- private ---------------------------------------------------------------------------------

    def _deleted_at(self, table: Table, row: bytes) -> int:
        """Return the sequence number of a table's newest range deletion over a stored key, or 0."""
        notes = self.notes[table.number]
        if notes.coverage is None:
            notes.coverage = Coverage(table.ranges)
        return notes.coverage.newest(row)

    def _deleted_bounds(self, run: Sequence[TableMeta], start: bytes, stop: bytes) -> list[bytes]:
        """Return the bounds of a run's range deletions that overlap [start, stop)."""
        bounds: list[bytes] = []
        for meta in run:
            if meta.range_deletions:
                notes = self.notes[meta.number]
                if notes.deleted is None:
                    ranges = self.get(meta).ranges
                    notes.deleted = NO_KEYS.with_deletions(ranges, meta.start, meta.stop)
                bounds += notes.deleted.bounds_over(start, stop)
        return bounds

    def _rows_within(
        self,
        version: Version,
        run: Sequence[TableMeta],
        reverse: bool,
        wanted: int,
        start: bytes,
        stop: bytes,
    ) -> RunRows:
        """Return the rows of a run in [start, stop), which some of its tables may not overlap."""
        tables = tuple([meta for meta in run if meta.overlaps(start, stop)])
        return RunRows(self._cache, version, tables, start, stop, reverse, wanted)

    def _path(self, number: int) -> str:
        """Return the path of a table or a blob. Only tables are in _metas."""
        path_of = layout.table_path if number in self._metas else layout.blob_path
        return path_of(self._directory, number)


def _check_opened(metas: dict[int, TableMeta], directory: str, table: Table) -> None:
    """Raise Corruption unless a table that was just opened matches its description."""
    meta = metas.get(table.number)
    assert meta is not None, "only tables of live versions are opened"
    check_table(table, meta, layout.table_path(directory, table.number))


class RunRows:
    """An iterator over the rows of a sorted run in [start, stop), as stretches for chain.py.

    It is a class because that is fast when compiled. Nested generators over tables, blocks and
    reads would cost a short scan more than its rows do.
    """

    __slots__ = (
        "_blocks",
        "_cache",
        "_left",
        "_reverse",
        "_run",
        "_start",
        "_stop",
        "_version",
        "_wanted",
    )

    def __init__(
        self,
        cache: TableCache,
        version: Version,
        run: Sequence[TableMeta],
        start: bytes,
        stop: bytes,
        reverse: bool,
        wanted: int,
    ) -> None:
        """`version` is held only so that its files are not removed. For `wanted`, see Blocks."""
        self._cache = cache
        self._version = version
        self._run = run
        self._left = len(run)
        self._start, self._stop = start, stop
        self._reverse = reverse
        self._wanted = wanted
        self._blocks: Blocks | None = None

    def __iter__(self) -> RunRows:
        return self

    def __next__(self) -> Part:
        part = self._next()
        if part is None:
            raise StopIteration
        return part

    def _next(self) -> Part | None:
        blocks = self._blocks
        while blocks is None or not blocks.load():
            if not self._left:
                return None
            blocks = self._go_on()
        return blocks.stretch()

    def expect(self) -> None:
        """Start reading the first rows from the disk, unless they are cached."""
        self._go_on().expect()

    def _go_on(self) -> Blocks:
        """Open the next table, and return its blocks."""
        self._left -= 1
        run = self._run
        meta = run[self._left if self._reverse else len(run) - 1 - self._left]
        table = self._cache.get(meta.number)
        self._blocks = blocks = Blocks(table, self._start, self._stop, self._reverse, self._wanted)
        return blocks


def _unfound(
    rows: list[bytes], probes: list[Probe], found: dict[bytes, Stored]
) -> tuple[list[bytes], list[Probe]]:
    """Return the stored keys that are not in `found`, and their probes."""
    left = [at for at, row in enumerate(rows) if row[1:] not in found]
    return [rows[at] for at in left], [probes[at] for at in left]
