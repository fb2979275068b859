"""The fast path of RESP parsing: many complete commands at once, each an array of bulk strings.

It accepts only the canonical form of each header, and checks the CRLF after each bulk string. It
stops at the first command that is incomplete or has any other form, and the general parser
continues from there (protocol/resp.py).

Command names are interned: a parsed name is the object that name_of() returned for it, if that was
called before. So looking the command up in a dict compares no bytes.

The fallback parses nothing, because it would only repeat the general parser.

Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

MOST: Final = 1024
"""A command with this many arguments or more is left to the general parser."""


def name_of(name: bytes) -> bytes:
    """Intern a command's name. The fallback returns it unchanged."""
    return name


def take_requests(data: bytes, commands: list[list[bytes]]) -> int:
    """Append the complete commands at the start of `data`; return where the rest begins."""
    return 0
