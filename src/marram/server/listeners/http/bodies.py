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
import binascii
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO
from typing import Any, Final

from marram.errors import InvalidArgument
from marram.foundation.arguments import check_key, check_seconds, check_value
from marram.server.listeners.http.json_pieces import as_base64, as_text
from marram.server.listeners.http.json_slices import PIECE, Document, LongText, Sliced, TooMany
from marram.server.listeners.operations import OPS_MAX, Check, Delete, Operation, Put
from marram.server.listeners.refused import Refused, bad_request
from marram.server.logs import shown

ENCODINGS: Final = ("base64", "utf-8")

_NOT_BASE64: Final = "is not base64 (padded, with + and /, on one line)"
# The most arguments of the form {"base64": ...} that one command may have.
_ARGUMENTS_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """The largest key and value in a request, and the most operations in a batch."""

    max_key_bytes: int
    max_value_bytes: int
    max_ops: int = OPS_MAX


def read_put(body: Document, key: bytes, limits: Limits) -> Sliced[Put]:
    """Parse the body of PUT /v1/kv/{key}. Raises Refused."""
    fields = yield from _parse(body, ("value", "encoding", "ttl"))
    return (yield from _put(fields, key, limits, ""))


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
        operations.append((yield from _operation(op, limits, f"ops[{at}]")))
        ops[at] = None
        yield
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
        return base64.b64decode(text.encode("ascii"), validate=True)
    except (binascii.Error, UnicodeEncodeError):
        raise bad_request(f"{what} {_NOT_BASE64}") from None


# -- keys and values in responses ------------------------------------------------------------------


def key_members(key: bytes, name: str = "key") -> dict[str, str]:
    """Return {name: key} if the key is UTF-8, else {name_base64: key in base64}."""
    try:
        return {name: key.decode("utf-8")}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(key).decode()}


def value_members(value: bytes, encoding: str, *, strict: bool = True) -> Sliced[dict[str, Any]]:
    """Return the members "value" and "encoding", for pieces_of().

    If utf-8 is asked for and the value is not UTF-8: raise Refused if `strict`, else use base64.
    """
    if encoding == "utf-8":
        try:
            return {"value": (yield from as_text(value)), "encoding": encoding}
        except UnicodeDecodeError:
            if strict:
                raise bad_request("a value is not UTF-8; ask for encoding=base64") from None
    return {"value": as_base64(value), "encoding": "base64"}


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


def _operation(value: object, limits: Limits, where: str) -> Sliced[Operation]:
    fields = _object(value, where)
    kind = fields.get("op")
    # Test against a tuple and not a set, because `kind` may be an unhashable JSON value.
    if kind not in ("put", "delete", "check"):
        raise bad_request(f"{where}: 'op' must be put, delete or check")
    members = {"put": ("value", "encoding", "ttl"), "check": ("value", "encoding", "exists")}
    _only(fields, ("op", "key", "key_base64", *members.get(kind, ())), where)
    where += ": "
    key = yield from _key(fields, limits, where)
    if kind == "put":
        return (yield from _put(fields, key, limits, where))
    if kind == "delete":
        return Delete(key)
    return (yield from _check(fields, key, limits, where))


def _key(fields: dict[str, object], limits: Limits, where: str) -> Sliced[bytes]:
    if ("key" in fields) == ("key_base64" in fields):
        raise bad_request(f"{where}give 'key' or 'key_base64'")
    if "key" in fields:
        key = yield from _in_pieces(_utf8, _text(fields["key"], f"{where}'key'"), f"{where}'key'")
    else:
        name = f"{where}'key_base64'"
        key = yield from _in_pieces(decode_base64, _text(fields["key_base64"], name), name)
    try:
        return check_key(key, limits.max_key_bytes)
    except InvalidArgument as error:
        raise bad_request(f"{where}{error}") from None


def _put(fields: dict[str, object], key: bytes, limits: Limits, where: str) -> Sliced[Put]:
    if "value" not in fields:
        raise bad_request(f"{where}'value' is missing")
    value = yield from _value(fields, limits, where)
    ttl = fields.get("ttl")
    if ttl is None:
        return Put(key, value, None)
    if not isinstance(ttl, int | float):
        raise bad_request(f"{where}'ttl' must be a number of seconds, not {type(ttl).__name__}")
    try:
        return Put(key, value, check_seconds(ttl, "'ttl'"))
    except InvalidArgument as error:
        raise bad_request(f"{where}{error}") from None


def _check(fields: dict[str, object], key: bytes, limits: Limits, where: str) -> Sliced[Check]:
    if ("value" in fields) == ("exists" in fields):
        raise bad_request(f"{where}give 'value', or 'exists' as true or false")
    if "exists" in fields:
        exists = fields["exists"]
        if not isinstance(exists, bool) or "encoding" in fields:
            raise bad_request(f"{where}'exists' must be true or false, and stand alone")
        return Check(key, None, exists)
    if fields["value"] is None:
        return Check(key, None, False)
    return Check(key, (yield from _value(fields, limits, where)), True)


def _value(fields: dict[str, object], limits: Limits, where: str) -> Sliced[bytes]:
    text = _text(fields["value"], f"{where}'value'")
    encoding = fields.get("encoding", "base64")
    if encoding == "utf-8":
        value = yield from _in_pieces(_utf8, text, f"{where}'value'")
    elif encoding == "base64":
        try:
            value = yield from _in_pieces(decode_base64, text, f"{where}'value'")
        except Refused as error:
            raise bad_request(f'{error}; for text, add "encoding": "utf-8"') from None
    else:
        raise bad_request(f"{where}'encoding' must be base64 or utf-8")
    try:
        return check_value(value, limits.max_value_bytes)
    except InvalidArgument as error:
        raise Refused(413, "value_too_large", f"{where}{error}") from None


def _command(given: object, what: str) -> Sliced[list[bytes]]:
    """Parse a command's name and arguments: text, integers, or {"base64": ...} for other bytes."""
    if not isinstance(given, list) or not given:
        raise bad_request(f"{what} must be an array: a command's name and its arguments")
    args = []
    for at, arg in enumerate(given):
        where = f"{what}: argument {at}"
        if isinstance(arg, str | LongText):
            args.append((yield from _in_pieces(_utf8, arg, where)))
        elif isinstance(arg, int) and not isinstance(arg, bool):
            args.append(b"%d" % arg)
        elif isinstance(arg, dict) and list(arg) == ["base64"]:
            text = _text(arg["base64"], where)
            args.append((yield from _in_pieces(decode_base64, text, where)))
        else:
            raise bad_request(f'{where} must be a string, an integer or {{"base64": "..."}}')
        given[at] = None
        yield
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
