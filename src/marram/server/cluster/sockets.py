"""Replication over sockets: the connections of replicas, the one to the upstream, and those between
members of a group.

Owns sockets and their ends; what goes over them is the node's (role.py).

L1  a replica's connection begins as one of the framed protocol's: op 3 makes it a link, and op 7
    one between members. It is then no client's any more, and no client's limits are for it.
L2  a link that closes sends what it has, and is cut off after CLOSE_GRACE_S.
L3  what waits to be sent is bounded by the link's window, and what comes in by the reader's.

Threading: the event loop's.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from marram.cluster.replication.codec import decode_hello
from marram.commands.spec import CommandError
from marram.errors import ProtocolError
from marram.foundation.protocol.frames import FrameRequest, Op, encode_error
from marram.server.cluster.address import join_address
from marram.server.cluster.peers import Peer
from marram.server.cluster.replica_connection import ReplicaConnection
from marram.server.cluster.upstream_connection import UpstreamConnection
from marram.server.cluster.wire import Gate
from marram.server.commit import Committer
from marram.server.node.node import Node

if TYPE_CHECKING:
    from marram.server.listeners.connection import Clients
    from marram.server.tls import Tls

_logger = logging.getLogger("marram.server")

CONNECT_TIMEOUT_S: Final = 10.0
CLOSE_GRACE_S: Final = 5.0
_KEEPALIVE_S: Final = 60
_LAST_WORDS_S: Final = 1.0  # for a link to end when the server does
_TRIES: Final = 100


class Link(asyncio.Protocol):
    """What both ends have in common: a node.replication.wire.Wire over a transport."""

    def __init__(self, shell: LinkShell) -> None:
        self._shell = shell
        self._transport: asyncio.Transport = cast(asyncio.Transport, None)
        self._grace: asyncio.TimerHandle | None = None
        self._is_over = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """asyncio's."""
        self._transport = cast(asyncio.Transport, transport)
        self._shell.links.add(self)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_S)

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio's."""
        self._is_over = True
        self._shell.links.discard(self)
        if self._grace is not None:
            self._grace.cancel()

    def write(self, data: bytes) -> None:
        """Wire's."""
        if not self._is_over and not self._transport.is_closing():
            self._transport.write(data)

    def close(self) -> None:
        """Wire's (L2)."""
        if not self._is_over:
            self._is_over = True
            self._transport.close()
            self._grace = self._shell.loop.call_later(CLOSE_GRACE_S, self._transport.abort)

    def abort(self) -> None:
        """End it at once, whatever was not sent."""
        self._transport.abort()

    def untaken_bytes(self) -> int:
        """Wire's."""
        return self._transport.get_write_buffer_size()

    def pause(self) -> None:
        """Wire's."""
        if not self._transport.is_closing():
            self._transport.pause_reading()

    def resume(self) -> None:
        """Wire's."""
        if not self._transport.is_closing():
            self._transport.resume_reading()


class ReplicaLink(Link):
    """The connection of a replica, from the moment it asked to be one (L1)."""

    def __init__(self, shell: LinkShell, node: Node) -> None:
        super().__init__(shell)
        self._node = node
        self._link: ReplicaConnection | None = None

    def begin(self, transport: asyncio.Transport, value: bytes, peer: str) -> None:
        """Take a connection over. value: of its request, which nothing came behind."""
        transport.set_protocol(self)
        self.connection_made(transport)
        if not transport.is_reading():
            transport.resume_reading()
        try:
            self._link = self._node.replication.accept(value, self, peer)
        except CommandError as error:
            self.write(encode_error(str(error)))
            self.close()
            return
        self._link.hello(decode_hello(value))

    def data_received(self, data: bytes) -> None:
        """asyncio's."""
        if self._link is not None and not self._is_over:
            self._link.received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio's."""
        super().connection_lost(exc)
        if self._link is not None:
            self._link.lost()


class UpstreamLink(Link):
    """The connection to the upstream. link: which of the uplink's links it is."""

    def __init__(
        self, shell: LinkShell, upstream_connection: UpstreamConnection, link: int
    ) -> None:
        super().__init__(shell)
        self._upstream_connection = upstream_connection
        self._link = link

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """asyncio's."""
        super().connection_made(transport)
        if not self._upstream_connection.connected(self._link, self):
            self.close()

    def data_received(self, data: bytes) -> None:
        """asyncio's."""
        self._upstream_connection.received(self._link, data)

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio's."""
        super().connection_lost(exc)
        why = "the connection was closed" if exc is None else f"the connection broke: {exc}"
        self._upstream_connection.lost(self._link, why)


