"""The gRPC listener: accepts connections, gives their requests to the services, and stops.

Its connections count towards maxclients, with those of RESP and the framed protocol. At that limit,
a new connection replaces one that has no login, and is closed if there is none.

A stop sends GOAWAY, so a client knows which calls were not run, and may send those elsewhere.
Running calls get shutdown_timeout_s to finish. Health watches get NOT_SERVING, and then end.

Not here: the limits of a connection (http2.py) and of calls (rpc.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import socket
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from marram.server.listeners.calls import Calls
from marram.server.listeners.connection import ConnectionRegistry
from marram.server.listeners.grpc.http2 import Backlog, Connection
from marram.server.listeners.grpc.key_values import SERVICE, KeyValues, stopping
from marram.server.listeners.grpc.rpc import Rpc, RunningRpcs
from marram.server.listeners.grpc.standard import HEALTH, Health, Reflection
from marram.server.sockets.tls_transport import TlsTransport
from marram.server.sockets.transport import SocketInfo
from marram.server.tls import Tls

if TYPE_CHECKING:
    from marram.server.listeners.forward import Forwarder

_STOP_POLL_S: Final = 0.01


class GrpcListener:
    """Accepts connections from start() to stop().

    ready: returns why the server accepts no requests, or None if it does.
    """

    _server: asyncio.Server  # set by start()

    def __init__(
        self,
        clients: ConnectionRegistry,
        ready: Callable[[], str | None],
        tls: Tls | None,
        forwarder: Forwarder | None,
    ) -> None:
        node, committer, config = clients.node, clients.committer, clients.config
        self._clients = clients
        self._backlog = Backlog(committer.is_turn_over)
        self._config = config
        self._ready = ready
        self._tls = tls
        self._calls = Calls("grpc", node, committer, forwarder)
        self._health = Health([SERVICE])
        methods = [
            *KeyValues(self._calls, config).methods,
            *self._health.methods,
            *Reflection([SERVICE, HEALTH]).methods,
        ]
        self._rpcs = RunningRpcs(methods, self._calls, config)
        self.requests: dict[str, int] = self._rpcs.requests
        """The number of requests so far, by method."""
        self._connections: set[Connection] = set()
        # The connections that began without a login, oldest first. Some may have logged in since.
        self._anonymous: OrderedDict[Connection, None] = OrderedDict()
        self._is_stopping = False
        clients.count_others = self._connections.__len__
        clients.evict_other = self._evict_anonymous

    async def start(self, sock: socket.socket) -> None:
        """Accept connections on a listening socket."""
        self.tick()
        self._server = await asyncio.get_running_loop().create_server(
            self._protocol, sock=sock, backlog=self._config.tcp_backlog
        )

    def tick(self) -> None:
        """Update the health status, and check the connections' timeouts. Called every second."""
        self._health.set(is_serving=not self._is_stopping and self._ready() is None)
        for connection in list(self._connections):
            connection.tick()

    async def stop(self) -> None:
        """Stop accepting; return once running requests are answered, or have timed out."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._config.shutdown_timeout_s
        self._is_stopping = True
        self._server.close()
        self._health.set(is_serving=False)
        for connection in list(self._connections):
            connection.go_away()
        while self._connections:
            await asyncio.sleep(_STOP_POLL_S)
            self._rpcs.end_standard_calls(stopping())
            if loop.time() >= deadline:
                for connection in list(self._connections):
                    connection.abort()

    def _protocol(self) -> asyncio.Protocol:
        # A compiled class can't subclass asyncio.Protocol.
        connection = cast(asyncio.Protocol, Connection(self, self._backlog, self._config))
        return connection if self._tls is None else TlsTransport(self._tls.http2, connection)

    def _evict_anonymous(self) -> bool:
        """Close the oldest connection that has no login; return False if all have one."""
        while self._anonymous:
            oldest, _ = self._anonymous.popitem(last=False)
            if not oldest.has_login:
                oldest.abort()
                self._connections.discard(oldest)
                return True
        return False

    # -- as the Owner of its connections -----------------------------------------------------------

    def connection_made(self, connection: Connection, transport: SocketInfo) -> None:
        """See http2.Owner."""
        if not self._clients.admit(transport):
            connection.abort()
            return
        self._connections.add(connection)
        self._anonymous[connection] = None
        # A TLS handshake may end after the stop has begun.
        if self._is_stopping:
            connection.go_away()

    def connection_lost(self, connection: Connection) -> None:
        """See http2.Owner."""
        self._connections.discard(connection)
        self._anonymous.pop(connection, None)

    def new_stream(self, connection: Connection, number: int) -> Rpc:
        """See http2.Owner."""
        return Rpc(connection, number, self._rpcs)

    def needs_login(self) -> bool:
        """See http2.Owner."""
        return self._calls.user_of(None) is None
