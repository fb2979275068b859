"""Parses JSON in short steps, so that other clients are served while a large body is read.

json.loads() is one C call that holds the GIL, so a thread would stop the event loop just as long.
Here the C scanner sees one window of PIECE characters at a time. A value that fits in a window is
scanned at once. A larger array or object is read member by member, and a larger string in pieces.

Parsing is strict: NaN, Infinity and duplicate members are errors.

Not here: what a body has to contain (bodies.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Generator
from json import JSONDecodeError
from typing import Any, Final, TypeVar

from marram.foundation.env import posix_env

T = TypeVar("T")

Steps = Generator[None, None, T]
"""Work that yields wherever it may be interrupted, and returns its result."""

PIECE: Final = 16 * 1024
"""The most characters that one step scans or decodes."""

_TURN_NS: Final = 1_000_000
_DEPTH_MAX: Final = 32  # of values larger than a window; each level scans that window again
_ESCAPE_MAX: Final = len(r"\u0000")
_BLANKS: Final = re.compile(r"[ \t\n\r]*")
_TWICE: Final = "an object has a member twice"


class TooMany(Exception):
    """An array or an object has too many members."""


async def in_turns(steps: Steps[T]) -> T:
    """Run the steps and return their result. The event loop gets a turn every millisecond."""
    now_ns = posix_env().monotonic_ns
    until_ns = now_ns() + _TURN_NS
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if now_ns() >= until_ns:
            await asyncio.sleep(0)
            until_ns = now_ns() + _TURN_NS


def parse(text: str, max_members: int) -> Steps[Any]:
    """Return the value of a JSON text. Raises ValueError, RecursionError.

    Raises TooMany as soon as an object that is larger than a window has more than `max_members`
    members, or such an array has more arrays and objects than that. Each of those costs the
    garbage collector time, during which nothing else runs.
    """
    if len(text) <= PIECE:
        return _DECODER.decode(text)
    parser = _Parser(text, max_members)
    value = yield from parser.value(0)
    if (yield from parser.peek()):
        raise parser.error("Extra data")
    return value


class _Parser:
    """A position in a text. Its errors have the words of the json module."""

    def __init__(self, text: str, max_members: int) -> None:
        self._text = text
        self._max_members = max_members
        self._at = 0
        self._window = text[:PIECE]
        self._window_at = 0

    def value(self, depth: int) -> Steps[Any]:
        """Read the next value."""
        first = yield from self.peek()
        found = self._scan()
        if not found and self._window_at < self._at:
            self._window, self._window_at = self._text[self._at : self._at + PIECE], self._at
            found = self._scan()
        yield
        if found:
            return found[0]
        # The value is larger than a window, or has an error, which reading its parts will find.
        if first not in ('"', "[", "{"):
            raise self.error("Expecting value")
        if depth >= _DEPTH_MAX:
            raise RecursionError
        self._at += 1
        if first == '"':
            return (yield from self._string())
        return (yield from self._array(depth + 1) if first == "[" else self._object(depth + 1))

    def peek(self) -> Steps[str]:
        """Skip white space, and return the next character; "" at the end."""
        while (char := self._text[self._at : self._at + 1]) and char in " \t\n\r":
            blanks = _BLANKS.match(self._text, self._at, self._at + PIECE)
            assert blanks is not None
            self._at = blanks.end()
            yield
        return char

    def error(self, message: str) -> JSONDecodeError:
        """Return an error at the current position."""
        return JSONDecodeError(message, self._text, self._at)

    def _scan(self) -> tuple[Any, ...]:
        """Read a value that lies within the window, and return (value,); otherwise ()."""
        try:
            value, end = _DECODER.raw_decode(self._window, self._at - self._window_at)
        except JSONDecodeError:
            return ()
        is_last = self._window_at + PIECE >= len(self._text)
        if not is_last and end + len("e+") >= PIECE:  # a number may go on after the window
            return ()
        self._at = self._window_at + end
        return (value,)

    def _take(self, expected: str, message: str) -> Steps[str]:
        """Read one of the expected characters."""
        char = yield from self.peek()
        if not char or char not in expected:
            raise self.error(message)
        self._at += 1
        return char

    def _is_empty(self, close: str) -> Steps[bool]:
        is_empty = (yield from self.peek()) == close
        self._at += is_empty
        return is_empty

    def _array(self, depth: int) -> Steps[list[Any]]:
        items: list[Any] = []
        containers, is_over = 0, (yield from self._is_empty("]"))
        while not is_over:
            items.append((yield from self.value(depth)))
            containers += type(items[-1]) in (list, dict)
            if containers > self._max_members:
                raise TooMany
            is_over = (yield from self._take(",]", "Expecting ',' delimiter")) == "]"
        return items

    def _object(self, depth: int) -> Steps[dict[str, Any]]:
        members: dict[str, Any] = {}
        is_over = yield from self._is_empty("}")
        while not is_over:
            if (yield from self.peek()) != '"':
                raise self.error("Expecting property name enclosed in double quotes")
            name = yield from self.value(depth)
            if name in members:
                raise ValueError(_TWICE)
            yield from self._take(":", "Expecting ':' delimiter")
            members[name] = yield from self.value(depth)
            if len(members) > self._max_members:
                raise TooMany
            is_over = (yield from self._take(",}", "Expecting ',' delimiter")) == "}"
        return members

    def _string(self) -> Steps[str]:
        pieces, is_over = [], False
        while not is_over:
            piece, is_over = self._string_piece()
            pieces.append(piece)
            yield
        return "".join(pieces)

    def _string_piece(self) -> tuple[str, bool]:
        """Read a piece of a string; return it, and whether the string ends there."""
        if self._at == len(self._text):
            raise self.error("Unterminated string")
        # A piece must not end within an escape, nor between the halves of a surrogate pair.
        for size in range(PIECE, PIECE - _ESCAPE_MAX, -1):
            source = self._text[self._at : self._at + size]
            try:
                piece, end = _DECODER.raw_decode(f'"{source}"')
            except JSONDecodeError as error:
                message, at = error.msg, self._at + error.pos - 1
                continue
            is_over = end - 1 <= len(source)
            if not is_over and len(piece) > 1 and "\ud800" <= piece[-1] < "\udc00":
                piece, source = piece[:-1], source[:-_ESCAPE_MAX]
            self._at += end - 1 if is_over else len(source)
            return piece, is_over
        raise JSONDecodeError(message, self._text, at)


def _no_constant(name: str) -> Any:
    raise ValueError(f"{name} is not JSON")


def _no_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError(_TWICE)
    return fields


_DECODER: Final = json.JSONDecoder(parse_constant=_no_constant, object_pairs_hook=_no_duplicates)
