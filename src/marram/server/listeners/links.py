"""The sockets of replication: to replicas, to the upstream, and between the nodes of a cluster.

What a replication link buffers is bounded by its window, in both directions. A link that is closed
first sends what it has, and is cut off after CLOSE_GRACE_S.

Rule silent-link-ends: a connection between members ends when the other host has acknowledged
nothing for three election timeouts, and so does an attempt to connect. TCP alone would retransmit
at ever longer intervals, for a quarter of an hour. A link for the log pauses its reading on
purpose, so it keeps to the longer timeout of its own protocol (replication/replica.py).

Not here: the links that other servers open (accepted_links.py); what is sent
(replica_connection.py, upstream_connection.py, peers.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from marram.foundation.env.host_port import join_address
from marram.foundation.env.tcp import delivery, set_options
from marram.server.commit import Committer
from marram.server.replication.hooks import Mismatch, PeerEnd, ReplyGate, UpstreamEnd
from marram.server.sockets.names import Names
from marram.server.sockets.paced import paced
from marram.server.sockets.transport import Receiver, Transport

if TYPE_CHECKING:
    from marram.server.listeners.connection import ConnectionRegistry
    from marram.server.tls import Tls

CLOSE_GRACE_S: Final = 5.0
_SILENT_TIMEOUTS: Final = 3
# When the server stops, its links may take this long to close.
_SHUTDOWN_GRACE_S: Final = 1.0
_TRIES: Final = 100


class Link(Receiver):
    """A LinkTransport over a Paced transport: the base of all kinds of link."""

    _transport: Transport  # set by connection_made()

    def __init__(self, hooks: EventLoopHooks) -> None:
        self._hooks = hooks
        self._grace: asyncio.TimerHandle | None = None
        self._is_over = False

    def connection_made(self, transport: Transport) -> None:
        """Register the link."""
        self._transport = transport
        self._hooks.links.add(self)
        self._set_options(transport.get_extra_info("socket"))

    def _set_options(self, sock: socket.socket | None) -> None:
        set_options(sock)

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the link."""
        self._is_over = True
        self._hooks.links.discard(self)
        if self._grace is not None:
            self._grace.cancel()

    def write(self, data: bytes) -> None:
        """Send bytes, unless the link is closing."""
        if not self._is_over and not self._transport.is_closing():
            self._transport.write(data)

    def close(self) -> None:
        """Close once the buffered bytes are sent, or after CLOSE_GRACE_S."""
        if not self._is_over:
            self._is_over = True
            self._transport.close()
            self._grace = self._hooks.loop.call_later(CLOSE_GRACE_S, self._transport.abort)

    def abort(self) -> None:
        """Close at once, and drop what was not sent."""
        self._transport.abort()

    def unsent_bytes(self) -> int:
        """How many written bytes are still buffered here."""
        return self._transport.get_write_buffer_size()

    def unanswered_s(self) -> float:
        """For how long the other host has ignored our retransmissions; 0 if that is not known."""
        sock = self._transport.get_extra_info("socket")
        return 0 if sock is None else delivery(sock).unanswered_s

    def pause(self) -> None:
        """Stop reading."""
        if not self._transport.is_closing():
            self._transport.pause_reading()

    def resume(self) -> None:
        """Read again."""
        if not self._transport.is_closing():
            self._transport.resume_reading()


