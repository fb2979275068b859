"""Outsider: answers cluster nodes that connect to a server which is not (yet) in a cluster.

Its only use is to learn whether a shard expects a member here (replication/expected.py). It takes
part in the handshake as a node without a shard, so only a peer that knows the password counts.

Not here: the handshake (peers.py); sending Expected (mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.cluster.raft.member_messages import NO_SHARD, Expected, Introduction, Reception
from marram.cluster.replication.messages import Code, Refusal
from marram.server.raft.peers import Peer
from marram.server.replication.replication import Replication

NOT_A_NODE: Final = "this server is not a node of a cluster"
# The connection is closed after this time, so that the other node redials and notices if this
# server has founded a shard meanwhile.
_OPEN_S: Final = 0.5


class Outsider:
    """Implements Identity and PeerEvents (peers.py) for a server without a shard."""

    shard_id = NO_SHARD

    def __init__(self, replication: Replication) -> None:
        self.replication = replication
        self.node_id = replication.node_id

    def introduced(self, peer: Peer, message: Introduction) -> tuple[bool, str]:
        """No node was removed, and no leader is known. A node without a shard expects nothing."""
        if message.shard_id == NO_SHARD and not self.replication.node.is_member:
            peer.send(Refusal(Code.FOREIGN_STORE, 0, NOT_A_NODE))
            peer.close(NOT_A_NODE)
        return False, ""

    def greeted(self, peer: Peer) -> None:
        """Keep the connection open just long enough to receive an Expected message."""
        self.replication.node.loop.call_later(_OPEN_S, lambda: peer.close(NOT_A_NODE))

    def take(self, peer: Peer, message: object) -> None:
        """Ignore all messages but Expected."""
        if isinstance(message, Expected):
            self.replication.expected.hear(peer.shard_id, message.node_id, peer.place)

    def received(self, peer: Peer, message: Reception) -> None:
        """Never called, because an outsider opens no connections."""

    def left(self, peer: Peer, why: str) -> None:
        """Do nothing: an outsider keeps no state about its connections."""
