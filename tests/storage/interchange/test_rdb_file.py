"""RDB files (rdb_file.py); in differential/test_copies.py Redis reads and writes them."""

from __future__ import annotations

import io
import struct

import pytest

from marram.errors import InvalidArgument
from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import ADD, HASH, SET, UNTIL, number, step
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_by
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import (
    PIECE_BYTES,
    Library,
    ModuleKey,
    pieces_of_file,
    read_file,
)

MEMBERS = step(ADD, [b"%06d:" % n for n in range(40_000)])
ROWS: list[Row] = [
    (0, b"text", b"v" * 70, 0, TYPE_STRING),
    (0, b"set", MEMBERS, 1_900_000_000_123, SET),
    (3, b"", b"12", 1, TYPE_STRING),
]


def sealed(parts: bytes) -> io.BytesIO:
    """A file with these parts."""
    body = b"REDIS0012" + parts + b"\xff"
    return io.BytesIO(body + struct.pack("<Q", crc64(body)))


def test_a_file_comes_back_and_is_made_in_pieces() -> None:
    pieces = list(pieces_of_file([b"#!lua name=x"], ROWS))
    assert max(map(len, pieces)) < 2 * PIECE_BYTES
    assert list(read_file(io.BytesIO(b"".join(pieces)))) == [Library(b"#!lua name=x"), *ROWS]


def test_damage_is_told_with_its_place() -> None:
    whole = b"".join(pieces_of_file([], ROWS))
    for damaged in (
        whole[:-1],
        whole[:3000],
        whole[:-30] + b"~" + whole[-29:],
        whole[:9] + b"\xf0",
    ):
        with pytest.raises(InvalidArgument, match="damaged at byte"):
            list(read_file(io.BytesIO(damaged)))
    with pytest.raises(InvalidArgument, match="no RDB file"):
        list(read_file(io.BytesIO(b"SQLite format 3")))


def test_what_newer_servers_and_modules_add_is_passed_over() -> None:
    idle, sizes, often = b"\xf8\x05", b"\xf4\x01\x02\x03", b"\xf9\x07"
    module = b"\x81" + bytes(8) + b"\x02\x05" + b"\x04" + bytes(8) + b"\x05\x01x" + b"\x00"
    fields = b"\x18\x01h" + bytes(8) + b"\x02" + b"\x00\x01f\x01v" + b"\x05\x01g\x01w"
    found = list(
        read_file(sealed(b"\xf7" + module + sizes + idle + often + fields + b"\x07\x01m" + module))
    )
    steps = step(ADD, [b"f", b"v", b"g", b"w"]) + step(UNTIL, [number(4), b"g"])
    assert found == [(0, b"h", made_by(HASH, steps), 0, HASH), ModuleKey(0, b"m")]
