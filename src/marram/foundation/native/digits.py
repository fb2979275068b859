"""Formatting integers for headers and replies, and the ids of stream entries.

Compiled, these functions take a tenth of the time of Python's formatting.

Threading: pure functions.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_ID: Final = Struct(">QQ")
_LINES: Final = tuple(b":%d\r\n" % number for number in range(1024))


def decimal(before: bytes, number: int, after: bytes) -> bytes:
    """A 64-bit number in decimal, between `before` and `after`."""
    return b"%b%d%b" % (before, number, after)


def integer_line(number: int) -> bytes | None:
    """The RESP integer reply for a number; None if it does not fit in 64 bits."""
    if 0 <= number < len(_LINES):
        return _LINES[number]
    return b":%d\r\n" % number if -(1 << 63) <= number < 1 << 63 else None


def entry_id(ms: int, number: int) -> bytes:
    """A stream id from two unsigned 64-bit parts: 16 bytes that sort in the order of the ids."""
    return _ID.pack(ms, number)


def next_id(id_: bytes) -> bytes:
    """The smallest id after `id_`. The greatest possible id is returned unchanged."""
    return min(int.from_bytes(id_, "big") + 1, 2**128 - 1).to_bytes(16, "big")


def id_text(id_: bytes) -> bytes:
    """An id as clients see it: "1700000000000-0"."""
    return b"%d-%d" % _ID.unpack(id_)
