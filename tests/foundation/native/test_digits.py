"""native/digits.py, plain or compiled, beside Python's own formatting."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.digits import decimal, entry_id, id_text, integer_line, next_id

EDGES = [0, 1, 9, 10, 255, 256, 2**63 - 1]
WORDS = st.sampled_from([*EDGES, 2**63, 2**64 - 1]) | st.integers(0, 2**64 - 1)


@given(st.sampled_from([*EDGES, -1, -10, -(2**63)]) | st.integers(-(2**63), 2**63 - 1))
def test_a_number_is_written_between_two_texts(number: int) -> None:
    assert decimal(b":", number, b"\r\n") == b":" + str(number).encode() + b"\r\n"


@given(st.sampled_from([*EDGES, -1, 1023, 1024, -(2**63), 2**63, -(2**63) - 1]) | st.integers())
def test_a_reply_of_an_integer_has_64_bits(number: int) -> None:
    fits = -(2**63) <= number < 2**63
    assert integer_line(number) == (b":%d\r\n" % number if fits else None)


@given(WORDS, WORDS)
def test_ids_sort_as_their_parts_do(ms: int, number: int) -> None:
    id_ = entry_id(ms, number)
    assert id_ == (ms << 64 | number).to_bytes(16, "big")
    assert id_text(id_) == f"{ms}-{number}".encode()
    assert int.from_bytes(next_id(id_), "big") == min((ms << 64 | number) + 1, 2**128 - 1)
