"""What a table's blocks hold: rows in columns, the index, maps from names to values.

Owns the payloads' bytes (docs/formats/sstable.md); not the seal around them (format.py) and not
which rows share a block (writer.py).

B1  decode is the inverse of encode; every byte of a payload has a meaning, and none is left over.
B2  decode believes no count and no length: a payload costs memory in proportion to its own size.
B3  the rows of a block are in order, and of one keyspace.

A row is a plain tuple, because tuples are what Python makes and takes apart fastest:

    (keyspace, key, value, deadline_ms, type)

    keyspace 0..255; deadline_ms since 1970, 0 for none; type: coding.batch.TYPE_*, or TOMBSTONE
    with an empty value where the row says that the key was removed.

A version is a row with its sequence number as its sixth field. The memory engine has one version
of a key and no use for it; whoever merges tables has, and moves one object a row then.

What is wrong with a payload is raised as ValueError: the caller knows the path and the offset.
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

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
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
"""The type of a row that says: this key is gone. No value has this type."""

U64_LIMIT = 2**64
"""Deadlines are below it."""

_END_LIMIT = 2**32 - 1

SEQUENCE_LIMIT = 2**63
"""Sequence numbers are below it, so that properties can hold them."""

# rows u32, keyspace u8, flags u8, zero u16
_DATA = struct.Struct("<IBBH")
_HAS_TYPES = 1
_HAS_DEADLINES = 2
_HAS_SEQUENCES = 4
_KNOWN_FLAGS = _HAS_TYPES | _HAS_DEADLINES | _HAS_SEQUENCES
# The columns' bytes a row: key end u32, value end u32; type u8, deadline u64, sequence u64.
ENDS_SIZE = 8
NUMBERED_SIZE = ENDS_SIZE + 8
"""What a string with a sequence number adds to a block beside its key and its value, bytes."""
MAX_ROW_OVERHEAD = _DATA.size + 17
"""What a block with one row holds besides its key, its value and their ends, at most, bytes."""

# What a DataBlock takes beside its bytes; interpreted also its columns' objects, and for each
# listed key the object around its bytes (33), its rounding up to 16 (8), its place in the list (8).
_BLOCK_MEMORY = 600
_COLUMNS_MEMORY = 400
_KEY_MEMORY = 49
# An object around bytes; and what an index takes for each block where its last keys are listed.
_OBJECT_MEMORY = 40
_LISTED_MEMORY = 120

# Columns of up to so many numbers are checked at once (_ascends): the top bit of each u32.
_LANES = 4096
_LANE_TOPS = int.from_bytes(b"\0\0\0\x80" * _LANES, "little")

# stored_key(n, b"")
_PREFIXES = [bytes((keyspace,)) for keyspace in range(256)]

_COUNT = struct.Struct("<I")
_INDEX_ENTRY_SIZE = 12

# name bytes u16, kind u8, value bytes u32; then the name, the value
_PAIR = struct.Struct("<HBI")
_INT = struct.Struct("<q")
_KIND_INT = 1
_KIND_BYTES = 2


def stored_key(keyspace: int, key: bytes) -> bytes:
    """Keyspace and key as one byte string with the same order; what indexes and bounds use."""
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
    """A data block's payload, in parts; a single large value is not copied.

    The columns are of one length, >= 1, ordered and within their ranges: the writer checked. None
    stands for zeros.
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
    """Where each item ends, if they follow each other; u32. Raises ValueError: it is no u32."""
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


class Kept:
    """What a cache keeps. memory_bytes: about what it takes; recent: the cache's mark."""

    __slots__ = ("memory_bytes", "recent")

    memory_bytes: int
    recent: bool


