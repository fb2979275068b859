"""coding/batch.py: decoding inverts encoding; hostile bytes; joining and gathering batches."""

from __future__ import annotations

import random
import tracemalloc
from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.coding import batch as codec
from marram.foundation.coding.batch import (
    Batch,
    Change,
    FramedPuts,
    Puts,
    Single,
    delete_of,
    edit_of,
    put_of,
    puts_of,
)
from marram.foundation.coding.entry import Entry
from marram.foundation.coding.live import check_ops
from tests.depth import deep

keys = st.binary(max_size=40)
keyspaces = st.integers(0, codec.KEYSPACES - 1)
numbers = st.integers(0, 2**63 - 1)

changes = st.one_of(
    st.builds(codec.put, keyspaces, keys, st.binary(max_size=200), numbers),
    st.builds(codec.delete, keyspaces, keys),
    st.builds(codec.expire, keyspaces, keys, numbers),
    st.builds(codec.patch, keyspaces, keys, numbers, st.binary(max_size=50)),
    st.builds(codec.delete_range, keyspaces, keys, st.none() | keys),
    st.builds(codec.swap, keyspaces, keyspaces),
)


@given(st.lists(changes, max_size=20))
def test_decode_inverts_encode(batch: list[Change]) -> None:
    data = codec.encode(batch)

    assert codec.batch_end(data, 0, len(data)) == len(data)
    assert codec.decode(data, 0, len(data)) == batch


@given(keyspaces, keys, st.binary(max_size=300), st.booleans())
def test_every_kind_of_batch_has_the_bytes_of_its_changes(
    keyspace: int, key: bytes, value: bytes, takes_away: bool
) -> None:
    change = codec.put(keyspace, key, value)
    with_deadline = puts_of(None, keyspace, [key], [Entry(value, 7)])
    for batch, expected in (
        (put_of(None, keyspace, key, value), [change]),
        (put_of(None, keyspace, key, value, 7), [codec.put(keyspace, key, value, 7)]),
        (delete_of(None, keyspace, key), [codec.delete(keyspace, key)]),
        (puts_of(None, keyspace, [key, key], [value, value]), [change, change]),
        (with_deadline, [codec.put(keyspace, key, value, 7)]),
        (
            edit_of(None, keyspace, key, 4, value, takes_away),
            [codec.edit(keyspace, key, 4, value, takes_away)],
        ),
    ):
        assert codec.changes_of(batch) == expected
        assert codec.encoded(batch) == codec.encode(expected)
        if isinstance(batch, Single):
            assert batch.data == codec.encode(expected)


@given(st.lists(changes, min_size=1, max_size=5), st.data())
def test_a_cut_batch_is_refused_at_every_length(batch: list[Change], data: st.DataObject) -> None:
    encoded = codec.encode(batch)
    size = data.draw(st.integers(0, len(encoded) - 1))

    with pytest.raises(ValueError):
        codec.decode(encoded[:size], 0, size)


@given(st.lists(changes, min_size=1, max_size=5), st.data())
def test_a_changed_byte_is_refused_or_decodes_to_well_formed_changes(
    batch: list[Change], data: st.DataObject
) -> None:
    encoded = bytearray(codec.encode(batch))
    at = data.draw(st.integers(0, len(encoded) - 1))
    encoded[at] ^= data.draw(st.integers(1, 255))

    try:
        decoded = codec.decode(bytes(encoded), 0, len(encoded))
    except ValueError:
        return
    # The checksum is the frame's business; here it only has to stay within bounds.
    assert all(codec.PUT <= change[0] <= codec.EDIT for change in decoded)


def test_a_huge_declared_length_costs_no_memory() -> None:
    hostile = codec._BATCH.pack(24, 1) + codec._CHANGE.pack(1, 0, 0, 0, 2**32 - 1, 2**32 - 1)
    hostile = hostile.ljust(28, b"x")

    tracemalloc.start()
    with pytest.raises(ValueError, match="passes the end"):
        codec.decode(hostile, 0, len(hostile))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert peak < 64 * 1024


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ((8, 0, 0, 0, 1, 1), "a change of kind 8 is of a later release"),
        ((7, 0, 0, 0, 1, 1), "not to a string"),
        ((7, 0, 4, 0, 1, 1), "cut short"),
        ((0, 0, 0, 0, 1, 1), "kind must not be 0"),
        ((1, 0, 16, 0, 1, 1), "a value of type 16 is of a later"),
        ((1, 17, 0, 0, 1, 1), "keyspace 17 out of range"),
        ((1, 0, 0, 4, 1, 1), "a change with flags 0x4 is of a later"),
        ((1, 0, 0, 2, 1, 1), "flagged as unbounded"),
    ],
)
def test_unknown_numbers_are_refused(fields: tuple[int, ...], message: str) -> None:
    body = codec._CHANGE.pack(*fields) + b"kv"
    data = codec._BATCH.pack(len(body) + 4, 1) + body

    with pytest.raises(ValueError, match=message):
        codec.decode(data, 0, len(data))


