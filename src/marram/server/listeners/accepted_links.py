"""The links that other servers open: those of replicas, and of the other nodes of a cluster.

An incoming connection begins as a client's, on the frame port. Op 3 (REPLICATE) turns it into a
replica's link, and op 7 (MEET) into one between members. From then on the limits for clients no
longer apply to it.

A handshake tests a password, so it counts as a guess until its host has passed one (guesses.py).

Not here: what all links share, and those that this server opens (links.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from marram.cluster.encoding import decode_hello
from marram.cluster.replication.primary import Phase
from marram.commands.spec import CommandError
from marram.errors import ProtocolError
from marram.foundation.env.host_port import split_address
from marram.foundation.protocol.frames import FrameRequest, Op, encode_error
from marram.server.assembly import Node
from marram.server.listeners.links import EventLoopHooks, Link, MemberLink
from marram.server.raft.outsider import NOT_A_NODE, Outsider
from marram.server.raft.peers import Peer
from marram.server.replication.admission import accept
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.sockets.paced import Paced

_UNPROVEN: Final = (Phase.CHALLENGED, Phase.REFUSING, Phase.CLOSED)


def take_over(node: Node, transport: Paced, request: FrameRequest, peer: str) -> None:
    """Turn a client's connection into a link, as its first request asks."""
    hooks = node.replication.hooks
    assert isinstance(hooks, EventLoopHooks), "only a server has sockets"
    guesses, attempt = node.logins.guesses, (peer.rpartition(":")[0], b"link")
    proven = partial(guesses.accepted, attempt)
    if node.settings.password is not None and not guesses.may_begin(attempt):
        # A server connects again by itself.
        transport.close()
    elif request.op is Op.REPLICATE:
        ReplicaLink(hooks, node, proven).begin(transport, request.value, peer)
    elif (other := accept_peer(node, split_address(peer)[0])) is None:
        transport.write(encode_error(f"ERR {NOT_A_NODE}"))
        transport.close()
    else:
        AcceptedMemberLink(hooks, other, proven).begin(transport, request.value)


def accept_peer(node: Node, host: str) -> Peer | None:
    """This end of a connection that a node of a cluster has opened; None to refuse it."""
    replication = node.replication
    if node.member is not None and not replication.expected.is_holding:
        return node.member.membership.mesh.accept(host)
    outsider = Outsider(replication)
    return None if replication.upstream else Peer(outsider, outsider, host=host)


class ReplicaLink(Link):
    """The socket of a replica, at its upstream, from its REPLICATE request on."""

    def __init__(self, hooks: EventLoopHooks, node: Node, proven: Callable[[], None]) -> None:
        """proven: called once the replica has proven the password."""
        super().__init__(hooks)
        self._proven: Callable[[], None] | None = proven
        self._node = node
        self._link: ReplicaConnection | None = None

    def begin(self, transport: Paced, value: bytes, peer: str) -> None:
        """Take over a client's connection. value: the payload of its REPLICATE request."""
        transport.pass_to(self)
        self.connection_made(transport)
        try:
            self._link = accept(self._node.replication, value, self, peer)
        except CommandError as error:
            self.write(encode_error(str(error)))
            self.close()
            return
        self._link.hello(decode_hello(value))

    def data_received(self, data: bytes) -> None:
        """Pass the bytes to the ReplicaConnection."""
        if self._link is not None and not self._is_over:
            self._link.received(data)
            if self._proven is not None and self._link.feed.phase not in _UNPROVEN:
                self._proven()
                self._proven = None

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the ReplicaConnection."""
        super().connection_lost(exc)
        if self._link is not None:
            self._link.lost()


class AcceptedMemberLink(MemberLink):
    """The socket of a Peer that has connected to this node."""

    def __init__(self, hooks: EventLoopHooks, peer: Peer, proven: Callable[[], None]) -> None:
        """proven: called once the other node has proven the password."""
        super().__init__(hooks, peer)
        self._other = peer
        self._proven: Callable[[], None] | None = proven

    def data_received(self, data: bytes) -> None:
        """Pass the bytes to the Peer."""
        super().data_received(data)
        if self._proven is not None and self._other.node_id:
            self._proven()
            self._proven = None

    def begin(self, transport: Paced, value: bytes) -> None:
        """Take over the peer's connection. value: the payload of its MEET request."""
        transport.pass_to(self)
        # Skip MemberLink.connection_made(), which sends a Hello: here the other node has sent it.
        Link.connection_made(self, transport)
        try:
            self._other.accepted(self, value)
        except ProtocolError as error:
            self.write(encode_error(f"ERR {error}"))
            self._other.close(str(error))
