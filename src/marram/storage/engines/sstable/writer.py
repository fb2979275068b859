"""Writing a table: rows go in, in order, and one immutable file comes out.

The writer decides which rows share a block, and keeps the totals for the table's properties. It
writes the file (docs/formats/sstable.md) once, front to back; only after finish() is it a table.

* Rows are refused unless they ascend by (keyspace, key) and, within a key, descend by sequence.
* The rows are never all in memory. The writer keeps those of the current block; WRITE_BYTES of
  finished blocks; the index, whose keys are at most an eighth of the file; and for a filter 4 bytes
  a key, plus the filter itself at the end.

Not here: the bytes (block.py, format.py). The caller syncs the file, or removes it after an error.
Threading: one thread at a time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, islice, pairwise, repeat
from operator import lt
from typing import Any, NamedTuple

from marram.errors import InvalidArgument, UnsupportedFormat
from marram.foundation.coding.checksum import place_start
from marram.foundation.coding.compression import COMPRESSION_LEVELS, Compressor, compressor
from marram.foundation.env.api import File
from marram.foundation.knobs import knob
from marram.storage.engines.sstable.block import (
    ENDS_SIZE,
    SEQUENCE_LIMIT,
    TOMBSTONE,
    U64_LIMIT,
    Row,
    encode_index,
    encode_map,
    encode_rows,
    stored_key,
)
from marram.storage.engines.sstable.filter import MAX_BITS_PER_KEY, FilterBuilder
from marram.storage.engines.sstable.format import (
    DATA,
    DIRECTORY,
    FILTER,
    INDEX,
    MAX_PAYLOAD,
    PROPERTIES,
    RANGES,
    FileId,
    Handle,
    pack_footer,
    pack_handle,
    pack_header,
    seal_block,
)
from marram.storage.engines.sstable.frozen import FrozenRows
from marram.storage.engines.sstable.packing import KEY_RATIO, MAX_ROW_BYTES, Packing
from marram.storage.engines.sstable.ranges import RangeDeletion, decode_ranges, encode_ranges

__all__ = ["TOMBSTONE", "Output", "Row", "TableInfo", "TableOptions", "TableWriter"]

WRITE_BYTES = knob("sstable.writer.write_bytes", 256 * 1024)
"""Blocks are collected up to about this size before they are written, bytes."""

# Large parts are written in steps of this size, so that they don't delay the log's syncs.
_STEP_BYTES = knob("sstable.writer.step_bytes", 1 << 20)
_PAGE_BYTES = 64 * 1024  # a multiple of the memory page size on any machine

OWN_PREFIX = "table."
"""Names of the properties that the writer fills in itself start like this."""

# This many rows are split into columns in one step. A larger step would be no faster, and would
# hold the GIL longer.
_SLICE_ROWS = knob("sstable.writer.slice_rows", 1024)

# This is the fastest level. Higher ones save few bytes for much time (docs/formats/sstable.md).
_COMPRESSION_LEVEL = 1


@dataclass(frozen=True)
class TableOptions:
    """How a table is written. A reader needs none of these settings.

    block_bytes: rows share a block up to this size, 1 byte to 64 MiB. compression: "none", "zlib",
    or "zstd", which needs Python 3.14 or the package backports.zstd. filter_bits_per_key: 0 for no
    filter, up to 64; filter.DEFAULT_BITS_PER_KEY is 10.
    Raises InvalidArgument for any other value, or if zstd is not installed.
    """

    block_bytes: int = 8 * 1024
    compression: str = "none"
    filter_bits_per_key: int = 0

    def __post_init__(self) -> None:
        if not 1 <= self.block_bytes <= 64 * 1024 * 1024:
            raise InvalidArgument(f"block_bytes must be 1 to 67108864, not {self.block_bytes}")
        if self.compression not in COMPRESSION_LEVELS:
            raise InvalidArgument(f"unknown compression {self.compression!r}")
        # Fail now if the compressor is not installed, instead of halfway through a table.
        self.compressor()
        if not 0 <= self.filter_bits_per_key <= MAX_BITS_PER_KEY:
            raise InvalidArgument(
                f"filter_bits_per_key must be 0 to {MAX_BITS_PER_KEY}, "
                f"not {self.filter_bits_per_key}"
            )

    def compressor(self) -> Compressor | None:
        """Return a new compressor, or None. Raises InvalidArgument if zstd is not installed."""
        try:
            return compressor(self.compression, _COMPRESSION_LEVEL)
        except UnsupportedFormat as error:
            raise InvalidArgument(f"compression {self.compression!r}: {error}") from error


class TableInfo(NamedTuple):
    """A summary of the table that finish() completed. Fields that do not apply are 0 or b"".

    rows: the number of rows, including the `tombstones`. size_bytes: the file's size.
    smallest, largest: the stored keys of the first and the last row.
    min_sequence, max_sequence: the range of the rows' sequence numbers.
    expirable_rows, expirable_bytes: the rows with a deadline; the size of their keys and values.
    earliest_deadline_ms, latest_deadline_ms: the range of their deadlines.
    range_deletions, min_range_sequence, max_range_sequence: their count and sequence numbers.
    """

    rows: int
    size_bytes: int
    smallest: bytes
    largest: bytes
    tombstones: int
    min_sequence: int
    max_sequence: int
    expirable_rows: int
    expirable_bytes: int
    earliest_deadline_ms: int
    latest_deadline_ms: int
    range_deletions: int = 0
    min_range_sequence: int = 0
    max_range_sequence: int = 0


_USUAL = TableOptions()


class TableWriter:
    """Writes one table to `file`, which is empty and open for writing.

    number, store_id: the file's number and the store's 16-byte id, which seed the checksums. After
    any error the writer refuses to go on, and the file is no table.
    Raises InvalidArgument, OSError.
    """

    def __init__(
        self,
        file: File,
        number: int,
        store_id: bytes,
        options: TableOptions = _USUAL,
    ) -> None:
        if len(store_id) != 16 or not 0 <= number < U64_LIMIT:
            raise InvalidArgument(f"invalid table number {number}, or store id {store_id!r}")
        if file.size():
            raise InvalidArgument(f"{file.path} is not empty")
        self._file_id = FileId(number, store_id)
        self._block_bytes = options.block_bytes
        self._compressor = options.compressor()
        self._bits_per_key = options.filter_bits_per_key
        self._filter = FilterBuilder()
        self._output = Output(file)
        self._output.append([pack_header(self._file_id)])
        self._usable = True
        self._pending = _Pending()
        self._packing: Packing | None = None
        self._file_seed = place_start(number, store_id)
        # The index, one entry a data block.
        self._last_keys: list[bytes] = []
        self._block_rows: list[int] = []
        self._block_sizes: list[int] = []
        # Totals of all rows, for the properties.
        self._rows = 0
        self._tombstones = 0
        self._key_bytes = 0
        self._value_bytes = 0
        self._smallest = b""
        self._last: tuple[int, bytes, int] | None = None  # keyspace, key, sequence
        self._min_sequence = SEQUENCE_LIMIT
        self._max_sequence = 0
        # Totals for TableInfo only.
        self._expirable_rows = 0
        self._expirable_bytes = 0
        self._earliest_ms = 0
        self._latest_ms = 0

    def add(
        self,
        keyspace: int,
        key: bytes,
        value: bytes,
        deadline_ms: int = 0,
        type_: int = 0,
        sequence: int = 0,
        tombstone: bool = False,
    ) -> None:
        """Add one row. For many rows, add_many() is ten times as fast.

        Raises InvalidArgument if the row is out of order or a number out of range; OSError.
        """
        if tombstone:
            type_ = TOMBSTONE
        self.add_many([(keyspace, key, value, deadline_ms, type_)], [sequence])

    def add_many(self, rows: Sequence[Row], sequences: Sequence[int] | None = None) -> None:
        """Add rows (see block.py), with their sequence numbers if the table is to keep those.

        Raises InvalidArgument if a row is out of order or a number out of range; OSError.
        """
        self._begin()
        if sequences is not None and len(sequences) != len(rows):
            raise InvalidArgument(f"{len(rows)} rows with {len(sequences)} sequence numbers")
        for start in range(0, len(rows), _SLICE_ROWS):
            columns = zip(*rows[start : start + _SLICE_ROWS], strict=True)
            keyspaces, keys, values, deadlines, types = columns
            numbers = None if sequences is None else sequences[start : start + _SLICE_ROWS]
            first = 0
            while first < len(keyspaces):
                stop = _end_of(keyspaces, first)
                self._add_columns(
                    keyspaces[first],
                    list(keys[first:stop]),
                    list(values[first:stop]),
                    deadlines[first:stop],
                    types[first:stop],
                    None if numbers is None else numbers[first:stop],
                )
                first = stop
        self._usable = True

    def add_columns(
        self,
        keyspace: int,
        keys: list[bytes],
        values: list[bytes],
        deadlines: Sequence[int] | None = None,
        types: Sequence[int] | None = None,
        sequences: Sequence[int] | None = None,
    ) -> None:
        """Like add_many(), for rows of one keyspace in equally long columns; None means zeros.

        Hot: pass a few hundred rows at a time.
        """
        self._begin()
        if any(
            column is not None and len(column) != len(keys)
            for column in (values, deadlines, types, sequences)
        ):
            raise InvalidArgument("all columns must have the same length")
        if keys:
            self._add_columns(keyspace, keys, values, deadlines, types, sequences)
        self._usable = True

    def add_frozen(self, keyspace: int, rows: FrozenRows, start: int, stop: int) -> int:
        """Add some of the plain rows [start, stop), start < stop; return the first one not added.

        At least one is added. Call it again from there until it returns `stop`. The file is the
        same as with add_columns(). Raises InvalidArgument if a row is out of order or a number out
        of range; OSError.
        Hot: compiled, it does nearly all of its work without the GIL.
        """
        self._begin()
        _check_range("keyspace", keyspace, keyspace, 256)
        joined = min(start + _SLICE_ROWS, stop)
        if self._compressor is None:
            packing = self._packing = self._packing or Packing()
            pending = self._pending
            joined = start
            if pending.keys and pending.keyspace == keyspace:
                # The pending rows are less than a block, because full blocks were written already.
                # Fill up their block first.
                size, last_size = pending.bytes, len(pending.keys[-1])
                joined = packing.stop_of(rows, start, stop, size, last_size, self._block_bytes)
            if joined == start:
                self._write_rest()
                packed = self._pack(packing, keyspace, rows, start, stop)
                if packed > start:
                    self._usable = True
                    return packed
                # The rows don't fill a block. Keep them pending, because later rows may join them.
                joined = stop
        keys, values, deadlines, sequences = rows.columns(start, joined)
        self._add_columns(keyspace, keys, values, deadlines or None, None, sequences)
        self._usable = True
        return joined

    @property
    def size_bytes(self) -> int:
        """An estimate of the file's size so far, without what finish() will add."""
        return self._output.end + self._pending.bytes

    def finish(
        self, properties: Mapping[str, int | bytes], ranges: Iterable[RangeDeletion] = ()
    ) -> TableInfo:
        """Write the remaining rows, the filter, the index and the footer. The caller syncs.

        properties: the caller's own, for Table.properties; ints are signed, of 64 bits.
        ranges: range deletions in any order, for Table.ranges. Of those that differ only in their
        stop, the longest is kept. The table's own properties do not count them.
        Raises InvalidArgument for a name that starts with "table.", a value that cannot be encoded,
        or an empty range; OSError.
        """
        self._begin()
        self._packing = None  # free its buffer
        if any(name.startswith(OWN_PREFIX) for name in properties):
            raise InvalidArgument(f"a property's name must not start with {OWN_PREFIX!r}")
        self._write_rest()
        largest = stored_key(*self._last[:2]) if self._last else b""
        pairs = _map_payload({**properties, **self._own_properties(largest)})
        deletions, sequences = _ranges_payload(ranges)
        handles = {}
        # Write the filter, which is the largest, first. The other metadata is then close together
        # at the end of the file, where opening reads first.
        if bits := self._filter.encode(self._bits_per_key, MAX_PAYLOAD):
            handles["filter"] = self._write_block(FILTER, [bits], compress=False)
        if deletions:
            handles["ranges"] = self._write_block(RANGES, [deletions])
        index = encode_index(self._last_keys, self._block_rows, self._block_sizes)
        handles["index"] = self._write_block(INDEX, index)
        handles["properties"] = self._write_block(PROPERTIES, [pairs])
        entries = {name: pack_handle(handle) for name, handle in handles.items()}
        directory = self._write_block(DIRECTORY, [_map_payload(entries)])
        self._output.append([pack_footer(directory, self._file_id)])
        self._output.flush()
        return TableInfo(
            self._rows,
            self._output.end,
            self._smallest,
            largest,
            self._tombstones,
            self._min_sequence if self._rows else 0,
            self._max_sequence,
            self._expirable_rows,
            self._expirable_bytes,
            self._earliest_ms,
            self._latest_ms,
            len(sequences),
            min(sequences, default=0),
            max(sequences, default=0),
        )

    # -- inside ----------------------------------------------------------------------------------

    def _begin(self) -> None:
        """Mark the writer as unusable. The caller sets _usable again if its change succeeds."""
        if not self._usable:
            raise InvalidArgument("the table is finished, or an earlier error ended it")
        self._usable = False

    def _add_columns(
        self,
        keyspace: int,
        keys: list[bytes],
        values: list[bytes],
        deadlines: Sequence[int] | None,
        types: Sequence[int] | None,
        sequences: Sequence[int] | None,
    ) -> None:
        """Add one or more rows, in equally long columns."""
        distinct = self._check_order(keyspace, keys, sequences)
        _check_range("keyspace", keyspace, keyspace, 256)
        if deadlines is not None and any(deadlines):
            _check_range("deadline_ms", min(deadlines), max(deadlines), U64_LIMIT)
            self._count_expirable(keys, values, deadlines)
        lowest = highest = 0
        if sequences is not None:
            lowest, highest = min(sequences), max(sequences)
            _check_range("sequence", lowest, highest, SEQUENCE_LIMIT)
        if types is not None and any(types):
            _check_range("type", min(types), max(types), 256)
            self._tombstones += _count_tombstones(types, values)
        self._min_sequence = min(self._min_sequence, lowest)
        self._max_sequence = max(self._max_sequence, highest)
        if not self._rows:
            self._smallest = stored_key(keyspace, keys[0])
        self._rows += len(keys)
        if keyspace != self._pending.keyspace:
            self._write_rest()
            self._pending.keyspace = keyspace
        key_bytes, value_bytes = self._pending.extend(keys, values, deadlines, types, sequences)
        self._key_bytes += key_bytes
        self._value_bytes += value_bytes
        if self._bits_per_key:
            self._filter.add(keyspace, keys, distinct=distinct)
        if self._pending.bytes > self._block_bytes:
            self._write_full_blocks()

    def _check_order(
        self, keyspace: int, keys: list[bytes], sequences: Sequence[int] | None
    ) -> bool:
        """Raise InvalidArgument unless the rows are in order and follow the last one.

        Returns whether their keys are distinct.
        """
        first, last = (0, 0) if sequences is None else (sequences[0], sequences[-1])
        if self._last is not None:
            _check_pair(self._last, (keyspace, keys[0], first))
        self._last = (keyspace, keys[-1], last)
        if all(map(lt, keys, islice(keys, 1, None))):
            # The keys are nearly always distinct. The full check below takes ten times as long.
            return True
        numbers: Iterable[int] = repeat(0) if sequences is None else sequences
        for earlier, later in pairwise(zip(repeat(keyspace), keys, numbers, strict=False)):
            _check_pair(earlier, later)
        return False

    def _count_expirable(
        self, keys: Sequence[bytes], values: Sequence[bytes], deadlines: Sequence[int]
    ) -> None:
        """Add the rows with a deadline, of which there is at least one, to the totals."""
        timed = [
            (deadline_ms, len(key) + len(value))
            for key, value, deadline_ms in zip(keys, values, deadlines, strict=True)
            if deadline_ms
        ]
        size_bytes = sum(size for _, size in timed)
        self._add_expirable(len(timed), size_bytes, min(timed)[0], max(timed)[0])

    def _add_expirable(self, rows: int, size_bytes: int, earliest_ms: int, latest_ms: int) -> None:
        self._expirable_rows += rows
        self._expirable_bytes += size_bytes
        self._earliest_ms = min(self._earliest_ms or earliest_ms, earliest_ms)
        self._latest_ms = max(self._latest_ms, latest_ms)

    def _write_full_blocks(self) -> None:
        """Write the pending rows, except for the last block, which later rows may still join."""
        pending = self._pending
        start = written = 0
        totals = list(accumulate(pending.sizes))
        stop = self._block_stop(totals, start, written)
        while stop < len(totals):
            self._write_rows(start, stop)
            start, written = stop, totals[stop - 1]
            stop = self._block_stop(totals, start, written)
        pending.drop(start, written)

    def _block_stop(self, totals: list[int], start: int, written: int) -> int:
        """Return the end of the block that begins with the pending row `start`.

        totals: the running sum of the row sizes; written: the sum before `start`.
        """
        stop = max(start + 1, bisect_right(totals, written + self._block_bytes, start))
        # The index stores each block's last key. If that key is long, add more rows to the block,
        # so that the index stays small.
        while (
            stop < len(totals)
            and totals[stop] - written < KEY_RATIO * len(self._pending.keys[stop - 1])
            and totals[stop] - written < MAX_ROW_BYTES // 2
        ):
            stop += 1
        return stop

    def _pack(
        self,
        packing: Packing,
        keyspace: int,
        rows: FrozenRows,
        start: int,
        stop: int,
    ) -> int:
        """Write full blocks of frozen rows; return the first row left. No row may be pending."""
        first = rows.key(start)
        if self._last is not None:
            _check_pair(self._last, (keyspace, first, rows.sequence(start)))
        end = packing.fill(
            rows, keyspace, start, stop, self._block_bytes, self._output.end, self._file_seed
        )
        if end == start:
            return start
        lowest, highest = packing.lowest_sequence, packing.highest_sequence
        _check_range("sequence", lowest, highest, SEQUENCE_LIMIT)
        self._last = (keyspace, rows.key(end - 1), rows.sequence(end - 1))
        self._min_sequence = min(self._min_sequence, lowest)
        self._max_sequence = max(self._max_sequence, highest)
        if not self._rows:
            self._smallest = stored_key(keyspace, first)
        self._rows += end - start
        self._key_bytes += packing.key_bytes
        self._value_bytes += packing.value_bytes
        if packing.expirable_rows:
            self._add_expirable(
                packing.expirable_rows,
                packing.expirable_bytes,
                packing.earliest_ms,
                packing.latest_ms,
            )
        if self._bits_per_key:
            self._filter.add_checksums(packing.checksums)
        row = start
        for count, size in packing.blocks:
            row += count
            self._last_keys.append(stored_key(keyspace, rows.key(row - 1)))
            self._block_rows.append(count)
            self._block_sizes.append(size)
        self._output.write(packing.data)
        return end

    def _write_rest(self) -> None:
        """Write all pending rows."""
        if self._pending.keys:
            self._write_full_blocks()
            count = len(self._pending.keys)
            self._write_rows(0, count)
            self._pending.drop(count, self._pending.bytes)

    def _write_rows(self, start: int, stop: int) -> None:
        """Write the pending rows [start, stop) as one block. The caller drops them."""
        pending = self._pending
        payload = encode_rows(pending.keyspace, *pending.columns(start, stop))
        handle = self._write_block(DATA, payload)
        self._last_keys.append(stored_key(pending.keyspace, pending.keys[stop - 1]))
        self._block_rows.append(stop - start)
        self._block_sizes.append(handle.size)

    def _write_block(self, kind: int, payload: list[bytes], *, compress: bool = True) -> Handle:
        offset = self._output.end
        packer = self._compressor if compress else None
        try:
            parts = seal_block(kind, payload, self._file_id, offset, packer)
        except ValueError as error:
            raise InvalidArgument(str(error)) from error
        self._output.append(parts)
        return Handle(offset, self._output.end - offset)

    def _own_properties(self, largest: bytes) -> dict[str, int | bytes]:
        return {
            "table.block_bytes": self._block_bytes,
            "table.key_bytes": self._key_bytes,
            "table.largest": largest,
            "table.max_sequence": self._max_sequence,
            "table.min_sequence": self._min_sequence if self._rows else 0,
            "table.rows": self._rows,
            "table.smallest": self._smallest,
            "table.tombstones": self._tombstones,
            "table.value_bytes": self._value_bytes,
        }


