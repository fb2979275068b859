"""DUMP's payloads (rdb.py); in tests/system/differential/test_dump.py Redis reads them."""

from __future__ import annotations

import itertools
import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import (
    ADD,
    HASH,
    LIST,
    PUSH_TAIL,
    SET,
    SORTED_SET,
    UNTIL,
    number,
    op,
    score_bytes,
)
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_by
from marram.foundation.coding.streams import CONSUMER, GROUP, PENDING, STREAM, number_bytes
from marram.storage.interchange import rdb
from marram.storage.interchange.rdb import VERSION, payload_of
from marram.storage.interchange.rdb_reading import BadFooter, NewerForm, OtherType, value_of

ID = (7).to_bytes(16, "big")
GROUPED = [
    op(ADD, [ID, b"f", b"v"]),
    op(GROUP, [b"g", ID, number_bytes(2)]),
    op(CONSUMER, [b"g", b"ann", number_bytes(5)]),
    op(PENDING, [b"g", b"ann", ID, number_bytes(5), number_bytes(1)]),
]
VALUES = {
    TYPE_STRING: b"12345",
    LIST: made_by(LIST, op(PUSH_TAIL, [b"a", b"-1", b"--1", b"x" * 70])),
    SET: made_by(SET, op(ADD, [b"a", b"70000"])),
    HASH: made_by(HASH, op(ADD, [b"f", b"v", b"g", b"1"])),
    SORTED_SET: made_by(SORTED_SET, op(ADD, [score_bytes(1.5), b"m", score_bytes(2), b"n"])),
    STREAM: made_by(STREAM, b"".join(GROUPED)),
}
TIMED = made_by(
    HASH,
    op(ADD, [b"f", b"v", b"g", b"1", b"h", b"2"])
    + op(UNTIL, [number(9000), b"f", number(10**12), b"h"]),
)
FORMS = [*range(37), 0xF1, 0xF3]


def sealed(body: bytes, version: int = VERSION) -> bytes:
    """A payload with a right checksum, whatever it says."""
    body += struct.pack("<H", version)
    return body + struct.pack("<Q", crc64(body))


@pytest.mark.parametrize("type_", VALUES)
def test_a_value_round_trips(type_: int) -> None:
    payload = payload_of(type_, VALUES[type_])
    assert value_of(payload) == (type_, VALUES[type_])
    for damaged in (payload[:-1], payload[:5], payload[:-8] + bytes(8), b"\xff" + payload[1:]):
        with pytest.raises(BadFooter):
            value_of(damaged)


def test_a_stream_comes_back_however_far_apart_its_ids_are() -> None:
    halves = [half.to_bytes(8, "big") for half in (0, 1, 2**63 - 1, 2**63, 2**64 - 1)]
    ids = [ms + sequence for ms in halves for sequence in halves][1:]
    for pair in itertools.combinations(ids, 2):
        stream = made_by(STREAM, b"".join(op(ADD, [id_, b"f", b"v"]) for id_ in pair))
        assert value_of(payload_of(STREAM, stream)) == (STREAM, stream)


def test_deadlines_of_fields_come_back_in_a_version_that_knows_them() -> None:
    payload = payload_of(HASH, TIMED)
    assert value_of(payload) == (HASH, TIMED)
    assert (payload[0], payload[-10]) == (24, 12)
    # As Redis 7.4 packs a small one: a listpack of f, v and its deadline, and g, 1 and 0.
    words = b"\x81f\x02" + b"\x81v\x02" + b"\xf1\x10\x27\x03" + b"\x81g\x02" + b"\1\1" + b"\0\1"
    packed = struct.pack("<IH", len(words) + 7, 6) + words + b"\xff"
    packed = b"\x19" + number(10000) + bytes((len(packed),)) + packed
    ops = op(ADD, [b"f", b"v", b"g", b"1"]) + op(UNTIL, [number(10000), b"f"])
    assert value_of(sealed(packed)) == (HASH, made_by(HASH, ops))
    flat = b"\x16\2\1f\1v" + number(10000) + b"\1g\1" + b"1" + b"\xff" * 8
    assert value_of(sealed(flat, 80)) == (HASH, made_by(HASH, ops)), "as Valkey 9 writes it"


def test_a_payload_of_any_version_is_read_if_its_form_is_known() -> None:
    for version in (6, 14, 17, 80, 999):
        assert value_of(sealed(b"\0\2hi", version)) == (TYPE_STRING, b"hi")
    with pytest.raises(NewerForm):
        value_of(sealed(b"\x40\2hi", 18))
    with pytest.raises(NewerForm):  # a hash with deadlines in Redis, but not in Valkey
        value_of(sealed(payload_of(HASH, TIMED)[:-10], 80))
    with pytest.raises(OtherType, match="rate limiter"):
        value_of(sealed(b"\x24\5", 17))
    metadata = b"\xf3\1name\2\7\0"
    assert value_of(sealed(metadata + b"\xf1\0\2hi", 17)) == (TYPE_STRING, b"hi")


