"""RESP's requests of many whole commands at once: arrays of bulk strings, and all here.

R1  what is taken is right: a header is read, or compared, in its one canonical form, and the CRLF
    behind a bulk string is looked at. From the first command on that is anything else, the caller
    goes on (protocol/resp.py).
R2  a command's name is the object that name_of() gave, where it was asked for that name before. So
    a look-up by it finds it at once, and compares no bytes.

Plain, it takes none: the caller would only have its own way twice.

Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

MOST: Final = 1024
"""A command with so many arguments, or more, is left."""


def name_of(name: bytes) -> bytes:
    """The one object that stands for a command's name (R2). Plain, any does."""
    return name


def take_requests(data: bytes, commands: list[list[bytes]]) -> int:
    """Append the whole commands at the start of `data`; returns where the rest begins."""
    return 0
