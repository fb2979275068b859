"""Answers a replica or a node that has dialled a port for clients, and names the frame port.

Its greeting has no end of line, so a parser of RESP would only wait for the rest.

Threading: a pure function.
"""

from __future__ import annotations

import re
from typing import Final

from marram.foundation.protocol.frames import encode_error
from marram.server.replication.address import read_addresses

# The request Replicate or Meet, up to the magic of its hello (docs/protocols/replication.md).
_GREETING: Final = rb"(?s).\0{3}[\3\7]\0{4}.\0{3}marramRP"


def refusal_of_link(first_bytes: bytes, addresses: str) -> bytes:
    """Return the reply if a connection begins as one between servers; otherwise b"".

    addresses: this server's, as it announces them.
    """
    if first_bytes[1:2] != b"\0" or not re.match(_GREETING, first_bytes):
        return b""
    port = read_addresses(addresses).get("frame", "off").rpartition(":")[2]
    return encode_error(f"ERR this port is for clients. Use the frame port, which is {port}")
