"""HOST:PORT as text. An IPv6 address has brackets there, and none as a host by itself.

This module does not use urlsplit(), which changes the case of a host, and which a program with a
shared directory would then have to import.

Not here: URLs (api/client/url.py), and a server's addresses (server/replication/address.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.env.paths import without_password

_ADDRESS: Final = (
    r"(?:\[(?P<literal>[0-9A-Fa-f:.]+(?:%[\w.-]*)?)\]|(?P<host>[^\[\]:/@?#,\s]+))"
    r"(?::(?P<port>[0-9]{1,5}))?"
)


def join_address(host: str, port: int) -> str:
    """Return HOST:PORT.

    >>> join_address("::1", 7381)
    '[::1]:7381'
    """
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_address(address: str) -> tuple[str, int]:
    """The inverse of join_address(). It checks nothing, and gives 0 for a missing port.

    >>> split_address("[::1]:7381"), split_address("")
    (('::1', 7381), ('', 0))
    """
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port) if port.isdecimal() and len(port) <= 5 else 0


def checked_address(text: str, default_port: int = 0) -> tuple[str, int]:
    """Return the host and the port of an address to connect to. Raises InvalidArgument.

    default_port: the port if the text has none; 0 if the text must have one.
    """
    match = re.fullmatch(_ADDRESS, text) if text.isprintable() else None
    if match is None or not (match["port"] or default_port):
        raise InvalidArgument(f"{without_password(text)[:80]!r} is not HOST:PORT")
    port = int(match["port"] or default_port)
    if not 1 <= port <= 65535:
        raise InvalidArgument(f"{text[:80]!r} is not HOST:PORT: the port must be 1 .. 65535")
    return match["literal"] or match["host"], port
