"""JSON Lines: a store's rows as text that people and other programs can read and write.

Each record is one line of UTF-8 that ends with "\\n":

    {"key": "user:1", "value": "Alice"}
    {"key_base64": "/wA=", "value": "x", "deadline_ms": 1790000000000, "keyspace": 3}

    key, value              text if the bytes are UTF-8; otherwise key_base64, value_base64
    deadline_ms             when the key expires, in ms since 1970; left out if it never does
    keyspace                0 .. 15; left out for 0
    type                    "hash", "list", "set", "zset", "stream"; left out for a string. The
                            value is then the ops that make the collection (coding/collections.py)

* Every row survives the round trip: parse_line(dump_line(row), n) == row.
* A line that is not exactly one such record is refused with its line number, never guessed at.
* A dump that has failed ends in the middle of a line, and is refused as unfinished.
* A dumped line contains no control characters, so it is safe to show on a terminal.

Not here: choosing the rows to dump (the caller pins a snapshot), and writing them back in batches
(cli/load.py).

Threading: pure functions.
"""

from __future__ import annotations

import binascii
import io
import json
import re
from codecs import BOM_UTF8
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, BinaryIO

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import TYPE_NAMES, TYPE_NUMBERS, made_by
from marram.foundation.knobs import knob
from marram.foundation.native.json_text import dumped_lines, dumped_strings

Row = tuple[int, bytes, bytes, int, int]
"""(keyspace, key, value, deadline_ms or 0, type), as in the lists that Store.rows() yields."""

MAX_LINE_BYTES = 3 << 30
"""Longer lines are refused. It is four times the largest value, because escapes make text grow."""

FIELDS = frozenset(
    ("key", "key_base64", "value", "value_base64", "deadline_ms", "keyspace", "type")
)
UNFINISHED = "the dump is unfinished, because it ends in the middle of a line: dump the store again"
# json escapes only the controls below 0x20; 0x7f to 0x9f would reach a terminal unescaped.
_CONTROLS = re.compile("[\x7f-\x9f]")
_PIECE_BYTES = knob("interchange.dump.piece_bytes", 1 << 16)
_BEGINNING = b'{"key'
_NO_OBJECT = "a record is a JSON object"


class Unfinished(InvalidArgument):
    """A dump ends in the middle of a line."""


def dump_lines(rows: Iterable[Row]) -> bytes:
    """Return the lines of the rows. Raises InvalidArgument if a row's type has no name."""
    return dumped_lines(rows, _further_fields)


def _further_fields(keyspace: int, deadline_ms: int, type_: int) -> bytes:
    more = b', "deadline_ms": %d' % deadline_ms if deadline_ms else b""
    if keyspace:
        more += b', "keyspace": %d' % keyspace
    if type_ != TYPE_STRING:
        if type_ not in TYPE_NAMES:
            raise InvalidArgument(f"values of type {type_} have no text form")
        more += b', "type": "%b"' % TYPE_NAMES[type_].encode()
    return more


def dump_line(row: Row) -> bytes:
    """Return a row's line, including "\\n". Raises as dump_lines()."""
    return dump_lines((row,))


def json_text(value: Any) -> str:
    """Return a value as one line of JSON without control characters, safe for a terminal."""
    return _CONTROLS.sub(_escape, json.dumps(value, ensure_ascii=False))


def parse_line(line: bytes, number: int) -> Row:
    """Parse a line, with or without its "\\n", into a row.

    number: the line number for error messages, counted from 1.
    Raises InvalidArgument with the message "line <number>: <what is wrong>".
    """
    try:
        if line.startswith(BOM_UTF8):
            raise ValueError("it begins with a byte order mark, which only the file may have")
        return _row(_DECODER.decode(line.decode()))
    except RecursionError as error:
        raise InvalidArgument(f"line {number}: the JSON nests too deeply") from error
    except MemoryError:
        raise _no_memory(number, len(line)) from None
    except UnicodeDecodeError as error:
        raise InvalidArgument(
            f"line {number}: not UTF-8 at byte {error.start}. Save the file as UTF-8, or name its "
            "encoding with --encoding"
        ) from error
    except json.JSONDecodeError as error:
        raise InvalidArgument(
            f"line {number}: not JSON: {error.msg.removesuffix(' at')} at character {error.pos + 1}"
        ) from error
    except ValueError as error:
        raise InvalidArgument(f"line {number}: {error}") from error


def read_rows(
    stream: BinaryIO, max_line_bytes: int = MAX_LINE_BYTES
) -> Iterator[tuple[int, list[Row]]]:
    """Yield the rows of consecutive lines, as (first line's number, rows).

    Blank lines are skipped. Raises InvalidArgument as parse_line() does, after the rows before the
    bad line. A line is not read to its end if it exceeds `max_line_bytes` or the available memory,
    or if it does not begin like a record.
    """
    number, size, is_over = 1, min(_PIECE_BYTES, max_line_bytes), False
    while not is_over:
        block = stream.read(size)
        # Stop after a short read. On a terminal, another read would wait for another Ctrl-D.
        is_over = len(block) < size
        whole, newline, begun = block.rpartition(b"\n")
        if newline:
            rows = dumped_strings(whole, DATABASES) or _rows_at_once(whole)
            if rows is not None:
                yield number, rows
            else:
                for at, line in enumerate(whole.split(b"\n"), number):
                    if line.strip():
                        yield at, [parse_line(line, at)]
            number += whole.count(b"\n") + 1 if rows is None else len(rows)
        if begun:
            line = _whole_line(stream, begun, number, max_line_bytes)
            is_cut = not line.endswith((b"\n", b"}")) and _BEGINNING.startswith(line[:5])
            if is_cut and not line.rstrip().endswith(b"}"):
                raise Unfinished(f"line {number}: {UNFINISHED}")
            if not line.isspace():
                yield number, [parse_line(line, number)]
            number += 1


