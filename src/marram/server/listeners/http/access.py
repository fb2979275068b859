"""Checks a request's Host and Origin, to defend against web pages that a local user visits.

* DNS rebinding: a foreign page can make the browser connect to this server, but the browser still
  sends that page's host name. So a request is refused unless its Host is an IP address, a name of
  this machine, or an allowed name.
* Cross-site requests: a write is refused if the browser says that another site caused it. Its
  Sec-Fetch-Site decides, which stays right if a proxy changes Host. Browsers send that only over
  HTTPS and to loopback; without it, Origin has to match Host.
* Repeated writes: a browser sends a request again by itself if a reused connection breaks before
  the response. So the web console gives each write an id, and one that was seen before is refused.

Not here: passwords (calls.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import ipaddress
import re
from collections import deque
from functools import lru_cache
from typing import Final

from marram.server.config import ServerConfig
from marram.server.listeners.http.api import Request
from marram.server.listeners.refused import Refused, bad_request

_HOST: Final = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[^:\[\]/@\s]+)(?::\d{1,5})?")
# A browser repeats a request as soon as its connection breaks, so a few ids are enough.
_WRITE_IDS_MAX: Final = 256


class Access:
    """The checks, and the host names that the configuration allows."""

    def __init__(self, config: ServerConfig) -> None:
        names = config.allowed_hosts
        self._any_host = "*" in names
        own = {"localhost", config.host, config.announce or config.host}
        self._hosts = {name.lower().strip("[]").rstrip(".") for name in (*own, *names)}
        self._write_ids: deque[str] = deque(maxlen=_WRITE_IDS_MAX)

    def check_host(self, request: Request) -> None:
        """Raise Refused unless the Host header is an address or an allowed name."""
        given = request.header_values.get("host", ())
        if not given and request.scope["http_version"] == "1.0":
            # The check guards against browsers, and no browser speaks HTTP/1.0.
            return
        if len(given) != 1 or (name := _name_in(given[0])) is None:
            raise bad_request("a request must name its host in one Host header")
        if not (self._any_host or name in self._hosts or name.endswith(".localhost")):
            raise Refused(
                421, "wrong_host", "this server does not answer to that Host; see --allowed-hosts"
            )

    def check_origin(self, request: Request) -> None:
        """Raise Refused if a page of another site caused the write, or a browser repeats it."""
        origin = request.header("origin")
        site = request.header("sec-fetch-site")
        foreign = origin is not None and origin.partition("://")[2] != request.header("host")
        if site != "same-origin" and (foreign or site not in (None, "none")):
            message = "writes from other sites' pages are refused; a proxy must not change Host"
            raise Refused(403, "cross_site", message)
        if origin is not None and (write_id := request.header("x-console-write")):
            if write_id in self._write_ids:
                message = "the connection broke, and the request may or may not have run"
                raise Refused(500, "outcome_unknown", message)
            self._write_ids.append(write_id)

    def forget_write(self, request: Request) -> None:
        """Let a browser repeat a write that has changed nothing."""
        if (write_id := request.header("x-console-write")) and write_id in self._write_ids:
            self._write_ids.remove(write_id)


@lru_cache(maxsize=32)
def _name_in(host: str) -> str | None:
    """The name in a Host header; None if that is malformed.

    Any IP address counts as "localhost", because only names can be rebound.
    """
    if (match := _HOST.fullmatch(host)) is None:
        return None
    name = match[1].strip("[]").rstrip(".").lower()
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name
    return "localhost"
