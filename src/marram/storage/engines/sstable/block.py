"""The contents of a table's blocks: rows in columns, the index, maps from names to values.

The bytes are described in docs/formats/sstable.md. A row is a plain tuple, because Python creates
and unpacks nothing faster:

    (keyspace, key, value, deadline_ms, type)

The keyspace is 0 to 255. The deadline is in ms since 1970, or 0 for none. The type is one of
coding.entry's TYPE_*, or TOMBSTONE, with an empty value, for a deleted key.

A *version* is a row with its sequence number as a sixth field, so that a merge moves one object per
row. The memory engine has one version of each key and needs no sequence numbers.

* Decoding is the inverse of encoding: every byte of a payload has a meaning, and none is left over.
* Decoding trusts no count or length, so a payload costs memory in proportion to its own size.
* The rows of a block are in order, and of one keyspace.

A malformed payload raises ValueError; the caller adds the path and the offset.

Not here: a block's checksum and compression (format.py), and which rows share a block (writer.py).
Threading: pure functions. A DataBlock's rows do not change; any number of threads may read it.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, islice, pairwise, repeat
from operator import le, lt

from marram.errors import LaterFormat
from marram.foundation.coding.entry import Stored

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.raw import (
        first_of,
        joined,
        order,
        u32_list,
        u32s,
        u64_list,
        u64s,
        view,
    )

Row = tuple[int, bytes, bytes, int, int]
VersionRow = tuple[int, bytes, bytes, int, int, int]
Columns = tuple[list[bytes], list[bytes], Iterable[int] | None, Iterable[int] | None]

TOMBSTONE = 255
"""The type of a row that records a key's deletion. No value has this type."""

U64_LIMIT = 2**64
"""The exclusive upper bound of deadlines."""

_END_LIMIT = 2**32 - 1

SEQUENCE_LIMIT = 2**63
"""The exclusive upper bound of sequence numbers, which must fit a signed 64-bit property."""

# rows u32, keyspace u8, flags u8, zero u16
_DATA = struct.Struct("<IBBH")
_DATA_SIZE = _DATA.size
_HAS_TYPES = 1
_HAS_DEADLINES = 2
_HAS_SEQUENCES = 4
_KNOWN_FLAGS = _HAS_TYPES | _HAS_DEADLINES | _HAS_SEQUENCES
# The bytes for each row in the columns: key end u32, value end u32; optionally type u8, deadline
# u64, sequence u64.
ENDS_SIZE = 8
_ENDS_SIZE = ENDS_SIZE  # a C constant when compiled
NUMBERED_SIZE = ENDS_SIZE + 8
"""The bytes that a plain row with a sequence number adds to a block, besides key and value."""
MAX_ROW_OVERHEAD = _DATA.size + 17
"""The most bytes that a block of one row has besides the key, the value and their end offsets."""

# Memory estimates, in bytes. _BLOCK_MEMORY is a DataBlock's own overhead. Interpreted code adds
# _COLUMNS_MEMORY for the column objects, and _KEY_MEMORY for each listed key: its object (33),
# rounding up to 16 (8), and its list slot (8).
_BLOCK_MEMORY = 600
_COLUMNS_MEMORY = 400
_KEY_MEMORY = 49
# _OBJECT_MEMORY is the overhead of a bytes object. _LISTED_MEMORY is an Index's memory for each
# block in interpreted code, which keeps the last keys in a list.
_OBJECT_MEMORY = 40
_LISTED_MEMORY = 120

# _ascends() checks a column of up to _LANES numbers at once. _LANE_TOPS: the top bit of each u32.
_LANES = 4096
_LANE_TOPS = int.from_bytes(b"\0\0\0\x80" * _LANES, "little")

# _PREFIXES[n] is stored_key(n, b"").
_PREFIXES = [bytes((keyspace,)) for keyspace in range(256)]

_COUNT = struct.Struct("<I")
_INDEX_ENTRY_SIZE = 12

# name bytes u16, kind u8, value bytes u32; then the name, the value
_PAIR = struct.Struct("<HBI")
_INT = struct.Struct("<q")
_KIND_INT = 1
_KIND_BYTES = 2


def stored_key(keyspace: int, key: bytes) -> bytes:
    """Return the *stored key*: the keyspace byte, then the key. Indexes and bounds use these."""
    if cython.compiled:
        return joined(keyspace, key)
    return _PREFIXES[keyspace] + key