@cython.no_gc  # thousands are kept: else the collector of garbage would run more often, and longer
@cython.cclass
class DataBlock(Kept):
    """The rows of one data block, decoded on demand. Raises ValueError: malformed.

    Making one checks the columns; a row costs nothing until it is asked for. Compiled, all is read
    in the payload, which must not change; interpreted, the columns are copied out.

    is_plain: all rows are strings without a deadline; memory_bytes: interpreted, with its keys
    listed. keys, values, their ends and deadlines are for merges and for loading a map, which read
    them as raw.py says.
    """

    __slots__ = (
        "_has_sequences", "_is_ordered", "_key_list", "_payload", "_sequences", "_types", "count",
        "deadlines", "has_deadlines", "has_types", "is_plain", "key_ends", "keys", "keyspace",
        "value_ends", "values",
    )  # fmt: skip

    def __init__(self, payload: bytes | memoryview) -> None:
        if len(payload) < _DATA.size:
            raise ValueError("a data block is cut short")
        if cython.compiled:
            head = first_of(payload)
            count, keyspace, flags = u32s(head, 0, 1)[0], head[4], head[5]
            zero = head[6] | head[7]
        else:
            count, keyspace, flags, zero = _DATA.unpack_from(payload)
        if flags & ~_KNOWN_FLAGS or zero:
            raise LaterFormat(f"a data block with flags {flags:#x}")
        if not 1 <= count <= len(payload) // ENDS_SIZE:
            raise ValueError(f"a data block of {len(payload)} bytes cannot have {count} rows")
        self.count: int = count
        self.keyspace: int = keyspace
        self.has_types = bool(flags & _HAS_TYPES)
        self.has_deadlines = bool(flags & _HAS_DEADLINES)
        self._has_sequences = bool(flags & _HAS_SEQUENCES)
        self.is_plain: bool = not flags & (_HAS_TYPES | _HAS_DEADLINES)
        self.recent = False
        self._is_ordered = False  # as far as is known
        self._key_list: list[bytes] | None = None
        self._take_columns(payload)
        self._check_tombstones()

    def _take_columns(self, payload: bytes | memoryview) -> None:
        """Find the columns, and check that they fill the payload. Raises ValueError."""
        count = self.count
        types, deadlines, sequences = self.has_types, self.has_deadlines, self._has_sequences
        # Where the keys start: checked first, so that no column passes the end.
        key_at = _DATA.size + count * (ENDS_SIZE + types + 8 * deadlines + 8 * sequences)
        if key_at > len(payload):
            raise ValueError(f"the columns of {count} rows pass the end of their data block")
        data, at = first_of(payload), _DATA.size
        self.key_ends: array[int] = u32s(data, at, count)
        self.value_ends: array[int] = u32s(data, at + 4 * count, count)
        _check_ends(self.key_ends, count)
        _check_ends(self.value_ends, count)
        at += ENDS_SIZE * count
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
            # All of these point there. A view of it would be one more thing to look at for the
            # collector of garbage.
            owner = payload.obj if type(payload) is memoryview else payload
            self._payload = owner if type(owner) is bytes else payload
        else:
            self._payload = b""
            self.memory_bytes += _COLUMNS_MEMORY + len(self.keys) + _KEY_MEMORY * count

    def list_keys(self) -> None:
        """Interpreted: make all keys, which takes ten look-ups' time; each takes a tenth then."""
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
        """The newest row of a key of its keyspace: the value alone of a plain one; or None.

        Hot: find() and version() for look-ups, in one call.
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
        """The rows [start, stop), 0 <= start <= stop <= count. Raises ValueError: not in order.

        Hot: whole columns at a time, so that interpreted no row runs code but for its two slices.
        """
        if start >= stop:
            return []
        # Not strict: some columns may be endless.
        return list(zip(repeat(self.keyspace), *self._columns(start, stop), strict=False))

    def columns(self, start: int, stop: int) -> Columns:
        """Like versions(), by column: (keys, values, deadlines, types), the last two None if all 0.

        0 <= start < stop <= count. Lists; the caller's.
        """
        keys, values, deadlines, types, _ = self._columns(start, stop)
        return (
            keys,
            values,
            deadlines if self.has_deadlines else None,
            types if self.has_types else None,
        )

    def pairs(self, start: int, stop: int) -> list[tuple[bytes, bytes]]:
        """Keys and values of the rows [start, stop), 0 <= start < stop <= count; no check."""
        assert 0 <= start < stop <= self.count
        if not cython.compiled:
            keys = _slices(self.keys, self.key_ends, start, stop)
            return list(zip(keys, _slices(self.values, self.value_ends, start, stop), strict=True))
        found = []
        key_ends, value_ends = self.key_ends, self.value_ends
        key_at = key_ends[start - 1] if start else 0
        value_at = value_ends[start - 1] if start else 0
        for row in range(start, stop):
            key_stop, value_stop = key_ends[row], value_ends[row]
            found.append((self.keys[key_at:key_stop], self.values[value_at:value_stop]))
            key_at, value_at = key_stop, value_stop
        return found

    def check_order(self, start: int, stop: int) -> None:
        """Check that the rows [start, stop), 0 <= start < stop <= count, are in order (B3).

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
        """The newest row of a key of its keyspace, or -1.

        at: with a sequence number <= that.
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

        Hot: of 250 keys listed 0.1 us, and compiled; else 1.7 us.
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
        """Whether it is the key of a row."""
        if not cython.compiled:
            return self.key(row) == key
        start, stop, size = self.key_ends[row - 1] if row else 0, self.key_ends[row], len(key)
        found = view(self.keys, start, stop)
        return stop - start == size and order(found, size, view(key, 0, size), size) == 0

    def _ascends(self, start: int, stop: int) -> bool:
        """Whether the keys of the rows [start, stop) ascend, none of them twice."""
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
        """The columns of a row, of [start, stop); the last three may be endless zeros.

        Raises ValueError: not in order.
        """
        assert 0 <= start < stop <= self.count
        if self._key_list is not None:
            keys = self._key_list[start:stop]
        else:
            keys = _slices(self.keys, self.key_ends, start, stop)
        sequences = u64_list(self._sequences, start, stop) if self._has_sequences else repeat(0)
        # Interpreted, the keys that were made are compared, and not others made for it.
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
                raise ValueError("a tombstone with a value")
            row = types.find(TOMBSTONE, row + 1)


class Index:
    """Where the data blocks are, one entry a block, in order; decode_index() makes one.

    count: how many blocks; total_rows: of all; memory_bytes: about what it takes.
    """

    __slots__ = (
        "_ends", "_keys", "_last_keys", "_offset_bytes", "_offsets", "_payload", "_rows",
        "count", "memory_bytes", "total_rows",
    )  # fmt: skip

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
            self._payload = payload  # which all of these point into; and the next one:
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
        """Where a block starts in the file, 0 <= number <= count; of count: where the last ends."""
        assert 0 <= number <= self.count
        return self._offsets[number]

    def find(self, wanted: bytes, low: int = 0) -> int:
        """The first block from `low` on whose last key is >= a stored key; else count.

        Hot: 0.2 us of a thousand blocks.
        """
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
        """Whether a block, 0 <= number < count, is of a keyspace; its last key has a byte."""
        assert 0 <= number < self.count
        return self._keys[self._ends[number - 1] if number else 0] == keyspace

    def check(self, number: int, block: DataBlock) -> None:
        """Check that a block is the one that the index means by `number`. Raises ValueError."""
        if block.count != self._rows[number]:
            raise ValueError(f"{block.count} rows, the index says {self._rows[number]}")
        if self._compare(number, block, block.count - 1) != 0:
            raise ValueError("the last key is not the one in the index")
        if number and self._compare(number - 1, block, 0) > 0:
            raise ValueError("the first key is below the last one of the block before")

    def _compare(self, number: int, block: DataBlock, row: int) -> int:
        """Below 0, 0 or above: the last key of block `number`, to a row's of any block."""
        if not cython.compiled:
            last, other = self._last_keys[number], stored_key(block.keyspace, block.key(row))
            return (last > other) - (last < other)
        start, stop = self._ends[number - 1] if number else 0, self._ends[number]
        # The index may be damaged: a stored key has a byte, its keyspace.
        if start == stop or self._keys[start] != block.keyspace:
            return -1 if start == stop or self._keys[start] < block.keyspace else 1
        begin, end = block.key_ends[row - 1] if row else 0, block.key_ends[row]
        return order(
            view(self._keys, start + 1, stop), stop - start - 1,
            view(block.keys, begin, end), end - begin,
        )  # fmt: skip

    def _ascends(self) -> bool:
        """Whether no last key is below the one before. Two blocks may end in versions of one."""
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
    """An index block's payload, in parts. sizes: of the sealed data blocks, bytes."""
    count = len(last_keys)
    return [
        _COUNT.pack(count),
        struct.pack(f"<{count}I", *sizes),
        struct.pack(f"<{count}I", *rows),
        struct.pack(f"<{count}I", *accumulate(map(len, last_keys))),
        b"".join(last_keys),
    ]


