"""The caches for reading tables: decoded blocks, single rows, and open tables.

Each cache stays within its capacity in bytes, by the sizes that blocks and tables report. The
exception is the last table, which is kept however large it is. A block of more than an eighth of
the capacity is not cached: one large value would evict hundreds of others. The block cache may
borrow what the table cache doesn't use of three quarters of its capacity. The last quarter stays
free for blobs.

Blocks and tables are evicted by CLOCK, so a hit takes no lock. An entry that was hit since the hand
last passed it is spared once. Entries that were never hit are evicted in the order in which they
came, so a scan can't push out what is used again and again.

Nothing is pinned. Eviction only drops a reference, and a reader that still uses the entry goes on
undisturbed. A table's file is closed when the last reference to it is dropped.

Blocks are cached decoded, which makes a lookup eight times as fast, for 1.4 times the memory
(rows of 16 + 100 bytes). A block's keys are listed at its first hit, so that blocks which are read
only once don't pay for it.

Single rows are cached too, in a tenth of the memory limit, because hot keys are scattered: a
whole block would be cached for just one of its rows.

Not here: reading a table (sstable/table.py), and which tables exist (tables.py).
Threading: any thread may call anything. If threads race, some hits and misses may go uncounted,
since counting them exactly would need the lock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from marram.errors import Closed, InvalidArgument
from marram.foundation.coding.entry import Stored
from marram.foundation.env.api import FileSource
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.env.layout import open_required
from marram.storage.engines.sstable.block import CacheEntry, DataBlock
from marram.storage.engines.sstable.table import BlockStore, Table, table_of
from marram.storage.engines.sstable.table import block_id as block_id_of

# The overhead of a cached block or table: its id, and its slots in the dict and in the ring.
_ENTRY_BYTES = 150
# The overhead of a cached row: the headers of two bytes objects, and a slot in a dict.
_ROW_BYTES = 180
_DROPPED_BLOCKS = 256  # how many blocks drop_some() frees at once
# A row is cached if the number of misses has none of these bits set: one miss in four.
_OFFER_MASK = 3


class CacheStats(NamedTuple):
    """A cache's statistics. hits, misses, evictions: since it was created.

    entries: blocks, rows or tables. bytes, capacity_bytes: the memory they take, and may take.
    """

    hits: int
    misses: int
    evictions: int
    entries: int
    bytes: int
    capacity_bytes: int


class BlockCache(BlockStore):
    """Decoded blocks of all tables, by their id (table.block_id)."""

    __slots__ = (
        "_blocks",
        "_clock",
        "_draw",
        "_ends",
        "_hits",
        "_lock",
        "_misses",
        "_own_bytes",
        "capacity_bytes",
    )

    def __init__(self, capacity_bytes: int) -> None:
        """capacity_bytes: >= 0; with 0 nothing is cached. Raises InvalidArgument."""
        if capacity_bytes < 0:
            raise InvalidArgument(f"capacity_bytes must be 0 or more, not {capacity_bytes}")
        self.capacity_bytes: int = capacity_bytes
        self._own_bytes = capacity_bytes
        self._lock = BriefLock()
        self._clock = _Clock()  # guarded by _lock
        self._blocks: dict[int, DataBlock] = self._clock.entries  # for get(), without the lock
        self._ends: dict[int, int] = {}  # by table: the id after its highest cached block
        # admits_scan() draws pseudo-random numbers. With a counter, a periodic workload could have
        # the same scan refused every time.
        self._draw = 1
        self._hits = 0
        self._misses = 0

    def get(self, block_id: int) -> DataBlock | None:
        """Return the block if it is cached. Hot: it takes no lock."""
        block = self._blocks.get(block_id)
        if block is None:
            self._misses += 1
            return None
        self._hits += 1
        if not block.recent:
            block.list_keys()
            block.recent = True
        return block

    def put(self, block_id: int, block: DataBlock) -> None:
        """Cache a block, unless it is too large or is already cached."""
        if block.memory_bytes > self.capacity_bytes // 8:
            return
        with self._lock:
            if block_id not in self._blocks:
                while self._clock.bytes + _cost(block) > self.capacity_bytes:
                    self._clock.evict()
                self._clock.add(block_id, block)
                table = table_of(block_id)
                if block_id >= self._ends.get(table, 0):
                    self._ends[table] = block_id + 1

    def lend(self, more_bytes: int) -> None:
        """Set the capacity to the initial capacity plus `more_bytes`, until the next call."""
        with self._lock:
            self.capacity_bytes = self._own_bytes + more_bytes
            while self._clock.bytes > self.capacity_bytes:
                self._clock.evict()

    def has_room(self, size_bytes: int) -> bool:
        """Whether a block of about this size can be cached without evicting another."""
        most = self.capacity_bytes // 8
        return size_bytes < most and self._clock.bytes + most < self.capacity_bytes

    def admits_scan(self) -> bool:
        """Whether a scan may cache its blocks.

        A full cache admits one scan in four, so a hot range still gets in soon.
        """
        self._draw = self._draw * 75 % 65537
        return not self._draw & _OFFER_MASK or self.has_room(0)

    def drop_some(self, number: int) -> bool:
        """Drop some blocks of a table that is being removed; return whether there may be more.

        Dropping all at once would keep readers waiting: it takes milliseconds.
        """
        with self._lock:
            stop = self._ends.pop(number, 0)
            start = max(block_id_of(number, 0), stop - _DROPPED_BLOCKS)
            self._clock.remove(range(start, stop))
            has_more = start > block_id_of(number, 0)
            if has_more:
                self._ends[number] = start
            return has_more

    def stats(self) -> CacheStats:
        """Return its statistics."""
        with self._lock:
            return self._clock.stats(self._hits, self._misses, self.capacity_bytes)

    def _check(self) -> None:
        """Verify the capacity and the counters; tests call it after every step."""
        with self._lock:
            self._clock._check()
            assert self._clock.bytes <= self.capacity_bytes, "within the capacity"


class RowCache:
    """The results of lookups in the tables of one version. A hit is a single dict lookup.

    A version never changes, so nothing has to be invalidated: a new version starts with an empty
    cache. Eviction uses two dicts. A row enters `young`, and enters it again when it is hit in
    `old`. When `young` has half of the capacity, it replaces `old`, which is dropped as a whole.

    levels: the version's levels, which identify it without keeping it alive.
    young, old: entries by stored key. Lookups read them directly, and count their own hits.
    misses: how many rows were offered.
    """

    __slots__ = (
        "_bytes",
        "_lock",
        "_old_bytes",
        "capacity_bytes",
        "hits",
        "levels",
        "misses",
        "old",
        "young",
    )

    def __init__(self, capacity_bytes: int, levels: object = None) -> None:
        """capacity_bytes: >= 0; with 0 nothing is cached."""
        self.capacity_bytes: int = capacity_bytes
        self.levels: object = levels
        self.young: dict[bytes, Stored] = {}
        self.old: dict[bytes, Stored] = {}
        self.hits: int = 0
        self.misses: int = 0
        self._lock = BriefLock()
        self._bytes = 0  # the size of `young`; guarded by _lock
        self._old_bytes = 0  # guarded by _lock

    def offer(self, row: bytes, entry: Stored) -> None:
        """Cache one in four of the rows that were missed. A hot row still gets in soon."""
        self.misses += 1
        if not self.misses & _OFFER_MASK:
            self.put(row, entry)

    def put(self, row: bytes, entry: Stored) -> None:
        """Cache the entry of a stored key, unless it is too large."""
        size = _row_cost(row, entry)
        half = self.capacity_bytes // 2
        if size > half // 16:
            return
        with self._lock:
            if row in self.young:
                return
            if self._bytes + size > half:
                self.old, self.young = self.young, {}
                self._old_bytes, self._bytes = self._bytes, 0
            self.young[row] = entry
            self._bytes += size

    def stats(self) -> CacheStats:
        """Return its statistics. Evictions are not counted, and a row may count twice."""
        with self._lock:
            entries = len(self.young) + len(self.old)
            size = self._bytes + self._old_bytes
        return CacheStats(self.hits, self.misses, 0, entries, size, self.capacity_bytes)

    def _check(self) -> None:
        """Verify the capacity and the counters; tests call it after every step."""
        with self._lock:
            young = sum(_row_cost(row, entry) for row, entry in self.young.items())
            old = sum(_row_cost(row, entry) for row, entry in self.old.items())
            assert (young, old) == (self._bytes, self._old_bytes), "the sizes add up"
            assert young + old <= self.capacity_bytes, "within the capacity"


class TableCache:
    """Caches open tables by their file number. Each table holds its file, index and filter.

    open_tables: a lookup may read this dict directly, to avoid a call of get(). Such a lookup is
    not counted as a hit, marks the table as `recent`, and must not change the dict.
    """

    __slots__ = (
        "_block_cache",
        "_check_table",
        "_clock",
        "_closed",
        "_env",
        "_hits",
        "_lock",
        "_misses",
        "_path_of",
        "_store_id",
        "_tables",
        "capacity_bytes",
        "max_tables",
        "open_tables",
    )

    def __init__(
        self,
        env: FileSource,
        path_of: Callable[[int], str],
        store_id: bytes,
        blocks: BlockCache | None = None,
        *,
        check: Callable[[Table], None],
        capacity_bytes: int,
        max_tables: int,
    ) -> None:
        """Raises InvalidArgument if a limit is out of range.

        path_of: returns the path for a table's number.
        blocks: the tables' block cache. It may borrow the unused part of capacity_bytes.
        check: raises Corruption if a table that was just opened is not the expected one.
        capacity_bytes: for indexes and filters, >= 0.
        max_tables: how many files may be open, >= 1, not counting evicted ones still in use.
        """
        if capacity_bytes < 0 or max_tables < 1:
            raise InvalidArgument(
                f"max_tables ({max_tables}) must be >= 1, capacity_bytes ({capacity_bytes}) >= 0"
            )
        self.capacity_bytes: int = capacity_bytes
        self.max_tables: int = max_tables
        self._env = env
        self._path_of = path_of
        self._check_table = check
        self._store_id = store_id
        self._block_cache = blocks
        self._lock = BriefLock()
        self._clock = _Clock()  # guarded by _lock
        self._tables: dict[int, Table] = self._clock.entries  # for get(), without the lock
        self.open_tables: dict[int, Table] = self._tables
        self._closed = False  # guarded by _lock
        self._hits = 0
        self._misses = 0
        self._lend()

    def get(self, number: int) -> Table:
        """Return the table, opening it if needed. Do not close it.

        Raises Corruption (also if the file is missing), UnsupportedFormat, OSError, Closed.
        Hot: it takes no lock if the table is open.
        """
        table = self._tables.get(number)
        if table is not None:
            self._hits += 1
            table.recent = True
            return table
        # Opening runs Python code, so defer signal handlers: a handler that reads would deadlock on
        # _lock.
        return self._env.uninterrupted(partial(self._opened, number))

    def _opened(self, number: int) -> Table:
        """The slow path of get(): take the lock, and open the table."""
        with self._lock:
            if self._closed:
                raise Closed("the tables were closed")
            table = self._tables.get(number)
            # Another thread may have opened the table meanwhile.
            if table is None:
                self._misses += 1
                table = self._open(number)
                while self._tables and (
                    len(self._tables) >= self.max_tables
                    or self._clock.bytes + _cost(table) > self.capacity_bytes
                ):
                    self._clock.evict()
                self._clock.add(number, table)
                self._lend()
            return table

    def drop(self, number: int) -> None:
        """Drop a table that is about to be removed, and its blocks."""
        with self._lock:
            if number in self._tables:
                self._clock.remove({number})
                self._lend()
        if self._block_cache is not None:
            while self._block_cache.drop_some(number):
                self._env.pause()

    def close(self) -> None:
        """Drop all tables and refuse to open others; idempotent. Reads in flight can finish."""
        with self._lock:
            self._closed = True
            self._clock.remove(set(self._tables))

    def clear(self) -> None:
        """Drop all tables. Reads in flight can finish."""
        with self._lock:
            self._clock.remove(set(self._tables))

    def stats(self) -> CacheStats:
        """Return its statistics."""
        with self._lock:
            return self._clock.stats(self._hits, self._misses, self.capacity_bytes)

    def _lend(self) -> None:
        """Lend the block cache the memory that tables don't use."""
        if self._block_cache is not None:
            most = self.capacity_bytes * 3 // 4
            self._block_cache.lend(max(0, most - self._clock.bytes))

    def _open(self, number: int) -> Table:
        path = self._path_of(number)
        file = open_required(self._env, path)
        try:
            table = Table.open(file, number, self._store_id, blocks=self._block_cache)
            self._check_table(table)
            return table
        except BaseException:
            file.close()
            raise

    def _check(self) -> None:
        """Verify the capacity and the counters; tests call it after every step."""
        with self._lock:
            self._clock._check()
            assert self._clock.bytes <= self.capacity_bytes or len(self._tables) == 1, "capacity"
            assert len(self._tables) <= self.max_tables