def encode_rows(
    keyspace: int,
    keys: Sequence[bytes],
    values: Sequence[bytes],
    deadlines: Sequence[int] | None,
    types: Sequence[int] | None,
    sequences: Sequence[int] | None,
) -> list[bytes]:
    """Return a data block's payload, in parts; a single large value is not copied.

    The caller has checked that the columns have the same length, >= 1, and that the rows are in
    order and their numbers in range. A column of None stands for zeros.
    """
    count = len(keys)
    flags = 0
    parts = [b"", _packed_ends(keys), _packed_ends(values)]
    if types is not None and any(types):
        flags |= _HAS_TYPES
        parts.append(bytes(types))
    if deadlines is not None and any(deadlines):
        flags |= _HAS_DEADLINES
        parts.append(struct.pack(f"<{count}Q", *deadlines))
    if sequences is not None and any(sequences):
        flags |= _HAS_SEQUENCES
        parts.append(struct.pack(f"<{count}Q", *sequences))
    parts[0] = _DATA.pack(count, keyspace, flags, 0)
    parts.append(b"".join(keys))
    parts.append(b"".join(values))
    return parts


def _packed_ends(items: Sequence[bytes]) -> bytes:
    """Return the items' end offsets, if concatenated, as u32. Raises ValueError on overflow."""
    if not cython.compiled:
        return struct.pack(f"<{len(items)}I", *accumulate(map(len, items)))
    made = array("I", bytes(4 * len(items)))
    ends, end = made, 0
    for at in range(len(items)):
        end += len(items[at])
        if end > _END_LIMIT:
            raise ValueError(f"{end} bytes are too many for a block")
        ends[at] = end
    return made.tobytes()


class CacheEntry:
    """The base class of cached objects. memory_bytes: an estimate; recent: set by the cache."""

    __slots__ = ("memory_bytes", "recent")

    memory_bytes: int
    recent: bool


