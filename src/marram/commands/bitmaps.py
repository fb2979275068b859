"""Commands on the bits of strings: SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP.

Bit 0 is the highest bit of byte 0.

Not here: BITFIELD (bitfield.py), and the loops over whole bytes (foundation/native/bytewise.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, CommandError, integer
from marram.commands.values import MAX_STRING_BYTES, overwrite, string_entry
from marram.foundation.coding.batch import Batch, delete_of, put_of
from marram.foundation.native.bytewise import AND, OR, XOR, combined, count_ones, inverted, skip
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

BAD_OFFSET: Final = "ERR bit offset is not an integer or out of range"
_BAD_BIT: Final = "ERR bit is not an integer or out of range"

_OPERATIONS: Final = {b"AND": AND, b"OR": OR, b"XOR": XOR}


def check_offset(bit: int) -> int:
    """Return the bit offset if it is within the longest allowed string. Raises CommandError."""
    if not 0 <= bit < MAX_STRING_BYTES * 8:
        raise CommandError(BAD_OFFSET)
    return bit


def setbit(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SETBIT key offset 0|1: returns the previous bit."""
    offset = check_offset(integer(args[2], BAD_OFFSET))
    bit = integer(args[3], _BAD_BIT)
    if bit not in (0, 1):
        raise CommandError(_BAD_BIT)
    entry = string_entry(reader, args[1])
    at, shift = offset >> 3, 7 - (offset & 7)
    before = 0 if entry is None or at >= len(entry.value) else entry.value[at]
    after = before | 1 << shift if bit else before & ~(1 << shift)
    if entry is not None and at < len(entry.value) and after == before:
        return bit
    changes = overwrite(reader, args[1], entry, at, bytes((after,)))
    return Batch(before >> shift & 1, changes)


def getbit(reader: KeyspaceReader, args: Args) -> Reply:
    """GETBIT key offset: 0 beyond the end."""
    offset = check_offset(integer(args[2], BAD_OFFSET))
    value = reader.string(args[1]) or b""
    at = offset >> 3
    return value[at] >> (7 - (offset & 7)) & 1 if at < len(value) else 0


def bitcount(reader: KeyspaceReader, args: Args) -> Reply:
    """BITCOUNT key [start end [BYTE | BIT]]."""
    value = reader.string(args[1])
    if value is None:
        # As in Redis, a missing key is answered before the range is validated.
        return 0
    if len(args) == 2:
        return _ones(value, 0, len(value) * 8)
    if len(args) not in (4, 5):
        raise CommandError(SYNTAX)
    start = integer(args[2])
    end = integer(args[3])
    if start < 0 and end < start:
        return 0
    in_bits = len(args) == 5 and _counts_bits(args[4])
    start, stop = _range(start, end, len(value) * 8 if in_bits else len(value))
    return _ones(value, start, stop) if in_bits else _ones(value, start * 8, stop * 8)


def bitpos(reader: KeyspaceReader, args: Args) -> Reply:
    """BITPOS key 0|1 [start [end [BYTE | BIT]]]: the first such bit, or -1."""
    bit = integer(args[2])
    if bit not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    value = reader.string(args[1])
    if value is None:
        # As in Redis, a missing key is answered before the range is validated.
        return -1 if bit else 0
    if len(args) > 6:
        raise CommandError(SYNTAX)
    start = integer(args[3]) if len(args) > 3 else 0
    in_bits = len(args) == 6 and _counts_bits(args[5])
    end = integer(args[4]) if len(args) > 4 else -1
    start, stop = _range(start, end, len(value) * 8 if in_bits else len(value))
    if start >= stop:
        return -1
    if not in_bits:
        start, stop = start * 8, stop * 8
    position = _first(value, bit, start, stop)
    if position < 0 and bit == 0 and len(args) <= 4:
        # If no end is given, the string counts as padded with zeros.
        return stop
    return position