def _rows_at_once(lines: bytes) -> list[Row] | None:
    """Parse many lines as one JSON array, in a third of the time. None if a line is not a record.

    No string spans two lines, and no record contains an object. So if each line begins with "{",
    and there are as many records as lines, then each line is one record.
    """
    breaks = lines.count(b"\n")
    if lines[:1] != b"{" or lines.count(b"\n{") != breaks:
        return None
    rows: list[Row] = []
    try:
        for fields in _DECODER.decode((b"[%b]" % lines.replace(b"\n", b",\n")).decode()):
            # HOT: most records have only a key and a value, and need none of _row()'s work.
            if type(fields) is tuple and len(fields) == 2:
                (first, key), (second, value) = fields
                if first == "key" and second == "value" and key:
                    rows.append((0, str.encode(key), str.encode(value), 0, TYPE_STRING))
                    continue
            rows.append(_row(fields))
    except (ValueError, TypeError, RecursionError):
        return None
    return rows if len(rows) == breaks + 1 else None


def _whole_line(stream: BinaryIO, piece: bytes, number: int, max_bytes: int) -> bytes:
    """Return the line that begins with `piece`."""
    # BytesIO is used because its getvalue() does not copy the line.
    with io.BytesIO() as line:
        size, first = 0, piece.lstrip()[:1]
        while piece:
            if size >= _PIECE_BYTES and first not in b"{":
                raise InvalidArgument(f"line {number}: {_NO_OBJECT}")
            size += len(piece)
            if size > max_bytes:
                raise InvalidArgument(f"line {number}: longer than {max_bytes} bytes")
            try:
                line.write(piece)
                piece = b"" if piece.endswith(b"\n") else stream.readline(_PIECE_BYTES)
            except MemoryError:
                raise _no_memory(number, size) from None
        return line.getvalue()


def _no_memory(number: int, size: int) -> InvalidArgument:
    return InvalidArgument(
        f"line {number}: not enough memory for a line of {size >> 20} MiB or more; "
        "loading a line takes about four times its size"
    )


def _escape(match: re.Match[str]) -> str:
    return f"\\u{ord(match[0]):04x}"


def _refuse_constant(text: str) -> Any:
    raise ValueError(f"{text} is not JSON")


# Decode an object as a tuple of (name, value) pairs, so that duplicate names can be detected.
_DECODER = json.JSONDecoder(object_pairs_hook=tuple, parse_constant=_refuse_constant)


def _row(fields: Any) -> Row:
    if type(fields) is not tuple:
        raise ValueError(_NO_OBJECT)
    record = dict(fields)
    if len(record) < len(fields):
        ((name, _),) = Counter(name for name, _ in fields).most_common(1)
        raise ValueError(f"the field {name!r} comes twice")
    if not FIELDS.issuperset(record):
        raise ValueError(f"unknown field {min(record.keys() - FIELDS)!r}")
    key = _take_bytes(record, "key", "key_base64")
    if not key:
        raise ValueError("the key is empty")
    value = _take_bytes(record, "value", "value_base64")
    if len(fields) == 2:
        return 0, key, value, 0, TYPE_STRING
    deadline_ms = _take_number(record, "deadline_ms", 1, 2**63 - 1)
    keyspace = _take_number(record, "keyspace", 0, DATABASES - 1)
    name = record.get("type", "string")
    if not isinstance(name, str) or name not in TYPE_NUMBERS:
        raise ValueError(f"unknown type {name!r} (known: {', '.join(TYPE_NUMBERS)})")
    type_ = TYPE_NUMBERS[name]
    if type_ != TYPE_STRING:
        value = made_by(type_, value)
    return keyspace, key, value, deadline_ms, type_


def _take_bytes(record: dict[str, Any], name: str, coded: str) -> bytes:
    is_text = name in record
    if is_text == (coded in record):
        raise ValueError(f"give either {name!r} or {coded!r}")
    given = record[name if is_text else coded]
    if type(given) is not str:
        kind = "dict" if type(given) is tuple else type(given).__name__
        raise ValueError(f"{name!r} must be text, not {kind}")
    try:
        return given.encode() if is_text else binascii.a2b_base64(given, strict_mode=True)
    except ValueError as error:
        problem = f"{name!r} holds half a surrogate pair" if is_text else f"{coded!r} is not base64"
        raise ValueError(problem) from error


def _take_number(record: dict[str, Any], name: str, least: int, most: int) -> int:
    number = record.get(name)
    if number is None and name not in record:
        return 0
    if isinstance(number, bool) or not isinstance(number, int) or not least <= number <= most:
        raise ValueError(f"{name!r} must be a whole number from {least} to {most}")
    return number
