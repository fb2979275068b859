"""Parses and validates JSON request bodies, and writes keys and values as JSON.

Parsing is strict: only UTF-8, no NaN, no duplicate or unknown members, and only standard base64.

* A body either becomes a value of the documented shape, or raises Refused with a precise message.
  No other exception escapes.
* The converters work in short slices, which the caller runs with Document.read() (json_slices.py).
* A converter drops each part of the parsed body that it has converted, so it holds a body only
  once.
* Deep nesting, long numbers and large bodies cost bounded time and memory. Nothing in a body is
  ever evaluated.

Not here: reading a body from the connection (app.py), and what the request then does.
Threading: pure functions.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO
from json.encoder import encode_basestring_ascii
from typing import Any, Final

from marram.errors import InvalidArgument
from marram.foundation.arguments import check_key, check_seconds, check_value
from marram.foundation.native.json_text import from_base64
from marram.server.listeners.http.json_pieces import (
    JsonText,
    Piece,
    base64_piece,
    joined,
    runs_of,
    text_piece,
)
from marram.server.listeners.http.json_slices import PIECE, Document, LongText, Sliced, TooMany
from marram.server.listeners.operations import OPS_MAX, Check, Delete, Operation, Put
from marram.server.listeners.refused import Refused, bad_request
from marram.server.logs import shown

ENCODINGS: Final = ("base64", "utf-8")

_NOT_BASE64: Final = "is not base64 (padded, with + and /, on one line)"
# The most arguments of the form {"base64": ...} that one command may have.
_ARGUMENTS_MAX: Final = 1 << 20
# One slice converts this many operations or arguments, each of which may be as long as a PIECE.
_SLICE_ITEMS: Final = 16
# The members that each kind of operation may have.
_MEMBERS: Final = {
    "put": ("op", "key", "key_base64", "value", "encoding", "ttl"),
    "delete": ("op", "key", "key_base64"),
    "check": ("op", "key", "key_base64", "value", "encoding", "exists"),
}
_MEMBER_SETS: Final = {kind: frozenset(names) for kind, names in _MEMBERS.items()}


@dataclass(frozen=True, slots=True)
class Limits:
    """The largest key and value in a request, and the most operations in a batch."""

    max_key_bytes: int
    max_value_bytes: int
    max_ops: int = OPS_MAX


def read_put(body: Document, key: bytes, limits: Limits) -> Sliced[Put]:
    """Parse the body of PUT /v1/kv/{key}. Raises Refused."""
    fields = yield from _parse(body, ("value", "encoding", "ttl"))
    if body.has_long_text:
        yield from _convert_long_texts(fields)
    return _put(fields, key, limits)


def read_batch(body: Document, limits: Limits) -> Sliced[list[Operation]]:
    """Parse the body of POST /v1/batch. Raises Refused."""
    fields = yield from _parse(body, ("ops",))
    ops = fields.get("ops")
    if not isinstance(ops, list):
        raise bad_request("'ops' must be an array of operations")
    if len(ops) > limits.max_ops:
        raise Refused(
            413,
            "too_many_ops",
            f"a batch must have at most {limits.max_ops} operations, not {len(ops)}",
        )
    operations = []
    for at, op in enumerate(ops):
        if body.has_long_text and isinstance(op, dict):
            yield from _convert_long_texts(op)
        operations.append(_operation(op, limits, at))
        ops[at] = None
        if not at % _SLICE_ITEMS:
            yield
    ops.clear()
    return operations


@dataclass(frozen=True, slots=True)
class Expected:
    """A check: a read-only command, and the reply that it must give, in its JSON form."""

    command: list[bytes]
    reply: Any


@dataclass(frozen=True, slots=True)
class Commands:
    """The body of POST /v1/command.

    is_one: it had "command" instead of "commands", so the response has "reply", not "replies".
    database: the number for SELECT.
    """

    commands: list[list[bytes]]
    checks: list[Expected]
    is_one: bool
    database: int


def read_commands(body: Document, limits: Limits) -> Sliced[Commands]:
    """Parse the body of POST /v1/command. Raises Refused."""
    fields = yield from _parse(body, ("command", "commands", "checks", "database"), _ARGUMENTS_MAX)
    if ("command" in fields) == ("commands" in fields):
        raise bad_request("give 'command', or 'commands' as an array of them")
    is_one = "command" in fields
    given = [fields["command"]] if is_one else fields["commands"]
    checks = fields.get("checks", [])
    database = fields.get("database", 0)
    if type(database) is not int:
        raise bad_request("'database' must be an integer")
    if not isinstance(given, list) or not isinstance(checks, list):
        raise bad_request("'commands' and 'checks' must be arrays")
    if len(given) + len(checks) > limits.max_ops:
        raise Refused(413, "too_many_ops", f"a request must have at most {limits.max_ops} commands")
    expected = []
    for at, check in enumerate(checks):
        where = f"checks[{at}]"
        _only(_object(check, where), ("command", "reply"), where)
        if "reply" not in check:
            raise bad_request(f"{where}: 'reply' is missing")
        expected.append(
            Expected((yield from _command(check.get("command"), where)), check.pop("reply"))
        )
    commands = []
    for at, args in enumerate(given):
        commands.append((yield from _command(args, "'command'" if is_one else f"commands[{at}]")))
    return Commands(commands, expected, is_one, database)


def read_nothing(body: Document) -> Sliced[None]:
    """Raise Refused unless the body is empty, or is an empty object."""
    if body.size_bytes > PIECE:
        raise bad_request("this request takes no body")
    yield from _parse(body, (), may_be_blank=True)


def decode_base64(text: str, what: str) -> bytes:
    """Decode strict base64: the standard alphabet, padded, nothing else. Raises Refused."""
    try:
        return from_base64(text)
    except ValueError:
        raise bad_request(f"{what} {_NOT_BASE64}") from None


# -- keys and values in responses ------------------------------------------------------------------


def key_member(key: bytes, name: str = "key") -> bytes:
    """Return the member `name` as JSON if the key is UTF-8, else the member `name`_base64."""
    try:
        return f'"{name}": {encode_basestring_ascii(key.decode())}'.encode()
    except UnicodeDecodeError:
        return b'"%b_base64": "%b"' % (name.encode(), base64.b64encode(key))


def value_pieces(value: bytes, encoding: str, *, strict: bool = True) -> Sliced[tuple[Piece, ...]]:
    """Return the members "value" and "encoding" as JSON, each after a comma.

    If utf-8 is asked for and the value is not UTF-8: raise Refused if `strict`, else use base64.
    """
    if encoding == "utf-8":
        try:
            return b', "value": "', (yield from text_piece(value)), b'", "encoding": "utf-8"'
        except UnicodeDecodeError:
            if strict:
                raise bad_request("a value is not UTF-8; ask for encoding=base64") from None
    return b', "value": "', base64_piece(value), b'", "encoding": "base64"'


def item_of(key: bytes, value: bytes, encoding: str) -> Sliced[JsonText]:
    """Return a key and its value as a JSON object. Raises Refused."""
    members = yield from value_pieces(value, encoding)
    return JsonText(joined([b"{", key_member(key), *members, b"}"]))


def items_of(rows: list[tuple[bytes, ...]], encoding: str) -> Sliced[JsonText]:
    """Return keys and their values as an array of JSON objects. Raises Refused.

    HOT: benchmarks/parts/protocols.py.
    """
    pieces: list[Piece] = [b"["]
    opening = b"{"
    for run in runs_of(rows):
        # No pause follows the last run: all rows would be held beside all of their text.
        yield
        text: list[Piece] = []
        for key, value in run:
            text += opening, key_member(key)
            text += yield from value_pieces(value, encoding)
            opening = b"}, {"
        pieces += joined(text)
        del text
    return JsonText([*pieces, b"}]" if rows else b"]"])


# -- private ---------------------------------------------------------------------------------------


def _parse(
    body: Document,
    known: tuple[str, ...],
    max_members: int = OPS_MAX,
    *,
    may_be_blank: bool = False,
) -> Sliced[dict[str, object]]:
    """Parse a body that must be a JSON object. known: the allowed names of its members."""
    try:
        if (yield from body.is_blank()):
            if may_be_blank:
                return {}
            raise bad_request("the body is empty; send JSON")
        value = yield from body.parse(max_members)
    except UnicodeDecodeError:
        raise bad_request("the body is not UTF-8") from None
    except TooMany:
        message = f"an array or object in this body has more than {max_members} members; split it"
        raise Refused(413, "too_many_ops", message) from None
    except RecursionError:
        raise bad_request("the body is nested too deeply") from None
    except ValueError as error:
        # This error also covers numbers with more digits than int() takes.
        raise bad_request(f"the body is not JSON: {error}") from None
    fields = _object(value, "the body")
    _only(fields, known, "the body")
    return fields


def _object(value: object, what: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise bad_request(f"{what} must be a JSON object")
    return value


def _only(fields: dict[str, object], known: tuple[str, ...], what: str) -> None:
    for name in fields:
        if name not in known:
            which = shown(name.encode("utf-8", "surrogatepass"))
            allowed = f" (known: {', '.join(known)})" if known else ""
            raise bad_request(f"unknown member '{which}' in {what}{allowed}")


def _operation(fields: object, limits: Limits, at: int) -> Operation:
    """Convert ops[at]. HOT: benchmarks/parts/protocols.py; only an error formats the index."""
    if not isinstance(fields, dict):
        raise bad_request(f"ops[{at}] must be a JSON object")
    kind = fields.get("op")
    # Test against a tuple and not a set, because `kind` may be an unhashable JSON value.
    if kind not in ("put", "delete", "check"):
        raise bad_request(f"ops[{at}]: 'op' must be put, delete or check")
    if not _MEMBER_SETS[kind].issuperset(fields):
        _only(fields, _MEMBERS[kind], f"ops[{at}]")
    try:
        key = _key(fields, limits)
        if kind == "put":
            return _put(fields, key, limits)
        return Delete(key) if kind == "delete" else _check(fields, key, limits)
    except Refused as error:
        raise Refused(error.status, error.code, f"ops[{at}]: {error.message}") from None


def _key(fields: dict[str, object], limits: Limits) -> bytes:
    if ("key" in fields) == ("key_base64" in fields):
        raise bad_request("give 'key' or 'key_base64'")
    if "key" in fields:
        key = _converted(_utf8, fields["key"], "'key'")
    else:
        key = _converted(decode_base64, fields["key_base64"], "'key_base64'")
    try:
        return check_key(key, limits.max_key_bytes)
    except InvalidArgument as error:
        raise bad_request(str(error)) from None


def _put(fields: dict[str, object], key: bytes, limits: Limits) -> Put:
    if "value" not in fields:
        raise bad_request("'value' is missing")
    value = _value(fields, limits)
    ttl = fields.get("ttl")
    if ttl is None:
        return Put(key, value, None)
    if not isinstance(ttl, int | float):
        raise bad_request(f"'ttl' must be a number of seconds, not {type(ttl).__name__}")
    try:
        return Put(key, value, check_seconds(ttl, "'ttl'"))
    except InvalidArgument as error:
        raise bad_request(str(error)) from None


def _check(fields: dict[str, object], key: bytes, limits: Limits) -> Check:
    if ("value" in fields) == ("exists" in fields):
        raise bad_request("give 'value', or 'exists' as true or false")
    if "exists" in fields:
        exists = fields["exists"]
        if not isinstance(exists, bool) or "encoding" in fields:
            raise bad_request("'exists' must be true or false, and stand alone")
        return Check(key, None, exists)
    if fields["value"] is None:
        return Check(key, None, False)
    return Check(key, _value(fields, limits), True)


def _value(fields: dict[str, object], limits: Limits) -> bytes:
    given, encoding = fields["value"], fields.get("encoding", "base64")
    if not isinstance(given, (str, bytes, Refused)):
        raise bad_request("'value' must be a string")
    if encoding == "base64":
        try:
            value = _converted(decode_base64, given, "'value'")
        except Refused as error:
            raise bad_request(f'{error}; for text, add "encoding": "utf-8"') from None
    elif encoding == "utf-8":
        value = _converted(_utf8, given, "'value'")
    else:
        raise bad_request("'encoding' must be base64 or utf-8")
    try:
        return check_value(value, limits.max_value_bytes)
    except InvalidArgument as error:
        raise Refused(413, "value_too_large", str(error)) from None


def _convert_long_texts(fields: dict[str, object]) -> Sliced[None]:
    """Replace a long key or value by its bytes, so that validating the object needs no slices.

    An invalid one is replaced by its Refused, because another error of the object may come first.
    """
    of_value = _utf8 if fields.get("encoding") == "utf-8" else decode_base64
    for name, convert in ("key", _utf8), ("key_base64", decode_base64), ("value", of_value):
        if isinstance(text := fields.get(name), LongText):
            try:
                fields[name] = yield from _in_pieces(convert, text, f"'{name}'")
            except Refused as error:
                fields[name] = bad_request(error.message)


def _converted(convert: Callable[[str, str], bytes], given: object, what: str) -> bytes:
    """Return convert(given, what), or what _convert_long_texts() has found. Raises Refused."""
    if isinstance(given, str):
        return convert(given, what)
    if isinstance(given, bytes):
        return given
    raise bad_request(given.message if isinstance(given, Refused) else f"{what} must be a string")


def _command(given: object, what: str) -> Sliced[list[bytes]]:
    """Parse a command's name and arguments: text, integers, or {"base64": ...} for other bytes."""
    if not isinstance(given, list) or not given:
        raise bad_request(f"{what} must be an array: a command's name and its arguments")
    args = []
    for at, arg in enumerate(given):
        where = f"{what}: argument {at}"
        if isinstance(arg, str):
            args.append(_utf8(arg, where))
        elif isinstance(arg, LongText):
            args.append((yield from _in_pieces(_utf8, arg, where)))
        elif isinstance(arg, int) and not isinstance(arg, bool):
            args.append(b"%d" % arg)
        elif isinstance(arg, dict) and list(arg) == ["base64"]:
            text = _text(arg["base64"], where)
            args.append((yield from _in_pieces(decode_base64, text, where)))
        else:
            raise bad_request(f'{where} must be a string, an integer or {{"base64": "..."}}')
        given[at] = None
        if not at % _SLICE_ITEMS:
            yield
    given.clear()
    return args


