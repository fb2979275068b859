"""Outsider: answers the nodes of a cluster, at a server that is in none, or in none yet.

Its only use is to learn whether a shard expects a member here (replication/expected.py). It takes
part in the handshake as a node without a shard, so only a peer that knows the password counts.

Not here: the handshake (peers.py); sending Expected (mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.cluster.replication.member_messages import NO_SHARD, Expected, Introduction, Reception
from marram.server.replication.role import ServerRole
from marram.server.shard.peers import Peer

_OPEN_S: Final = 0.5  # then the other node dials again, and may find that a shard was founded


class Outsider:
    """The Identity and the PeerEvents of one such connection."""

    shard_id = NO_SHARD
    is_joining = False

    def __init__(self, replication: ServerRole) -> None:
        self.replication = replication
        self.node_id = replication.node_id

    def introduced(self, peer: Peer, message: Introduction) -> tuple[bool, str]:
        """No node was removed, and no leader is known."""
        return False, ""

    def greeted(self, peer: Peer) -> None:
        """Listen for a moment."""
        self.replication.node.loop.call_later(_OPEN_S, lambda: peer.close("this is no node"))

    def take(self, peer: Peer, message: object) -> None:
        """Ignore all messages but Expected."""
        if isinstance(message, Expected):
            self.replication.expected.hear(peer.shard_id, message.node_id, peer.place)

    def received(self, peer: Peer, message: Reception) -> None:
        """An outsider opens no connection."""

    def left(self, peer: Peer, why: str) -> None:
        """Nothing refers to the connection."""