# Thousands of blocks are cached. Tracking them would make garbage collections more frequent and
# longer.
@cython.no_gc
@cython.cclass
class DataBlock(CacheEntry):
    """The rows of one data block, decoded on demand. Raises ValueError if it is malformed.

    The constructor checks the columns; a row costs nothing until it is asked for. Compiled code
    reads them in the payload, which must not change. Interpreted code copies the columns out.

    is_plain: all rows are plain values without a deadline.
    memory_bytes: when interpreted, it includes the result of list_keys().
    keys, values, key_ends, value_ends and deadlines are the raw columns (coding/raw.py), for merges
    and for loading a map.
    """

    __slots__ = (
        "_has_sequences",
        "_is_ordered",
        "_key_list",
        "_payload",
        "_sequences",
        "_types",
        "count",
        "deadlines",
        "has_deadlines",
        "has_types",
        "is_plain",
        "key_ends",
        "keys",
        "keyspace",
        "value_ends",
        "values",
    )

    def __init__(self, payload: bytes | memoryview) -> None:
        self.recent = False
        self._is_ordered = False  # True once check_order() has checked all rows
        self._key_list: list[bytes] | None = None
        self._take_header(payload)
        self._take_columns(payload)
        self._check_tombstones()

    def _take_header(self, payload: bytes | memoryview) -> None:
        """Read the number of rows and the flags. Raises ValueError, LaterFormat."""
        if len(payload) < _DATA_SIZE:
            raise ValueError("a data block is cut short")
        if cython.compiled:
            head = first_of(payload)
            count, keyspace, flags = u32s(head, 0, 1)[0], head[4], head[5]
            zero = head[6] | head[7]
        else:
            count, keyspace, flags, zero = _DATA.unpack_from(payload)
        if flags & ~_KNOWN_FLAGS or zero:
            raise LaterFormat(f"a data block with flags {flags:#x}")
        if not 1 <= count <= len(payload) // _ENDS_SIZE:
            raise ValueError(f"a data block of {len(payload)} bytes cannot have {count} rows")
        self.count: int = count
        self.keyspace: int = keyspace
        self.has_types = bool(flags & _HAS_TYPES)
        self.has_deadlines = bool(flags & _HAS_DEADLINES)
        self._has_sequences = bool(flags & _HAS_SEQUENCES)
        self.is_plain: bool = not flags & (_HAS_TYPES | _HAS_DEADLINES)

    def _take_columns(self, payload: bytes | memoryview) -> None:
        """Find the columns, and check that they fill the payload. Raises ValueError."""
        count = self.count
        types, deadlines, sequences = self.has_types, self.has_deadlines, self._has_sequences
        # Check the offset of the keys first, so that no column is read past the payload's end.
        key_at = _DATA_SIZE + count * (_ENDS_SIZE + types + 8 * deadlines + 8 * sequences)
        if key_at > len(payload):
            raise ValueError(f"the columns of {count} rows pass the end of their data block")
        data, at = first_of(payload), _DATA_SIZE
        self.key_ends: array[int] = u32s(data, at, count)
        self.value_ends: array[int] = u32s(data, at + 4 * count, count)
        _check_ends(self.key_ends, count)
        _check_ends(self.value_ends, count)
        at += _ENDS_SIZE * count
        self._types = view(data, at, at + count * types)
        at += count * types
        self.deadlines = u64s(data, at, count * deadlines)
        at += 8 * count * deadlines
        self._sequences = u64s(data, at, count * sequences)
        value_at = key_at + self.key_ends[count - 1]
        if value_at + self.value_ends[count - 1] != len(payload):
            raise ValueError("keys and values do not fill their data block")
        self.keys: bytes = view(data, key_at, value_at)
        self.values: bytes = view(data, value_at, len(payload))
        self.memory_bytes: int = _BLOCK_MEMORY + len(payload)
        if cython.compiled:
            # The columns point into the payload, so keep it alive. Prefer the bytes object: a
            # memoryview would be one more object for the garbage collector to track.
            owner = payload.obj if type(payload) is memoryview else payload
            self._payload = owner if type(owner) is bytes else payload
        else:
            self._payload = b""
            self.memory_bytes += _COLUMNS_MEMORY + len(self.keys) + _KEY_MEMORY * count

    def list_keys(self) -> None:
        """When interpreted, list all keys. That costs ten lookups, and makes each 10x faster."""
        if not cython.compiled and self._key_list is None:
            self._key_list = _slices(self.keys, self.key_ends, 0, self.count)

    def key(self, row: int) -> bytes:
        """The key of a row, 0 <= row < count, without its keyspace."""
        assert 0 <= row < self.count
        if self._key_list is not None:
            return self._key_list[row]
        start = self.key_ends[row - 1] if row else 0
        return self.keys[start : self.key_ends[row]]

    def value(self, row: int) -> bytes:
        """The value of a row, 0 <= row < count."""
        assert 0 <= row < self.count
        start = self.value_ends[row - 1] if row else 0
        return self.values[start : self.value_ends[row]]

    def sequence(self, row: int) -> int:
        """The sequence number of a row, 0 <= row < count, 0 where the table keeps none."""
        assert 0 <= row < self.count
        return self._sequences[row] if self._has_sequences else 0

    def version(self, row: int) -> VersionRow:
        """One row, 0 <= row < count, with its sequence number, 0 where the table keeps none."""
        assert 0 <= row < self.count
        return (
            self.keyspace,
            self.key(row),
            self.value(row),
            self.deadlines[row] if self.has_deadlines else 0,
            self._types[row] if self.has_types else 0,
            self.sequence(row),
        )

    def look(self, key: bytes) -> bytes | VersionRow | None:
        """Return the newest version of a key, or None; only its value if the block is plain.

        `key` must be in the block's keyspace. Hot: this does find() and version() in one call.
        """
        keys = self._key_list
        if keys is None:
            row = self._seek_key(key)
            if row == self.count or not self._is_key(row, key):
                return None
        else:
            row = bisect_left(keys, key)
            if row == self.count or keys[row] != key:
                return None
        if self.is_plain:
            ends = self.value_ends
            return self.values[ends[row - 1] if row else 0 : ends[row]]
        return self.version(row)

    def versions(self, start: int, stop: int) -> list[VersionRow]:
        """Return the rows [start, stop), within [0, count]. Raises ValueError if out of order.

        Hot: it handles whole columns, so that interpreted code runs only two slices per row.
        """
        if start >= stop:
            return []
        # zip() is not strict, because an absent column is an endless iterator of zeros.
        return list(zip(repeat(self.keyspace), *self._columns(start, stop), strict=False))

    def columns(self, start: int, stop: int) -> Columns:
        """Like versions(), but return (keys, values, deadlines, types); the last two None if all 0.

        0 <= start < stop <= count. The lists are new, and the caller may change them.
        """
        keys, values, deadlines, types, _ = self._columns(start, stop)
        return (
            keys,
            values,
            deadlines if self.has_deadlines else None,
            types if self.has_types else None,
        )

    def add_pairs(self, found: list[tuple[bytes, Stored]], start: int, stop: int) -> None:
        """Append (key, value) of the rows [start, stop), at least one. Their order is unchecked."""
        assert 0 <= start < stop <= self.count
        if not cython.compiled:
            keys = _slices(self.keys, self.key_ends, start, stop)
            found += zip(keys, _slices(self.values, self.value_ends, start, stop), strict=True)
            return
        key_ends, value_ends = self.key_ends, self.value_ends
        key_at = key_ends[start - 1] if start else 0
        value_at = value_ends[start - 1] if start else 0
        for row in range(start, stop):
            key_stop, value_stop = key_ends[row], value_ends[row]
            found.append((self.keys[key_at:key_stop], self.values[value_at:value_stop]))
            key_at, value_at = key_stop, value_stop

    def check_order(self, start: int, stop: int) -> None:
        """Check that the rows [start, stop), 0 <= start < stop <= count, are in order.

        Raises ValueError.
        """
        assert 0 <= start < stop <= self.count
        if self._is_ordered:
            return
        if not self._ascends(start, stop):
            _check_versions(
                _slices(self.keys, self.key_ends, start, stop),
                u64_list(self._sequences, start, stop) if self._has_sequences else repeat(0),
            )
        self._is_ordered = stop - start == self.count

    def seek(self, bound: bytes) -> int:
        """The first row whose stored key is >= `bound` (a stored key, or b""); else count."""
        if not bound or bound[0] < self.keyspace:
            return 0
        if bound[0] > self.keyspace:
            return self.count
        return self._seek_key(bound[1:])

    def find(self, key: bytes, at: int | None = None) -> int:
        """Return the row number of the newest version of a key in the block's keyspace, or -1.

        at: consider only versions with a sequence number <= at.
        """
        row = self._seek_key(key)
        if row == self.count or not self._is_key(row, key):
            return -1
        if at is not None and self._has_sequences:
            while self._sequences[row] > at:
                row += 1
                if row == self.count or not self._is_key(row, key):
                    return -1
        return row

    def _seek_key(self, key: bytes) -> int:
        """The first row whose key is >= `key`, else count.

        Hot: interpreted, the search is fast only once the keys are listed.
        """
        if not cython.compiled:
            if self._key_list is not None:
                return bisect_left(self._key_list, key)
            return bisect_left(range(self.count), key, key=self.key)
        wanted, size = view(key, 0, len(key)), len(key)
        low, high = 0, self.count
        while low < high:
            middle = (low + high) >> 1
            start = self.key_ends[middle - 1] if middle else 0
            stop = self.key_ends[middle]
            if order(view(self.keys, start, stop), stop - start, wanted, size) < 0:
                low = middle + 1
            else:
                high = middle
        return low

    def _is_key(self, row: int, key: bytes) -> bool:
        """Whether `key` is the key of that row."""
        if not cython.compiled:
            return self.key(row) == key
        start, stop, size = self.key_ends[row - 1] if row else 0, self.key_ends[row], len(key)
        found = view(self.keys, start, stop)
        return stop - start == size and order(found, size, view(key, 0, size), size) == 0

    def _ascends(self, start: int, stop: int) -> bool:
        """Whether the keys of the rows [start, stop) ascend strictly."""
        if not cython.compiled:
            keys = _slices(self.keys, self.key_ends, start, stop)
            return all(map(lt, keys, islice(keys, 1, None)))
        ends = self.key_ends
        begin = ends[start - 1] if start else 0
        last, last_size = view(self.keys, begin, ends[start]), ends[start] - begin
        for row in range(start + 1, stop):
            begin = ends[row - 1]
            found, size = view(self.keys, begin, ends[row]), ends[row] - begin
            if order(last, last_size, found, size) >= 0:
                return False
            last, last_size = found, size
        return True

    def _columns(
        self, start: int, stop: int
    ) -> tuple[list[bytes], list[bytes], Iterable[int], Iterable[int], Iterable[int]]:
        """Return keys, values, deadlines, types and sequence numbers of the rows [start, stop).

        The last three may be endless iterators of zeros. Raises ValueError if out of order.
        """
        assert 0 <= start < stop <= self.count
        if self._key_list is not None:
            keys = self._key_list[start:stop]
        else:
            keys = _slices(self.keys, self.key_ends, start, stop)
        sequences = u64_list(self._sequences, start, stop) if self._has_sequences else repeat(0)
        # When interpreted, compare the keys from above: _ascends() would slice them again.
        if cython.compiled:
            ascends = self._ascends(start, stop)
        else:
            ascends = all(map(lt, keys, islice(keys, 1, None)))
        if not ascends:
            _check_versions(keys, sequences)
        values = _slices(self.values, self.value_ends, start, stop)
        deadlines = u64_list(self.deadlines, start, stop) if self.has_deadlines else repeat(0)
        types = self._types[start:stop] if self.has_types else repeat(0)
        return keys, values, deadlines, types, sequences

    def _check_tombstones(self) -> None:
        if not self.has_types:
            return
        types = self._types[0 : self.count]
        row = types.find(TOMBSTONE)
        while row >= 0:
            if self.value_ends[row] != (self.value_ends[row - 1] if row else 0):
                raise ValueError("a tombstone must not have a value")
            row = types.find(TOMBSTONE, row + 1)


