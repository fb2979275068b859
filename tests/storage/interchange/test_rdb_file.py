"""RDB files (rdb_file.py); in differential/test_copies.py Redis reads and writes them."""

from __future__ import annotations

import io
import struct
from pathlib import Path

import pytest

from marram.errors import InvalidArgument
from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import ADD, HASH, SET, UNTIL, number, op
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_by
from marram.foundation.coding.streams import Stream
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import (
    PIECE_BYTES,
    Library,
    OtherKey,
    pieces_of_file,
    read_file,
)

GOLDEN = Path(__file__).parents[2] / "golden" / "rdb"
MEMBERS = op(ADD, [b"%06d:" % n for n in range(40_000)])
ROWS: list[Row] = [
    (0, b"text", b"v" * 70, 0, TYPE_STRING),
    (0, b"set", MEMBERS, 1_900_000_000_123, SET),
    (3, b"", b"12", 1, TYPE_STRING),
]


def sealed(parts: bytes, head: bytes = b"REDIS0012") -> io.BytesIO:
    """A file with these parts."""
    body = head + parts + b"\xff"
    return io.BytesIO(body + struct.pack("<Q", crc64(body)))


def test_a_file_comes_back_and_is_made_in_pieces() -> None:
    pieces = list(pieces_of_file([b"#!lua name=x"], ROWS))
    assert max(map(len, pieces)) < 2 * PIECE_BYTES
    assert list(read_file(io.BytesIO(b"".join(pieces)))) == [Library(b"#!lua name=x"), *ROWS]


def test_a_file_from_before_checksums_is_read() -> None:
    zipmap = b"\x02\x01f\x02\x01v1?\x01g\x01\x00w\xff"  # the first value has an unused byte
    parts = b"\xfe\x00\x00\x01k\x01v\x09\x01h" + bytes([len(zipmap)]) + zipmap
    fields = made_by(HASH, op(ADD, [b"f", b"v1", b"g", b"w"]))
    for version in range(1, 5):
        rows = read_file(io.BytesIO(b"REDIS%04d%b\xff" % (version, parts)))
        assert list(rows) == [(0, b"k", b"v", 0, TYPE_STRING), (0, b"h", fields, 0, HASH)]
    for cut_short in (b"REDIS0004" + parts, b"REDIS0005" + parts + b"\xff"):
        with pytest.raises(InvalidArgument, match="cut short"):
            list(read_file(io.BytesIO(cut_short)))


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
    with pytest.raises(InvalidArgument, match="not an RDB file"):
        list(read_file(io.BytesIO(b"SQLite format 3")))


def test_a_cut_back_reference_and_the_greatest_lengths_are_damage() -> None:
    most = b"\x81" + b"\xff" * 8
    for parts in (
        b"\0\xc3\3\4\0k\x20" + b"\1v",
        b"\0\xc3\4\x0a\0k\xe0\0" + b"\1v",
        b"\0\xc3\2" + most + b"\0k" + b"\1v",
        b"\0" + most,
        b"\xf2\0" + most,
        # Twice this count of fields is 2, modulo 2**64.
        b"\4\1h\x81\x80" + bytes(6) + b"\1" + b"\1f\1v",
    ):
        with pytest.raises(InvalidArgument, match="damaged at byte"):
            list(read_file(sealed(parts)))


def test_what_newer_servers_and_modules_add_is_passed_over() -> None:
    idle, sizes, often = b"\xf8\x05", b"\xf4\x01\x02\x03", b"\xf9\x07"
    module = b"\x81" + bytes(8) + b"\x02\x05" + b"\x04" + bytes(8) + b"\x05\x01x" + b"\x00"
    fields = b"\x18\x01h" + bytes(8) + b"\x02" + b"\x00\x01f\x01v" + b"\x05\x01g\x01w"
    found = list(
        read_file(sealed(b"\xf7" + module + sizes + idle + often + fields + b"\x07\x01m" + module))
    )
    ops = op(ADD, [b"f", b"v", b"g", b"w"]) + op(UNTIL, [number(4), b"g"])
    assert found == [(0, b"h", made_by(HASH, ops), 0, HASH), OtherKey(0, b"m", "of a module")]


