"""Requests between shards: one shard has the leader of another run a command.

ShardConnections is the client. It keeps a connection to one member of each known shard, and moves
to the leader when that member answers NOTLEADER, or when gossip shows a new epoch. ShardRequests is
the server, which runs the commands like a client's.

* Each request is answered once: with the reply, or with None if it timed out or the shard's leader
  could not be reached. After None, the command may or may not have run. If the leadership that
  sent it has ended, its answer is dropped.
* A node that is at a shard's address but not of that shard gets none of that shard's requests. Its
  own shard is listed by shard_ids(), so that gossip finds out whether that is of this cluster.
* An address is dialled only while it has no connection. So a connection is closed when a request
  times out, or if it is unused and another shard is expected at its address.
* No request times out while a long reply is arriving (rule silence-by-bytes).
* CHANGES may have to scan past millions of keys of other slots. So it may take up to _SEARCH_NS, as
  long as the same leader keeps answering other requests.

Not here: the connections themselves (raft/peers.py); the commands (control/cluster.py, changes.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from marram.cluster.raft.member_messages import NO_SHARD, Request, Response
from marram.errors import ProtocolError
from marram.foundation.env.host_port import join_address
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.foundation.protocol.resp import RequestParser, encode
from marram.foundation.protocol.resp_client import ReplyParser, encode_command
from marram.server.node.deferred import Deferred
from marram.server.node.session import Session
from marram.server.raft.address_book import AddressBook
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Failure, Mesh
from marram.server.raft.peers import Peer
from marram.server.replication.address import read_addresses
from marram.server.replication.replication import Replication
from marram.server.sharding.outbox import Outbox
from marram.server.sharding.own_slots import OwnSlots

NOT_LEADER: Final = "NOTLEADER"
"""The error code by which a follower refuses a request. The leader's address follows it."""
_TIMEOUT_NS: Final = 10 * 10**9
_SEARCH_NS: Final = 600 * 10**9

Answered = Callable[[Reply], None]


class _Waiting(NamedTuple):
    """A request in flight. Its deadline `until_ns` may be extended up to `latest_ns`."""

    until_ns: int
    latest_ns: int
    shard_id: bytes
    peer: Peer
    then: Answered