def _in_pieces(
    convert: Callable[[str, str], bytes], text: str | LongText, what: str
) -> Sliced[bytes]:
    """Return convert(text, what), which is _utf8() or decode_base64(), a piece at a time.

    This empties a LongText.
    """
    if isinstance(text, str):
        return convert(text, what)
    # Free each piece once it is converted. The buffer is cheap: bytes(n) touches no page yet, and
    # BytesIO does not copy it.
    pieces = text.pieces
    pieces.reverse()
    converted = BytesIO(bytes(sum(map(len, pieces))))
    while pieces:
        piece = pieces.pop()
        converted.write(convert(piece, what))
        if convert is decode_base64 and pieces and piece[-1] == "=":
            raise bad_request(f"{what} {_NOT_BASE64}")  # padding belongs at the end
        yield
    converted.truncate()
    return converted.getvalue()


def _text(value: object, what: str) -> str | LongText:
    if not isinstance(value, str | LongText):
        raise bad_request(f"{what} must be a string")
    return value


def _utf8(text: str, what: str) -> bytes:
    try:
        return text.encode("utf-8")
    except UnicodeEncodeError:
        # An escape such as "\\ud800" is valid JSON, but not valid Unicode.
        raise bad_request(f"{what} has an unpaired surrogate") from None
