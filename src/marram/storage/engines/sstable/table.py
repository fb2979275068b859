"""Reading a table: looking up keys, scanning in either direction, and verifying the whole file.

A lookup tests the filter, finds the key's block in the index, and gets that block from the cache
or the file. Opening keeps the index and the filter in memory; a scan needs READ_BYTES more, or one
block if that is larger.

* A row is returned only if the checksums of its block, the index, the directory and the footer
  matched.
* Header, data blocks, named blocks, directory and footer must fill the file without gaps.

Not here: the bytes (block.py, filter.py, format.py), and the cache of blocks (lsm/read/cache.py).
Threading: a Table does not change while it is open; any number of threads may read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple, ParamSpec, TypeVar

from marram.errors import Closed, Corruption, UnsupportedFormat
from marram.foundation.coding.checksum import number_seed, place_start
from marram.foundation.env.api import File
from marram.foundation.knobs import knob
from marram.storage.engines.sstable.block import (
    ENDS_SIZE,
    TOMBSTONE,
    CacheEntry,
    DataBlock,
    Index,
    Row,
    VersionRow,
    decode_index,
    decode_map,
    stored_key,
)
from marram.storage.engines.sstable.filter import Filter, Probe, probe_of
from marram.storage.engines.sstable.format import (
    BLOCK_OVERHEAD,
    DATA,
    DIRECTORY,
    FILTER,
    FOOTER_SIZE,
    HEADER_SIZE,
    INDEX,
    PROPERTIES,
    RANGES,
    FileId,
    Handle,
    check_header,
    unpack_footer,
    unpack_handle,
    unseal_block,
)
from marram.storage.engines.sstable.ranges import RangeDeletion, decode_ranges

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

READ_BYTES = knob("sstable.table.read_bytes", 256 * 1024)
"""How much a long scan reads at a time, bytes."""

# A scan may end early, so its first read is small. Each further read is four times as large.
_FIRST_READ_BYTES = knob("sstable.table.first_read_bytes", 64 * 1024)
# Opening first reads this much from the end of the file. It covers the footer, the directory, the
# properties, and a small index.
_TAIL_BYTES = knob("sstable.table.tail_bytes", 64 * 1024)
# A short scan caches its first blocks, this many, because it is likely to be repeated.
_SHORT_BLOCKS = 16

# Memory estimates, in bytes: a range deletion without its keys, and a Table object.
_RANGE_MEMORY = 240
_TABLE_MEMORY = 2000

_P = ParamSpec("_P")
_T = TypeVar("_T")

# The filter lines that look() tests if the table has no filter: every key passes.
_PASS_ALL = [-1]

# A block's id is its table's file number, followed by this many bits for the block's number.
_TABLE_SHIFT = 32


class BlockStore:
    """The interface of a cache of decoded blocks, by their 96-bit block_id().

    This class caches nothing; a real cache overrides all methods.
    """

    __slots__ = ()

    def get(self, block_id: int) -> DataBlock | None:
        """Return the block, or None if it is not cached."""
        return None

    def put(self, block_id: int, block: DataBlock) -> None:
        """Offer a block to the cache, which need not keep it."""

    def has_room(self, size_bytes: int) -> bool:
        """Whether a block of about this size can be cached without evicting another."""
        return False

    def admits_scan(self) -> bool:
        """Whether a short scan that begins now should offer its blocks."""
        return True


def block_id(table: int, block: int) -> int:
    """The id in a BlockStore of block number `block` of the table with file number `table`."""
    return table << _TABLE_SHIFT | block


def table_of(block: int) -> int:
    """The file number of the table that the block with this id is from."""
    return block >> _TABLE_SHIFT


class Table(CacheEntry):
    """An open table; see open().

    number, size_bytes: those of the file. row_count: includes tombstones. smallest, largest: the
    stored keys of the first and the last row, or b"". properties: those that the writer was given,
    and its own ("table.rows" and so on). ranges: the range deletions, which may reach beyond
    smallest and largest.

    All methods may raise Corruption, with path and offset; OSError; and Closed after close().
    """

    __slots__ = (
        "_cache",
        "_closed",
        "_file",
        "_file_seed",
        "_filter",
        "_first_id",
        "_index",
        "_line_count",
        "_lines",
        "_source",
        "largest",
        "number",
        "properties",
        "ranges",
        "row_count",
        "size_bytes",
        "smallest",
    )

    @classmethod
    def open(
        cls,
        file: File,
        number: int,
        store_id: bytes,
        *,
        verify: bool = False,
        blocks: BlockStore | None = None,
    ) -> Table:
        """Open table `number` of the store `store_id` (16 bytes); close() will close `file`.

        verify: read and check the whole file first. blocks: the cache for lookups and short scans.
        Raises Corruption if it is damaged or another file; UnsupportedFormat if it is of a newer
        version. The caller must then close `file`.
        """
        table = cls(file, FileId(number, store_id), blocks)
        if verify:
            table.verify()
        return table

    def __init__(self, file: File, file_id: FileId, blocks: BlockStore | None = None) -> None:
        self._file = file
        self._closed = False
        self._cache = blocks
        self._first_id = block_id(file_id.number, 0)
        self.recent = False
        self._source = _Source(file, file_id)
        self._file_seed = place_start(file_id.number, file_id.store_id)
        contents = _read_contents(self._source)
        self._source.forget_tail()
        self._index = contents.data
        self._filter = contents.filter
        self._lines = _PASS_ALL if contents.filter is None else contents.filter.lines
        self._line_count = len(self._lines)
        self.ranges: tuple[RangeDeletion, ...] = contents.ranges
        self.number: int = file_id.number
        self.size_bytes: int = self._source.size
        self.properties: Mapping[str, int | bytes] = MappingProxyType(contents.properties)
        self.row_count: int = contents.data.total_rows
        self.smallest: bytes = contents.smallest
        self.largest: bytes = _last_of(contents.data)
        self.memory_bytes: int = (
            _TABLE_MEMORY
            + contents.data.memory_bytes
            + sum(_RANGE_MEMORY + len(d.start) + len(d.stop or b"") for d in self.ranges)
            + (self._filter.memory_bytes if self._filter is not None else 0)
        )

    def may_contain(self, probe: Probe) -> bool:
        """Whether it may have the key of `probe` (filter.probe_of); True if it has no filter."""
        return self._filter is None or self._filter.may_contain(probe)

    def get(self, keyspace: int, key: bytes, at: int | None = None) -> Row | None:
        """The newest row of a key (it may be a tombstone), or None. O(log rows), one block read.

        at: consider only versions with a sequence number <= at.
        """
        found = self.find(stored_key(keyspace, key), probe_of(keyspace, key), at)
        return None if found is None else found[:5]

    def find(self, wanted: bytes, probe: Probe, at: int | None = None) -> VersionRow | None:
        """Return a key's newest version up to `at`, or None. The key is prepared for lookups.

        wanted, probe: block.stored_key() and filter.probe_of() of the key.
        """
        self._check_open()
        if self._filter is not None and not self._filter.may_contain(probe):
            return None
        index = self._index
        number = index.find(wanted)
        while number < index.count and index.is_in(number, wanted[0]):
            block = self._cached_block(number)
            row = block.find(wanted[1:], at)
            if row >= 0:
                return block.version(row)
            if index.last_key(number) != wanted:
                break
            # The key's older versions go on in the next block.
            number += 1
        return None

    def look(self, wanted: bytes, key: bytes, probe: Probe) -> bytes | VersionRow | None:
        """Like find(), but return only the value if the key's block is plain (DataBlock.is_plain).

        wanted, key, probe: the stored key, the key itself, and its filter.probe_of().
        """
        if self._closed:
            self._check_open()
        if cython.compiled:
            if self._filter is not None and not self._filter.may_contain(probe):
                return None
        else:
            line_hash, bits = probe
            # This is Filter.may_contain(), inlined to save a call.
            if self._lines[line_hash * self._line_count >> 32] & bits != bits:
                return None
        index = self._index
        number = index.find(wanted)
        # If the key's versions span several blocks, the newest is in the first.
        if number == index.count or not index.is_in(number, wanted[0]):
            return None
        return self._cached_block(number).look(key)

    def look_many(
        self, wanted: Sequence[bytes], probes: Sequence[Probe]
    ) -> list[bytes | VersionRow | None]:
        """look() up ascending stored keys, with their probes. Each block is fetched once."""
        self._check_open()
        index = self._index
        found: list[bytes | VersionRow | None] = [None] * len(wanted)
        block: DataBlock | None = None
        current = -1  # the number of `block`
        number = 0
        for at, (row, probe) in enumerate(zip(wanted, probes, strict=True)):
            if self._filter is not None and not self._filter.may_contain(probe):
                continue
            number = index.find(row, number)
            if number == index.count:
                break
            if not index.is_in(number, row[0]):
                continue
            if number != current or block is None:
                block, current = self._cached_block(number), number
            found[at] = block.look(row[1:])
        return found

    def versions(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
    ) -> Iterator[list[VersionRow]]:
        """Yield the versions with stored keys in [start, stop), in order, a list for each block.

        start, stop: stored keys, or None for no bound. reverse: the exact opposite order, so the
        versions of a key come oldest first. All rows of a list are of one keyspace.
        """
        blocks = Blocks(self, start, stop, reverse, 0)
        while blocks.load():
            offset = self._index.offset(blocks.number)
            # Use a lambda, because Cython would wrap the bound method in C code that GCC 14
            # rejects.
            rows = self._source.checked(
                offset, lambda: blocks.block.versions(blocks.first, blocks.end)
            )
            yield rows[::-1] if reverse else rows

    def stretches(
        self, start: bytes | None = None, stop: bytes | None = None
    ) -> Iterator[tuple[DataBlock, int, int]]:
        """Yield the rows with stored keys in [start, stop) undecoded: (block, first row, end)."""
        blocks = Blocks(self, start, stop, False, 0)
        while blocks.load():
            yield blocks.stretch()

    def most_rows(self, start: bytes, stop: bytes) -> int:
        """Estimate how many rows have stored keys in [start, stop), to allocate room for them.

        The index's counts are trusted only up to what the file could hold uncompressed.
        """
        index = self._index
        low = index.find(start)
        high = min(index.count, index.find(stop, low) + 1)
        rows = sum([index.row_count(number) for number in range(low, high)])
        return min(rows, self.size_bytes // ENDS_SIZE)

    def least_rows(self, start: bytes, stop: bytes) -> int:
        """Count the rows of the blocks that lie wholly within [start, stop), from the index."""
        index = self._index
        low = index.find(start)
        return sum([index.row_count(number) for number in range(low + 1, index.find(stop, low))])

    def keep_blocks(self, start: int, count: int) -> int:
        """Load `count` data blocks from `start` on into the cache; return the next one's number.

        Returns -1 if the table has ended, or the cache is full.
        """
        self._check_open()
        index, cache = self._index, self._cache
        for number in range(start, start + count):
            if number == index.count or cache is None:
                return -1
            if not cache.has_room(index.offset(number + 1) - index.offset(number)):
                return -1
            cache.put(self._first_id + number, self._read_block(number))
        return start + count

    def rows_of(self, keyspace: int) -> range:
        """Return the row numbers of a keyspace. The index suffices: no block spans keyspaces."""
        index = self._index
        low, high = index.find(bytes([keyspace])), index.find(bytes([keyspace + 1]))
        rows = index.rows
        return range(sum(rows[:low]), sum(rows[:high]))

    def row_at(self, row: int) -> VersionRow:
        """Return a row by its number, in [0, row_count); for samples. One block read."""
        self._check_open()
        if row < 0:
            raise IndexError(row)
        index = self._index
        for number in range(index.count):
            if row < index.row_count(number):
                return self._cached_block(number).version(row)
            row -= index.row_count(number)
        raise IndexError(row)

    def stored_share(self, wanted: bytes) -> float:
        """Return the stored size of a row's block, divided by the size of its keys and values.

        wanted: the stored key of a row that the table has.
        """
        self._check_open()
        index = self._index
        number = index.find(wanted)
        block: DataBlock = self._cached_block(number)
        raw_bytes = block.key_ends[block.count - 1] + block.value_ends[block.count - 1]
        return float(index.offset(number + 1) - index.offset(number)) / max(1, raw_bytes)

    def verify(self) -> None:
        """Read every byte and check every invariant of the format. Raises Corruption."""
        self._check_open()
        source = _Source(self._file, self._source.file_id)
        contents = _read_contents(source)
        for name, handle in contents.named.items():
            # An unknown block is from a newer release. Only its checksum can be verified.
            if name not in _KNOWN_NAMES:
                source.payload(handle, None, bytes)
        totals = _Totals()
        blocks = Blocks(self, None, None, False, 0)
        while blocks.load():
            block = blocks.block
            keys = self._source.checked(self._index.offset(blocks.number), totals.add, block)
            if contents.filter is not None:
                filter_at = contents.named["filter"].offset
                source.checked(filter_at, contents.filter.check, block.keyspace, keys)
        offset = contents.named["properties"].offset
        source.checked(offset, _check_same, totals.properties(), contents.properties)

    def close(self) -> None:
        """Close the file; idempotent."""
        self._closed = True
        self._file.close()

    # -- inside ----------------------------------------------------------------------------------

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"{self._file.path} was closed")

    def _group_stop(self, first: int, end: int, read_bytes: int) -> int:
        """Return n such that blocks [first, n) fit in `read_bytes`, with at least one block."""
        index = self._index
        beyond = index.offset(first) + read_bytes + 1
        return max(index.find_offset(beyond, first + 1, end + 1) - 1, first + 1)

    def _group_start(self, first: int, end: int, read_bytes: int) -> int:
        """Return n such that blocks [n, end) fit in `read_bytes`, with at least one block."""
        index = self._index
        return index.find_offset(max(0, index.offset(end) - read_bytes), first, end - 1)

    def _cached_block(self, number: int) -> DataBlock:
        """Return data block `number` from the cache; on a miss, read it and cache it."""
        if self._cache is None:
            return self._read_block(number)
        cache_key = self._first_id + number
        block = self._cache.get(cache_key)
        if block is None:
            block = self._read_block(number)
            self._cache.put(cache_key, block)
        return block

    def _read_block(self, number: int) -> DataBlock:
        offset = self._index.offset(number)
        size = self._index.offset(number + 1) - offset
        return self._decode_block(number, self._source.read(offset, size), False)

    def _decode_block(self, number: int, data: memoryview, is_copied: bool) -> DataBlock:
        """Decode block `number` from `data`. is_copied: copy it, so that `data` can be freed."""
        offset = self._index.offset(number)
        try:
            return self._checked_block(number, data, offset, is_copied)
        except (ValueError, UnsupportedFormat) as error:
            raise self._source.error_at(offset, error) from error

    def _checked_block(
        self, number: int, data: memoryview, offset: int, is_copied: bool
    ) -> DataBlock:
        """Decode a block. Raises ValueError if it is damaged or contradicts the index."""
        # This equals FileId.seed(offset), but reuses the precomputed _file_seed.
        seed = number_seed(offset, self._file_seed)
        payload = unseal_block(data, DATA, seed)
        block = DataBlock(payload.tobytes() if is_copied else payload)
        self._index.check(number, block)
        return block


class Blocks:
    """A cursor over the data blocks of a table that have rows with stored keys in [start, stop).

    block, number: the current block, and its place in the index. first, end: its rows in the range.
    wanted: for a short scan, how many rows the caller expects to take; else 0. A short scan's first
    blocks go through the cache. All other blocks are read many at a time, and share that buffer.
    """

    __slots__ = (
        "_ahead",
        "_at",
        "_cached_left",
        "_data",
        "_high",
        "_is_admitted",
        "_low",
        "_read_bytes",
        "_read_high",
        "_read_low",
        "_reverse",
        "_start",
        "_stop",
        "_table",
        "block",
        "end",
        "first",
        "number",
    )

    block: DataBlock

    end: int
    first: int
    number: int

    def __init__(
        self, table: Table, start: bytes | None, stop: bytes | None, reverse: bool, wanted: int
    ) -> None:
        self._table = table
        # Use self._table instead of `table`, because only the attribute has a C type.
        index = self._table._index
        self._start, self._stop, self._reverse = start, stop, reverse
        # Blocks [low, high) are still to come.
        self._low = index.find(start) if start is not None else 0
        self._high = index.count
        if stop is not None:
            self._high = min(index.count, index.find(stop, self._low) + 1)
        uses_cache = wanted and index.count and self._table._cache is not None
        self._cached_left = _SHORT_BLOCKS if uses_cache else 0
        self._is_admitted = False
        if uses_cache and self._table._cache is not None:
            self._is_admitted = self._table._cache.admits_scan()
        # About how many blocks the wanted rows span, if they start in the middle of the first.
        self._ahead = 1 + wanted * index.count // table.row_count if self._cached_left else 0
        self._read_bytes = _FIRST_READ_BYTES
        self._data: memoryview | None = None  # blocks [_read_low, _read_high), from offset _at
        self._at = self._read_low = self._read_high = 0
        self.number = self.first = self.end = 0

    def expect(self) -> None:
        """Prefetch a short scan's first blocks, without waiting for the disk."""
        if self._cached_left and self._low < self._high:
            self.number = self._high - 1 if self._reverse else self._low
            if self._find_cached(self.number) is None:
                low, high = self._likely_blocks()
                at, size = self._bytes_of(low, high)
                data = self._table._source.expect(at, size)
                if data is not None:
                    self._data, self._at, self._read_low, self._read_high = data, at, low, high

    def load(self) -> bool:
        """Move to the next block; return False at the end."""
        while self._low < self._high:
            if self._reverse:
                self._high -= 1
                self.number = self._high
            else:
                self.number = self._low
                self._low += 1
            self.block = block = self._next()
            # A bound can only be in the first block or in the last one.
            start, stop = self._start, self._stop
            if self._reverse:
                self._stop = None
                start = start if self._low == self._high else None
            else:
                self._start = None
                stop = stop if self._low == self._high else None
            self.first = 0 if start is None else block.seek(start)
            self.end = block.count if stop is None else block.seek(stop)
            if self.first < self.end:
                return True
        return False

    def stretch(self) -> tuple[DataBlock, int, int]:
        """Return (block, first, end) for the current block, after checking its order."""
        block = self.block
        try:
            # Check all rows, not just [first, end), so that a cached block is checked only once.
            block.check_order(0, block.count)
        except ValueError as error:
            table = self._table
            raise table._source.error_at(table._index.offset(self.number), error) from error
        return block, self.first, self.end

    def _next(self) -> DataBlock:
        """Return block `number`: from the last read, from the cache, or from a new read."""
        table, number = self._table, self.number
        table._check_open()
        uses_cache = self._cached_left > 0
        if not self._read_low <= number < self._read_high:
            if uses_cache:
                block = self._find_cached(number)
                if block is not None:
                    self._cached_left -= 1
                    self._ahead -= 1
                    return block
            self._read(uses_cache)
        index = table._index
        start, stop = index.offset(number) - self._at, index.offset(number + 1) - self._at
        assert self._data is not None
        is_shared = self._read_high - self._read_low > 1
        is_kept = uses_cache and self._is_admitted
        block = table._decode_block(number, self._data[start:stop], is_kept and is_shared)
        if uses_cache:
            self._cached_left -= 1
            self._ahead -= 1
        if is_kept:
            assert table._cache is not None
            table._cache.put(table._first_id + number, block)
        return block

    def _find_cached(self, number: int) -> DataBlock | None:
        cache = self._table._cache
        return None if cache is None else cache.get(self._table._first_id + number)

    def _read(self, uses_cache: bool) -> None:
        """Read block `number` and some that follow: few for a short scan, else many."""
        table, number = self._table, self.number
        low, high = number, number + 1
        if uses_cache:
            low, high = self._likely_blocks()
        elif self._reverse:
            low = table._group_start(self._low, high, self._read_bytes)
            self._read_bytes = min(4 * self._read_bytes, READ_BYTES)
        else:
            high = table._group_stop(low, self._high, self._read_bytes)
            self._read_bytes = min(4 * self._read_bytes, READ_BYTES)
        self._read_low, self._read_high = low, high
        self._at, size = self._bytes_of(low, high)
        self._data = table._source.read(self._at, size)

    def _likely_blocks(self) -> tuple[int, int]:
        """Return the range of uncached blocks, from `number` on, that a short scan may need."""
        low, high = self.number, self.number + 1
        for _ in range(1, min(self._cached_left, self._ahead)):
            beside = low - 1 if self._reverse else high
            if not self._low <= beside < self._high or self._find_cached(beside) is not None:
                break
            low, high = min(low, beside), max(high, beside + 1)
        return low, high

    def _bytes_of(self, low: int, high: int) -> tuple[int, int]:
        """Where the blocks [low, high) begin, and their size."""
        index = self._table._index
        return index.offset(low), index.offset(high) - index.offset(low)