class ShardConnections:
    """Sends commands to other shards. contact: as for Shard."""

    def __init__(
        self, state: MemberState, slots: OwnSlots, mesh: Mesh, addresses: AddressBook, contact: str
    ) -> None:
        self._state = state
        self._slots = slots
        self._mesh = mesh
        self._addresses = addresses
        self.contact = contact
        self.contacts: tuple[str, ...] = tuple(filter(None, contact.split(",")))
        self._numbers = count(1)
        self._waiting: dict[int, _Waiting] = {}
        self._chosen: dict[bytes, str] = {}  # by shard: the address to connect to
        self._epochs: dict[bytes, int] = {}  # by shard: its epoch in the map, at the last tick

    # -- requests ----------------------------------------------------------------------------------

    def ask(self, shard_id: bytes, args: Sequence[bytes], then: Answered) -> None:
        """Have a shard's leader run a command; call then() with the reply, or with None."""
        peer = self._peer_of(shard_id)
        if peer is None:
            then(None)
            return
        number, then = next(self._numbers), self._state.while_leading(then)
        now_ns = self._slots.now_ns()
        latest_ns = now_ns + (_SEARCH_NS if args[0] == b"CHANGES" else _TIMEOUT_NS)
        self._waiting[number] = _Waiting(now_ns + _TIMEOUT_NS, latest_ns, shard_id, peer, then)
        peer.send(Request(number, encode_command(args)))

    def answered(self, response: Response) -> None:
        """Handle a reply."""
        if response.number not in self._waiting:
            return
        *_, shard_id, peer, then = self._waiting.pop(response.number)
        try:
            (reply,) = ReplyParser().feed(response.reply)
        except (ProtocolError, ValueError):
            then(None)
            return
        if isinstance(reply, ErrorReply) and reply.code == NOT_LEADER:
            leader = reply.text.partition(" ")[2]
            if leader == peer.address:
                # The leader's host name may have resolved to an old IP address, so dial it again.
                peer.close("the leader is expected at its address")
            self._choose(shard_id, leader)
            reply = None
        else:
            until_ns = self._slots.now_ns() + _TIMEOUT_NS
            for number, waiting in self._waiting.items():
                if waiting.peer is peer and until_ns <= waiting.latest_ns:
                    self._waiting[number] = waiting._replace(until_ns=until_ns)
        then(reply)

    # -- connections -------------------------------------------------------------------------------

    def shard_ids(self) -> list[bytes]:
        """The ids of all shards that requests can be sent to."""
        known = self._slots.slot_map
        return sorted({*known.present, *(self._chosen.keys() - known.groups.keys())})

    def look_for(self, shard_id: bytes, address: str) -> None:
        """Connect to a shard that the map may lack, so that shard_ids() lists it."""
        if shard_id != self._slots.shard_id:
            self._chosen.setdefault(shard_id, address)

    def reached(self) -> list[Peer]:
        """One connection to each known shard that is connected."""
        # Shards that the slot map lacks may belong to another cluster.
        known = self._slots.slot_map.present
        peers = filter(self._is_of_other_shard, self._mesh.peers)
        return list({peer.shard_id: peer for peer in peers if peer.shard_id in known}.values())

    def failures(self) -> Iterator[tuple[bytes, Failure]]:
        """Yield each known shard that is not connected, with the reason of the last attempt."""
        for shard_id in self._slots.slot_map.present:
            failure = self._mesh.failures.get(self._chosen.get(shard_id, ""))
            if failure is not None and self._peer_of(shard_id) is None:
                yield shard_id, failure

    def tick(self, now_ns: int) -> None:
        """Connect to the shards that are not connected, and time out requests."""
        # Index the connections once, because there may be hundreds of shards and connections.
        met = {peer.address: peer for peer in self._mesh.peers if peer.address}
        # Fall back to the contacts if no shard is known yet, or all shards have new addresses.
        if self.contacts and not self.reached():
            for contact in self.contacts:
                self._mesh.meet(contact, now_ns)
                peer = met.get(contact)
                if peer is not None and peer.node_id and peer.shard_id == NO_SHARD:
                    # Only a new handshake shows the shard that this node joins later.
                    peer.close("it is in no shard yet")
                elif peer is not None:
                    self._note(peer)
        for shard_id in self.shard_ids():
            self._follow_election(shard_id)
            peer = met.get(self._chosen.get(shard_id, ""))
            if peer is not None and peer.node_id and peer.shard_id != shard_id:
                self._choose(shard_id)
                self._note(peer)
                if not self._is_in_use(peer):
                    peer.close("another shard is expected at its address")
            elif shard_id not in self._chosen:
                self._choose(shard_id)
            if shard_id in self._chosen and (peer is None or peer.shard_id != shard_id):
                self._mesh.meet(self._chosen[shard_id], now_ns)
        for waiting in list(self._waiting.values()):
            if now_ns > max(waiting.until_ns, waiting.peer.receiving_ns + _TIMEOUT_NS):
                waiting.peer.close("it has not answered a request in time")
            elif self._peer_of(waiting.shard_id) not in (None, waiting.peer):
                # A former leader may be silent. Its connection is closed only once the new leader
                # is connected, because PUBLISH needs a connection to each shard.
                waiting.peer.close("its shard has another leader")

    def left(self, peer: Peer) -> None:
        """A connection has ended: fail its requests, and choose another member of that shard."""
        for shard_id, address in list(self._chosen.items()):
            if address == peer.address:
                self._choose(shard_id)
        for number, (*_, asked, then) in list(self._waiting.items()):
            if asked is peer:
                del self._waiting[number]
                then(None)

    # -- private -----------------------------------------------------------------------------------

    def _follow_election(self, shard_id: bytes) -> None:
        """If the map shows a new leader of a shard, choose that leader's address."""
        info = self._slots.slot_map.groups.get(shard_id)
        if info is None or not info.members:
            return
        epoch, _ = info.stamp
        if self._epochs.setdefault(shard_id, epoch) != epoch:
            self._epochs[shard_id] = epoch
            self._choose(shard_id, read_addresses(info.members[0][1]).get("frame", ""))

    def _note(self, peer: Peer) -> None:
        """Remember the shard of a node that answered at the contact or an unexpected address."""
        if self._is_of_other_shard(peer):
            self._chosen.setdefault(peer.shard_id, peer.address)

    def _is_in_use(self, peer: Peer) -> bool:
        """Whether a connection leads to this shard, or is the chosen one to another shard."""
        is_chosen = self._chosen.get(peer.shard_id) == peer.address
        is_own = peer.shard_id == self._slots.shard_id
        return is_own or (is_chosen and peer.shard_id in self.shard_ids())

    def _is_of_other_shard(self, peer: Peer) -> bool:
        """Whether the other end is connected, authenticated, and of another shard."""
        return peer.is_open and bool(peer.node_id) and self._mesh.is_foreign(peer)

    def _peer_of(self, shard_id: bytes) -> Peer | None:
        """Return the connection to the shard's chosen member; None if it is not established."""
        address = self._chosen.get(shard_id)
        found = (peer for peer in self._mesh.peers if peer.address == address)
        return next(
            (p for p in found if self._is_of_other_shard(p) and p.shard_id == shard_id), None
        )

    def _choose(self, shard_id: bytes, address: str = "") -> None:
        """Use this address for a shard, or by default that of its next member, if any is known."""
        address = address or self._next_of(shard_id)
        if address:
            self._chosen[shard_id] = address
        else:
            self._chosen.pop(shard_id, None)

    def _next_of(self, shard_id: bytes) -> str:
        """Return the address of the shard's next member to try, beginning with its leader."""
        info = self._slots.slot_map.groups.get(shard_id)
        members = () if info is None else info.members
        gossiped = [read_addresses(at).get("frame", "") for _, at in members]
        heard = self._addresses.heard_of(bytes.fromhex(node) for node, _ in members)
        addresses = list(dict.fromkeys([*gossiped, *heard]))
        before = self._chosen.get(shard_id)
        at = addresses.index(before) + 1 if before in addresses else 0
        return addresses[at % len(addresses)] if addresses else ""


