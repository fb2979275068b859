"""A table's range deletions, and the block that stores them (docs/formats/sstable.md).

* Decoding is the inverse of encoding: every byte has a meaning, and none is left over.
* Decoding trusts no count or length, so memory stays in proportion to the payload.

A malformed payload raises ValueError; the caller adds the path and the offset.

Not here: applying range deletions to reads and merges (lsm/).
Threading: pure functions and values.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from itertools import groupby
from typing import NamedTuple

from marram.storage.engines.sstable.block import SEQUENCE_LIMIT

_COUNT = struct.Struct("<I")
# keyspace u8, flags u8, start bytes u32, stop bytes u32, sequence u64; then the start, the stop
_RANGE = struct.Struct("<BBIIQ")
_UNBOUNDED = 1


class RangeDeletion(NamedTuple):
    """The keys in [start, stop) of a keyspace were deleted at `sequence`. stop None: no bound.

    It hides the rows with a smaller sequence number, in any table. It does not hide a row with the
    same number: that is from the same batch, and their order was resolved when it was applied.
    """

    keyspace: int
    start: bytes
    stop: bytes | None
    sequence: int


def encode_ranges(ranges: Iterable[RangeDeletion]) -> bytes:
    """Return a ranges block's payload. Of ranges that differ only in their stop, the longest stays.

    Raises ValueError if there is no range, a range is empty, or a number is out of bounds.
    """
    ordered = sorted(ranges, key=_order)
    for keyspace, start, stop, sequence in ordered:
        if not (0 <= keyspace < 256 and 0 <= sequence < SEQUENCE_LIMIT):
            raise ValueError(
                f"a range deletion's keyspace {keyspace} or sequence {sequence} is out of range"
            )
        if stop is not None and start >= stop:
            raise ValueError(f"a range deletion must not be empty: {start[:32]!r} to {stop[:32]!r}")
    if not ordered:
        raise ValueError("a ranges block must have a range deletion")
    kept = [max(group, key=_stop_order) for _, group in groupby(ordered, _order)]
    parts = [_COUNT.pack(len(kept))]
    for keyspace, start, stop, sequence in kept:
        flags = _UNBOUNDED if stop is None else 0
        end = stop or b""
        parts += (_RANGE.pack(keyspace, flags, len(start), len(end), sequence), start, end)
    return b"".join(parts)


def decode_ranges(payload: memoryview) -> tuple[RangeDeletion, ...]:
    """Return the range deletions, ordered by their starts, and newest first for equal starts."""
    if len(payload) < _COUNT.size:
        raise ValueError("a ranges block is cut short")
    (count,) = _COUNT.unpack_from(payload)
    if not count:
        raise ValueError("a ranges block without a range deletion")
    at = _COUNT.size
    ranges: list[RangeDeletion] = []
    for _ in range(count):
        if len(payload) - at < _RANGE.size:
            raise ValueError("a ranges block is cut short")
        keyspace, flags, start_size, stop_size, sequence = _RANGE.unpack_from(payload, at)
        at += _RANGE.size
        end = at + start_size + stop_size
        if end > len(payload):
            raise ValueError("a range deletion passes the end of its block")
        start = bytes(payload[at : at + start_size])
        stop = bytes(payload[at + start_size : end])
        at = end
        unbounded = flags == _UNBOUNDED
        if flags & ~_UNBOUNDED or sequence >= SEQUENCE_LIMIT or (unbounded and stop):
            raise ValueError(f"unknown fields of a range deletion: flags {flags}, {sequence}")
        if not unbounded and start >= stop:
            raise ValueError("a range deletion must not be empty")
        found = RangeDeletion(keyspace, start, None if unbounded else stop, sequence)
        if ranges and _order(found) <= _order(ranges[-1]):
            raise ValueError("range deletions out of order")
        ranges.append(found)
    if at != len(payload):
        raise ValueError("bytes after the last range deletion")
    return tuple(ranges)


def _order(deletion: RangeDeletion) -> tuple[int, bytes, int]:
    return deletion.keyspace, deletion.start, -deletion.sequence


def _stop_order(deletion: RangeDeletion) -> tuple[bool, bytes]:
    return deletion.stop is None, deletion.stop or b""