class MemberLink(Link):
    """A connection between members."""

    def __init__(self, shell: LinkShell, peer: Peer) -> None:
        super().__init__(shell)
        self._peer = peer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """asyncio's: this end made it."""
        super().connection_made(transport)
        self._peer.connected(self)

    def begin(self, transport: asyncio.Transport, value: bytes) -> None:
        """Take a connection over that the other end made. value: as for ReplicaLink."""
        transport.set_protocol(self)
        super().connection_made(transport)
        if not transport.is_reading():
            transport.resume_reading()
        try:
            self._peer.accepted(self, value)
        except ProtocolError as error:
            self.write(encode_error(f"ERR {error}"))
            self._peer.close(str(error))

    def data_received(self, data: bytes) -> None:
        """asyncio's."""
        if not self._is_over:
            self._peer.received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio's."""
        super().connection_lost(exc)
        self._peer.lost("the connection was closed" if exc is None else str(exc))


def take_over(node: Node, transport: asyncio.Transport, request: FrameRequest, peer: str) -> None:
    """Make a client's connection a link, as its first request asks (L1)."""
    shell = cast(LinkShell, node.replication.shell)
    if request.op is Op.REPLICATE:
        ReplicaLink(shell, node).begin(transport, request.value, peer)
        return
    membership = node.replication.membership
    if membership is None:
        transport.write(encode_error("ERR this server is no member of a group"))
        transport.close()
    else:
        MemberLink(shell, membership.accept(peer.rpartition(":")[0])).begin(
            transport, request.value
        )


class LinkShell:
    """node.replication.role.Shell over an event loop. links: those that are open."""

    def __init__(
        self,
        committer: Committer,
        clients: Clients,
        loop: asyncio.AbstractEventLoop,
        tls: Tls | None = None,
    ) -> None:
        """tls: None for links without it."""
        self._tls = tls
        self.gate: Gate = committer
        self._committer = committer
        self._clients = clients
        self.loop = loop
        self.links: set[Link] = set()
        self._dialling: set[asyncio.Task[None]] = set()

    def connect(self, host: str, port: int, upstream_connection: UpstreamConnection) -> None:
        """Shell's."""
        link = upstream_connection.link
        self._dial(
            host, port, lambda: UpstreamLink(self, upstream_connection, link),
            lambda why: upstream_connection.lost(link, why),
        )  # fmt: skip

    def meet(self, host: str, port: int, peer: Peer) -> None:
        """Shell's."""
        self._dial(host, port, lambda: MemberLink(self, peer), peer.lost)

    def _dial(
        self, host: str, port: int, make: Callable[[], Link], failed: Callable[[str], None]
    ) -> None:
        async def dial() -> None:
            try:
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    context = None if self._tls is None else self._tls.link
                    await self.loop.create_connection(make, host, port, ssl=context)
            except OSError as error:  # TimeoutError is one
                why = error.strerror or str(error) or "no answer in time"
                failed(f"cannot connect to {join_address(host, port)}: {why}")

        task = self.loop.create_task(dial())
        self._dialling.add(task)
        task.add_done_callback(self._dialling.discard)

    def dismiss(self) -> None:
        """Shell's."""
        for connection in list(self._clients.connections):
            connection.finish()

    def appended(self) -> None:
        """Shell's."""
        self._committer.note_stream()
        self._committer.wake()

    def committed(self) -> None:
        """Shell's."""
        self._committer.advance()

    def give_up(self, first: int, last: int) -> None:
        """Shell's."""
        self._committer.give_up(first, last)

    async def close(self) -> None:
        """Give up connecting; return once all links have ended, or took too long."""
        for task in self._dialling:
            task.cancel()
        for _ in range(_TRIES):
            if not self.links:
                return
            await asyncio.sleep(_LAST_WORDS_S / _TRIES)
        for link in list(self.links):
            link.abort()
        await asyncio.sleep(0)
