"""Looks up the addresses of other servers, and keeps them for when the name service fails.

A follower opens a new connection for each leader's log. So without the kept addresses, nodes that
are connected to each other could elect a leader while names do not resolve, and then not commit.

Not here: connecting (listeners/links.py).
Threading: the event loop's thread. The loop runs lookups on its own threads.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final

# How long to wait for a new lookup before falling back to the cached addresses.
_FRESH_WAIT_S: Final = 0.25


class Names:
    """The newest addresses of each name. A name has one lookup in flight at most."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._known: dict[str, list[str]] = {}
        self._lookups: dict[str, asyncio.Task[str]] = {}

    async def addresses(self, host: str) -> list[str]:
        """Return a host's numeric addresses. Raises OSError if it has never had any."""
        with suppress(OSError):
            socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
            return [host]
        lookup = self._lookups.get(host)
        if lookup is None or lookup.done():
            lookup = self._lookups[host] = self._loop.create_task(self._look_up(host))
        await asyncio.wait([lookup], timeout=_FRESH_WAIT_S if host in self._known else None)
        if host not in self._known:
            raise OSError(lookup.result())
        return self._known[host]

    def close(self) -> None:
        """Cancel the lookups."""
        for lookup in self._lookups.values():
            lookup.cancel()

    async def _look_up(self, host: str) -> str:
        """Record a name's addresses. Returns why it has none, or ""."""
        try:
            found = await self._loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError, RuntimeError) as error:
            # RuntimeError means that no thread could be started for the lookup.
            return str(error)
        # Format the addresses with getnameinfo(), which keeps an IPv6 scope id.
        numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
        self._known[host] = [socket.getnameinfo(each[4], numeric)[0] for each in found]
        return ""