class Index:
    """The index of a table: each data block's offset, row count and last key. See decode_index().

    count: the number of blocks; total_rows: the rows in all of them; memory_bytes: an estimate.
    """

    __slots__ = (
        "_ends",
        "_keys",
        "_last_keys",
        "_offset_bytes",
        "_offsets",
        "_payload",
        "_rows",
        "count",
        "memory_bytes",
        "total_rows",
    )

    def __init__(self, payload: bytes, count: int, start: int) -> None:
        """Use decode_index(). Raises ValueError."""
        at = _COUNT.size
        key_at = at + _INDEX_ENTRY_SIZE * count
        self.count: int = count
        self._rows = u32s(payload, at + 4 * count, count)
        self._ends = u32s(payload, at + 8 * count, count)
        _check_ends(self._ends, count)
        if key_at + (self._ends[count - 1] if count else 0) != len(payload):
            raise ValueError("the keys do not fill the index")
        self._keys = view(payload, key_at, len(payload))
        offsets = _offsets(u32s(payload, at, count), count, start)
        self.total_rows: int = sum(u32_list(self._rows, 0, count))
        self._last_keys: list[bytes] = []
        if cython.compiled:
            # _payload and _offset_bytes keep alive the memory that the C pointers refer to.
            self._payload = payload
            self._offset_bytes = offsets.tobytes()
            self._offsets = u64s(self._offset_bytes, 0, count + 1)
            self.memory_bytes: int = 2 * _OBJECT_MEMORY + len(payload) + 8 * count
        else:
            self._payload = self._offset_bytes = b""
            self._offsets = offsets
            self._last_keys = _slices(self._keys, self._ends, 0, count)
            self.memory_bytes = len(payload) + _LISTED_MEMORY * count
        if not self._ascends():
            raise ValueError("the index is out of order")

    @property
    def rows(self) -> Sequence[int]:
        """How many rows each block has."""
        return u32_list(self._rows, 0, self.count)

    def last_key(self, number: int) -> bytes:
        """The stored key of the last row of a block, 0 <= number < count."""
        assert 0 <= number < self.count
        start = self._ends[number - 1] if number else 0
        return self._keys[start : self._ends[number]]

    def row_count(self, number: int) -> int:
        """How many rows a block has, 0 <= number < count."""
        assert 0 <= number < self.count
        return self._rows[number]

    def offset(self, number: int) -> int:
        """Return a block's offset in the file; for number == count, where the last block ends."""
        assert 0 <= number <= self.count
        return self._offsets[number]

    def find(self, wanted: bytes, low: int = 0) -> int:
        """The first block from `low` on whose last key is >= a stored key; else count."""
        if not cython.compiled:
            return bisect_left(self._last_keys, wanted, low)
        key, size = view(wanted, 0, len(wanted)), len(wanted)
        high = self.count
        while low < high:
            middle = (low + high) >> 1
            start = self._ends[middle - 1] if middle else 0
            stop = self._ends[middle]
            if order(view(self._keys, start, stop), stop - start, key, size) < 0:
                low = middle + 1
            else:
                high = middle
        return low

    def find_offset(self, offset: int, low: int, high: int) -> int:
        """The first block in [low, high) that starts at `offset` or later; else high."""
        while low < high:
            middle = (low + high) >> 1
            if self._offsets[middle] < offset:
                low = middle + 1
            else:
                high = middle
        return low

    def is_in(self, number: int, keyspace: int) -> bool:
        """Whether a block, 0 <= number < count, is of a keyspace. Its last key must not be b""."""
        assert 0 <= number < self.count
        return self._keys[self._ends[number - 1] if number else 0] == keyspace

    def check(self, number: int, block: DataBlock) -> None:
        """Check that a block agrees with the index entry `number`. Raises ValueError."""
        if block.count != self._rows[number]:
            raise ValueError(f"a block has {block.count} rows, the index says {self._rows[number]}")
        if self._compare(number, block, block.count - 1) != 0:
            raise ValueError("the last key is not the one in the index")
        if number and self._compare(number - 1, block, 0) > 0:
            raise ValueError("the first key is below the last one of the block before")

    def _compare(self, number: int, block: DataBlock, row: int) -> int:
        """Compare the last key of entry `number` with a row's key: below 0, 0, or above 0."""
        if not cython.compiled:
            last, other = self._last_keys[number], stored_key(block.keyspace, block.key(row))
            return (last > other) - (last < other)
        start, stop = self._ends[number - 1] if number else 0, self._ends[number]
        # A stored key has at least its keyspace byte, but in a damaged index it may be empty.
        if start == stop or self._keys[start] != block.keyspace:
            return -1 if start == stop or self._keys[start] < block.keyspace else 1
        begin, end = block.key_ends[row - 1] if row else 0, block.key_ends[row]
        return order(
            view(self._keys, start + 1, stop),
            stop - start - 1,
            view(block.keys, begin, end),
            end - begin,
        )

    def _ascends(self) -> bool:
        """Whether the last keys never descend. Two blocks may end in versions of the same key."""
        if not cython.compiled:
            return all(map(le, self._last_keys, islice(self._last_keys, 1, None)))
        ends = self._ends
        last, last_size = view(self._keys, 0, 0), 0
        start = 0
        for number in range(self.count):
            found, size = view(self._keys, start, ends[number]), ends[number] - start
            if order(last, last_size, found, size) > 0:
                return False
            last, last_size, start = found, size, ends[number]
        return True


