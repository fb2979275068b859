"""Parses JSON in short slices, so that other clients are served while a large body is read.

json.loads() is one C call that holds the GIL, so a thread would stop the event loop just as long.
Here the C scanner sees one window of PIECE characters at a time. A value that fits in a window is
scanned at once. A larger object is read member by member, a larger array a few members at a time,
and a larger string in pieces.

Copying or freeing 64 MB takes long too. So the body stays in the chunks in which it came, which are
decoded when the parser gets there; a long string stays in pieces; the result is freed in slices.

Parsing is strict: NaN, Infinity and duplicate members are errors.

Not here: what a body has to contain (bodies.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import gc
import json
import re
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from encodings import utf_8
from json import JSONDecodeError
from typing import Any, Final, TypeVar

from marram.foundation.env import posix_env
from marram.foundation.knobs import knob

T = TypeVar("T")

Sliced = Generator[None, None, T]
"""Work that yields wherever it may be interrupted, and returns its result."""

PIECE: Final = knob("http.json_slices.piece", 16 * 1024)
"""The most characters that one slice scans or decodes."""

_TURN_NS: Final = 1_000_000
# The garbage collector is disabled while a text longer than this is parsed.
_UNCOLLECTED_BYTES: Final = knob("http.json_slices.uncollected_bytes", 256 * 1024)
# The nesting limit for values larger than a window, because each level rescans the window.
_DEPTH_MAX: Final = 32
# One slice reads up to this many members of an array.
_RUN_MEMBERS: Final = knob("http.json_slices.run_members", 256)
_ESCAPE_MAX: Final = len(r"\u0000")
_BLANKS: Final = re.compile(r"[ \t\n\r]*")
_COMMA: Final = re.compile(r"[ \t\n\r]*,[ \t\n\r]*")
_TWICE: Final = "an object has a member twice"


class TooMany(Exception):
    """An array or an object has too many members."""


class LongText:  # noqa: PLW1641 - __eq__() makes it unhashable, as it should be
    """A string longer than PIECE characters, split into pieces of that length."""

    __slots__ = ("pieces",)

    def __init__(self, pieces: list[str]) -> None:
        self.pieces = pieces

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, str) or len(other) != sum(map(len, self.pieces)):
            return False
        return all(other.startswith(piece, at * PIECE) for at, piece in enumerate(self.pieces))


async def in_turns(slices: Sliced[T]) -> T:
    """Run the slices and return their result. The event loop gets a turn every millisecond."""
    now_ns = posix_env().monotonic_ns
    until_ns = now_ns() + _TURN_NS
    while True:
        try:
            next(slices)
        except StopIteration as end:
            result: T = end.value
            return result
        if now_ns() >= until_ns:
            await asyncio.sleep(0)
            until_ns = now_ns() + _TURN_NS


class Document:
    """An incremental parser of one UTF-8 JSON text. Its error messages match the json module's."""

    def __init__(self, chunks: deque[bytes]) -> None:
        """chunks: the text. Each chunk is removed from the deque when it is decoded."""
        self._chunks = chunks
        self.size_bytes: int = sum(map(len, self._chunks))
        self.has_long_text: bool = False  # parse() has made a LongText
        self._decode = utf_8.IncrementalDecoder().decode
        # This is the decoded text. _fill() drops the part that has been parsed.
        self._text = ""
        self._at = 0  # the parser's index into `_text`
        self._window, self._window_at = "", -1
        # The offset, line and column in the whole document at which `_text` begins.
        self._dropped = self._lines = self._columns = 0
        self._max_members = 0
        # What _free() must free: the result, or the arrays and objects that are still being parsed.
        self._owned: list[Any] = []
        # This set has the id() of each container that may be larger than a window.
        self._large: set[int] = set()

    async def read(self, convert: Callable[[Document], Sliced[T]]) -> T:
        """Return convert(self), run in turns, and free what parse() has made.

        Freeing empties the parsed arrays and objects. To keep one of them, `convert` must remove
        it from its parent.
        """
        # A garbage collection would traverse everything parsed so far, and block the event loop.
        pauses_collector = self.size_bytes > _UNCOLLECTED_BYTES and gc.isenabled()
        if pauses_collector:
            gc.disable()
        try:
            return await in_turns(convert(self))
        finally:
            try:
                if self._chunks or self._owned:
                    await in_turns(self._free())
            finally:
                if pauses_collector:
                    gc.enable()

    def is_blank(self) -> Sliced[bool]:
        """Return whether nothing but white space is left. Raises UnicodeDecodeError."""
        return not (yield from self._peek())

    def parse(self, max_members: int) -> Sliced[Any]:
        """Return the text's value. A long string in it is a LongText.

        Raises ValueError, RecursionError.
        Raises TooMany as soon as an object that is larger than a window has more than `max_members`
        members, or such an array has more arrays and objects than that, which bounds their memory.
        """
        if self.size_bytes <= PIECE:
            self._fill()
            return _DECODER.decode(self._text)
        self._max_members = max_members
        value = yield from self._value(0)
        self._owned.append(value)
        if not (yield from self.is_blank()):
            raise self._error("Extra data")
        return value

    # -- private -----------------------------------------------------------------------------------

    def _free(self) -> Sliced[None]:
        while self._chunks:
            self._chunks.pop()
            yield
        stack = self._owned
        while stack:
            top = stack[-1]
            if type(top) is LongText:
                stack[-1] = top.pieces
            elif top and type(top) in (list, dict) and id(top) in self._large:
                stack.append(top.pop() if type(top) is list else top.popitem()[1])
            else:
                stack.pop()
                yield

    def _fill(self) -> None:
        """Decode chunks until more than a window follows the position, or none is left."""
        while self._chunks and len(self._text) - self._at <= PIECE:
            read = self._at if self.size_bytes > PIECE else 0
            self._lines, self._columns = self._line_and_column(read)
            chunk = self._chunks.popleft()
            self._text = self._text[read:] + self._decode(chunk, not self._chunks)
            self._dropped += read
            self._at -= read
            self._window_at -= read

    def _line_and_column(self, at: int) -> tuple[int, int]:
        """Return where an index of _text is in the whole text, counting from 0."""
        newline = self._text.rfind("\n", 0, at)
        if newline < 0:
            return self._lines, self._columns + at
        return self._lines + self._text.count("\n", 0, at), at - newline - 1

    def _value(self, depth: int) -> Sliced[Any]:
        """Read the next value."""
        first = yield from self._peek()
        # Most of a large body is in an array of its outermost object, so neither is scanned.
        found: tuple[Any, ...] = ()
        if depth > 1 or first not in ("[", "{"):
            found = self._scan()
            if not found and self._window_at < self._at:
                self._window, self._window_at = self._text[self._at : self._at + PIECE], self._at
                found = self._scan()
        yield
        if found:
            return found[0]
        # The value is larger than a window, or has an error, which reading its parts will find.
        if first not in ('"', "[", "{"):
            raise self._error("Expecting value")
        if depth >= _DEPTH_MAX:
            raise RecursionError
        self._at += 1
        if first == '"':
            return (yield from self._string())
        members: Any = [] if first == "[" else {}
        self._large.add(id(members))
        self._owned.append(members)
        yield from (self._array if first == "[" else self._object)(members, depth + 1)
        return self._owned.pop()

    def _peek(self) -> Sliced[str]:
        """Skip white space, and return the next character; "" at the end."""
        while True:
            self._fill()
            char = self._text[self._at : self._at + 1]
            if not char or char not in " \t\n\r":
                return char
            blanks = _BLANKS.match(self._text, self._at, self._at + PIECE)
            assert blanks is not None
            self._at = blanks.end()
            yield

    def _error(self, message: str, offset: int = 0) -> ValueError:
        """Return an error located `offset` characters after the current position."""
        at = self._at + max(0, offset)
        line, column = self._line_and_column(at)
        where = f"line {line + 1} column {column + 1} (char {self._dropped + at})"
        return ValueError(f"{message}: {where}")

    def _scan(self) -> tuple[Any, ...]:
        """Read a value that lies within the window, and return (value,); otherwise ()."""
        try:
            value, end = _DECODER.raw_decode(self._window, self._at - self._window_at)
        except JSONDecodeError:
            return ()
        is_last = not self._chunks and self._window_at + PIECE >= len(self._text)
        # A value that ends near the window's edge may be a number that continues beyond it.
        if not is_last and end + len("e+") >= PIECE:
            return ()
        self._at = self._window_at + end
        return (value,)

    def _scan_members(self, most: int) -> list[Any]:
        """Read up to `most` further members of an array, with their commas, from the window.

        It stops before a member that has an error or ends near the edge, as _scan() would.
        HOT: benchmarks/parts/protocols.py.
        """
        window, at, found = self._window, self._at - self._window_at, []
        edge = len(window) - len("e+")
        with suppress(JSONDecodeError, StopIteration):
            for _ in range(most):
                if (comma := _COMMA.match(window, at)) is None:
                    break
                value, end = _scan_once(window, comma.end())
                if end >= edge:
                    break
                found.append(value)
                at = end
        self._at = self._window_at + at
        return found

    def _take(self, expected: str, message: str) -> Sliced[str]:
        """Read one of the expected characters."""
        char = yield from self._peek()
        if not char or char not in expected:
            raise self._error(message)
        self._at += 1
        return char

    def _is_empty(self, close: str) -> Sliced[bool]:
        is_empty = (yield from self._peek()) == close
        self._at += is_empty
        return is_empty

    def _array(self, items: list[Any], depth: int) -> Sliced[None]:
        containers, is_over = 0, (yield from self._is_empty("]"))
        while not is_over:
            items.append((yield from self._value(depth)))
            containers += type(items[-1]) in (list, dict)
            if containers > self._max_members:
                raise TooMany
            run = self._scan_members(min(_RUN_MEMBERS, self._max_members - containers))
            items += run
            types = list(map(type, run))
            containers += types.count(list) + types.count(dict)
            is_over = (yield from self._take(",]", "Expecting ',' delimiter")) == "]"

    def _object(self, members: dict[str, Any], depth: int) -> Sliced[None]:
        is_over = yield from self._is_empty("}")
        while not is_over:
            if (yield from self._peek()) != '"':
                raise self._error("Expecting property name enclosed in double quotes")
            name = yield from self._value(depth)
            if type(name) is LongText:
                name = "".join(name.pieces)
            if name in members:
                raise ValueError(_TWICE)
            yield from self._take(":", "Expecting ':' delimiter")
            members[name] = yield from self._value(depth)
            if len(members) > self._max_members:
                raise TooMany
            is_over = (yield from self._take(",}", "Expecting ',' delimiter")) == "}"

    def _string(self) -> Sliced[str | LongText]:
        pieces: list[str] = []
        self._large.add(id(pieces))
        self._owned.append(pieces)
        last, is_over = "", False
        while not is_over:
            piece, is_over = self._string_piece()
            last += piece
            if len(last) > PIECE:
                pieces.append(last[:PIECE])
                last = last[PIECE:]
            yield
        self._owned.pop().append(last)
        self.has_long_text |= len(pieces) > 1
        return LongText(pieces) if len(pieces) > 1 else last

    def _string_piece(self) -> tuple[str, bool]:
        """Read a piece of a string; return it, and whether the string ends there."""
        self._fill()
        if self._at == len(self._text):
            raise self._error("Unterminated string")
        # A piece must not end within an escape, nor between the halves of a surrogate pair.
        for size in range(PIECE, PIECE - _ESCAPE_MAX, -1):
            source = self._text[self._at : self._at + size]
            try:
                piece, end = _DECODER.raw_decode(f'"{source}"')
            except JSONDecodeError as error:
                message, offset = error.msg, error.pos - 1
                continue
            is_over = end - 1 <= len(source)
            if not is_over and len(piece) > 1 and "\ud800" <= piece[-1] < "\udc00":
                piece, source = piece[:-1], source[:-_ESCAPE_MAX]
            self._at += end - 1 if is_over else len(source)
            return piece, is_over
        raise self._error(message, offset)


def _no_constant(name: str) -> Any:
    raise ValueError(f"{name} is not JSON")


def _no_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError(_TWICE)
    return fields


_DECODER: Final = json.JSONDecoder(parse_constant=_no_constant, object_pairs_hook=_no_duplicates)
# This is raw_decode() without its wrapper. It raises StopIteration where no value begins.
_scan_once: Final[Callable[[str, int], tuple[Any, int]]] = _DECODER.scan_once  # type: ignore[attr-defined]
