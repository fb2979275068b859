"""Text files that people write: configuration, passwords, users, keys, and what `load` reads.

Editors and shells of Windows begin such a file with a byte order mark, or save it as UTF-16. Every
reader passes the file's bytes through as_utf8(), and then has to understand only UTF-8.

Not here: opening files.
Threading: pure functions.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

BYTE_ORDER_MARK: Final = codecs.BOM_UTF8

# UTF-16 without a byte order mark is recognized by the zero bytes in its first two ASCII
# characters. UTF-32 must be tested first, because its mark begins with the mark of UTF-16.
_BEGINNINGS: Final = (
    (rb"\xff\xfe\0\0|\0\0\xfe\xff", "UTF-32"),
    (rb"\xff\xfe|\xfe\xff", "UTF-16"),
    (rb"([\t-~]\0){2}", "UTF-16-LE"),
    (rb"(\0[\t-~]){2}", "UTF-16-BE"),
)


def as_utf8(pieces: Iterable[bytes], encoding: str | None = None) -> Iterator[bytes]:
    """Yield a file's text in UTF-8, without a byte order mark.

    pieces: the file's bytes. The first piece has at least four bytes, unless the file is shorter.
    encoding: None to detect UTF-16 and UTF-32, and to pass any other bytes on unchecked.
    Raises ValueError, naming the encoding, if the bytes are not valid in that encoding.
    """
    pieces = iter(pieces)
    first = next(pieces, b"")
    encoding = encoding or next((name for how, name in _BEGINNINGS if re.match(how, first)), None)
    pieces = chain([first], pieces)
    if encoding is not None:
        pieces = map(str.encode, codecs.iterdecode(pieces, encoding))
    try:
        yield next(pieces, b"").removeprefix(BYTE_ORDER_MARK)
        yield from pieces
    except UnicodeError:
        raise ValueError(f"the file is not valid {encoding}; save it as UTF-8") from None


def utf8_of(data: bytes) -> bytes:
    """as_utf8() for a whole file."""
    return b"".join(as_utf8([data]))