class _Pending:
    """Rows of one keyspace that are not yet written to a block, in columns."""

    __slots__ = (
        "_deadlines",
        "_sequences",
        "_types",
        "bytes",
        "keys",
        "keyspace",
        "sizes",
        "values",
    )

    def __init__(self) -> None:
        self.keyspace = 0
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        # Each of these three columns is as long as `keys`, or empty if all its numbers are 0.
        self._deadlines: list[int] = []
        self._types: list[int] = []
        self._sequences: list[int] = []
        # How many bytes each row adds to a block.
        self.sizes: list[int] = []
        self.bytes = 0  # sum of the sizes

    def extend(
        self,
        keys: list[bytes],
        values: list[bytes],
        deadlines: Sequence[int] | None,
        types: Sequence[int] | None,
        sequences: Sequence[int] | None,
    ) -> tuple[int, int]:
        """Add rows; returns the bytes of their keys and of their values."""
        key_bytes, value_bytes, sizes = _sizes_of(keys, values)
        before = len(self.keys)
        _extend(self._deadlines, deadlines, before, len(keys))
        _extend(self._types, types, before, len(keys))
        _extend(self._sequences, sequences, before, len(keys))
        self.keys += keys
        self.values += values
        self.sizes += sizes
        self.bytes += key_bytes + value_bytes + ENDS_SIZE * len(keys)
        return key_bytes, value_bytes

    def columns(self, start: int, stop: int) -> tuple[Any, ...]:
        """The columns of the rows [start, stop), as encode_rows() takes them."""
        return (
            self.keys[start:stop],
            self.values[start:stop],
            self._deadlines[start:stop] or None,
            self._types[start:stop] or None,
            self._sequences[start:stop] or None,
        )

    def drop(self, count: int, size: int) -> None:
        """Forget the first `count` rows, which add `size` bytes to blocks."""
        self.bytes -= size
        del self.keys[:count]
        del self.values[:count]
        del self._deadlines[:count]
        del self._types[:count]
        del self._sequences[:count]
        del self.sizes[:count]