def test_the_document_example_is_what_the_code_writes() -> None:
    # docs/formats/batch.md shows these bytes.
    data = codec.encode([codec.put(0, b"k", b"value", 0x0102), codec.delete(3, b"old")])

    assert data.hex(" ") == (
        "2d 00 00 00 02 00 00 00 "
        "01 00 00 01 01 00 00 00 05 00 00 00 02 01 00 00 00 00 00 00 6b 76 61 6c 75 65 "
        "02 03 00 00 03 00 00 00 00 00 00 00 6f 6c 64"
    )


def decode_clearly(data: bytes) -> list[Change]:
    """decode() of a whole buffer as docs/formats/batch.md reads; the model of the fast one."""

    class Cut(ValueError):
        pass

    def take(size: int) -> bytes:
        nonlocal data
        if len(data) < size:
            raise Cut
        head, data = data[:size], data[size:]
        return head

    def number(size: int) -> int:
        return int.from_bytes(take(size), "little")

    if number(4) != len(data):
        raise Cut
    found: list[Change] = []
    for _ in range(number(4)):
        kind, keyspace, type_, flags = take(4)
        key_size, value_size = number(4), number(4)
        extra = number(8) if flags & 1 else 0
        key = take(key_size)
        value: bytes | None = take(value_size)
        if flags & 2:
            value = None
        known = 1 <= kind <= 7 and keyspace < 17 and type_ < 16 and flags < 4 and extra < 2**63
        if not known or (kind == 6 and extra > 16) or (value is None and kind != 5):
            raise ValueError("unknown")
        if kind == 7:
            check_ops(type_, value or b"")
        found.append((kind, keyspace, key, value, extra, type_))
    if data:
        raise Cut
    return found


def outcome_of(data: bytes) -> list[Change] | None:
    """What the clear decoder makes of it; None: it refuses."""
    try:
        return decode_clearly(data)
    except ValueError:
        return None


def check_against_the_model(data: bytes, before: int = 0, after: bytes = b"") -> bool:
    """decode() and Gatherer agree with the model on it, wherever it lies; whether it is good."""
    buffer = b"\xff" * before + data + after
    end = before + len(data)
    expected = outcome_of(data)
    try:
        decoded: list[Change] | None = codec.decode(buffer, before, end)
    except ValueError:
        decoded = None
    assert decoded == expected
    if int.from_bytes(data[:4], "little") + 4 != len(data):
        return expected is not None  # take() is for what batch_end() found whole
    gatherer = codec.Gatherer()
    try:
        gatherer.take(buffer, before, end)
    except ValueError:
        assert expected is None
    else:
        assert [one for batch in gatherer.batches for one in codec.changes_of(batch)] == expected
    return expected is not None


@given(st.lists(changes, max_size=5), st.integers(0, 9), st.binary(max_size=9))
def test_decode_agrees_with_the_clear_decoder_on_what_encode_writes(
    batch: list[Change], before: int, after: bytes
) -> None:
    assert check_against_the_model(codec.encode(batch), before, after)


@given(st.binary(max_size=80))
def test_decode_agrees_with_the_clear_decoder_on_noise(data: bytes) -> None:
    check_against_the_model(data)
    check_against_the_model(len(data).to_bytes(4, "little") + data)


