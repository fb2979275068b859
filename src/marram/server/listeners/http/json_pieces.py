"""Writes JSON in short slices, so that other clients are served while a long value is encoded.

A value of up to _PIECE_BYTES becomes a str, and a longer one a LongString, which is encoded a piece
at a time while it is sent, and so needs little memory. The text is that of json.dumps().

Not here: parsing (json_slices.py), and sending the pieces (replies.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
from base64 import b64encode
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator
from typing import Any, Final

from marram.foundation.knobs import knob
from marram.server.listeners.http.json_slices import Sliced

# A multiple of 3, so that base64 pads only the last piece.
_PIECE_BYTES: Final = knob("http.json_pieces.piece_bytes", 3 << 16)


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
        data = self._data if self._encode is _text_pieces else b64encode(self._data)
        return bool(other == data.decode())


Piece = bytes | LongString


def as_text(data: bytes) -> Sliced[str | LongString]:
    """Decode UTF-8. Raises UnicodeDecodeError."""
    if len(data) <= _PIECE_BYTES:
        return data.decode()
    size_bytes = 0
    # Validate and measure the text first, because a response begins with its status and length.
    for piece in _text_pieces(data):
        size_bytes += len(piece)
        yield
    return LongString(_text_pieces, data, size_bytes)


def as_base64(data: bytes) -> str | LongString:
    """Encode as base64."""
    if len(data) <= _PIECE_BYTES:
        return b64encode(data).decode()
    return LongString(_base64_pieces, data, (len(data) + 2) // 3 * 4)


def pieces_of(value: Any) -> Iterator[Piece]:
    """Yield the JSON of a value; in one piece unless it has a LongString."""
    if isinstance(value, LongString):
        yield from (b'"', value, b'"')
        return
    try:
        text = json.dumps(value)
    except TypeError:
        # The value contains a LongString, so its members are written one by one below.
        if not isinstance(value, dict | list):
            raise
    else:
        yield text.encode()
        return
    is_object = isinstance(value, dict)
    yield b"{" if is_object else b"["
    for at, member in enumerate(value):
        if at:
            yield b", "
        if is_object:
            yield b'"%b": ' % _escaped(member)
        yield from pieces_of(value[member] if is_object else member)
    yield b"}" if is_object else b"]"


def _text_pieces(data: bytes) -> Iterator[bytes]:
    decode = getincrementaldecoder("utf-8")().decode
    for at in range(0, len(data), _PIECE_BYTES):
        end = at + _PIECE_BYTES
        yield _escaped(decode(data[at:end], end >= len(data)))


def _base64_pieces(data: bytes) -> Iterator[bytes]:
    for at in range(0, len(data), _PIECE_BYTES):
        yield b64encode(data[at : at + _PIECE_BYTES])


def _escaped(text: str) -> bytes:
    return json.dumps(text)[1:-1].encode()
