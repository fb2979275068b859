"""The address book: where the nodes of the cluster are reached, even if all have moved at once.

An address has three sources. What a connected member announces of itself comes first. Then comes
the membership row, which the leader corrects to match. Last, members pass on where they have met
other nodes (Located). Such a hint is only tried: the node there must still authenticate (peers.py).

Not here: the connections (peers.py, mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from marram.cluster.replication.member_messages import Located
from marram.server.replication.address import read_addresses

if TYPE_CHECKING:
    from marram.server.shard.membership import Membership
    from marram.server.shard.peers import Peer


class AddressBook:
    """The addresses of other nodes, as this member knows them."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._hints: dict[bytes, str] = {}  # from Located: the frame port, by node id

    def of(self, member: bytes) -> dict[str, str]:
        """A member's addresses, by protocol."""
        membership = self._membership
        host = ""
        for peer in membership.mesh.peers:  # the newest connection counts
            if peer.node_id == member:
                host = peer.host or host
        return read_addresses(self.announced().get(member, ""), host)

    def to_try(self, member: bytes) -> set[str]:
        """The frame ports to try for a member that is not connected."""
        return {self.of(member).get("frame", ""), self._hints.get(member, "")} - {""}

    def announced(self) -> Mapping[bytes, str]:
        """The addresses that each member announced last, as they belong in the membership row."""
        membership = self._membership
        announced = {peer.node_id: peer.announced for peer in self._incoming()}
        return {
            **membership.roster.addresses,
            **announced,
            membership.node_id: membership.replication.address,
        }

    def hear(self, peer: Peer, message: Located) -> None:
        """Record a hint about a node of any shard, if it comes from a member of this one."""
        if not self._membership.mesh.is_foreign(peer):
            self._hints[message.node_id] = message.address

    def heard_of(self, members: Iterable[bytes]) -> list[str]:
        """Frame ports to try for members of another shard, besides those in the slot map."""
        places = {**self._hints, **self._places()}
        return [places[member] for member in members if member in places]

    def spread(self, met: Peer) -> None:
        """After a handshake, send this shard the new peer's address, and a member all of ours."""
        places = self._places()
        if met.node_id not in places:
            return
        for member in self._membership.mesh.reached():
            if member.node_id != met.node_id:
                member.send(Located(met.node_id, places[met.node_id]))
        if met.node_id in self._membership.roster.members.all_nodes:
            for node_id in places.keys() - {met.node_id}:
                met.send(Located(node_id, places[node_id]))

    def _places(self) -> dict[bytes, str]:
        """The frame port of each connected node: the announced one, or else the one we dialled."""
        places: dict[bytes, str] = {}
        for peer in self._membership.mesh.peers:
            at = read_addresses(peer.announced, peer.host).get("frame", "")
            if peer.is_open and peer.node_id and (at or peer.node_id not in places):
                places[peer.node_id] = at or peer.address
        return {node_id: at for node_id, at in places.items() if at}

    def _incoming(self) -> list[Peer]:
        """The connections that members of this shard opened to us, the newest one last."""
        membership = self._membership
        return [
            peer for peer in membership.mesh.peers
            if peer.announced and peer.is_open and not membership.mesh.is_foreign(peer)
        ]  # fmt: skip