class UpstreamLink(Link):
    """The socket to the upstream. link: the number of this attempt (UpstreamConnection.link)."""

    def __init__(self, hooks: EventLoopHooks, upstream_connection: UpstreamEnd, link: int) -> None:
        super().__init__(hooks)
        self._upstream_connection = upstream_connection
        self._link = link

    def connection_made(self, transport: Transport) -> None:
        """Begin the handshake, unless this attempt has been given up meanwhile."""
        super().connection_made(transport)
        if not self._upstream_connection.connected(self._link, self):
            self.close()

    def data_received(self, data: bytes) -> None:
        """Pass the bytes to the UpstreamConnection."""
        self._upstream_connection.received(self._link, data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the UpstreamConnection."""
        super().connection_lost(exc)
        why = "the connection was closed" if exc is None else f"the connection broke: {exc}"
        self._upstream_connection.lost(self._link, why)


class MemberLink(Link):
    """The socket of a Peer: a connection between two nodes of a cluster."""

    def __init__(self, hooks: EventLoopHooks, peer: PeerEnd) -> None:
        super().__init__(hooks)
        self._peer = peer

    def connection_made(self, transport: Transport) -> None:
        """This node has connected: begin the handshake."""
        super().connection_made(transport)
        self._peer.connected(self)

    def _set_options(self, sock: socket.socket | None) -> None:
        # End the connection if the other host stops acknowledging (rule silent-link-ends).
        set_options(sock, probe_s=1, give_up_s=self._hooks.silence_s)

    def data_received(self, data: bytes) -> None:
        """Pass the bytes to the Peer."""
        if not self._is_over:
            self._peer.received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the Peer."""
        super().connection_lost(exc)
        self._peer.lost("the connection was closed" if exc is None else str(exc))


def _cannot_connect(host: str, port: int, error: OSError) -> str:
    why = error.strerror or str(error) or "no answer in time"
    return f"cannot connect to {join_address(host, port)}: {why}"


class EventLoopHooks:
    """The ServerHooks of a real server, on its event loop. links: those that are open."""

    def __init__(
        self,
        committer: Committer,
        clients: ConnectionRegistry,
        loop: asyncio.AbstractEventLoop,
        tls: Tls | None = None,
        election_timeout_ms: int = 0,
    ) -> None:
        """tls: the server's TLS contexts; None for plain-text links."""
        self.silence_s: float = _SILENT_TIMEOUTS * max(1.0, election_timeout_ms / 1000)
        """The timeout of rule silent-link-ends. Its minimum tolerates a few lost packets."""
        self._tls = tls
        self._names = Names(loop)
        self.gate: ReplyGate = committer
        self._committer = committer
        self._clients = clients
        self.loop = loop
        self.links: set[Link] = set()
        self._dialling: set[asyncio.Task[None]] = set()

    def connect(self, host: str, port: int, upstream_connection: UpstreamEnd) -> None:
        """Open a link to the upstream, in the background."""
        link = upstream_connection.link

        def failed(error: OSError) -> None:
            upstream_connection.lost(link, _cannot_connect(host, port, error))

        self._dial(host, port, lambda: UpstreamLink(self, upstream_connection, link), failed)

    def meet(self, host: str, port: int, peer: PeerEnd) -> None:
        """Open a link to another node of the cluster, in the background."""

        def failed(error: OSError) -> None:
            if isinstance(error, ssl.SSLError):
                peer.lost(f"fails the TLS handshake: {error.strerror or error}", Mismatch.TLS)
            else:
                peer.lost(_cannot_connect(host, port, error))

        self._dial(host, port, lambda: MemberLink(self, peer), failed)

    def _dial(
        self, host: str, port: int, make: Callable[[], Link], failed: Callable[[OSError], None]
    ) -> None:
        async def connect(address: str) -> None:
            context, name = (None, None) if self._tls is None else (self._tls.link, host)
            async with asyncio.timeout(self.silence_s):
                await self.loop.create_connection(
                    paced(make), address, port, ssl=context, server_hostname=name
                )

        async def dial() -> None:
            try:
                *earlier, last = await self._names.addresses(host)
                for address in earlier:
                    with suppress(OSError):
                        return await connect(address)
                await connect(last)
            except OSError as error:  # includes TimeoutError
                failed(error)

        task = self.loop.create_task(dial())
        self._dialling.add(task)
        task.add_done_callback(self._dialling.discard)

    def dismiss(self) -> None:
        """Close the connections of all clients, once they have their replies."""
        for connection in list(self._clients.connections):
            connection.finish()

    def appended(self) -> None:
        """Have the committer write the new batches to the log."""
        self._committer.appended()

    def committed(self) -> None:
        """Have the committer release the replies that may be sent now."""
        self._committer.advance()

    def give_up(self, first: int, last: int) -> None:
        """Have the committer report the outcome of these positions as unknown."""
        self._committer.give_up(first, last)

    async def close(self) -> None:
        """Cancel connecting, and wait for the links to close; abort those that take too long."""
        for task in self._dialling:
            task.cancel()
        self._names.close()
        for _ in range(_TRIES):
            if not self.links:
                return
            await asyncio.sleep(_SHUTDOWN_GRACE_S / _TRIES)
        for link in list(self.links):
            link.abort()
        await asyncio.sleep(0)
