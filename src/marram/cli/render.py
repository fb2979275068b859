"""Replies and values as text that is safe to show.

The text never has control characters other than newline and tab. So a stored value can't move the
cursor, change colours or make the terminal send input.

The cost depends only on what is shown: a 500 MB value that is truncated is not decoded whole.

Not here: printing (shell/command.py, shell/prompt.py), and raw output (`marram get` writes bytes
unchanged).

Threading: pure functions.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from math import isfinite
from typing import Any

from marram.cli.shell.parse import quote
from marram.foundation.options import size_text
from marram.foundation.protocol.replies import (
    ErrorReply,
    NullArray,
    Push,
    Reply,
    SetReply,
    Simple,
    Verbatim,
)

_JOINERS = {"\u200c", "\u200d"}  # zero-width joiners in scripts and emoji: unprintable but harmless
MAX_DEPTH = 32


def value_text(data: bytes, limit: int | None = None, *, inline: bool = False) -> str:
    """A value as text: unchanged if it is printable, else quoted with escapes.

    limit: truncate to this many characters and append the size. None: no limit.
    inline: newline and tab are escaped as well.

    >>> print(value_text(b"caf\\xc3\\xa9"), value_text(b"\\x1b[2J"), value_text(b"abcdef", 3))
    café "\\x1b[2J" abc… (6 bytes)
    """
    shown, cut = data, ""
    if limit is not None and len(data) > limit:
        shown = data[: limit * 4]  # a UTF-8 character has at most 4 bytes
        cut = f"… ({size_text(len(data))})"
    text = _printable(shown, bool(cut), inline)
    if text is None:
        if cut:
            assert limit is not None
            shown = data[:limit]
        return quote(shown) + cut
    if cut and limit is not None:
        if len(text) <= limit and len(shown) == len(data):
            return text  # more bytes than the limit, but not more characters
        text = text[:limit]
    return text + cut


def _printable(data: bytes, is_cut: bool, inline: bool) -> str | None:
    """Decode `data`; return None if it is not text that is safe to show unquoted."""
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        # Truncation may have split the last character. Any other error means binary data.
        if not is_cut or error.end < len(data) or len(data) - error.start > 3:
            return None
        text = data[: error.start].decode()
    harmless = text if inline else text.replace("\n", "").replace("\t", "")
    if harmless.isprintable() or all(c.isprintable() or c in _JOINERS for c in harmless):
        return text
    return None


def line_text(text: str) -> str:
    """One line from a server, such as a status or an error, without control characters."""
    return "".join(c if c.isprintable() or c in _JOINERS else "?" for c in text)


def reply_lines(reply: Reply, limit: int | None = None) -> Iterator[str]:
    """A reply as lines for a user to read. limit: as in value_text()."""
    if isinstance(reply, bytes):
        yield from value_text(reply, limit).split("\n")
    elif isinstance(reply, Verbatim):
        yield from _block(reply.data)
    elif isinstance(reply, ErrorReply):
        yield error_line(reply.text)
    elif isinstance(reply, list | tuple | dict | SetReply | Push):
        yield from _aggregate(reply, limit, 0)
    else:
        yield _scalar(reply)


def error_line(text: str) -> str:
    """An error as the shell shows it."""
    return f"Error: {line_text(text)}"


def _block(data: bytes) -> Iterator[str]:
    """Yield the lines of a text, with unprintable characters replaced."""
    for line in data.decode("utf-8", "replace").splitlines():
        yield line_text(line.replace("\t", "  "))


def _scalar(reply: Reply) -> str:
    if reply is None or isinstance(reply, NullArray):
        return "(nil)"
    if isinstance(reply, bool):
        return "(true)" if reply else "(false)"
    if isinstance(reply, int):
        return f"(integer) {reply}"
    if isinstance(reply, float):
        return f"(double) {reply!r}"
    if isinstance(reply, Simple):
        return line_text(reply.text)
    return line_text(str(reply))


def _item(reply: Reply, limit: int | None) -> str:
    if isinstance(reply, bytes):
        return value_text(reply, limit, inline=True)
    if isinstance(reply, Verbatim):
        return value_text(reply.data, limit, inline=True)
    if isinstance(reply, ErrorReply):
        return error_line(reply.text)
    return _scalar(reply)


def _aggregate(reply: Any, limit: int | None, depth: int) -> Iterator[str]:
    """Numbered items, or "key: value" for maps; what they hold is indented below them."""
    pad = "   " * depth
    if isinstance(reply, SetReply | Push):
        reply = reply.items
    if not reply:
        yield f"{pad}(empty)"
        return
    if isinstance(reply, dict):
        labels = [f"{_item(key, limit)}: " for key in reply]
        items = list(reply.values())
    else:
        width = len(str(len(reply)))
        labels = [f"{index:>{width}}) " for index in range(1, len(reply) + 1)]
        items = list(reply)
    for label, item in zip(labels, items, strict=True):
        nested = isinstance(item, list | tuple | dict | SetReply | Push)
        if not nested:
            yield f"{pad}{label}{_item(item, limit)}"
        elif not _length(item):
            yield f"{pad}{label}(empty)"
        elif depth < MAX_DEPTH:
            yield f"{pad}{label.rstrip()}"
            yield from _aggregate(item, limit, depth + 1)


def _length(reply: Any) -> int:
    return len(reply.items if isinstance(reply, SetReply | Push) else reply)


def plain(reply: Reply) -> Any:
    """Convert a reply for JSON. Bytes become text if they are UTF-8, else {"base64": ...}."""
    if isinstance(reply, bytes):
        try:
            return reply.decode()
        except UnicodeDecodeError:
            return {"base64": b64encode(reply).decode("ascii")}
    if isinstance(reply, Verbatim):
        return reply.data.decode("utf-8", "replace")
    if isinstance(reply, Simple):
        return reply.text
    if isinstance(reply, ErrorReply):
        return {"error": reply.text}
    if isinstance(reply, SetReply | Push):
        return [plain(item) for item in reply.items]
    if isinstance(reply, list | tuple):
        return [plain(item) for item in reply]
    if isinstance(reply, dict):
        return {_json_key(key): plain(value) for key, value in reply.items()}
    if isinstance(reply, float) and not isfinite(reply):
        return str(reply)  # JSON has no such numbers
    return None if isinstance(reply, NullArray) else reply


def _json_key(key: Reply) -> str:
    if isinstance(key, bytes):
        return key.decode("utf-8", "backslashreplace")
    return key.text if isinstance(key, Simple) else str(key)


def figures_lines(figures: dict[str, Any], depth: int = 1) -> Iterator[str]:
    """Nested statistics as indented "name: value" lines; plain values come before sections."""
    pad = "  " * depth
    for name, value in figures.items():
        if not isinstance(value, dict):
            yield f"{pad}{line_text(str(name))}: {line_text(_figure(value))}"
    for name, value in figures.items():
        if isinstance(value, dict) and value:
            yield f"{pad}{line_text(str(name))}:"
            yield from figures_lines(value, depth + 1)


def _figure(value: Any) -> str:
    if isinstance(value, bytes):
        return value_text(value, inline=True)
    if isinstance(value, list | tuple):
        return ", ".join(_figure(item) for item in value)
    if value is None:
        return "-"
    return str(value).lower() if isinstance(value, bool) else str(value)