class ShardRequests:
    """Runs the commands that other shards send, in one session for each connection.

    The sender has proved that it knows the password which all members share. If there is none, all
    clients may do everything anyway (node/features/users.py).
    """

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._outbox = Outbox(replication)
        self._sessions: dict[Peer, Session] = {}

    def run(self, peer: Peer, request: Request) -> None:
        """Run a command, and send its reply once what it reveals is committed."""
        node = self._replication.node
        parser = RequestParser(authenticated=True)
        for args in parser.feed(request.command):
            session = self._sessions.get(peer) or self._open(peer)
            node.begin_turn()
            reply = node.execute(session, args)
            if isinstance(reply, Deferred):
                reply.on_done(partial(self._came_later, peer, request.number, reply))
            else:
                self._answer(peer, request.number, reply, node.reply_position)

    def left(self, peer: Peer) -> None:
        """A connection has ended: close its session."""
        session = self._sessions.pop(peer, None)
        if session is not None:
            self._replication.node.close_session(session)

    def _open(self, peer: Peer) -> Session:
        node = self._replication.node
        session = node.open_session(
            join_address(peer.host or "member", 0),
            "",
            _ignore_push,
            lambda: peer.close("its session was ended"),
        )
        session.name = b"group-" + peer.shard_id.hex()[:8].encode()
        session.log_in(node.users.member)
        self._sessions[peer] = session
        return session

    def _came_later(self, peer: Peer, number: int, deferred: Deferred, reply: Reply) -> None:
        self._answer(peer, number, reply, deferred.reply_position)

    def _answer(self, peer: Peer, number: int, reply: Reply, position: int) -> None:
        response = Response(number, encode(reply, 2))
        self._outbox.put(position, lambda: peer.send(response))


def _ignore_push(message: Reply, position: int) -> None:
    """Ignore a push message: shards subscribe to nothing."""
