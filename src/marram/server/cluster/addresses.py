"""Where the members of a group are reached, and of others, also when all have moved at once.

Owns which address of a member counts; not the connections to them (peers.py, membership.py).

A1  what a connected member says of itself goes before the group's row, which a leader mends.
A2  what a member says of another one is only tried: whoever is there proves who it is (peers.py).

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from marram.cluster.replication.member_messages import Located
from marram.server.cluster.address import read_addresses

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership
    from marram.server.cluster.peers import Peer


class Whereabouts:
    """The addresses of a group's members, as one of them knows them."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._heard: dict[bytes, str] = {}  # by others: "host:port" of frame ports (A2)

    def of(self, member: bytes) -> dict[str, str]:
        """By protocol (A1)."""
        membership = self._membership
        host = ""
        for peer in membership.peers:  # the newest connection counts
            if peer.node_id == member:
                host = peer.host or host
        return read_addresses(self.announced().get(member, ""), host)

    def to_try(self, member: bytes) -> set[str]:
        """Frame ports where a member may be that there is no connection to."""
        return {self.of(member).get("frame", ""), self._heard.get(member, "")} - {""}

    def announced(self) -> Mapping[bytes, str]:
        """What each member says of itself, or did: for the group's row."""
        membership = self._membership
        told = {peer.node_id: peer.announced for peer in self._who_told()}
        return {**membership.roster.addresses, **told, membership.node_id: membership.part.address}

    def hear(self, word: Located) -> None:
        """A member says where another one is, of whichever group."""
        self._heard[word.node_id] = word.address

    def heard_of(self, members: Iterable[bytes]) -> list[str]:
        """Frame ports where members of another group may be, beside those that it told of."""
        places = {**self._heard, **self._places()}
        return [places[member] for member in members if member in places]

    def spread(self, met: Peer) -> None:
        """Tell this group where somebody is who was met; and who is of it, where all others are."""
        places = self._places()
        if met.node_id not in places:
            return
        for member in self._membership.reached():
            if member.node_id != met.node_id:
                member.tell(Located(met.node_id, places[met.node_id]))
        if met.node_id in self._membership.roster.members.everybody:
            for node_id in places.keys() - {met.node_id}:
                met.tell(Located(node_id, places[node_id]))

    def _places(self) -> dict[bytes, str]:
        """By node id, the frame port of whoever is connected: as it says, or as it was reached."""
        places: dict[bytes, str] = {}
        for peer in self._membership.peers:
            at = read_addresses(peer.announced, peer.host).get("frame", "")
            if peer.is_open and peer.node_id and (at or peer.node_id not in places):
                places[peer.node_id] = at or peer.address
        return {node_id: at for node_id, at in places.items() if at}

    def _who_told(self) -> list[Peer]:
        """Connections that members of this group made, the newest one last."""
        membership = self._membership
        return [
            peer for peer in membership.peers
            if peer.announced and peer.is_open and not membership.is_foreign(peer)
        ]  # fmt: skip