def _extend(column: list[int], more: Sequence[int] | None, before: int, count: int) -> None:
    """Append `count` numbers to a column of `before` rows. None or [] stands for zeros."""
    if more is None and not column:
        return
    if not column:
        column += [0] * before
    column += [0] * count if more is None else more


def _sizes_of(keys: list[bytes], values: list[bytes]) -> tuple[int, int, list[int]]:
    """Return (total size of the keys, total size of the values, each row's size in a block)."""
    key_sizes, value_sizes = list(map(len, keys)), list(map(len, values))
    pairs = zip(key_sizes, value_sizes, strict=True)
    sizes = [key_size + value_size + ENDS_SIZE for key_size, value_size in pairs]
    if max(sizes) > MAX_ROW_BYTES:
        raise InvalidArgument(f"a row of {max(sizes)} bytes does not fit a block")
    return sum(key_sizes), sum(value_sizes), sizes


def _end_of(keyspaces: Sequence[int], first: int) -> int:
    """Where the rows with the keyspace of row `first` end."""
    keyspace = keyspaces[first]
    if keyspaces[-1] == keyspace and keyspaces.count(keyspace) == len(keyspaces) - first:
        return len(keyspaces)
    stop = first + 1
    while stop < len(keyspaces) and keyspaces[stop] == keyspace:
        stop += 1
    return stop


