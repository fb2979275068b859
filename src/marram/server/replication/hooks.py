"""What replication needs of the server around the node, as three protocols.

A node has no sockets, and does not drive its own commits. The server provides both: sockets.py
implements ServerHooks and LinkTransport, and the Committer (server/commit.py) is the ReplyGate.
Tests implement all three on a simulated network.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from marram.server.commit import PendingReplies
    from marram.server.replication.upstream_connection import UpstreamConnection
    from marram.server.shard.peers import Peer


class ReplyGate(Protocol):
    """Holds replies back until their position is committed, and the leader is confirmed.

    moment: the number of the heartbeat that a read which begins now must wait for; 0 for none.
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

    def pause(self) -> None:
        """Stop reading from the other end."""
        ...

    def resume(self) -> None:
        """Read again."""
        ...


class ServerHooks(Protocol):
    """The server's connections and its commits, as far as replication uses them."""

    gate: ReplyGate

    def dismiss(self) -> None:
        """Close the connections of all clients, once they have their replies."""
        ...

    def connect(self, host: str, port: int, upstream_connection: UpstreamConnection) -> None:
        """Connect to the upstream; then call connected() or lost(), with the present `link`."""
        ...

    def meet(self, host: str, port: int, peer: Peer) -> None:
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

    def connect(self, host: str, port: int, upstream_connection: UpstreamConnection) -> None:
        """Fail at once."""
        upstream_connection.lost(upstream_connection.link, "there is no network here")

    def meet(self, host: str, port: int, peer: Peer) -> None:
        """Fail at once."""
        peer.lost("there is no network here")

    def appended(self) -> None:
        """The node's owner writes the log itself."""

    def committed(self) -> None:
        """No replies are held here."""

    def give_up(self, first: int, last: int) -> None:
        """No replies are held here."""
