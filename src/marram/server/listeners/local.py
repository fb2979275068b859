"""RESP on a Unix socket, for the processes of one user.

Owns who may come: the user that the server runs as, and root; and how it ends, for what is said is
resp.py's.

L1  a server that is told to end answers all that it was sent. Who sends later is told at once that
    nobody has the other end: so no write is in doubt because the owner of a directory changes.
L2  where root runs the server, and the directory is another user's, the first process of that user
    ends it, and starts the next owner: requests of that user are never run with root's rights.

Threading: the event loop's.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Any

from marram.foundation.env.processes import owner_of, uid_of
from marram.foundation.protocol.resp import RespLimits
from marram.server.listeners.connection import Clients
from marram.server.listeners.resp import RespConnection


class LocalConnection(RespConnection):
    """One client on this machine."""

    __slots__ = ("_socket", "_store_node")

    def __init__(self, clients: Clients, limits: RespLimits) -> None:
        super().__init__(clients, limits)
        self._store_node = clients.node

    def connection_made(self, transport: Any) -> None:
        """A client came; it may be another user's."""
        super().connection_made(transport)
        self._socket = transport.get_extra_info("socket")
        uid = uid_of(self._socket)
        if uid not in (0, os.geteuid()):
            node = self._store_node
            if not os.geteuid() and node.on_shutdown and uid == owner_of(node.store.directory):
                node.on_shutdown(False)  # keeps L2
            self.abort(f"user {uid} may not use this directory")

    def finish(self) -> None:
        """The server is closing: answer what was sent, and take the client to have left (L1)."""
        with suppress(OSError):  # it has left
            self._socket.shutdown(socket.SHUT_RD)

    def _too_many(self) -> bytes:
        """Nothing: the client shall come again, maybe to the next owner of the directory."""
        return b""