def encode_index(
    last_keys: Sequence[bytes], rows: Sequence[int], sizes: Sequence[int]
) -> list[bytes]:
    """Return an index block's payload, in parts. sizes: those of the sealed data blocks."""
    count = len(last_keys)
    return [
        _COUNT.pack(count),
        struct.pack(f"<{count}I", *sizes),
        struct.pack(f"<{count}I", *rows),
        struct.pack(f"<{count}I", *accumulate(map(len, last_keys))),
        b"".join(last_keys),
    ]


def decode_index(payload: bytes | memoryview, start: int) -> Index:
    """Decode an index block's payload. start: the offset of the first data block."""
    payload = bytes(payload)
    if len(payload) < _COUNT.size:
        raise ValueError("the index is cut short")
    (count,) = _COUNT.unpack_from(payload)
    if _COUNT.size + _INDEX_ENTRY_SIZE * count > len(payload):
        raise ValueError(f"an index of {len(payload)} bytes cannot have {count} entries")
    return Index(payload, count, start)


def encode_map(pairs: Mapping[str, int | bytes]) -> bytes:
    """A properties or directory block's payload: pairs in the order of their names.

    Raises ValueError if a name is empty or longer than 65535 bytes, a number does not fit 64 bits,
    or a value is neither int nor bytes.
    """
    parts = [_COUNT.pack(len(pairs))]
    for name, value in sorted((name.encode(), value) for name, value in pairs.items()):
        if not 1 <= len(name) <= 0xFFFF:
            raise ValueError(f"a property's name must be 1 to 65535 bytes long, not {len(name)}")
        if isinstance(value, int):
            if not -(2**63) <= value < 2**63:
                raise ValueError(f"property {name!r} does not fit 64 bits: {value}")
            kind, data = _KIND_INT, _INT.pack(value)
        elif isinstance(value, bytes):
            kind, data = _KIND_BYTES, value
        else:
            raise ValueError(f"property {name!r} is neither int nor bytes: {value!r}")
        parts += (_PAIR.pack(len(name), kind, len(data)), name, data)
    return b"".join(parts)


