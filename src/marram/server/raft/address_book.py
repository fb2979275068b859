"""The address book: where the nodes of the cluster are reached, even if all have moved at once.

An address has three sources. What a connected member announces of itself comes first. Then comes
the membership row, which the leader corrects to match. Last, members pass on where they have met
other nodes (Located). Such a hint is only tried: the node there must still authenticate (peers.py).

A node that listens on a wildcard such as 0.0.0.0 announces that. The others replace it by the host
at which they have met the node. They also send the node that host, so that it can name itself to
clients and to other shards.

Not here: the connections (peers.py, mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from marram.cluster.raft.member_messages import Located
from marram.foundation.env.host_port import split_address
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Failure, Mesh
from marram.server.raft.peers import Peer
from marram.server.replication.address import WILDCARDS, read_addresses

_LOOPBACK: Final = ("127.", "localhost", "::ffff:127.")


class AddressBook:
    """The addresses of other nodes, as this member knows them."""

    def __init__(self, state: MemberState, mesh: Mesh) -> None:
        self._mesh = mesh
        self._state = state
        # The hints are the frame ports that Located messages have named, by node id.
        self._hints: dict[bytes, str] = {}
        # This has the last known host of each node, including this node.
        self._hosts: dict[bytes, str] = {}

    def of(self, member: bytes) -> Mapping[str, str]:
        """A member's addresses, by protocol."""
        host = self._hosts.get(member, "")
        # The peers are ordered by age, so the host of the newest connection wins.
        for peer in self._mesh.peers:
            if peer.node_id == member:
                host = peer.host or host
        return read_addresses(self.announced().get(member, ""), host)

    def name_of(self, member: bytes) -> str:
        """Return a member's name for messages: its id, and the address where it serves clients."""
        # While this node is joining, it knows no addresses but those that it has dialled.
        known = self.of(member)
        dialled = [peer.address for peer in self._mesh.peers if peer.node_id == member]
        address = known.get("resp") or known.get("frame") or max(dialled, default="")
        return f"node {member.hex()[:8]}" + (f" at {address}" if address else "")

    def failure_of(self, member: bytes) -> Failure | None:
        """Why the last attempt to connect to a member failed; None if it did not."""
        failures, peers = self._mesh.failures, self._mesh.peers
        # A node dials its own address if that is in its list.
        if not failures or member == self._state.node_id:
            return None
        connected = [peer.address for peer in peers if peer.node_id == member and peer.address]
        addresses = connected or sorted(self.to_try(member))
        return next((failures[at] for at in addresses if at in failures), None)

    def to_try(self, member: bytes) -> set[str]:
        """The frame ports to try for a member that is not connected."""
        return {self.of(member).get("frame", ""), self._hints.get(member, "")} - {""}

    def announced(self) -> Mapping[bytes, str]:
        """The addresses that each member announced last, as they belong in the membership row."""
        state = self._state
        announced = {peer.node_id: peer.announced for peer in self._incoming()}
        return {
            **state.roster.addresses,
            **announced,
            state.node_id: state.replication.address,
        }

    def hear(self, peer: Peer, message: Located) -> None:
        """Record the address in a Located message.

        This node's own host is accepted from any node, and other addresses only from members of
        this shard.
        """
        if message.node_id == self._state.node_id:
            self._note_host(message)
        elif not self._mesh.is_foreign(peer):
            self._note_host(message)
            self._hints[message.node_id] = message.address

    def heard_of(self, members: Iterable[bytes]) -> list[str]:
        """Frame ports to try for members of another shard, besides those in the slot map."""
        places = {**self._hints, **self._places()}
        return [places[member] for member in members if member in places]

    def spread(self, met: Peer) -> None:
        """Share addresses after a handshake with `met`.

        The address of `met` is sent to that node itself and to this shard's members. If `met` is a
        member, it also gets the addresses of all nodes that are connected here.
        """
        places = self._places()
        if met.node_id not in places:
            return
        located = Located(met.node_id, places[met.node_id])
        self._note_host(located)
        met.send(located)
        for member in self._mesh.reached():
            if member.node_id != met.node_id:
                member.send(located)
        if met.node_id in self._state.roster.members.all_nodes:
            for node_id in sorted(places.keys() - {met.node_id}):
                met.send(Located(node_id, places[node_id]))

    def _note_host(self, located: Located) -> None:
        """Remember a node's host. A loopback address never replaces a host that is known."""
        host = split_address(located.address)[0]
        if host == "::1" or host.startswith(_LOOPBACK):
            self._hosts.setdefault(located.node_id, host)
        elif host not in WILDCARDS:
            self._hosts[located.node_id] = host

    def _places(self) -> dict[bytes, str]:
        """The frame port of each connected node: the announced one, or else the one we dialled."""
        places: dict[bytes, str] = {}
        for peer in self._mesh.peers:
            at = read_addresses(peer.announced, peer.host).get("frame", "")
            if peer.is_open and peer.node_id and (at or peer.node_id not in places):
                places[peer.node_id] = at or peer.address
        return {node_id: at for node_id, at in places.items() if at}

    def _incoming(self) -> list[Peer]:
        """The connections that members of this shard opened to us, the newest one last."""
        return [
            peer
            for peer in self._mesh.peers
            if peer.announced and peer.is_open and not self._mesh.is_foreign(peer)
        ]
