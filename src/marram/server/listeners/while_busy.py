"""Answers other clients while a script is busy: the event loop stands still then.

Owns how their bytes come and go meanwhile; what they are told is the node's (BUSY, mostly).

Y1  a connection's requests go through it as ever, and its replies in their order: what the socket
    does not take is left to its transport, and all that follows.
Y2  who comes meanwhile is a client like any other once the loop goes on.

Clients under TLS, and those of HTTP and gRPC, wait: only their loops can read them.

Threading: the event loop's, from within the script.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol

from marram.server.listeners.connection import Clients, Connection, Factory

_READ_BYTES: Final = 64 << 10


class Listener(Protocol):
    """Where clients come from: an asyncio.Server, or Wires."""

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        """Those that listen."""
        ...

    def close(self) -> None:
        """Accept nobody more."""
        ...


class Bystanders:
    """Serves the connections of these listeners."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._listeners: list[tuple[socket.socket, Factory]] = []
        self._selector: selectors.BaseSelector | None = None
        self._guests: list[tuple[Connection, _Direct]] = []

    def add_listener(self, listener: Listener, factory: Factory) -> None:
        """Accept who comes there, too."""
        sock = listener.sockets[0]
        own = socket.socket(sock.family, sock.type, fileno=os.dup(sock.fileno()))
        own.setblocking(False)
        self._listeners.append((own, factory))

    def close(self) -> None:
        """Let the listeners go."""
        for sock, _ in self._listeners:
            sock.close()
        self._listeners.clear()

    def serve(self) -> None:
        """Answer who has asked since the last time."""
        if self._selector is None:
            self._begin(self._clients.node.scripts.caller)
        assert self._selector is not None
        for key, _ in self._selector.select(0):
            key.data()

    def end(self) -> None:
        """The loop goes on: leave them to it."""
        if self._selector is None:
            return
        self._selector.close()
        self._selector = None
        guests, self._guests = self._guests, []
        for connection, direct in guests:
            direct.hand_over(connection, self._clients.loop)

    # -- private -----------------------------------------------------------------------------------

    def _begin(self, caller: Any) -> None:
        self._selector = selectors.DefaultSelector()
        for connection in list(self._clients.connections):
            transport = connection.speak_through(None)
            sock = transport.get_extra_info("socket")
            is_plain = transport.get_extra_info("sslcontext") is None
            if connection.session is caller or not is_plain or transport.is_closing():
                connection.speak_through(transport)
                continue
            own = socket.socket(sock.family, sock.type, fileno=os.dup(sock.fileno()))
            self._add(connection, _Direct(own, transport))
            connection.flush()  # a reply may wait for the end of this turn (resp.py W2)
        for listener, factory in self._listeners:
            accept = _bound(self._accept, listener, factory)
            self._selector.register(listener, selectors.EVENT_READ, accept)

    def _add(self, connection: Connection, direct: _Direct) -> None:
        assert self._selector is not None
        direct.sock.setblocking(False)
        connection.speak_through(direct)
        self._guests.append((connection, direct))
        self._selector.register(
            direct.sock, selectors.EVENT_READ, _bound(self._read, connection, direct.sock)
        )

    def _accept(self, listener: socket.socket, factory: Factory) -> None:
        try:
            sock, _ = listener.accept()
        except OSError:
            return
        connection = factory()
        direct = _Direct(sock, None)
        self._add(connection, direct)
        connection.connection_made(direct)  # type: ignore[arg-type]

    def _read(self, connection: Connection, sock: socket.socket) -> None:
        try:
            data = sock.recv(_READ_BYTES)
        except OSError:
            data = b""
        if data:
            connection.data_received(data)
        elif self._selector is not None:
            self._selector.unregister(sock)  # the loop will see that it has ended


class _Direct:
    """A transport that writes to the socket at once. transport: the loop's; None: it has none
    yet.
    """

    def __init__(self, sock: socket.socket, transport: asyncio.Transport | None) -> None:
        self.sock = sock
        self._transport = transport
        self._rest = bytearray()  # what the socket did not take
        self._is_closing = False

    def write(self, data: bytes) -> None:
        """Send it now, or what there is room for."""
        if not self._rest and (
            self._transport is None or not self._transport.get_write_buffer_size()
        ):
            with suppress(OSError):  # no room; or it is over, as the loop will see
                data = data[self.sock.send(data) :]
        self._rest += data

    def writelines(self, pieces: list[bytes]) -> None:
        """Likewise."""
        self.write(b"".join(pieces))

    def get_write_buffer_size(self) -> int:
        """What waits, bytes."""
        return len(self._rest)

    def get_extra_info(self, name: str) -> Any:
        """As asyncio's."""
        if self._transport is not None:
            return self._transport.get_extra_info(name)
        facts: dict[str, Callable[[], Any]] = {
            "socket": lambda: self.sock,
            "peername": self.sock.getpeername,
            "sockname": self.sock.getsockname,
        }
        try:
            return facts[name]() if name in facts else None
        except OSError:  # the client is gone already
            return None

    def is_closing(self) -> bool:
        """Whether it was closed."""
        return self._is_closing

    def close(self) -> None:
        """End it once the loop goes on."""
        self._is_closing = True

    abort = close

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """The loop's transport has its own."""

    def pause_reading(self) -> None:
        """Nothing more is read here than a script's time allows."""

    resume_reading = pause_reading

    def hand_over(self, connection: Connection, loop: asyncio.AbstractEventLoop) -> None:
        """Give the connection the loop's transport."""
        if self._transport is not None:
            self.sock.close()
            self.adopted(connection, self._transport)
        elif self._is_closing:
            self.sock.close()
            connection.connection_lost(None)
        else:
            adoption = loop.create_task(
                loop.connect_accepted_socket(lambda: _Adoption(connection, self), self.sock)
            )
            _adoptions.add(adoption)
            adoption.add_done_callback(_adoptions.discard)

    def adopted(self, connection: Connection, transport: asyncio.Transport) -> None:
        """The loop has it."""
        connection.speak_through(transport)
        if self._rest:
            transport.write(bytes(self._rest))
        if self._is_closing:
            transport.close()


class _Adoption(asyncio.Protocol):
    """Stands for a connection until its transport is there."""

    def __init__(self, connection: Connection, direct: _Direct) -> None:
        self._connection = connection
        self._direct = direct

    def connection_made(self, transport: Any) -> None:
        transport.set_protocol(self._connection)
        self._direct.adopted(self._connection, transport)


_adoptions: set[asyncio.Task[Any]] = set()  # a task lives as long as somebody holds it


def _bound(call: Callable[..., None], *args: Any) -> Callable[[], None]:
    return lambda: call(*args)
