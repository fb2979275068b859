"""native/rdb_items.py, plain or compiled, beside bytes that Redis's format defines."""

from __future__ import annotations

import struct

import pytest

from marram.foundation.native.elements import op, score_bytes
from marram.foundation.native.rdb_items import length_of, skip_items, string_of, strings_of

INTEGERS = {
    0: "c000",
    127: "c07f",
    -128: "c080",
    128: "c18000",
    -129: "c17fff",
    32767: "c1ff7f",
    -32768: "c10080",
    32768: "c200800000",
    2**31 - 1: "c2ffffff7f",
    -(2**31): "c200000080",
}
OTHERS = [b"", b"-", b"-0", b"00", b"-01", b"+1", b"1 ", b"--1", b"1:", b"/", b"2147483648"]
OTHERS += [b"-2147483649", b"99999999999", b"1" * 12, b"x" * 64, b"x" * (1 << 14)]
STRINGS = {b"%d" % value: bytes.fromhex(code) for value, code in INTEGERS.items()}
STRINGS |= {text: length_of(len(text)) + text for text in OTHERS}


def test_a_length_takes_the_shortest_form() -> None:
    counts = (63, 64, 2**14 - 1, 2**14, 2**32 - 1, 2**32, 2**64 - 1)
    codes = "3f 4040 7fff 8000004000 80ffffffff 810000000100000000 81ffffffffffffffff"
    assert [length_of(count).hex() for count in counts] == codes.split()


def test_only_the_plain_spelling_of_an_integer_gets_the_integer_form() -> None:
    assert {text: string_of(text) for text in STRINGS} == STRINGS


def test_the_items_of_an_op_are_written_as_strings() -> None:
    ops = op(1, [*STRINGS])
    assert strings_of(ops + b"more", 5, len(STRINGS), False) == b"".join(STRINGS.values())
    assert skip_items(ops + b"more", 5, len(STRINGS)) == len(ops)


def test_a_score_follows_its_member() -> None:
    ops = op(1, [score_bytes(1.5), b"m", score_bytes(-2), b"7"])
    expected = b"\1m" + struct.pack("<d", 1.5) + b"\xc0\7" + struct.pack("<d", -2)
    assert strings_of(ops, 5, 4, True) == expected


def test_damaged_items_are_refused() -> None:
    ops = op(1, [bytes(8), b"m", b"short", b"n"])
    for given in ((ops, 5, 1), (ops, 5, 4), (ops[:18], 5, 2), (ops, 999, 2)):
        with pytest.raises(ValueError, match=r"score|item"):
            strings_of(*given, True)