def bitop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """BITOP AND|OR|XOR|NOT destination source ...: returns the length of the result."""
    name = args[1].upper()
    operation = _OPERATIONS.get(name)
    if operation is None and name != b"NOT":
        raise CommandError(SYNTAX)
    if name == b"NOT" and len(args) != 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    key = args[2]
    sources = [reader.string(source) or b"" for source in args[3:]]
    result = inverted(sources[0]) if operation is None else combined(operation, sources)
    if not result:
        # Redis removes the destination rather than store an empty string.
        return delete_of(0, reader.keyspace, key) if reader.entry(key) is not None else 0
    return put_of(len(result), reader.keyspace, key, result, 0)


# -- private ---------------------------------------------------------------------------------------


def _counts_bits(unit: bytes) -> bool:
    """Whether a range is in bits. Raises CommandError for anything but BIT and BYTE."""
    name = unit.upper()
    if name not in (b"BIT", b"BYTE"):
        raise CommandError(SYNTAX)
    return name == b"BIT"


def _range(start: int, end: int, size: int) -> tuple[int, int]:
    """Convert an inclusive range to [start, stop). Negative indexes count from the end."""
    if start < 0:
        start = max(start + size, 0)
    if end < 0:
        end = max(end + size, 0)
    return min(start, size), min(end, size - 1) + 1


def _ones(value: bytes, start: int, stop: int) -> int:
    """How many bits of [start, stop) are set."""
    if start >= stop:
        return 0
    first, last = start >> 3, (stop - 1) >> 3
    # Count whole bytes, and subtract the bits of the first and the last one that lie outside.
    outside = bytes((value[first] >> (8 - (start & 7)), value[last] & (0x7F >> ((stop - 1) & 7))))
    return count_ones(value, first, last + 1) - count_ones(outside, 0, 2)


def _first(value: bytes, bit: int, start: int, stop: int) -> int:
    """The offset of the first bit in [start, stop) that equals `bit`, or -1."""
    other = 0 if bit else 0xFF
    while start < stop:
        byte = value[start >> 3]
        if byte == other:
            start = 8 * skip(value, other, start >> 3, (stop + 7) >> 3)
        elif byte >> (7 - (start & 7)) & 1 == bit:
            return start
        else:
            start += 1
    return -1


# -- declarations ----------------------------------------------------------------------------------


_declare: Final = partial(declare, "bitmap")

COMMANDS: Final = (
    _declare(
        "setbit",
        setbit,
        4,
        "write denyoom",
        "key offset value:integer",
        "Sets or clears one bit of a string, growing it with zeros where needed.",
        since="2.2.0",
        complexity="O(1), amortized; interpreted, O(N) for a string of N bytes",
        access="RW access update",
        events="setbit",
    ),
    _declare(
        "getbit",
        getbit,
        3,
        "readonly fast",
        "key offset",
        "Gives one bit of a string.",
        since="2.2.0",
    ),
    _declare(
        "bitcount",
        bitcount,
        -2,
        "readonly",
        "key [range: start end:integer [unit: BYTE|BIT]]",
        "Counts the ones in a string, or in part of it.",
        since="2.6.0",
        complexity="O(N) for N bytes looked at",
    ),
    _declare(
        "bitpos",
        bitpos,
        -3,
        "readonly",
        "key bit:integer [range: start [end-unit-block: end:integer [unit: BYTE|BIT]]]",
        "Finds the first one, or the first zero, in a string.",
        since="2.8.7",
        complexity="O(N) for N bytes looked at",
    ),
    _declare(
        "bitop",
        bitop,
        -4,
        "write denyoom",
        "(operation: AND|OR|XOR|NOT) destkey key...",
        "Combines strings bit by bit and stores the result.",
        since="2.6.0",
        complexity="O(N) for N bytes of all sources",
        keys=(2, -1, 1),
        access="OW update, RO access",
    ),
)
