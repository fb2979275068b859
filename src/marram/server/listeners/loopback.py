"""RESP for the processes that share a directory, on a system without Unix sockets.

Every user of the machine can connect to a loopback port. So a connection is a stranger until it has
sent the secret (foundation/env/greeting.py). A stranger has no session, does not count as a client,
and nothing else of what it sends is parsed.

Bytes that reach a closed socket reset the connection, and Windows then discards what the client has
not read: a reply, or CLOSING_PUSH. So a server that stops closes only its sending side. It discards
what still arrives, until the client closes, or for GRACE_S after it has released the directory.

Rule look-before-sending: a client of such an owner checks for the connection's end right before it
sends a request. So only a client that stalls between the two for longer than GRACE_S is in doubt.

Not here: what all local clients have in common (local.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from marram.foundation.env.current import system
from marram.foundation.env.greeting import GREETING_BYTES, Secrets
from marram.foundation.protocol.resp import RespLimits
from marram.server.listeners.connection import ConnectionRegistry
from marram.server.listeners.local import LocalConnection
from marram.server.sockets.transport import Transport

GRACE_S: Final = 2.0
STRANGERS_MAX: Final = 32
"""The limit of connections that have not sent the secret yet.

A further connection closes the oldest of them. If that was a real client, it reconnects.
"""

_PAUSE_S: Final = 0.01


class Loopback:
    """A listener's secrets, and its unauthenticated and half-closed connections."""

    def __init__(self, secrets: Secrets) -> None:
        self.secrets = secrets
        # The bytes that each unauthenticated connection has sent so far, oldest connection first.
        self.strangers: dict[LoopbackConnection, bytes] = {}
        self.half_closed: set[LoopbackConnection] = set()

    async def close(self) -> None:
        """After the server has stopped: give the clients time to notice that."""
        with suppress(TimeoutError):
            async with asyncio.timeout(GRACE_S):
                while self.half_closed:
                    await asyncio.sleep(_PAUSE_S)
        for connection in (*self.strangers, *self.half_closed):
            connection.abort_silently()


class LoopbackConnection(LocalConnection):
    """A connection on the loopback port.

    is_inherited: the socket was inherited from the process that started this owner, so the client
        need not send the secret.
    """

    __slots__ = ("_is_inherited", "_loopback")

    def __init__(
        self,
        registry: ConnectionRegistry,
        limits: RespLimits,
        loopback: Loopback,
        *,
        is_inherited: bool,
    ) -> None:
        super().__init__(registry, limits)
        self._loopback = loopback
        self._is_inherited = is_inherited

    def connection_made(self, transport: Transport) -> None:
        """Wait for the greeting."""
        if self._is_inherited:
            super().connection_made(transport)
            return
        self.use_transport(transport)
        strangers = self._loopback.strangers
        strangers[self] = b""
        if len(strangers) > STRANGERS_MAX:
            next(iter(strangers))._turn_away()

    def data_received(self, data: bytes) -> None:
        """Take the greeting off the first bytes, and answer it."""
        strangers, secrets = self._loopback.strangers, self._loopback.secrets
        if self in strangers:
            data = strangers[self] = strangers[self] + data
            if len(data) < GREETING_BYTES:
                return
            self.pid, data = secrets.pid_in(data[:GREETING_BYTES]), data[GREETING_BYTES:]
            if not self.pid:
                self._turn_away()
                return
            del strangers[self]
            self.transport.write(secrets.of_owner)
            super().connection_made(self.transport)
        if data:
            super().data_received(data)

    def eof_received(self) -> bool:
        """Close at once if the connection is unauthenticated, or already half closed."""
        if self in self._loopback.strangers or self in self._loopback.half_closed:
            return False
        return super().eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """See Connection."""
        self._loopback.strangers.pop(self, None)
        self._loopback.half_closed.discard(self)
        super().connection_lost(exc)

    def close_transport(self) -> None:
        """See LocalConnection."""
        if self not in self._loopback.half_closed:
            super().close_transport()

    def _turn_away(self) -> None:
        del self._loopback.strangers[self]
        self.abort_silently()  # this also discards whatever else arrives

    def _peer(self) -> tuple[int, int]:
        return self.pid, system.this_user()

    def _close_socket(self) -> None:
        if not (self._announces_close and self.transport.can_write_eof()):
            super()._close_socket()
            return
        self._loopback.half_closed.add(self)
        self.leave()
        self.transport.resume_reading()
        # An OSError means that the client has reset the connection, which the loop will report.
        with suppress(OSError):
            self.transport.write_eof()
