"""Which web pages may talk to the HTTP API: the Host and Origin of a request.

Owns these two checks; not passwords (calls.py), nor what a request does. They defend against pages
that a user of this machine visits (DNS rebinding, cross-site requests).

A1  a request whose Host names neither this machine nor an allowed name is refused: a foreign page
    can make a browser connect here, but not make it lie about the name it was given.

Threading: the event loop's.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from starlette.requests import Request

from marram.server.config import ServerConfig
from marram.server.listeners.refused import Refused, bad_request

_HOST: Final = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[^:\[\]/@\s]+)(?::\d{1,5})?")


class Access:
    """The checks, with what they know."""

    def __init__(self, config: ServerConfig) -> None:
        names = {name.lower() for name in config.allowed_hosts}
        self._any_host = "*" in names
        self._hosts = names | {"localhost", config.host.lower().strip("[]")}

    def check_host(self, request: Request) -> None:
        """Keeps A1. Raises Refused."""
        given = request.headers.getlist("host")
        if not given and request.scope["http_version"] == "1.0":
            return  # no browser speaks it
        match = _HOST.fullmatch(given[0]) if len(given) == 1 else None
        if match is None:
            raise bad_request("a request names its host in one Host header")
        name = match[1].strip("[]").rstrip(".").lower()
        if self._any_host or name in self._hosts or name.endswith(".localhost"):
            return
        if _is_address(name):
            return  # only names can be rebound
        raise Refused(
            421, "wrong_host", "this server does not answer to that Host; see --allowed-hosts"
        )

    def check_origin(self, request: Request) -> None:
        """Refuse a write that a page from elsewhere asked for. Raises Refused."""
        origin = request.headers.get("origin")
        site = request.headers.get("sec-fetch-site", "none")
        foreign = origin is not None and origin.partition("://")[2] != request.headers.get("host")
        if foreign or site not in ("none", "same-origin"):
            raise Refused(403, "cross_site", "writes from other sites' pages are refused")


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
