"""Reads a password from a file. Servers, clients and commands all get the same one from it.

Threading: any thread.
"""

from __future__ import annotations

import re
from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.coding.text import BYTE_ORDER_MARK, encoding_of, text_of

_LINE_MAX_BYTES: Final = 1 << 20


def read_password(path: str, name: str) -> str:
    """Return the file's first line. name: the option that has named the file.

    A UTF-8 byte order mark is kept as part of the password, because stored digests include it, and
    so do clients that read the same file. Logins succeed with or without the mark
    (server/node/access/rights.py).

    Raises InvalidArgument, whose cause is the OSError if the file cannot be read.
    """
    try:
        with open(path, "rb") as file:
            data = file.readline(_LINE_MAX_BYTES + 1)
            if encoding_of(data) != "UTF-8":
                # In UTF-16 the byte 0x0A need not end a line, so read the rest.
                data += file.read(_LINE_MAX_BYTES + 1 - len(data))
    except OSError as error:
        raise InvalidArgument(f"cannot read {name} {path}: {error.strerror}") from error
    if len(data.rstrip(b"\r\n")) > _LINE_MAX_BYTES:
        raise InvalidArgument(
            f"{name} {path} begins with a line longer than {_LINE_MAX_BYTES} bytes"
        )
    password = re.split("[\r\n]", text_of(data, f"cannot read {name} {path}"), maxsplit=1)[0]
    if not password:
        raise InvalidArgument(f"{name} {path} begins with an empty line")
    return "\ufeff" + password if data.startswith(BYTE_ORDER_MARK) else password
