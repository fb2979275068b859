"""A client on the test hosts that finds its primary by Sentinel.

Threading: the main thread; each client in one thread.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from tests.system.network.hosts import Host
from tests.system.network.servers import PASSWORD, RESP_PORT, exchange

_TIMEOUT_S = 1


def ask(address: str, port: int, *words: str) -> Any:
    """Run a command on a new connection. Returns None if there is no reply."""
    with suppress(OSError, EOFError), socket.create_connection((address, port), _TIMEOUT_S) as sock:
        exchange(sock, "AUTH", PASSWORD)
        return exchange(sock, *words)
    return None


def primary_named_by(host: Host, port: int) -> str:
    """The address that a Sentinel gives its clients; "" if it gives none."""
    found = ask(host.address, port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return str(found[0].decode()) if isinstance(found, list) else ""


class Client:
    """It keeps its connection until a write fails, and then calls find() for an address.

    waits: a write counts only once WAIT has reported that a replica has it.
    """

    def __init__(self, find: Callable[[], str], *, waits: bool) -> None:
        self._find, self._waits = find, waits
        self._socket: socket.socket | None = None

    def write(self, key: str) -> bool:
        """Whether a write is acknowledged."""
        with suppress(OSError, EOFError):
            if self._socket is None:
                if not (address := self._find()):
                    return False
                self._socket = socket.create_connection((address, RESP_PORT), _TIMEOUT_S)
                exchange(self._socket, "AUTH", PASSWORD)
            is_set = exchange(self._socket, "SET", key, "1") == b"OK"
            if is_set and (not self._waits or exchange(self._socket, "WAIT", "1", "0") in (1, 2)):
                return True
        self.close()
        return False

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
