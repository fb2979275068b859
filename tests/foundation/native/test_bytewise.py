"""native/bytewise.py, plain or compiled, beside loops over single bytes."""

from __future__ import annotations

from functools import reduce
from itertools import zip_longest
from operator import and_, or_, xor

from hypothesis import example, given
from hypothesis import strategies as st

from marram.foundation.native import bytewise

RUNS = st.tuples(st.sampled_from([0, 1, 0x80, 0xFF]), st.sampled_from([1, 2, 7, 8, 9, 511, 513]))
STRINGS = st.binary(max_size=40) | st.lists(RUNS, max_size=4).map(
    lambda runs: b"".join(bytes([byte]) * count for byte, count in runs)
)
PLACES = st.integers(0, 45) | st.integers(0, 1100)
LONG = bytes(range(251)) * 300  # more than one slice of the fallback


@given(STRINGS, PLACES, PLACES)
@example(LONG, 3, len(LONG) - 2)
@example(bytes(1024), 0, 1024)
def test_a_range_is_searched_and_counted(data: bytes, start: int, stop: int) -> None:
    within = data[start:stop]
    assert bytewise.count_ones(data, start, stop) == sum(map(int.bit_count, within))
    for byte in (0, 0xFF):
        others = (at for at, found in enumerate(within, start) if found != byte)
        assert bytewise.skip(data, byte, start, stop) == next(others, min(stop, len(data)))
    for part in (b"", b"\0", b"\xff\0", data[-3:], data[4:13]):
        assert bytewise.find(data, part, start, stop) == data.find(part, start, stop)


@given(STRINGS, st.sampled_from([0, 2, 256, 300]))
def test_a_histogram_counts_each_byte(data: bytes, values: int) -> None:
    assert bytewise.histogram(data, values) == [data.count(byte) for byte in range(256)][:values]


@given(st.lists(STRINGS, min_size=1, max_size=4))
@example([LONG, LONG[5:], LONG[9:] + b"\xff" * 20])
def test_shorter_strings_are_combined_as_if_padded_with_zeros(sources: list[bytes]) -> None:
    columns = list(zip_longest(*sources, fillvalue=0))
    for operation, model in ((bytewise.AND, and_), (bytewise.OR, or_), (bytewise.XOR, xor)):
        assert bytewise.combined(operation, sources) == bytes(reduce(model, it) for it in columns)
    assert bytewise.inverted(sources[0]) == bytes(255 - byte for byte in sources[0])