def decode_map(payload: memoryview) -> dict[str, int | bytes]:
    """The pairs of a properties or directory block."""
    if len(payload) < _COUNT.size:
        raise ValueError("a map is cut short")
    (count,) = _COUNT.unpack_from(payload)
    at = _COUNT.size
    pairs: dict[str, int | bytes] = {}
    previous = b""
    for _ in range(count):
        if len(payload) - at < _PAIR.size:
            raise ValueError("a map is cut short")
        name_size, kind, size = _PAIR.unpack_from(payload, at)
        at += _PAIR.size
        stop = at + name_size + size
        if stop > len(payload):
            raise ValueError("a pair passes the end of its map")
        name = bytes(payload[at : at + name_size])
        data = bytes(payload[at + name_size : stop])
        at = stop
        if name <= previous:
            raise ValueError("the names of a map are out of order")
        previous = name
        if kind == _KIND_INT and size == _INT.size:
            (pairs[name.decode()],) = _INT.unpack(data)
        elif kind == _KIND_BYTES:
            pairs[name.decode()] = data
        else:
            raise ValueError(f"a map cannot have a value of kind {kind} with {size} bytes")
    if at != len(payload):
        raise ValueError("bytes after the last pair of a map")
    return pairs


def _offsets(sizes: array[int], count: int, start: int) -> array[int]:
    """Where blocks of these sizes start, the first at `start`, and where the last one ends."""
    if not cython.compiled:
        return array("Q", accumulate(sizes, initial=start))
    made = array("Q", bytes(8 * count + 8))
    offsets, end = made, start
    for at in range(count):
        offsets[at] = end
        end += sizes[at]
    offsets[count] = end
    return made


