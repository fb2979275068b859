"""A node's connections to the other nodes of its cluster: opening them, and finding the right one.

Every member dials every other member of its shard, so two members usually have two connections.
Either carries messages in both directions. The connections to other shards are kept here too, but
shard_connections.py chooses them.

Not here: the handshake (peers.py); what the messages do (membership.py); which addresses a member
has (address_book.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.election import ElectionMessage
from marram.cluster.replication.member_messages import NO_SHARD
from marram.server.cluster.address import split_address
from marram.server.cluster.peers import Peer

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership

_MS_NS: Final = 1_000_000
_DIAL_NS: Final = 300 * _MS_NS  # between two tries to reach a member
_ASK_AGAIN_NS: Final = 500 * _MS_NS  # after so long, a node repeats its request to join


class Mesh:
    """All Peers of a node. contact: "host:port" of the member to join by, or ""."""

    def __init__(self, membership: Membership, contact: str) -> None:
        self.peers: list[Peer] = []
        """The connections to nodes of any shard, also unfinished ones; the newest one last."""
        self._membership = membership
        self._contact = contact
        self._dialled_ns: dict[str, int] = {}  # by address: when it was last dialled

    # -- opening and closing -----------------------------------------------------------------------

    def dial(self, now_ns: int) -> None:
        """Connect to each member without an outgoing connection; to the contact if none leads."""
        membership = self._membership
        connected = {peer.node_id for peer in self.peers if peer.address}
        for member in membership.roster.members.all_nodes - connected - {membership.node_id}:
            for address in membership.addresses.to_try(member):
                self.meet(address, now_ns)
        if not self._contact or membership.leader:
            return
        for peer in [each for each in self.peers if each.node_id and each.address]:
            if membership.is_joining and now_ns - self._dialled_ns[peer.address] > _ASK_AGAIN_NS:
                peer.close("this node was not admitted, and asks again")
        self.meet(self._contact, now_ns)  # even as a member: all the others may have moved

    def meet(self, address: str, now_ns: int) -> None:
        """Connect to a node's frame port, unless it is connected or was tried a moment ago."""
        is_known = any(peer.address == address for peer in self.peers)
        if is_known or now_ns - self._dialled_ns.get(address, -_DIAL_NS) < _DIAL_NS:
            return
        self._dialled_ns[address] = now_ns
        peer = Peer(self._membership, address)
        self.peers.append(peer)
        self._membership.replication.hooks.meet(*split_address(address), peer)

    def accept(self, host: str) -> Peer:
        """Register a connection that another node opened from `host`."""
        peer = Peer(self._membership, host=host)
        self.peers.append(peer)
        return peer

    def remove(self, peer: Peer) -> None:
        """Forget a connection that has ended."""
        if peer in self.peers:
            self.peers.remove(peer)

    def close_all(self, why: str) -> None:
        """Close every connection."""
        for peer in list(self.peers):
            peer.close(why)

    # -- using them --------------------------------------------------------------------------------

    def has(self, node_id: bytes) -> bool:
        """Whether there is a connection to that node."""
        return any(peer.node_id == node_id for peer in self.peers)

    def is_foreign(self, peer: Peer) -> bool:
        """Whether the other node is of another shard. One without a shard yet may join this one."""
        return len({peer.shard_id, self._membership.shard_id} - {NO_SHARD}) > 1

    def reached(self) -> Collection[Peer]:
        """One connection to each connected member of this shard."""
        return {
            peer.node_id: peer for peer in self.peers
            if peer.is_open and peer.node_id in self._membership.roster.members.all_nodes
        }.values()  # fmt: skip

    def send(self, member: bytes, message: ElectionMessage) -> None:
        """Send a message to a member. It is dropped if there is no connection."""
        for peer in self.peers:
            if peer.node_id == member and peer.is_open:
                peer.send(message)
                return