def test_decode_agrees_with_the_clear_decoder_on_mangled_batches() -> None:
    rng = random.Random(7)
    samples = [
        put_of(None, 3, b"key", b"value").data,
        codec.encode([codec.put(3, b"key", b"value"), codec.put(3, b"", b"")]),
        codec.encode([codec.put(0, b"k", b"v" * 30, 77), codec.delete(1, b"gone")]),
        codec.encode([codec.delete_range(0, b"a", None), codec.swap(1, 2)]),
    ]
    good = 0
    total = deep(50_000)
    for _ in range(total):
        data = bytearray(rng.choice(samples))
        for _ in range(rng.choice((1, 1, 2))):
            at = rng.randrange(len(data))
            kind = rng.randrange(3)
            if kind == 0:
                data[at] ^= 1 << rng.randrange(8)
            elif kind == 1:
                data[at : at + 4] = rng.choice((b"\xff\xff\xff\xff", bytes(4), b"\1\0\0\0"))
            else:
                del data[rng.randrange(4, len(data) + 1) :]
                data[:4] = (len(data) - 4).to_bytes(4, "little")
        good += check_against_the_model(bytes(data))
    assert total // 10 < good < total - total // 10


@pytest.mark.parametrize(("start", "end"), [(-1, 20), (0, 10**6), (5, 3), (2**40, 2**40 + 8)])
def test_a_place_outside_the_buffer_is_refused(start: int, end: int) -> None:
    data = put_of(None, 0, b"k", b"v").data

    with pytest.raises(ValueError):
        codec.decode(data, start, end)
    with pytest.raises(ValueError):
        codec.Gatherer().take(data, start, end)


# -- many batches as few ---------------------------------------------------------------------------

puts = st.builds(codec.put, st.sampled_from([0, 0, 0, 5]), keys, st.binary(max_size=20))
mostly_puts = st.lists(st.one_of(puts, puts, changes), max_size=4)


@given(st.lists(mostly_puts, min_size=1, max_size=6))
def test_join_makes_one_batch_with_the_changes_of_all(batches: list[list[Change]]) -> None:
    data = codec.join([codec.encode(batch) for batch in batches])

    assert data == codec.encode([change for batch in batches for change in batch])


def gathered(batches: list[list[Change]]) -> codec.Gatherer:
    """A gatherer that took these batches, out of one buffer."""
    data = b"".join(map(codec.encode, batches))
    gatherer, at = codec.Gatherer(), 0
    for _ in batches:
        end = codec.batch_end(data, at, len(data))
        gatherer.take(data, at, end)
        at = end
    assert gatherer.size_bytes == len(data)
    return gatherer


@given(st.lists(mostly_puts, max_size=20))
def test_a_gatherer_gives_the_same_changes_in_order(batches: list[list[Change]]) -> None:
    found = [change for batch in gathered(batches).batches for change in codec.changes_of(batch)]

    assert found == [change for batch in batches for change in batch]


def test_a_gatherer_makes_a_new_batch_only_where_the_kind_or_the_keyspace_changes() -> None:
    one, two = codec.put(0, b"a", b"1"), codec.put(0, b"b", b"2", 77)
    gone, late = codec.delete(0, b"a"), codec.expire(3, b"b", 9)
    other = codec.put(1, b"a", b"3")

    found = gathered([[one], [two, one], [gone], [late], [gone, one], [other], [other]]).batches

    assert [type(batch) for batch in found] == [FramedPuts, Batch, Puts, FramedPuts]
    assert list(map(codec.changes_of, found)) == [
        [one, two, one],
        [gone, late, gone],
        [one],
        [other, other],
    ]


def test_a_gatherer_refuses_a_malformed_batch() -> None:
    data = codec.encode([codec.delete(0, b"k")])
    with pytest.raises(ValueError, match="a change of kind 9"):
        codec.Gatherer().take(data.replace(b"\x02", b"\x09", 1), 0, len(data))


@given(keyspaces, keys, st.binary(max_size=20))
def test_changes_of_a_put_are_what_it_is_encoded_as(
    keyspace: int, key: bytes, value: bytes
) -> None:
    batch = put_of("OK", keyspace, key, value)

    assert codec.changes_of(batch) == codec.decode(batch.data, 0, len(batch.data))


def test_a_deadline_that_no_store_can_hold_is_refused() -> None:
    for deadline_ms, fits in ((2**63 - 1, True), (2**63, False)):
        data = codec.encode([codec.put(0, b"k", b"v", deadline_ms)])
        for read in (codec.decode, codec.Gatherer().take):
            with nullcontext() if fits else pytest.raises(ValueError, match="out of range"):
                read(data, 0, len(data))
