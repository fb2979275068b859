"""Integers as text: headers, replies, ids of a stream's entries.

Compiled, a tenth of what formatting takes.

Threading: pure functions.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_ID: Final = Struct(">QQ")
_LINES: Final = tuple(b":%d\r\n" % number for number in range(1024))


def decimal(before: bytes, number: int, after: bytes) -> bytes:
    """A number of 64 bits in decimal, between two texts."""
    return b"%b%d%b" % (before, number, after)


def integer_line(number: int) -> bytes | None:
    """RESP's reply of an integer; None: it has more than 64 bits."""
    if 0 <= number < len(_LINES):
        return _LINES[number]
    return b":%d\r\n" % number if -(1 << 63) <= number < 1 << 63 else None


def entry_id(ms: int, number: int) -> bytes:
    """An id of two parts of 64 bits, none negative: 16 bytes that sort as they do."""
    return _ID.pack(ms, number)


def next_id(id_: bytes) -> bytes:
    """The least id after one; after the greatest, that."""
    return min(int.from_bytes(id_, "big") + 1, 2**128 - 1).to_bytes(16, "big")


def id_text(id_: bytes) -> bytes:
    """An id as clients see it: "1700000000000-0"."""
    return b"%d-%d" % _ID.unpack(id_)