class Output:
    """Appends to a file in large writes. end: bytes appended so far."""

    __slots__ = ("_file", "_parts", "_sent", "_written", "end")

    def __init__(self, file: File) -> None:
        self._file = file
        self._parts: list[bytes] = []
        self._written = 0  # bytes handed to the file
        self._sent = 0  # bytes whose write-back to the disk was started
        self.end: int = 0  # bytes appended, and so the offset of the next part

    def append(self, parts: Sequence[bytes]) -> None:
        """Append the parts; they may be buffered. Raises OSError."""
        for part in parts:
            self.end += len(part)
            # Write a large part directly, because buffering would copy it.
            if len(part) >= WRITE_BYTES:
                self.flush()
                for start in range(0, len(part), _STEP_BYTES):
                    self._write(memoryview(part)[start : start + _STEP_BYTES])
            else:
                self._parts.append(part)
        if self.end - self._written >= WRITE_BYTES:
            self.flush()

    def write(self, data: memoryview) -> None:
        """Append `data` without buffering, so that the caller may reuse it. Raises OSError."""
        self.flush()
        self.end += len(data)
        self._write(data)

    def flush(self) -> None:
        """Write what was not written yet. Raises OSError."""
        if self._parts:
            data = b"".join(self._parts)
            self._parts.clear()
            self._write(data)

    def _write(self, data: bytes | memoryview) -> None:
        self._file.write(data, self._written)
        self._written += len(data)
        # Don't write back the last, partial page, which the next write changes again.
        ready = self._written - self._written % _PAGE_BYTES
        if ready - self._sent >= WRITE_BYTES:
            self._file.write_back(ready - self._sent, self._sent)
            self._sent = ready


