"""coding/checksum.py: short runs and place seeds are zlib's values, however they are computed."""

from __future__ import annotations

import zlib

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.coding import checksum

u32 = st.integers(0, 2**32 - 1)
u64 = st.integers(0, 2**64 - 1)


@given(st.binary(max_size=700), st.data(), u32)
def test_a_part_of_a_buffer_has_the_checksum_of_its_slice(
    data: bytes, draw: st.DataObject, seed: int
) -> None:
    start = draw.draw(st.integers(0, len(data)))
    stop = draw.draw(st.integers(start, len(data)))

    assert checksum.crc32_short(data, start, stop, seed) == zlib.crc32(data[start:stop], seed)


@given(st.binary(max_size=700) | st.integers(2**20 - 3, 2**20 + 3).map(bytes), u32)
def test_any_buffer_has_zlib_s_checksum(data: bytes, seed: int) -> None:
    expected = zlib.crc32(data, seed)
    kinds = (data, bytearray(data), memoryview(data), memoryview(b"ab" + data + b"c")[2:-1])
    assert [checksum.crc32(kind, seed) for kind in kinds] == [expected] * 4
    assert checksum.crc32(data) == zlib.crc32(data)


def test_crc64_is_redis_s() -> None:
    assert checksum.crc64(b"123456789") == 0xE9C6D914C4B8D9CA


@given(u64, u64 | st.sampled_from([0, 2**32 - 1, 2**32]), st.binary(max_size=40))
def test_a_place_seed_is_the_checksum_of_owner_number_and_offset(
    number: int, offset: int, owner: bytes
) -> None:
    expected = zlib.crc32(owner + b"%d:" % number + offset.to_bytes(8, "little"))

    assert checksum.place_seed(number, offset, owner) == expected
    assert checksum.number_seed(offset, checksum.place_start(number, owner)) == expected
