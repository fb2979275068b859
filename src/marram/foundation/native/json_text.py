"""Reading and writing JSON as bytes: for typed values, their scans, dumps, and HTTP's bodies.

The json module has the last word on what is valid. Compiled, these functions handle the usual texts
themselves, without a str for the whole text, and leave all others to json.

Not here: which records of a dump are valid, and the errors (storage/interchange/dump.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Iterable
from contextlib import suppress
from json.encoder import encode_basestring
from typing import Any, Final

# json escapes only the controls below 0x20; 0x7f to 0x9f would reach a terminal unescaped.
_CONTROLS: Final = re.compile("[\x7f-\x9f]")
_raw_decode: Final = json.JSONDecoder().raw_decode


def loads(text: bytes) -> Any:
    """Return json.loads(text). Raises ValueError."""
    # HOT: raw_decode() avoids the per-call overhead of json.loads().
    try:
        value, end = _raw_decode(decoded := text.decode())
        if end == len(decoded):
            return value
    except (ValueError, AttributeError):
        pass
    return json.loads(text)


def dumps(value: object) -> bytes | None:
    """Return compact JSON in UTF-8, as the json module writes it; None if the caller must use json.

    The compiled version handles the values that survive a round trip exactly, unless they are
    nested deeply. For a small dict, that takes a fraction of the time of json and the checks. The
    fallback always returns None.
    """
    return None


def loads_many(texts: list[bytes]) -> list[Any]:
    """Return json.loads() of each text. Raises ValueError.

    The fallback parses the texts as one array, to avoid a call for each text. Invalid texts could
    combine into a valid array: b"[1" and b"2]". So a null is put between the texts, and every
    second item of the result must be None.
    """
    with suppress(ValueError):
        items: list[Any] = json.loads(b"[%s]" % b",null,".join(texts))
        if len(items) == 2 * len(texts) - 1 and items[1::2].count(None) == len(texts) - 1:
            return items[::2]
    return list(map(json.loads, texts))


def member_columns(texts: list[bytes], names: list[bytes]) -> list[list[Any]] | None:
    """Parse JSON objects into one list of values for each name; None if loads_many() is needed.

    The compiled version creates no dicts. It handles only objects without spaces whose members are
    exactly `names`, in this order. The fallback always returns None.

    names: one or more identifiers.
    """
    return None


def from_base64(text: str) -> bytes:
    """Return a2b_base64(text, strict_mode=True). Raises ValueError.

    The compiled version decodes the usual form itself, four characters at a time, which is several
    times as fast.
    """
    return a2b_base64(text, strict_mode=True)


def dumped_lines(
    rows: Iterable[tuple[int, bytes, bytes, int, int]], more: Callable[[int, int, int], bytes]
) -> bytes:
    r"""Return a dump's lines for the rows.

    more(keyspace, deadline_ms, type): returns a record's further fields; not called if all are 0.

    >>> print(dumped_lines([(0, b'a"\n\x7f', b"\xff", 0, 0)], print).decode(), end="")
    {"key": "a\"\n\u007f", "value_base64": "/w=="}
    """
    parts: list[bytes] = []
    for keyspace, key, value, deadline_ms, type_ in rows:
        rest = more(keyspace, deadline_ms, type_) if keyspace or deadline_ms or type_ else b""
        parts += (b'{"key', *_field(key), b', "value', *_field(value), rest, b"}\n")
    return b"".join(parts)


def _field(data: bytes) -> tuple[bytes, bytes]:
    """Return the rest of a record's field, after "key" or "value" in its name."""
    try:
        text = encode_basestring(data.decode())
    except UnicodeDecodeError:
        return b'_base64": ', b'"%b"' % b2a_base64(data, newline=False)
    if not text.isascii() or "\x7f" in text:
        text = _CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)
    return b'": ', text.encode()


def dumped_strings(lines: bytes, keyspaces: int) -> list[tuple[int, bytes, bytes, int, int]] | None:
    """Return the rows of a dump's lines, which "\\n" separates; None if they need a real parser.

    The compiled version reads records of plain values that are laid out as dump.py writes them, if
    their keyspaces are below `keyspaces`. The fallback always returns None.
    """
    return None
