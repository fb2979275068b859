"""A file or a pipe that `marram load` reads, as a stream of UTF-8: gunzipped and converted.

The input is read once, in pieces, without seeking.

Not here: byte order marks and UTF-16 (coding/text.py), and what the text means (dump.py,
csv_records.py, json_records.py).
Threading: one thread.
"""

from __future__ import annotations

import io
import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from marram.errors import InvalidArgument
from marram.foundation.coding.text import BYTE_ORDER_MARK, as_utf8

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

HEAD_BYTES: Final = 256 << 10
"""How much of the text is looked at to recognize its format."""

PIECE_BYTES: Final = 64 << 10

_NOT_TEXT: Final = {
    rb"PK\x03\x04|\xd0\xcf\x11\xe0": "a spreadsheet or a zip archive: save it as CSV, or unzip it",
    rb"REDIS\d{4}|VALKEY\d{3}": "an RDB file: use `marram import`",
    rb"SQLite format 3\0": "an SQLite database: use `marram migrate`, or export it as CSV",
    rb"BZh\d1AY": "compressed: use `bzcat FILE | marram load`",
    rb"\xfd7zXZ": "compressed: use `xzcat FILE | marram load`",
    rb"\x28\xb5\x2f\xfd": "compressed: use `zstdcat FILE | marram load`",
}
_NOT_ASCII: Final = re.compile(rb"[\x80-\xff]")
_WORD: Final = re.compile(rb"\w*[\x80-\xff][\w\x80-\xff]*")
_UTF8: Final = rb"[\xc2-\xdf][\x80-\xbf]|[\xe0-\xf4][\x80-\xbf]{2}"
# These patterns show that a text is not Windows-1252: UTF-8 sequences, the five bytes that
# Windows-1252 does not use, whole words outside ASCII (Cyrillic, Greek, Asian), and symbols within
# words (Mac Roman, Central European).
_NOT_WESTERN: Final = re.compile(
    _UTF8 + rb"|[\x81\x8d\x8f\x90\x9d]|[\x80-\xff]{4}"
    rb"|[a-z][\x83\x86-\x8e\x9f]|[A-Za-z][\x83\x86-\x8e\x9f\xa1-\xa6\xb3\xb9\xbe\xbf][a-z]"
)


def open_text(
    pieces: Iterator[bytes], encoding: str | None, on_guess: Callable[[str], None] | None
) -> tuple[bytes, io.BufferedReader]:
    """Return the first HEAD_BYTES or more of the text, and a stream of all of it.

    pieces: the input; only the last piece may be shorter than PIECE_BYTES.
    on_guess: receives a message if the text is guessed to be Windows-1252; None disables that.
    Bytes that are of no known encoding are passed on, for the reader to report with their line.
    This and the stream raise InvalidArgument.
    """
    first = next(pieces, b"")
    if first.startswith(b"\x1f\x8b"):
        pieces = _gunzipped(chain([first], pieces))
        first = next(pieces, b"")
    for beginning, what in _NOT_TEXT.items():
        if re.match(beginning, first):
            raise InvalidArgument(f"the file is {what}")
    pieces = _converted(chain([first], pieces), encoding)
    if on_guess is not None and encoding is None and not first.startswith(BYTE_ORDER_MARK):
        pieces = _or_windows_1252(pieces, on_guess)
    head = b""
    while len(head) < HEAD_BYTES and (piece := next(pieces, None)) is not None:
        head += piece
    if b"\0" in head[:100].partition(b"\n")[0]:
        raise InvalidArgument("the file is not text: give a CSV file, a JSON file or a dump")
    return head, io.BufferedReader(_Stream(chain([head], pieces)), PIECE_BYTES)


def _gunzipped(pieces: Iterable[bytes]) -> Iterator[bytes]:
    import gzip

    try:
        with gzip.open(io.BufferedReader(_Stream(pieces))) as file:
            yield from iter(partial(file.read, PIECE_BYTES), b"")
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise InvalidArgument(f"the gzip file is damaged or cut short ({error})") from None


def _converted(pieces: Iterable[bytes], encoding: str | None) -> Iterator[bytes]:
    try:
        yield from as_utf8(pieces, encoding)
    except InvalidArgument:
        raise
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def _or_windows_1252(pieces: Iterator[bytes], on_guess: Callable[[str], None]) -> Iterator[bytes]:
    """Convert from Windows-1252 if the first character beyond ASCII is not UTF-8."""
    for piece in pieces:
        if piece.isascii():
            yield piece
            continue
        # Add the next piece, because a multibyte character may span both pieces.
        text = piece + next(pieces, b"")
        start = next(_NOT_ASCII.finditer(text)).start()
        if not _NOT_WESTERN.search(text):
            word = next(_WORD.finditer(text[max(0, start - 20) : start + 20]))[0].decode("cp1252")
            on_guess(
                f"the file is not UTF-8, and is read as Windows-1252, as in {word!r}; "
                "if that looks wrong, load it again with --encoding"
            )
        while text and not _NOT_WESTERN.search(text):
            yield text.decode("cp1252").encode()
            text = next(pieces, b"")
        yield text
        yield from pieces


class _Stream(io.RawIOBase):
    """Pieces of bytes as a file."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._piece = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        if count := self._piece.readinto(buffer):
            return count
        self._piece = io.BytesIO(next(self._pieces, b""))
        return self._piece.readinto(buffer)