def _last_of(index: Index) -> bytes:
    """Return the stored key of the table's last row, or b"" if it has no rows."""
    return index.last_key(index.count - 1) if index.count else b""


class _Source:
    """Reads the file, and turns errors about its bytes into Corruption with path and offset."""

    __slots__ = ("_file", "_tail", "file_id", "size")

    def __init__(self, file: File, file_id: FileId) -> None:
        self._file = file
        self.file_id = file_id
        self.size = file.size()
        self._tail: memoryview | None = None

    def read_tail(self) -> None:
        """Read the end of the file in one go; read() then takes what it can from there."""
        size = min(self.size, _TAIL_BYTES)
        self._tail = self.read(self.size - size, size)

    def forget_tail(self) -> None:
        """Free what read_tail() read."""
        self._tail = None

    def read(self, offset: int, size: int) -> memoryview:
        """Exactly the bytes [offset, offset + size). The caller knows that the file has them."""
        if self._tail is not None and offset >= self.size - len(self._tail):
            at = offset - (self.size - len(self._tail))
            return self._tail[at : at + size]
        data = self._file.read(size, offset)
        if len(data) != size:
            raise Corruption("the file is cut short", self._file.path, offset + len(data))
        return memoryview(data)

    def expect(self, offset: int, size: int) -> memoryview | None:
        """Like read() if that would not block; else start a read-ahead, and return None."""
        data = self._file.expect(size, offset)
        return memoryview(data) if data else None

    def payload(self, handle: Handle, kind: int | None, decode: Callable[[memoryview], _T]) -> _T:
        """Read a block, verify its checksum, and return decode() of its payload."""
        data = self.read(*handle)
        seed = self.file_id.seed(handle.offset)
        payload = self.checked(handle.offset, unseal_block, data, kind, seed)
        return self.checked(handle.offset, decode, payload)

    def checked(
        self, offset: int, compute: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs
    ) -> _T:
        """Return compute(...). Its ValueError is reported as damage at `offset`."""
        try:
            return compute(*args, **kwargs)
        except (ValueError, UnsupportedFormat) as error:
            raise self.error_at(offset, error) from error

    def error_at(self, offset: int, error: Exception) -> Exception:
        """Return the exception to raise for an error about the bytes at `offset`."""
        if isinstance(error, UnsupportedFormat):
            return UnsupportedFormat(f"{self._file.path} @ {offset}: {error}")
        return Corruption(str(error), self._file.path, offset)