@pytest.mark.parametrize(("last", "read"), [(0, 0), (7, 1), (8, -1), (9, 3)])
def test_what_a_group_of_redis_6_has_read_is_estimated(last: int, read: int) -> None:
    ids = [number.to_bytes(16, "big") for number in (7, 8, 9)]
    entries = made_by(STREAM, b"".join(op(ADD, [id_, b"f", b"v"]) for id_ in ids))
    # Without the first id, the greatest deleted id, the number added and that of the groups.
    old = b"\x0f" + payload_of(STREAM, entries)[1:-16] + b"\1\1g\0%c\0\0" % last
    group = op(GROUP, [b"g", last.to_bytes(16, "big"), number(read + 1)])
    assert value_of(sealed(old, 9)) == (STREAM, made_by(STREAM, entries + group))


@pytest.mark.parametrize("type_", VALUES)
@given(data=st.data())
def test_a_mutated_payload_is_decoded_or_refused(type_: int, data: st.DataObject) -> None:
    body = bytearray(payload_of(type_, VALUES[type_])[:-10])
    for _ in range(data.draw(st.integers(1, 4))):
        body[data.draw(st.integers(0, len(body) - 1))] = data.draw(st.integers(0, 255))
    read(bytes(body))


@given(form=st.sampled_from(FORMS), rest=st.binary(max_size=60))
@example(form=5, rest=b"\1\1a" + struct.pack("<d", float("nan")))
@example(form=1, rest=b"\0")
@example(form=2, rest=b"\x81" + b"\xff" * 8)
def test_arbitrary_bytes_are_decoded_or_refused(form: int, rest: bytes) -> None:
    read(bytes((form,)) + rest)


def read(body: bytes) -> None:
    """What is taken is a value of its type, and the same if it is read again."""
    try:
        type_, value = value_of(sealed(body))
    except ValueError:
        return
    assert type_ == TYPE_STRING or made_by(type_, value) == value
    assert value_of(payload_of(type_, value)) == (type_, value)


@pytest.mark.slow
def test_a_stream_with_many_pending_entries_is_written_in_short_pieces(monkeypatch):
    ids = [each.to_bytes(16, "big") for each in range(1, 12_001)]
    ops = [op(ADD, [id_, b"field", b"value"]) for id_ in ids]
    ops.append(op(GROUP, [b"g", ids[-1], number_bytes(1)]))
    ops += [op(CONSUMER, [b"g", name, number_bytes(5)]) for name in (b"0", b"1", b"idle")]
    for id_ in ids:
        consumer = b"%d" % (id_[-1] % 2)
        ops.append(op(PENDING, [b"g", consumer, id_, number_bytes(7), number_bytes(300)]))
    value, real, work = made_by(STREAM, b"".join(ops)), rdb.read_slices, []
    monkeypatch.setattr(rdb, "read_slices", lambda *it: (work.append("r") or s for s in real(*it)))

    payload = payload_of(STREAM, value, lambda: work.append("|"))

    assert value_of(payload) == (STREAM, value)
    assert "rrr" not in "".join(work), "several slices were read without a pause"
    assert max(map(len, rdb.pieces_of(STREAM, value))) <= 64 << 10


def ziplist(*entries: bytes) -> bytes:
    """A ziplist of these encoded entries as an RDB string, as Redis wrote them before 7.0."""
    body, before = b"", 0
    for entry in entries:
        head = bytes([before]) if before < 254 else b"\xfe" + struct.pack("<I", before)
        body, before = body + head + entry, len(head + entry)
    data = struct.pack("<IIH", len(body) + 11, len(body) + 10 - before, len(entries)) + body
    return b"\x80" + struct.pack(">I", len(data) + 1) + data + b"\xff"


ZIPLIST_ENTRIES = {
    b"\x00": b"",
    b"\x03abc": b"abc",
    b"\x41\x2c" + b"m" * 300: b"m" * 300,
    b"\x80\x00\x00\x40\x00" + b"l" * 16384: b"l" * 16384,
    b"\xf1": b"0",
    b"\xfd": b"12",
    b"\xfe\x80": b"-128",
    b"\xc0\x00\x80": b"-32768",
    b"\xf0\x00\x00\x80": b"-8388608",
    b"\xd0\xff\xff\xff\x7f": b"2147483647",
    b"\xe0" + bytes(7) + b"\x80": b"-9223372036854775808",
}