def decode_index(payload: bytes | memoryview, start: int) -> Index:
    """The index; `start`: where the first data block starts, bytes."""
    payload = bytes(payload)
    if len(payload) < _COUNT.size:
        raise ValueError("the index is cut short")
    (count,) = _COUNT.unpack_from(payload)
    if _COUNT.size + _INDEX_ENTRY_SIZE * count > len(payload):
        raise ValueError(f"an index of {len(payload)} bytes cannot have {count} entries")
    return Index(payload, count, start)


def encode_map(pairs: Mapping[str, int | bytes]) -> bytes:
    """A properties or directory block's payload: pairs in the order of their names.

    Raises ValueError: a name of no byte or > 65535 bytes, a number outside 64 bits, a value of
    neither type.
    """
    parts = [_COUNT.pack(len(pairs))]
    for name, value in sorted((name.encode(), value) for name, value in pairs.items()):
        if not 1 <= len(name) <= 0xFFFF:
            raise ValueError(f"a property's name of {len(name)} bytes")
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
            raise ValueError(f"a map's value of kind {kind} in {size} bytes")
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
    """Check that a column of `count` end offsets does not go back. Raises ValueError.

    If they did, many long slices could share few bytes, and a small block cost much memory (B2).
    """
    if cython.compiled:
        for row in range(1, count):
            if ends[row] < ends[row - 1]:
                raise ValueError("a column of offsets goes back")
    elif count > _LANES or not _ascends(ends.tobytes(), count):
        listed = ends.tolist()  # many rows, or offsets of 2^31 and more, or wrong ones
        if sorted(listed) != listed:
            raise ValueError("a column of offsets goes back")


def _ascends(column: bytes, count: int) -> bool:
    """Whether `count` <= _LANES numbers, u32, are below 2^31 and do not go back.

    Hot: each number is a lane of one integer, its top bit lent to the subtraction of the one
    before, and still there where that was no more. 2.5 us for 250 numbers, where sorting takes 5.4.
    """
    lanes = int.from_bytes(column, "little")
    tops = _LANE_TOPS >> 32 * (_LANES - count)
    return not lanes & tops and (lanes | tops) - (lanes << 32) & tops == tops


def _check_versions(keys: list[bytes], sequences: Iterable[int]) -> None:
    """Check the order of rows some of which may be versions of one key: newest first."""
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