_KNOWN_NAMES = ("filter", "index", "properties", "ranges")


class _Contents(NamedTuple):
    """All of a table but its rows. named: every block in the directory, even unknown ones."""

    named: dict[str, Handle]
    data: Index
    properties: dict[str, int | bytes]
    smallest: bytes
    filter: Filter | None
    ranges: tuple[RangeDeletion, ...]


def _read_contents(source: _Source) -> _Contents:
    """Read and cross-check header, footer, directory, index and properties."""
    header = source.read(0, min(source.size, HEADER_SIZE))
    source.checked(0, check_header, bytes(header), source.file_id)
    source.read_tail()
    footer_at = max(HEADER_SIZE, source.size - FOOTER_SIZE)
    footer = bytes(source.read(footer_at, source.size - footer_at))
    directory = source.checked(footer_at, unpack_footer, footer, source.size, source.file_id)
    entries = source.payload(directory, DIRECTORY, decode_map)
    named = source.checked(directory.offset, _named_blocks, entries, directory.offset)
    index = source.payload(named["index"], INDEX, _decode_index)
    data_end = min(handle.offset for handle in named.values())
    source.checked(named["index"].offset, _check_index, index, data_end)
    properties = source.payload(named["properties"], PROPERTIES, decode_map)
    smallest = source.checked(named["properties"].offset, _check_properties, properties, index)
    keys_filter = source.payload(named["filter"], FILTER, Filter) if "filter" in named else None
    ranges = source.payload(named["ranges"], RANGES, decode_ranges) if "ranges" in named else ()
    return _Contents(named, index, properties, smallest, keys_filter, ranges)


