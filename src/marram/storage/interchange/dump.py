"""JSON Lines: a store's rows as text that people and other programs can read and write.

Each record is one line of UTF-8 that ends with "\\n":

    {"key": "user:1", "value": "Alice"}
    {"key_base64": "/wA=", "value": "x", "deadline_ms": 1790000000000, "keyspace": 3}

    key, value              text if the bytes are UTF-8; otherwise key_base64, value_base64
    deadline_ms             when the key expires, in ms since 1970; left out if it never does
    keyspace                0 .. 15; left out for 0
    type                    "hash", "list", "set", "zset", "stream"; left out for a string. The
                            value is then the steps that make the collection (coding/collections.py)

* Every row survives the round trip: parse_line(dump_line(row), n) == row.
* A line that is not exactly one such record is refused with its line number, never guessed at.
* A dumped line contains no control characters, so it is safe to show on a terminal.

Not here: choosing the rows to dump (the caller pins a snapshot), and writing them back in batches
(cli/transfer.py).

Threading: pure functions.
"""

from __future__ import annotations

import binascii
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from typing import Any, BinaryIO

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import TYPE_NAMES, TYPE_NUMBERS, made_by

Row = tuple[int, bytes, bytes, int, int]
"""(keyspace, key, value, deadline_ms or 0, type), as in the lists that Store.rows() yields."""

MAX_LINE_BYTES = 3 << 30
"""Longer lines are refused. It is four times the largest value, because escapes make text grow."""

_FIELDS = frozenset(
    ("key", "key_base64", "value", "value_base64", "deadline_ms", "keyspace", "type")
)
# json escapes only the controls below 0x20; 0x7f to 0x9f would reach a terminal unescaped.
_CONTROLS = re.compile("[\x7f-\x9f]")
_PIECE_BYTES = 1 << 20


def dump_line(row: Row) -> bytes:
    """Return a row's line, including "\\n". Raises InvalidArgument if its type has no name."""
    keyspace, key, value, deadline_ms, type_ = row
    record: dict[str, Any] = {}
    _put_bytes(record, "key", key)
    _put_bytes(record, "value", value)
    if deadline_ms:
        record["deadline_ms"] = deadline_ms
    if keyspace:
        record["keyspace"] = keyspace
    if type_ != TYPE_STRING:
        if type_ not in TYPE_NAMES:
            raise InvalidArgument(f"values of type {type_} have no text form")
        record["type"] = TYPE_NAMES[type_]
    return json_text(record).encode() + b"\n"


def json_text(value: Any) -> str:
    """Return a value as one line of JSON without control characters, safe for a terminal."""
    return _CONTROLS.sub(_escape, json.dumps(value, ensure_ascii=False))


def parse_line(line: bytes, number: int) -> Row:
    """Parse a line, with or without its "\\n", into a row.

    number: the line number for error messages, counted from 1.
    Raises InvalidArgument with the message "line <number>: <what is wrong>".
    """
    try:
        # Decode first: given bytes, json.loads() would also detect and accept UTF-16 and UTF-32.
        text = line.decode()
        record = json.loads(text, object_pairs_hook=_object, parse_constant=_refuse_constant)
    except RecursionError as error:
        raise InvalidArgument(f"line {number}: the JSON nests too deeply") from error
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"line {number}: not UTF-8 at byte {error.start}") from error
    except json.JSONDecodeError as error:
        raise InvalidArgument(
            f"line {number}: not JSON: {error.msg} at character {error.pos + 1}"
        ) from error
    except ValueError as error:
        raise InvalidArgument(f"line {number}: {error}") from error
    try:
        return _row(record)
    except ValueError as error:
        raise InvalidArgument(f"line {number}: {error}") from error


def read_lines(
    stream: BinaryIO, max_line_bytes: int = MAX_LINE_BYTES
) -> Iterator[tuple[int, bytes]]:
    """Yield (number, line) for each line that is not blank, counting from 1.

    Raises InvalidArgument as soon as a line exceeds `max_line_bytes`, without reading the rest.
    """
    number = 0
    while True:
        number += 1
        pieces: list[bytes] = []
        size = 0
        while piece := stream.readline(_PIECE_BYTES):
            size += len(piece)
            if size > max_line_bytes:
                raise InvalidArgument(f"line {number}: longer than {max_line_bytes} bytes")
            pieces.append(piece)
            if piece.endswith(b"\n"):
                break
        if not pieces:
            return
        line = b"".join(pieces)
        if not line.isspace():
            yield number, line


def _put_bytes(record: dict[str, Any], name: str, data: bytes) -> None:
    try:
        record[name] = data.decode()
    except UnicodeDecodeError:
        record[f"{name}_base64"] = b64encode(data).decode("ascii")


def _escape(match: re.Match[str]) -> str:
    return f"\\u{ord(match[0]):04x}"


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise ValueError(f"the field {name!r} comes twice")
        found[name] = value
    return found


def _refuse_constant(text: str) -> Any:
    raise ValueError(f"{text} is not JSON")


def _row(record: Any) -> Row:
    if not isinstance(record, dict):
        raise ValueError("a record is a JSON object")
    unknown = sorted(record.keys() - _FIELDS)
    if unknown:
        raise ValueError(f"unknown field {unknown[0]!r}")
    key = _take_bytes(record, "key")
    if not key:
        raise ValueError("the key is empty")
    value = _take_bytes(record, "value")
    deadline_ms = _take_number(record, "deadline_ms", 1, 2**63 - 1)
    keyspace = _take_number(record, "keyspace", 0, DATABASES - 1)
    name = record.get("type", "string")
    if not isinstance(name, str) or name not in TYPE_NUMBERS:
        raise ValueError(f"unknown type {name!r} (known: {', '.join(TYPE_NUMBERS)})")
    type_ = TYPE_NUMBERS[name]
    if type_ != TYPE_STRING:
        value = made_by(type_, value)
    return keyspace, key, value, deadline_ms, type_


def _take_bytes(record: dict[str, Any], name: str) -> bytes:
    coded = f"{name}_base64"
    if (name in record) == (coded in record):
        raise ValueError(f"give either {name!r} or {coded!r}")
    given = record[name] if name in record else record[coded]
    if not isinstance(given, str):
        raise ValueError(f"{name!r} is text, not {type(given).__name__}")
    if name in record:
        try:
            return given.encode()
        except UnicodeEncodeError as error:
            raise ValueError(f"{name!r} holds half a surrogate pair") from error
    try:
        return b64decode(given, validate=True)
    except (binascii.Error, ValueError) as error:
        raise ValueError(f"{coded!r} is not base64") from error


def _take_number(record: dict[str, Any], name: str, least: int, most: int) -> int:
    number = record.get(name)
    if number is None and name not in record:
        return 0
    if isinstance(number, bool) or not isinstance(number, int) or not least <= number <= most:
        raise ValueError(f"{name!r} is a whole number from {least} to {most}")
    return number