def _check_ends(ends: array[int], count: int) -> None:
    """Check that a column of `count` end offsets never decreases. Raises ValueError.

    Otherwise many long slices could overlap, and a small block could cost a lot of memory.
    """
    if cython.compiled:
        for row in range(1, count):
            if ends[row] < ends[row - 1]:
                raise ValueError("the offsets in a column must not decrease")
    elif count > _LANES or not _ascends(ends.tobytes(), count):
        # This slow check handles long columns, offsets of 2^31 and more, and damage.
        listed = ends.tolist()
        if sorted(listed) != listed:
            raise ValueError("the offsets in a column must not decrease")


def _ascends(column: bytes, count: int) -> bool:
    """Whether `count` <= _LANES numbers, u32, are all below 2^31 and never decrease.

    Hot: the column is read as one big integer, with a 32-bit lane for each number. Set each lane's
    top bit and subtract the previous lane: the bit survives unless the previous number was larger.
    For 250 numbers, that is twice as fast as sorting them.
    """
    lanes = int.from_bytes(column, "little")
    tops = _LANE_TOPS >> 32 * (_LANES - count)
    return not lanes & tops and (lanes | tops) - (lanes << 32) & tops == tops


def _check_versions(keys: list[bytes], sequences: Iterable[int]) -> None:
    """Check that the keys ascend, and that several versions of one key come newest first."""
    versions = zip(keys, sequences, strict=False)  # the sequences may be endless zeros
    for (key, sequence), (next_key, next_sequence) in pairwise(versions):
        if key > next_key or (key == next_key and sequence <= next_sequence):
            raise ValueError("rows out of order in a data block")


def _slices(data: bytes, ends: array[int], start: int, stop: int) -> list[bytes]:
    """The items [start, stop) of a column of byte strings."""
    if not cython.compiled:
        bounds = (ends[start - 1] if start else 0, *ends[start:stop])
        return [data[begin:end] for begin, end in pairwise(bounds)]
    found = []
    low = ends[start - 1] if start else 0
    for row in range(start, stop):
        high = ends[row]
        found.append(data[low:high])
        low = high
    return found