def _decode_index(payload: memoryview) -> Index:
    return decode_index(payload, HEADER_SIZE)


def _named_blocks(entries: Mapping[str, int | bytes], end: int) -> dict[str, Handle]:
    """Return the handles in the directory. Their blocks must reach `end` without gaps."""
    named = {
        name: unpack_handle(value) for name, value in entries.items() if isinstance(value, bytes)
    }
    if len(named) != len(entries) or not named.keys() >= {"index", "properties"}:
        raise ValueError("the directory does not name the index and the properties")
    for handle in sorted(named.values(), reverse=True):
        if handle.stop != end or handle.size < BLOCK_OVERHEAD:
            raise ValueError(f"a block of {handle.size} bytes at {handle.offset} leaves a gap")
        end = handle.offset
    return named


def _check_index(index: Index, end: int) -> None:
    """Check that the data blocks fill the file from the header to `end`."""
    if index.offset(index.count) != end:
        raise ValueError(f"the data blocks end at {index.offset(index.count)}, not {end}")


def _check_properties(properties: Mapping[str, int | bytes], index: Index) -> bytes:
    """Check the properties against the index; returns the smallest stored key."""
    largest = _last_of(index)
    _check_same({"table.rows": index.total_rows, "table.largest": largest}, properties)
    smallest = properties.get("table.smallest")
    if not isinstance(smallest, bytes) or bool(smallest) != bool(largest) or smallest > largest:
        raise ValueError("property table.smallest does not fit table.largest")
    return smallest


