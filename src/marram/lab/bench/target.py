"""Parses the address of a server to measure, whose scheme selects the protocol.

An address is HOST:PORT, or a marram://, redis://, http://, frame:// or grpc:// URL. A scheme with
an "s" appended uses TLS.

Not here: the rest of the URL, and masking its password (api/client/url.py).

Threading: frozen values.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from marram.api.client.url import SCHEME, Target, parse_address
from marram.errors import InvalidArgument

PROTOCOLS = ("resp", "http", "frame", "grpc")

_SCHEMES = {  # scheme: protocol, default port
    "marram": ("resp", 7379),
    "redis": ("resp", 6379),
    "http": ("http", 7380),
    "frame": ("frame", 7381),
    "grpc": ("grpc", 7382),
}
_PORT = re.compile(r":[0-9]+(?:/|$)")


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A server and the protocol to speak with it: one of PROTOCOLS."""

    protocol: str
    target: Target

    def __str__(self) -> str:
        """As a URL, the password masked."""
        scheme = "marram" if self.protocol == "resp" else self.protocol
        return str(self.target).replace(SCHEME, scheme, 1)


def parse_endpoint(text: str, password: str = "") -> Endpoint:
    """Parse a URL, or HOST[:PORT], which means RESP.

    password: used if the URL has none. Raises InvalidArgument, which never contains the password.

    >>> parse_endpoint("http://127.0.0.1").target.address
    '127.0.0.1:7380'
    """
    given, separator, rest = text.partition("://")
    if not separator:
        return Endpoint("resp", parse_address(text, password=password))
    scheme = given if given in _SCHEMES else given.removesuffix("s")
    if scheme not in _SCHEMES:
        known = ", ".join(f"{name}://" for name in _SCHEMES)
        raise InvalidArgument(f"the target must be HOST:PORT or one of {known}, not {given}://")
    protocol, port = _SCHEMES[scheme]
    target = parse_address(f"{SCHEME}{given[len(scheme) :]}://{rest}", password=password)
    if not _PORT.search(rest.partition("?")[0].rpartition("@")[2]):
        target = replace(target, port=port)
    if target.keyspace and protocol != "resp":
        raise InvalidArgument(f"{scheme}:// reaches only keyspace 0")
    return Endpoint(protocol, target)
