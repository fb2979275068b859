"""Text files that people write: configuration, passwords, users, keys, and what `load` reads.

Editors and shells of Windows begin such a file with a byte order mark, or save it as UTF-16. The
mark decides the encoding, and a file without one is UTF-8. No encoding is guessed. A reader passes
the file's bytes through as_utf8(), and then refuses what is not UTF-8, with the number of the line.

Not here: opening files.
Threading: pure functions.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from marram.errors import InvalidArgument

BYTE_ORDER_MARK: Final = codecs.BOM_UTF8

# UTF-32 must be tested first, because its mark begins with the mark of UTF-16.
_MARKS: Final = {
    (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE): "UTF-32",
    (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE): "UTF-16",
    (BYTE_ORDER_MARK,): "UTF-8",
}


def encoding_of(beginning: bytes, unmarked: str = "UTF-8") -> str:
    """Return the encoding that a file's byte order mark names, or `unmarked` if it has none."""
    return next((name for marks, name in _MARKS.items() if beginning.startswith(marks)), unmarked)


def as_utf8(pieces: Iterable[bytes], encoding: str | None = None) -> Iterator[bytes]:
    """Yield a file's text in UTF-8, without a byte order mark. UTF-8 is passed on unchecked.

    pieces: the file's bytes. The first piece has at least four bytes, unless the file is shorter.
    encoding: that of a file without a byte order mark; None for UTF-8.
    Raises ValueError, naming the encoding, if the bytes are not valid in another encoding.
    """
    pieces = iter(pieces)
    first = next(pieces, b"")
    encoding = encoding_of(first, encoding or "UTF-8")
    pieces = chain([first], pieces)
    if encoding != "UTF-8":
        pieces = map(str.encode, codecs.iterdecode(pieces, encoding))
    try:
        yield next(pieces, b"").removeprefix(BYTE_ORDER_MARK)
        yield from pieces
    except UnicodeError:
        raise ValueError(f"the file is not valid {encoding}; save it as UTF-8") from None


def utf8_of(data: bytes) -> bytes:
    """as_utf8() for a whole file."""
    return b"".join(as_utf8([data]))


def text_of(data: bytes, failure: str) -> str:
    """Return a file's text. Raises InvalidArgument, whose message begins with `failure`."""
    try:
        text = utf8_of(data).decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise InvalidArgument(f"{failure}: line {line} is not UTF-8; save it as UTF-8") from None
    except ValueError as error:
        raise InvalidArgument(f"{failure}: {error}") from None
    # UTF-16 without a byte order mark can be valid UTF-8, and would give another password.
    if "\0" in text:
        raise InvalidArgument(f"{failure}: it has zero bytes, as UTF-16 has; save it as UTF-8")
    return text