@pytest.mark.parametrize("server", ["redis-8.6.2", "redis-8.8.0", "valkey-9.0.3", "valkey-9.1.0"])
def test_a_file_that_a_newer_server_saved_is_read(server: str) -> None:
    with (GOLDEN / f"{server}.rdb").open("rb") as file:
        library, *found = read_file(file)
    assert isinstance(library, Library)
    others = [each for each in found if isinstance(each, OtherKey)]
    assert others == [OtherKey(0, b"array", "array")] * (server == "redis-8.8.0")
    rows = {each[1]: each[2:] for each in found if len(each) == 5}
    assert set(rows) - {b"once"} == set(
        b"text timed list set numbers scores hash fields stream".split()
    )
    assert (b"once" in rows) == server.startswith("redis"), "a stream with idempotent producers"
    assert rows[b"timed"] == (b"12345", 4_102_444_800_000, TYPE_STRING)
    deadline = op(UNTIL, [number(4_102_444_800_000), b"f"])
    assert rows[b"fields"][0].endswith(deadline)
    stream = Stream(0)
    stream.apply(rows[b"stream"][0])
    consumers = [each.consumer for _, each in sorted(stream.groups[b"g"].pending.items())]
    released = b"" if server == "redis-8.8.0" else b"ann"  # by XNACK
    assert (stream.count(), consumers) == (3, [released, b"ann"])


def listpack(*words: bytes) -> bytes:
    """Short words as a listpack, in a string."""
    body = b"".join(b"%c%b%c" % (0x80 | len(word), word, len(word) + 1) for word in words)
    return b"%c" % (len(body) + 7) + struct.pack("<IH", len(body) + 7, len(words)) + body + b"\xff"


def test_the_hashes_of_redis_8_10_share_the_names_of_their_fields() -> None:
    template = b"\xf2\7\2\1f\1g"
    hashes = [
        b"\x1d\1h\0" + listpack(b"f", b"g") + listpack(b"0", b"v", b"w"),
        b"\x1e\1h" + listpack(b"7", b"v", b"w"),
        b"\x1f\1h\1\2\1f\1g\1v\1w",
        b"\x20\1h\7\1v\1w",
    ]
    row = (0, b"h", made_by(HASH, op(ADD, [b"f", b"v", b"g", b"w"])), 0, HASH)
    assert list(read_file(sealed(template + b"".join(hashes), b"REDIS0016"))) == [row] * 4
    with pytest.raises(InvalidArgument, match="damaged at byte"):
        list(read_file(sealed(hashes[3], b"REDIS0016")))


@pytest.mark.parametrize(
    ("head", "part", "name"),
    [
        (b"REDIS0017", b"\x21\1k\5\2ab", "roaring bitmap"),
        (b"REDIS0017", b"\x22\1k" + bytes(8) + listpack(b"a", b"0"), "set with expiring members"),
        (b"REDIS0017", b"\x23\1k" + bytes(8) + b"\2\0\1a\5\1b", "set with expiring members"),
        (b"REDIS0017", b"\xf1\xf3\1name\5\1x\0\x24\1k\5", "rate limiter"),
        (b"VALKEY081", b"\x17\1k\1\2/a\1\1f\1v", "path hash"),
    ],
)
def test_a_key_of_another_type_is_named_and_the_rest_is_read(
    head: bytes, part: bytes, name: str
) -> None:
    found = list(read_file(sealed(b"\xfc" + number(5) + part + b"\0\1s\1v", head)))
    assert found == [OtherKey(0, b"k", name), (0, b"s", b"v", 0, TYPE_STRING)]


def test_a_file_that_cannot_be_read_although_it_is_whole_says_why() -> None:
    with pytest.raises(InvalidArgument, match=r"newer server.*form 64 of RDB version 18"):
        list(read_file(sealed(b"\x40\1k", b"REDIS0018")))
    with pytest.raises(InvalidArgument, match=r"^the file was saved while slots were moving"):
        list(read_file(sealed(b"\xf3", b"VALKEY080")))


def test_an_expiry_time_in_seconds_is_read() -> None:
    file = sealed(b"\xfd" + struct.pack("<I", 1_900_000_000) + b"\x00\x01k\x01v", b"REDIS0006")
    assert list(read_file(file)) == [(0, b"k", b"v", 1_900_000_000_000, TYPE_STRING)]
