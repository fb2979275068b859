"""Writes JSON in short slices, so that other clients are served while a long value is encoded.

A value of up to _SHORT_BYTES becomes a str, and a longer one a LongString, which is encoded a piece
at a time while it is sent, and so needs little memory. A long array becomes a JsonText a few
members at a time, so that it is never held both as values and as text. The text is that of
json.dumps().

Not here: parsing (json_slices.py), and sending the pieces (replies.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
from base64 import b64encode
from binascii import b2a_base64
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterable, Iterator
from json.encoder import encode_basestring_ascii
from typing import Any, Final, TypeVar

from marram.foundation.knobs import knob
from marram.server.listeners.http.json_slices import Sliced

T = TypeVar("T")

# A multiple of 3, so that base64 pads only the last piece.
_PIECE_BYTES: Final = knob("http.json_pieces.piece_bytes", 3 << 16)
# A value up to this size is encoded whole. The limit is small, because a response can have
# thousands of values.
_SHORT_BYTES: Final = knob("http.json_pieces.short_bytes", 4 << 10)
# So many members of a long array are encoded together.
_RUN_MEMBERS: Final = knob("http.json_pieces.run_members", 64)
# By how many bytes JSON's escape is longer than a character's UTF-8, indexed by its first byte.
_GROWTH: Final = (
    bytes(len(json.dumps(chr(code))) - len('"x"') for code in range(0x80))
    + bytes(0x40)  # these bytes begin no character
    + bytes([6 - 2] * 0x20 + [6 - 3] * 0x10 + [12 - 4] * 0x10)
)
_NO_GROWTH: Final = bytes(code for code, growth in enumerate(_GROWTH) if not growth)
_GROWTHS: Final = frozenset(_GROWTH) - {0}


class LongString:
    """A long value as a JSON string, without the quotes.

    Iterating yields the encoded pieces, and len() is their total size.
    """

    __slots__ = ("_data", "_encode", "_size_bytes")
    __hash__ = None  # type: ignore[assignment]

    def __init__(
        self, encode: Callable[[bytes], Iterator[bytes]], data: bytes, size_bytes: int
    ) -> None:
        self._encode = encode
        self._data = data
        self._size_bytes = size_bytes

    def __iter__(self) -> Iterator[bytes]:
        return self._encode(self._data)

    def __len__(self) -> int:
        return self._size_bytes

    def __eq__(self, other: object) -> bool:
        """Compare with a string from a request, for the "checks" of POST /v1/command."""
        data = b64encode(self._data) if self._encode is _base64_pieces else self._data
        return bool(other == data.decode())


Piece = bytes | LongString


class JsonText:
    """A value that is encoded already."""

    __slots__ = ("pieces",)
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, pieces: list[Piece]) -> None:
        self.pieces = pieces

    def __eq__(self, other: object) -> bool:
        """Compare with a value from a request, like LongString."""
        return bool(json.loads(b"".join(bytes_of(self.pieces)), parse_float=Double) == other)


class Double(float):
    """A float that also equals the integers that round to it.

    JavaScript writes a large float as an integer, with zeros in place of its last digits.
    """

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other: object) -> bool:
        """Compare with a value from a request, like LongString."""
        # Convert an integer through str(): float() raises for a huge int, but not for its digits.
        return float(self) == (float(str(other)) if type(other) is int else other)

    def __ne__(self, other: object) -> bool:
        return not self == other


def as_text(data: bytes) -> Sliced[str | LongString]:
    """Decode UTF-8. Raises UnicodeDecodeError."""
    if len(data) <= _SHORT_BYTES:
        return data.decode()
    # Validate and measure the text first, because a response begins with its status and length.
    size_bytes = len(data)
    for piece, _ in zip(_slices(data), _decoded(data), strict=True):
        if growths := piece.translate(_GROWTH, _NO_GROWTH):
            size_bytes += sum(each * growths.count(each) for each in _GROWTHS)
        yield
    return LongString(_slices if size_bytes == len(data) else _text_pieces, data, size_bytes)


def as_base64(data: bytes) -> str | LongString:
    """Encode as base64."""
    piece = base64_piece(data)
    return piece.decode() if isinstance(piece, bytes) else piece


def text_piece(data: bytes) -> Sliced[Piece]:
    """Return UTF-8 as a JSON string, without the quotes. Raises UnicodeDecodeError."""
    text = yield from as_text(data)
    return _escaped(text) if isinstance(text, str) else text


def base64_piece(data: bytes) -> Piece:
    """Return base64 as a JSON string, without the quotes."""
    if len(data) <= _SHORT_BYTES:
        return b2a_base64(data, newline=False)
    return LongString(_base64_pieces, data, (len(data) + 2) // 3 * 4)


def as_array(
    items: Iterable[T], convert: Callable[[T], Sliced[Any]]
) -> Sliced[list[Any] | JsonText]:
    """Return an array of the converted items. `convert` must turn ASCII bytes into their text."""
    pieces: list[Piece] = [b"["]
    run: list[Any] = []
    # This does not use runs_of(), because taking a long item from `items` may be slow by itself.
    for item in items:
        if len(run) == _RUN_MEMBERS:
            pieces += *_pieces_within(run), b", "
            run.clear()
            yield
        # HOT: most items are short strings, which need no generator.
        if isinstance(item, bytes) and len(item) <= _SHORT_BYTES and item.isascii():
            run.append(item.decode())
        else:
            run.append((yield from convert(item)))
    return run if len(pieces) == 1 else JsonText([*pieces, *_pieces_within(run), b"]"])


def runs_of(items: list[T]) -> Iterator[list[T]]:
    """Yield the items in lists, each of which is encoded in one slice."""
    for at in range(0, len(items), _RUN_MEMBERS):
        yield items[at : at + _RUN_MEMBERS]


def joined(pieces: list[Piece]) -> list[Piece]:
    """Return the same text in one piece, unless it has a LongString."""
    try:
        return [b"".join(pieces)]  # type: ignore[arg-type]
    except TypeError:
        return pieces


def bytes_of(pieces: list[Piece]) -> Iterator[bytes]:
    """Yield the bytes of the pieces."""
    for piece in pieces:
        if isinstance(piece, bytes):
            yield piece
        else:
            yield from piece


def pieces_of(value: Any) -> list[Piece]:
    """Return the JSON of a value; in one piece unless it has a LongString or a JsonText."""
    if isinstance(value, JsonText):
        return value.pieces
    if isinstance(value, LongString):
        return [b'"', value, b'"']
    try:
        return [json.dumps(value).encode()]
    except TypeError:
        # The value contains a LongString or a JsonText, so its members are written one by one
        # below.
        if not isinstance(value, dict | list):
            raise
    is_object = isinstance(value, dict)
    pieces: list[Piece] = [b"{" if is_object else b"["]
    for at, member in enumerate(value):
        if at:
            pieces.append(b", ")
        if is_object:
            pieces.append(b'"%b": ' % _escaped(member))
        pieces += pieces_of(value[member] if is_object else member)
    pieces.append(b"}" if is_object else b"]")
    return pieces


def _pieces_within(array: list[Any]) -> list[Piece]:
    """Return the JSON of an array without its brackets."""
    pieces = pieces_of(array)
    whole = pieces[0]
    return [whole[1:-1]] if len(pieces) == 1 and isinstance(whole, bytes) else pieces[1:-1]


def _slices(data: bytes) -> Iterator[bytes]:
    for at in range(0, len(data), _PIECE_BYTES):
        yield data[at : at + _PIECE_BYTES]


def _decoded(data: bytes) -> Iterator[str]:
    """Yield the text of each of _slices(). Raises UnicodeDecodeError."""
    decode = getincrementaldecoder("utf-8")().decode
    for at in range(0, len(data), _PIECE_BYTES):
        end = at + _PIECE_BYTES
        yield decode(data[at:end], end >= len(data))


def _text_pieces(data: bytes) -> Iterator[bytes]:
    return map(_escaped, _decoded(data))


def _base64_pieces(data: bytes) -> Iterator[bytes]:
    return map(b64encode, _slices(data))


def _escaped(text: str) -> bytes:
    return encode_basestring_ascii(text)[1:-1].encode()
