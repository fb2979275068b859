"""A file or a pipe that `marram load` reads, as a stream of UTF-8: gunzipped and converted.

The input is read in pieces, without seeking. A gzip file's checksum is checked only at its end.

Not here: byte order marks and UTF-16 (coding/text.py), and what the text means (dump.py,
csv_records.py, json_records.py).
Threading: one thread.
"""

from __future__ import annotations

import io
import re
import zlib
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from marram.errors import InvalidArgument
from marram.foundation.coding.text import as_utf8

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

HEAD_BYTES: Final = 256 << 10
"""How much of the text is looked at to recognize its format."""

PIECE_BYTES: Final = 64 << 10

GZIP: Final = b"\x1f\x8b"
"""The first bytes of a gzip file."""

_NOT_TEXT: Final = {
    rb"PK\x03\x04|\xd0\xcf\x11\xe0": "a spreadsheet or a zip archive: save it as CSV, or unzip it",
    rb"REDIS\d{4}|VALKEY\d{3}": "an RDB file: use `marram import`",
    rb"SQLite format 3\0": "an SQLite database: use `marram migrate`, or export it as CSV",
    rb"BZh\d1AY": "compressed: use `bzcat FILE | marram load`",
    rb"\xfd7zXZ": "compressed: use `xzcat FILE | marram load`",
    rb"\x28\xb5\x2f\xfd": "compressed: use `zstdcat FILE | marram load`",
}


def open_text(pieces: Iterator[bytes], encoding: str | None) -> tuple[bytes, io.BufferedReader]:
    """Return the first HEAD_BYTES or more of the text, and a stream of all of it.

    pieces: the input; only the last piece may be shorter than PIECE_BYTES.
    encoding: that of a file without a byte order mark; None for UTF-8.
    Bytes that are not UTF-8 are passed on, for the parser to refuse with their line.
    This and the stream raise InvalidArgument.
    """
    first = next(pieces, b"")
    if first.startswith(GZIP):
        pieces = _gunzipped(chain([first], pieces))
        first = next(pieces, b"")
    for beginning, what in _NOT_TEXT.items():
        if re.match(beginning, first):
            raise InvalidArgument(f"the file is {what}")
    pieces = _converted(chain([first], pieces), encoding)
    head = b""
    while len(head) < HEAD_BYTES and (piece := next(pieces, None)) is not None:
        head += piece
    if b"\0" in head[:100].partition(b"\n")[0]:
        raise InvalidArgument(
            "the file is not text in UTF-8: give a CSV file, a JSON file or a dump. If it is "
            "UTF-16 without a byte order mark, add --encoding utf-16-le or --encoding utf-16-be"
        )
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
