"""The JSON Lines form: what is written comes back, and nothing else is let in."""

from __future__ import annotations

import io
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram.errors import InvalidArgument
from marram.storage.interchange.dump import Row, dump_line, dump_lines, parse_line, read_rows
from tests.depth import deep

ROWS = st.tuples(
    st.integers(0, 15),
    st.one_of(st.binary(min_size=1, max_size=20), st.text(min_size=1).map(str.encode)),
    st.one_of(st.binary(max_size=50), st.text().map(str.encode)),
    st.integers(0, 2**63 - 1),
    st.just(0),
)


GOOD = b'{"key": "a", "value": "b"}\n'
ROW = (0, b"a", b"b", 0, 0)


def numbered(text: bytes, *limit: int) -> list[tuple[int, Row]]:
    slices = read_rows(io.BytesIO(text), *limit)
    return [each for first, rows in slices for each in enumerate(rows, first)]


@settings(max_examples=deep(300))
@given(ROWS)
def test_a_row_round_trips(row):
    assert parse_line(dump_line(row), 1) == row


@settings(max_examples=deep(100))
@given(st.lists(ROWS | st.builds(lambda row: (0, *row[1:3], 0, 0), ROWS)))
def test_many_rows_round_trip_together(rows):
    assert numbered(dump_lines(rows)) == list(enumerate(rows, 1))


@settings(max_examples=deep(200))
@given(ROWS)
def test_a_line_is_one_line_without_control_characters(row):
    line = dump_line(row).decode()
    assert line.endswith("\n")
    assert not [c for c in line[:-1] if ord(c) < 32 or 127 <= ord(c) < 160]


def test_text_is_written_as_text_and_the_rest_as_base64():
    assert dump_line((0, b"user:1", "Zoë".encode(), 0, 0)) == (
        '{"key": "user:1", "value": "Zoë"}\n'.encode()
    )
    assert json.loads(dump_line((3, b"\xff\x00", b"", 17, 0))) == {
        "key_base64": "/wA=",
        "value": "",
        "deadline_ms": 17,
        "keyspace": 3,
    }


def test_a_type_without_a_name_is_refused():
    with pytest.raises(InvalidArgument, match="type 200"):
        dump_line((0, b"k", b"v", 0, 200))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b"", "not JSON"),
        (b"{", "not JSON"),
        (b"[1]", "a JSON object"),
        (b'"text"', "a JSON object"),
        (b'{"key": "a", "value": "b"} {}', "not JSON: Extra data"),
        (b'{"key": "a\xff", "value": "b"}', "not UTF-8 at byte 10"),
        (b'{"key": "a"}', "either 'value' or 'value_base64'"),
        (b'{"value": "a"}', "either 'key' or 'key_base64'"),
        (b'{"key": "a", "key_base64": "YQ==", "value": ""}', "either 'key'"),
        (b'{"key": "", "value": ""}', "the key is empty"),
        (b'{"key": 1, "value": ""}', "'key' must be text, not int"),
        (b'{"key": "a", "value": null}', "'value' must be text, not NoneType"),
        (b'{"key": "a", "value_base64": "YQ"}', "'value_base64' is not base64"),
        (b'{"key": "a", "value_base64": "Y\\u00e9=="}', "'value_base64' is not base64"),
        (b'{"key": "a", "value_base64": "YQ==\\n"}', "'value_base64' is not base64"),
        (b'{"key": "\\ud800", "value": ""}', "half a surrogate pair"),
        (b'{"key": "a", "value": "", "ttl": 3}', "unknown field 'ttl'"),
        (b'{"key": "a", "key": "b", "value": ""}', "'key' comes twice"),
        (b'{"key": "a", "value": "", "deadline_ms": 0}', "from 1 to"),
        (b'{"key": "a", "value": "", "deadline_ms": null}', "from 1 to"),
        (b'{"key": "a", "value": "", "deadline_ms": 1.5}', "from 1 to"),
        (b'{"key": "a", "value": "", "deadline_ms": NaN}', "NaN is not JSON"),
        (b'{"key": "a", "value": "", "deadline_ms": 9223372036854775808}', "from 1 to"),
        (b'{"key": "a", "value": "", "keyspace": 16}', "from 0 to 15"),
        (b'{"key": "a", "value": "", "keyspace": true}', "from 0 to 15"),
        (b'{"key": "a", "value": "", "type": "graph"}', "unknown type 'graph'"),
        (b'{"key": "a", "value": "", "type": ["x"]}', "unknown type"),
        ('{"key": "a", "value": ""}'.encode("utf-16"), "not UTF-8"),
        (b'\xef\xbb\xbf{"key": "a", "value": ""}', "byte order mark"),
        (b'{"key": {}, "value": ""}', "'key' must be text, not dict"),
        (b'{"key": "a", "value": ""}, {"key": "b", "value": ""}', "Extra data"),
        (b"[" * 100_000, "nests too deeply"),
        (b'{"key": "a", "value": "", "deadline_ms": ' + b"9" * 5000 + b"}", "line 7: "),
    ],
)
def test_a_line_that_is_not_a_record_is_refused_with_its_number(line, message):
    with pytest.raises(InvalidArgument, match=r"^line 7: ") as caught:
        parse_line(line, 7)
    assert message in str(caught.value)
    if 0 < len(line) < 10_000:
        with pytest.raises(InvalidArgument) as among_others:
            numbered(GOOD * 6 + line + b"\n" + GOOD)
        assert str(among_others.value) == str(caught.value)


def test_a_record_on_two_lines_does_not_make_up_for_two_on_one():
    with pytest.raises(InvalidArgument, match="line 2: not JSON"):
        numbered(GOOD + b'{"key": "a"\n"value": "b"}\n' + GOOD[:-1] + b"," + GOOD)


def test_lines_are_numbered_from_one_and_blank_ones_skipped():
    assert numbered(GOOD + b"\n  \r\n " + GOOD[:-1]) == [(1, ROW), (4, ROW)]
    assert numbered(GOOD * 10_000) == [(number + 1, ROW) for number in range(10_000)]


def test_a_line_at_the_limit_passes_and_one_past_it_does_not():
    assert numbered(GOOD * 2, len(GOOD)) == [(1, ROW), (2, ROW)]
    with pytest.raises(InvalidArgument, match=f"line 2: longer than {len(GOOD)} bytes"):
        numbered(GOOD + b" " + GOOD, len(GOOD))


def test_a_line_longer_than_one_read_is_put_together():
    long = (0, b"k", b"x" * (3 << 20), 0, 0)
    assert numbered(dump_lines([ROW, long, ROW])) == [(1, ROW), (2, long), (3, ROW)]


def test_a_long_line_that_is_no_object_is_not_read_to_its_end():
    stream = io.BytesIO(b"[" + GOOD[:-1] * 100_000)
    with pytest.raises(InvalidArgument, match="line 1: a record is a JSON object"):
        list(read_rows(stream))
    assert stream.tell() < 200_000


def test_a_line_that_does_not_fit_in_memory_is_refused_with_its_number(monkeypatch):
    def no_memory(*_: object) -> bytes:
        raise MemoryError

    stream = io.BytesIO(GOOD + b"{" + b" " * (1 << 20))
    stream.readline = no_memory
    with pytest.raises(InvalidArgument, match="line 2: not enough memory"):
        list(read_rows(stream))
    monkeypatch.setattr("marram.storage.interchange.dump._row", no_memory)
    with pytest.raises(InvalidArgument, match="line 7: not enough memory"):
        parse_line(GOOD, 7)
