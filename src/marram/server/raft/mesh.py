"""A node's connections to the other nodes of its cluster: opening them, and finding the right one.

Every member dials every other member of its shard, so two members usually have two connections.
Either carries messages in both directions. The connections to other shards are kept here too, but
sharding/shard_connections.py chooses them.

Any leader admits a joining node that connects to it, and that node's directory may still name the
nodes of any shard or cluster. So a joining node dials only its contacts, and the leader that it is
referred to. A contact's name may resolve to several nodes, so a member is also dialled at its own
address.

A server that answers at a missing member's address is notified of that, so that it does not serve
alone (rule expected-server-stops).

Connections outlive a change of the password. So a node whose password has changed opens a probe to
each of the others, until that one has the new password too. A rotation that missed a node then
shows as a problem at once, and not only at the next failover.

Not here: the handshake (peers.py); what the messages do (membership.py); which addresses a member
has (address_book.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple

from marram.cluster.raft.election import ElectionMessage
from marram.cluster.raft.member_messages import NO_SHARD, Expected
from marram.foundation.env.host_port import checked_address
from marram.server.raft.member import SILENT_NS, MemberState
from marram.server.raft.peers import Peer, PeerEvents
from marram.server.replication.hooks import Mismatch

_MS_NS: Final = 1_000_000
_DIAL_NS: Final = 300 * _MS_NS  # the pause between two tries to reach a member
# A node repeats its request to join this often.
_ASK_AGAIN_NS: Final = 500 * _MS_NS


class Failure(NamedTuple):
    """Why the last attempt to connect to an address failed. is_own: it led to this node."""

    why: str
    mismatch: Mismatch | None
    is_own: bool


class Mesh:
    """All Peers of a node. asks_at: whether this node asks to join at an address (joining.py)."""

    def __init__(
        self, state: MemberState, events: PeerEvents, asks_at: Callable[[str], bool]
    ) -> None:
        self.peers: list[Peer] = []
        """The connections to nodes of any shard, also unfinished ones; the newest one last."""
        self.failures: dict[str, Failure] = {}
        """The reason of the last failed connection attempt, by address. Success removes it."""
        self.shards_met: dict[str, bytes] = {}
        """By address, the shard of the node that last answered there."""
        self.reads_names: dict[bytes, bool] = {}
        """By node id, Peer.reads_names as of the last handshake with that node."""
        self._state = state
        self._events = events
        self._asks_at = asks_at
        self._dialled_ns: dict[str, int] = {}  # by address: when it was last dialled
        # For each address, this is the time at which its last handshake ended.
        self._met_ns: dict[str, int] = {}

    # -- opening and closing -----------------------------------------------------------------------

    def dial(self, now_ns: int, to_try: Callable[[bytes], set[str]]) -> None:
        """Dial each member that has no outgoing connection, and the contacts if there is no leader.

        Each contact is dialled at least once, to find out whether it is of another cluster.
        to_try: returns the addresses at which a member may be.
        """
        state = self._state
        connected = {
            peer.node_id for peer in self.peers if peer.address not in ("", *state.contacts)
        }
        members = frozenset[bytes]() if state.is_joining else state.roster.members.all_nodes
        places = {member: to_try(member) for member in members - {state.node_id}}
        self._close_misdialled(places, now_ns)
        for member in sorted(places.keys() - connected):
            for address in sorted(places[member]):
                self.meet(address, now_ns)
        for peer in [each for each in self.peers if each.node_id and each.node_id not in members]:
            for member in sorted(places):
                if peer.address in places[member] and not self.has(member):
                    peer.send(Expected(member))
        password = state.replication.node.settings.replication.password
        for peer in [each for each in self.peers if each.address and each.password != password]:
            if peer.node_id in state.roster.members.all_nodes:
                self.meet(peer.address, now_ns, is_probe=True)
        # A joining node must ask again if its leader falls silent: the leader may have died before
        # the admission was committed, and a joining node has no election timer.
        is_silent = now_ns - state.leader_heard_ns > SILENT_NS
        is_led = state.leader and not (state.is_joining and is_silent)
        if not state.contacts or (is_led and self._dialled_ns.keys() >= set(state.contacts)):
            return
        for peer in [each for each in self.peers if each.node_id and each.address]:
            is_due = now_ns - self._met_ns[peer.address] > _ASK_AGAIN_NS
            is_answering = peer.is_asked and now_ns - peer.heard_ns < SILENT_NS
            if state.is_joining and is_due and not is_answering:
                peer.close("this node was not admitted, and asks again")
        # Even a member dials the contacts, because all other members may have new addresses.
        for contact in state.contacts:
            self.meet(contact, now_ns)

    def _close_misdialled(self, places: Mapping[bytes, set[str]], now_ns: int) -> None:
        """Close the connections on which one member has answered at the address of another.

        That happens when a stale DNS record points to an IP address that another node has taken
        over.
        """
        for peer in [each for each in self.peers if each.address and each.node_id in places]:
            expected = [member for member, at in places.items() if peer.address in at]
            is_old = now_ns - self._dialled_ns[peer.address] > SILENT_NS
            if expected and peer.node_id not in expected and is_old:
                peer.close("another node is expected at its address")

    def meet(self, address: str, now_ns: int, *, is_probe: bool = False) -> None:
        """Connect to a node's frame port, unless it is connected or was tried a moment ago.

        A probe is opened beside an existing connection, but not beside another probe.
        """
        peers = [peer for peer in self.peers if peer.is_probe] if is_probe else self.peers
        is_known = any(peer.address == address for peer in peers)
        if is_known or now_ns - self._dialled_ns.get(address, -_DIAL_NS) < _DIAL_NS:
            return
        self._dialled_ns[address] = now_ns
        asks = self._asks_at(address)
        peer = Peer(self._state, self._events, address, is_probe=is_probe, asks_to_join=asks)
        self.peers.append(peer)
        self._state.replication.hooks.meet(*checked_address(address), peer)

    def meet_again(self, address: str, now_ns: int) -> None:
        """Replace the connection to an address at once, because only a handshake asks to join."""
        for peer in [each for each in self.peers if each.address == address]:
            peer.close("this node asks to join")
        self._dialled_ns.pop(address, None)
        self.meet(address, now_ns)

    def accept(self, host: str) -> Peer:
        """Register a connection that another node opened from `host`."""
        peer = Peer(self._state, self._events, host=host)
        self.peers.append(peer)
        return peer

    def met(self, peer: Peer, now_ns: int) -> None:
        """A connection that this node opened has completed its handshake."""
        self.failures.pop(peer.address, None)
        self.reads_names[peer.node_id] = peer.reads_names
        self.shards_met[peer.address], self._met_ns[peer.address] = peer.shard_id, now_ns
        others = [each for each in self.peers if each.address == peer.address and each is not peer]
        if others:
            # `peer` was only a probe of the new password, so keep the older connection.
            others[0].password = peer.password
            peer.close("the password is right")
        peer.is_probe = False

    def remove(self, peer: Peer, why: str) -> None:
        """Forget a connection that has ended."""
        if peer in self.peers:
            self.peers.remove(peer)
        if peer.address and not peer.node_id:
            self.failures[peer.address] = Failure(why, peer.mismatch, peer.is_own)

    def close_all(self, why: str) -> None:
        """Close every connection."""
        for peer in list(self.peers):
            peer.close(why)

    # -- using them --------------------------------------------------------------------------------

    def has(self, node_id: bytes) -> bool:
        """Whether there is a connection to that node."""
        return any(peer.node_id == node_id for peer in self.peers)

    def is_foreign(self, peer: Peer) -> bool:
        """Whether the peer belongs to another shard. False if either node has no shard yet."""
        state = self._state
        return peer.shard_id not in (state.roster.shard_id, NO_SHARD) and state.shard_id != NO_SHARD

    def reached(self) -> Collection[Peer]:
        """Return the oldest connection to each member. Heartbeats use the newest, in send()."""
        return {
            peer.node_id: peer
            for peer in reversed(self.peers)
            if peer.is_open and peer.node_id in self._state.roster.members.all_nodes
        }.values()

    def send(self, member: bytes, message: ElectionMessage) -> None:
        """Send a message to a member. It is dropped if there is no connection."""
        # Try the newest connection first, because it is the likeliest to work.
        for peer in reversed(self.peers):
            if peer.node_id == member and peer.is_open:
                peer.send(message)
                return
