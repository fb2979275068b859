"""What replication needs of the server around the node, and what the server reports back.

A node has no sockets, and does not drive its own commits. The server provides both:
listeners/links.py implements ServerHooks and LinkTransport, and the Committer (server/commit.py) is
the ReplyGate. Tests implement all three on a simulated network. The server passes the events of a
socket that it has opened to an UpstreamEnd or a PeerEnd.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Protocol

from marram.server.commit import PendingReplies


class ReplyGate(Protocol):
    """Holds replies back until their position is committed, and the leader is confirmed.

    next_heartbeat: the heartbeat that a read which begins now must wait for; 0 for none.
    confirmed: the newest heartbeat that a majority has answered (rule confirm-reads-by-heartbeat).
    leased_until_ns: until then reads wait for no heartbeat (rule leader-lease).
    """

    next_heartbeat: int
    confirmed: int
    leased_until_ns: int

    def hold(self, waiter: PendingReplies) -> None:
        """Release the waiter once its position is committed and its heartbeat confirmed."""
        ...


class LinkTransport(Protocol):
    """The byte stream of one link: to a replica, to the upstream, or to another member."""

    def write(self, data: bytes) -> None:
        """Send bytes, in order."""
        ...

    def close(self) -> None:
        """Close once the written bytes are sent, or the other end has stopped reading."""
        ...

    def unsent_bytes(self) -> int:
        """How many written bytes are still buffered here."""
        ...

    def unanswered_s(self) -> float:
        """For how long the other host has ignored our retransmissions; 0 if that is not known."""
        ...

    def pause(self) -> None:
        """Stop reading from the other end."""
        ...

    def resume(self) -> None:
        """Read again."""
        ...


class UpstreamEnd(Protocol):
    """A replica's end of its links to the upstream. link: the number of the current link."""

    link: int

    def connected(self, link: int, transport: LinkTransport) -> bool:
        """The socket for that link is connected. Returns False if the link was given up."""
        ...

    def received(self, link: int, data: bytes) -> None:
        """Handle bytes from the upstream."""
        ...

    def lost(self, link: int, why: str) -> None:
        """Connecting failed, or the connection was lost."""
        ...


class Mismatch(Enum):
    """Why two running nodes cannot complete a handshake."""

    PASSWORD = auto()
    TLS = auto()
    RELEASE = auto()


class PeerEnd(Protocol):
    """This node's end of a connection to another node of the cluster."""

    def connected(self, transport: LinkTransport) -> None:
        """This node has connected."""
        ...

    def received(self, data: bytes) -> None:
        """Handle bytes from the other node."""
        ...

    def lost(self, why: str, mismatch: Mismatch | None = None) -> None:
        """Connecting failed, or the other node has closed the connection."""
        ...


class ServerHooks(Protocol):
    """The server's connections and its commits, as far as replication uses them."""

    gate: ReplyGate

    def dismiss(self) -> None:
        """Close the connections of all clients, once they have their replies."""
        ...

    def connect(self, host: str, port: int, upstream_connection: UpstreamEnd) -> None:
        """Connect to the upstream; then call connected() or lost(), with the present `link`."""
        ...

    def meet(self, host: str, port: int, peer: PeerEnd) -> None:
        """Connect to another node of the cluster; then call the peer's connected() or lost()."""
        ...

    def appended(self) -> None:
        """Batches were appended that no client's command caused: have them written to the log."""
        ...

    def committed(self) -> None:
        """`committed` or `confirmed` may have moved: release the replies that wait for them."""
        ...

    def give_up(self, first: int, last: int) -> None:
        """Answer OUTCOMEUNKNOWN in place of the replies that wait for these positions."""
        ...


class _NoGate:
    next_heartbeat = confirmed = leased_until_ns = 0

    def hold(self, waiter: PendingReplies) -> None:
        """Do nothing: the node's owner checks `committed` itself."""


class NoServer:
    """The ServerHooks of a node without a server, as in tests: its owner drives the commits."""

    gate: ReplyGate = _NoGate()

    def dismiss(self) -> None:
        """There are no connections."""

    def connect(self, host: str, port: int, upstream_connection: UpstreamEnd) -> None:
        """Fail at once."""
        upstream_connection.lost(upstream_connection.link, "there is no network here")

    def meet(self, host: str, port: int, peer: PeerEnd) -> None:
        """Fail at once."""
        peer.lost("there is no network here")

    def appended(self) -> None:
        """The node's owner writes the log itself."""

    def committed(self) -> None:
        """No replies are held here."""

    def give_up(self, first: int, last: int) -> None:
        """No replies are held here."""
