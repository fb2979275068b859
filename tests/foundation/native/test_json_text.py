"""native/json_text.py, plain or compiled, beside the json module."""

from __future__ import annotations

import json
from base64 import b64encode
from binascii import a2b_base64
from itertools import product
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from marram.compiled import state
from marram.foundation.native.json_text import (
    dumped_strings,
    dumps,
    from_base64,
    loads,
    loads_many,
    member_columns,
)
from marram.storage.interchange.dump import dump_lines, parse_line
from tests.depth import deep

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(st.characters()),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=6,
)

EDGES = [
    *b"0 -0 -0.0 0.0 00 01 - -a +1 1. .5 1.e1 1e 1e+ 1E+2 1e999 -1e-999 0x1 1_0 1.5.5 NaN".split(),
    *b"999999999999999999 9223372036854775808 -18446744073709551617 9007199254740993.0".split(),
    *b'nul nulll True [ [] [,] [1,] [1]] {} {,} {"a"} {"a":} {"a":1,} {1:1} {"a":1,"a":2}'.split(),
    *rb'" "a "\ "\" "\/" "\a" "\u" "\u00E9" "\u00g9" "\u00:9" "\ud83d" "\ude00\ud83d"'.split(),
    *rb'"\ud83d\ude00" "\ud83d\u0041" "\u0000" {"\n":1} {"":1}'.split(),
    b"",
    b" ",
    *("[1]".encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-32-be")),
    b" [ 1 , { } ] ",
    b"\t1\n",
    b"1 1",
    b"1\0",
    b'"\0"',
    b'"\n"',
    b'"\xff"',
    b'"\x7f"',
    b'"\xed\xa0\x80"',
    b'"\\n\xed\xa0\x80"',
    b'{"\xc3":1}',
    b"[" * 50 + b"]" * 50,
    b"9" * 5000,
    b'{"%b":1}' % (b"n" * 64),
    b'{"%b":1}' % (b"n" * 65),
    b'"\\u00\x109"',
]


def outcome(read, text: bytes) -> str | None:
    """repr() tells 1 from 1.0, and 0.0 from -0.0."""
    try:
        return repr(read(text))
    except ValueError:
        return None


def check_read_like_json(text: bytes) -> None:
    assert outcome(loads, text) == outcome(json.loads, text), text
    assert outcome(lambda text: loads_many([text])[0], text) == outcome(json.loads, text), text


def damaged(text: bytes, random: Random) -> bytes:
    """The text with a byte more, a byte less or another byte."""
    at = random.randrange(len(text) + 1)
    other = bytes(random.choices(b'"\\u{}[],:.-e019 d=\n\x7f\x80\xc3', k=random.randrange(2)))
    return text[:at] + other + text[at + random.randrange(2) :]


@settings(max_examples=deep(100))
@given(st.lists(VALUES, min_size=1, max_size=4), st.booleans())
def test_values_are_read_as_json_reads_them(values, is_ascii):
    texts = [json.dumps(it, ensure_ascii=is_ascii).encode(errors="surrogatepass") for it in values]
    assert repr(loads_many(texts)) == repr([*map(loads, texts)]) == repr([*map(json.loads, texts)])


@settings(max_examples=deep(300))
@given(VALUES)
@example(["".join(map(chr, range(0x100))) * times for times in (1, 100)])
def test_values_are_written_as_json_writes_them(value):
    write = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode
    expected = outcome(lambda it: write(it).encode(), value) if dumps(0) else None
    assert repr(dumps(value)) == (expected or "None")


def test_what_would_not_come_back_exactly_is_left_to_json():
    endless = []
    endless.append(endless)
    subclasses = [type("Own", (kind,), {})() for kind in (str, int, float, list, dict)]
    for value in ((1,), {1: 1}, {subclasses[0]: 1}, "\ud800", 10**5000, endless, *subclasses):
        assert dumps({"a": [value]}) is None


def test_odd_and_damaged_texts_are_read_or_refused_as_json_does():
    random = Random(1)
    whole = '{"a": [-10.25e1, 0, true, null], "é": {"b\\n": "\\ud83d\\ude00 x"}}'.encode()
    for text in (*EDGES, *(damaged(whole, random) for _ in range(deep(5000)))):
        check_read_like_json(text)


def test_a_decimal_becomes_the_nearest_float():
    random, texts = Random(2), []
    for _ in range(deep(20_000)):
        digits = b"%d" % random.randrange(1, 10 ** random.randrange(1, 21))
        at = random.randrange(len(digits))
        texts.append(b"%b.%b" % (digits[:at] or b"0", digits[at:]))
    texts += [b"%d.5" % (2**52 + at) for at in range(4)]  # halfway between two floats

    assert loads_many(texts) == list(map(float, texts))


def test_many_names_do_not_replace_one_another():
    record = {f"name{number}": number for number in range(500)}

    assert loads_many([json.dumps(record).encode()] * 2) == [record] * 2


def test_exactly_what_is_utf8_is_quoted_and_without_controls():
    firsts, laters = range(0x100), (0x7F, 0x80, 0x8F, 0x90, 0x9F, 0xA0, 0xBF, 0xC0)
    for start in (bytes((first, later)) for first in firsts for later in laters):
        for data in (start[:1], start, start + b"\x80", start + b"\x80\xbf", start + b"\x80a"):
            line = dump_lines([(0, b"k", data, 0, 0)]).decode().removeprefix('{"key": "k", "value')
            if outcome(bytes.decode, data) is None:
                assert line == f'_base64": "{b64encode(data).decode()}"}}\n', data
                continue
            text = json.dumps(data.decode(), ensure_ascii=False)
            escaped = (f"\\u{ord(it):04x}" if 0x7F <= ord(it) < 0xA0 else it for it in text)
            assert line == f'": {"".join(escaped)}}}\n', data


def test_members_are_read_as_json_reads_them_or_left_to_it():
    whole, names, random = '{"a":[1.5,{"b":null}],"é":"x"}'.encode(), ["a", "é"], Random(4)
    encoded = [name.encode() for name in names]

    columns = [[[1.5, {"b": None}]] * 2, ["x"] * 2]
    assert member_columns([whole] * 2, encoded) == (columns if state() == "compiled" else None)
    assert member_columns([whole], encoded[::-1]) is member_columns([whole], encoded[:1]) is None
    for text in (damaged(whole, random) for _ in range(deep(5000))):
        if (found := member_columns([whole, text], encoded)) is not None:
            assert json.loads(text) == {n: it[1] for n, it in zip(names, found, strict=True)}, text


def test_lines_are_read_as_the_parser_of_dumps_reads_them_or_left_to_it():
    rows = [(15, b"\xff", '"\n\x85é😀'.encode(), 10**13, 0), (0, b"k", b"\xff\0", 0, 0)]
    whole, random = dump_lines(rows).removesuffix(b"\n"), Random(3)

    assert dumped_strings(whole, 16) == (rows if state() == "compiled" else None)
    assert dumped_strings(whole, 15) is None
    for lines in (damaged(whole, random) for _ in range(deep(5000))):
        if (found := dumped_strings(lines, 16)) is not None:
            assert found == [parse_line(line, 1) for line in lines.split(b"\n")], lines


def test_base64_is_decoded_and_refused_as_by_binascii() -> None:
    texts = [b64encode(Random(size).randbytes(size)).decode() for size in range(300)]
    texts += (f"{a}{''.join(b)}" for a in ("", "AAAA", "AA==") for b in product("z/=-", repeat=4))
    texts += (f"AAA{chr(code)}AAAA" for code in (*range(300), 0xD800))
    for text in [*texts, "A", "AA=", "AAAA=", "AAAAA", "AAä"]:
        try:
            expected = a2b_base64(text, strict_mode=True)
        except ValueError:
            with pytest.raises(ValueError):
                from_base64(text)
        else:
            assert from_base64(text) == expected, text