def test_the_ziplists_and_text_scores_of_old_redis_versions_are_read() -> None:
    items = list(ZIPLIST_ENTRIES.values())
    packed, pair = ziplist(*ZIPLIST_ENTRIES), ziplist(b"\x01m", b"\x031.5")
    scores = [score_bytes(1.5), b"m", score_bytes(float("inf")), b"n"]
    for body, type_, ops in (
        (b"\x0a" + packed, LIST, op(PUSH_TAIL, items)),
        (b"\x0e\x02" + packed + pair, LIST, op(PUSH_TAIL, [*items, b"m", b"1.5"])),
        (b"\x0d" + pair, HASH, op(ADD, [b"m", b"1.5"])),
        (b"\x0c" + pair, SORTED_SET, op(ADD, scores[:2])),
        (b"\x03\x02\x01m\x031.5\x01n\xfe", SORTED_SET, op(ADD, scores)),
    ):
        assert value_of(sealed(body, 9)) == (type_, made_by(type_, ops))
    with pytest.raises(ValueError, match=r"\w"):
        value_of(sealed(b"\x0a" + ziplist(b"\xc1"), 9))


@pytest.mark.parametrize("size", [63, 64, 4095, 4096, 16377, 16378, 16379])
def test_a_stream_round_trips_with_a_value_of_each_listpack_length(size: int) -> None:
    stream = made_by(STREAM, op(ADD, [ID, b"f", b"v" * size]))
    assert value_of(payload_of(STREAM, stream)) == (STREAM, stream)


def as_string(data: bytes) -> bytes:
    return b"\x80" + struct.pack(">I", len(data)) + data


def listpack(elements: bytes, declared: int) -> bytes:
    return as_string(struct.pack("<IH", len(elements) + 7, declared) + elements + b"\xff")


@pytest.mark.parametrize("size", [64, 4096])
def test_a_long_string_counts_as_one_element_of_a_listpack(size: int) -> None:
    items = [b"a"] * size + [b"x" * size]
    elements = rdb._listpack(items)[6:-1]
    found = value_of(sealed(b"\x12\1\2" + listpack(elements, len(items))))
    assert found == (LIST, made_by(LIST, op(PUSH_TAIL, items)))
    with pytest.raises(ValueError, match="declares 2 elements, but only 1"):
        value_of(sealed(b"\x12\1\2" + listpack(rdb._listpack(items[-1:])[6:-1], 2)))


@pytest.mark.parametrize("width", [2, 3])
def test_both_encodings_of_a_listpacks_back_length_are_read(width: int) -> None:
    long = b"x" * (2 ** (7 * width) - 6)
    for back in (b"\x7f" + b"\xff" * (width - 1), b"\0" + b"\xff" * width):
        elements = b"\xf0" + struct.pack("<I", len(long)) + long + back + b"\7\1"
        found = value_of(sealed(b"\x12\1\2" + listpack(elements, 2)))
        assert found == (LIST, made_by(LIST, op(PUSH_TAIL, [long, b"7"])))


def test_a_value_with_fewer_elements_than_it_declares_is_refused() -> None:
    stream = payload_of(STREAM, made_by(STREAM, GROUPED[0]))[:-10]
    for declaring in (
        lambda count: b"\x14" + listpack(b"\7\1", count),
        lambda count: b"\x0a" + as_string(struct.pack("<IIH", 13, 10, count) + b"\0\xf1\xff"),
        lambda count: b"\x09" + as_string(b"%c\1f\1\0v\xff" % count),
        lambda count: stream[:-9] + b"%c" % count + stream[-8:],
    ):
        assert value_of(sealed(declaring(1)))
        with pytest.raises(ValueError, match="declares 2 elements, but only 1"):
            value_of(sealed(declaring(2)))


def test_a_listpack_without_a_count_must_end_with_its_last_byte() -> None:
    assert value_of(sealed(b"\x14" + listpack(b"\7\1", 0xFFFF)))[0] == SET
    with pytest.raises(ValueError, match="after its end mark"):
        value_of(sealed(b"\x14" + listpack(b"\7\1\xff\6\1", 0xFFFF)))


def test_a_node_of_a_stream_must_have_the_elements_that_it_declares() -> None:
    stream = payload_of(STREAM, made_by(STREAM, GROUPED[0]))[:-10]
    # The form, the count of nodes, and the node's id precede the listpack's length and size.
    at = 2 + 1 + len(ID) + 1 + 4
    assert stream[at] == 11
    with pytest.raises(ValueError, match="declares 12 elements, but only 11"):
        value_of(sealed(stream[:at] + b"\x0c" + stream[at + 1 :]))