def _check_pair(earlier: tuple[int, bytes, int], later: tuple[int, bytes, int]) -> None:
    """Refuse two rows' (keyspace, key, sequence) that do not ascend, newest version first."""
    if earlier[:2] > later[:2] or (earlier[:2] == later[:2] and earlier[2] <= later[2]):
        raise InvalidArgument(f"rows out of order: {_brief(earlier)}, then {_brief(later)}")


def _brief(row: tuple[int, bytes, int]) -> str:
    keyspace, key, sequence = row
    more = "..." if len(key) > 32 else ""
    return f"keyspace {keyspace} key {key[:32]!r}{more} sequence {sequence}"


def _check_range(name: str, lowest: int, highest: int, limit: int) -> None:
    """Refuse numbers outside [0, limit)."""
    if lowest < 0 or highest >= limit:
        raise InvalidArgument(f"{name} must be 0 to {limit - 1}: {lowest}, {highest}")


def _count_tombstones(types: Sequence[int], values: Sequence[bytes]) -> int:
    found = [value for type_, value in zip(types, values, strict=True) if type_ == TOMBSTONE]
    if any(found):
        raise InvalidArgument("a tombstone must not have a value")
    return len(found)


def _map_payload(pairs: Mapping[str, int | bytes]) -> bytes:
    try:
        return encode_map(pairs)
    except ValueError as error:
        raise InvalidArgument(str(error)) from error


def _ranges_payload(ranges: Iterable[RangeDeletion]) -> tuple[bytes, list[int]]:
    """Return the payload for `ranges`, b"" if there are none, and their sequence numbers."""
    deletions = list(ranges)
    if not deletions:
        return b"", []
    try:
        payload = encode_ranges(deletions)
        # Decode the payload, because encode_ranges() drops redundant deletions.
        return payload, [kept.sequence for kept in decode_ranges(memoryview(payload))]
    except ValueError as error:
        raise InvalidArgument(str(error)) from error