def _check_same(expected: Mapping[str, int | bytes], found: Mapping[str, int | bytes]) -> None:
    wrong = [name for name, value in expected.items() if found.get(name) != value]
    if wrong:
        raise ValueError(f"the table's properties do not match its rows: {', '.join(wrong)}")


class _Totals:
    """What verify() adds up over all rows, to compare with the properties."""

    def __init__(self) -> None:
        self._rows = self._tombstones = self._key_bytes = self._value_bytes = 0
        self._smallest = b""
        self._last = (b"", 0)  # stored key and sequence of the last row so far
        self._sequences: list[int] = []  # lowest and highest so far

    def add(self, block: DataBlock) -> list[bytes]:
        """Add the next block, and return its keys. Raises ValueError if rows are out of order."""
        rows = block.versions(0, block.count)
        sequences = [row[5] for row in rows]
        first = stored_key(*rows[0][:2])
        key, sequence = self._last
        if first < key or (first == key and sequences[0] >= sequence):
            raise ValueError("rows out of order between two data blocks")
        if not self._rows:
            self._smallest = first
        self._last = (stored_key(*rows[-1][:2]), sequences[-1])
        self._rows += len(rows)
        self._tombstones += sum(row[4] == TOMBSTONE for row in rows)
        self._key_bytes += sum(len(row[1]) for row in rows)
        self._value_bytes += sum(len(row[2]) for row in rows)
        seen = (*self._sequences, *sequences)
        self._sequences = [min(seen), max(seen)]
        return [row[1] for row in rows]

    def properties(self) -> dict[str, int | bytes]:
        """Return the properties that the table should have, except those checked on opening."""
        lowest, highest = self._sequences or (0, 0)
        return {
            "table.key_bytes": self._key_bytes,
            "table.max_sequence": highest,
            "table.min_sequence": lowest,
            "table.rows": self._rows,
            "table.smallest": self._smallest,
            "table.tombstones": self._tombstones,
            "table.value_bytes": self._value_bytes,
        }