class _Clock:
    """The entries of a cache, with the ring in which CLOCK considers them for eviction.

    entries: by id. The cache reads it without a lock; everything else needs the cache's lock.
    bytes: the memory that they take.
    """

    __slots__ = ("_evictions", "_ring", "bytes", "entries")

    def __init__(self) -> None:
        self.entries: dict[int, Any] = {}  # CacheEntry
        self.bytes = 0
        self._ring: deque[int] = deque()  # the ids, next to be considered first
        self._evictions = 0

    def add(self, id_: int, entry: CacheEntry) -> None:
        """Add an entry that is not there."""
        self.entries[id_] = entry
        self._ring.append(id_)
        self.bytes += _cost(entry)

    def evict(self) -> None:
        """Evict the next entry that was not hit since it was last considered. One must exist."""
        entries, ring = self.entries, self._ring
        # Spare entries for one round at most, or concurrent hits could keep the loop from ending.
        left = len(ring)
        while True:
            id_ = ring.popleft()
            entry: CacheEntry | None = entries.get(id_)
            left -= 1
            # remove() leaves stale ids in the ring.
            if entry is None:
                continue
            if not entry.recent or left < 0:
                break
            entry.recent = False
            ring.append(id_)
        del entries[id_]
        self.bytes -= _cost(entry)
        self._evictions += 1

    def remove(self, ids: Iterable[int]) -> None:
        """Drop these entries, if they are there."""
        entries = self.entries
        for id_ in ids:
            entry: CacheEntry | None = entries.pop(id_, None)
            if entry is not None:
                self.bytes -= _cost(entry)
        # evict() skips stale ids. Rebuild the ring only once there are many of them.
        if len(self._ring) > 2 * len(entries) + _DROPPED_BLOCKS:
            self._ring = deque([id_ for id_ in self._ring if id_ in entries])

    def stats(self, hits: int, misses: int, capacity_bytes: int) -> CacheStats:
        """Return the cache's statistics."""
        return CacheStats(
            hits, misses, self._evictions, len(self.entries), self.bytes, capacity_bytes
        )

    def _check(self) -> None:
        assert set(self._ring) >= set(self.entries), "each entry is in the ring"
        assert self.bytes == sum([_cost(entry) for entry in self.entries.values()]), "sizes"


def _cost(entry: CacheEntry) -> int:
    """Return the bytes that a cached block or table takes."""
    return entry.memory_bytes + _ENTRY_BYTES


def _row_cost(row: bytes, entry: Stored) -> int:
    """Return the bytes that a cached row takes."""
    return len(row) + len(entry if isinstance(entry, bytes) else entry.value) + _ROW_BYTES
