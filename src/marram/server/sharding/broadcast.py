"""Forwards pub/sub messages to the other nodes of the cluster.

PUBLISH is sent to the other members of this shard, and to one member of each other shard, which
passes it on. SPUBLISH stays within the shard. A node that does not read its connection misses
messages once UNSENT_MAX bytes are waiting for it.

A keyspace notification of this shard is lost only together with its subscriber's connection (P13).
So a node disconnects these subscribers whenever its contact with the leader is interrupted, and a
node that drops a notification closes the connection that should have carried it.

The same holds for the notifications of other shards. The node that sends or relays them remembers
each receiver that may have missed one: it was not connected, read too slowly, or its connection has
ended. That receiver gets the message Missed before any later notification, and disconnects its
subscribers. A new leader cannot know what its predecessor has sent, so it tells all other shards.

Not here: subscribers, which each node keeps for itself (node/pubsub.py); holding a message
back until its position is committed (outbox.py); a node's plain replicas (replication/relay.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

from marram.cluster.encoding import encode_message
from marram.cluster.raft.member_messages import Missed, Published
from marram.server.node.pubsub import NOTIFICATION_PREFIX
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Mesh
from marram.server.raft.peers import Peer
from marram.server.sharding.outbox import Outbox
from marram.server.sharding.shard import Shard

UNSENT_MAX: Final = 16 << 20


class Broadcast:
    """Sends what is published here to the other nodes, and delivers what they send."""

    def __init__(self, state: MemberState, mesh: Mesh, shard: Shard) -> None:
        self._state = state
        self._node = state.replication.node
        self._mesh = mesh
        self._shard = shard
        self._outbox = Outbox(state.replication)
        # A receiver of notifications between shards is the id of another shard, or of a member.
        self._missing: set[bytes] = set()  # the receivers that must get Missed
        self._receivers: dict[Peer, bytes] = {}  # by the connections that have carried any

    def publish_here(self, channel: bytes, message: bytes, position: int) -> None:
        """SPUBLISH: send to the members of this shard, once `position` is committed."""
        published = Published(channel, message, is_sharded=True)
        self._relay(published, position)
        self._outbox.put(position, lambda: self._forward(self._mesh.reached(), published))

    def publish(self, channel: bytes, message: bytes, position: int) -> None:
        """PUBLISH: send to all nodes, once `position` is committed."""

        def send() -> None:
            self._forward(self._mesh.reached(), Published(channel, message))
            self._pass_on(self._other_shards(), Published(channel, message, is_for_all=True))

        self._relay(Published(channel, message), position)
        self._outbox.put(position, send)

    def deliver(self, published: Published) -> None:
        """Deliver another node's message here; forward it in this shard if `is_for_all` is set."""
        channel, message = published.channel, published.message
        if published.is_for_all:
            self._pass_on(self._other_members(), Published(channel, message))
        node = self._node
        channels = node.shard_channels if published.is_sharded else node.channels
        channels.deliver(channel, message, 0)
        self._relay(published, node.store.last)

    def disconnect_subscribers(self) -> None:
        """Disconnect the subscribers of keyspace notifications, which may have missed some."""
        self._state.replication.relay.missed(Missed(is_for_all=False))

    def _relay(self, published: Published, position: int) -> None:
        """Send a message to those of this node's replicas that are no members."""
        relay, members = self._state.replication.relay, self._state.roster.members.all_nodes
        relay.send(published.channel, published.message, position, published.is_sharded, members)

    # -- notifications between shards --------------------------------------------------------------

    def missed(self, message: Missed) -> None:
        """Another node reports that notifications may have been lost on their way here."""
        self.disconnect_subscribers()
        if message.is_for_all:
            members = self._other_members()
            self._missing |= members.keys()
            self._report_missed(members, is_for_all=False)

    def began_to_lead(self) -> None:
        """This node has become the leader."""
        if self._node.notices.classes:
            self._missing |= self._shard.slot_map.present.keys()

    def left(self, peer: Peer) -> None:
        """A connection has ended, and what it was carrying may be lost."""
        if peer in self._receivers:
            self._missing.add(self._receivers.pop(peer))

    def tick(self) -> None:
        """Send Missed to the receivers that can be reached again. Called every 100 ms."""
        if self._missing:
            shards, members = self._other_shards(), self._other_members()
            self._missing &= {*shards, *members}
            self._report_missed(shards, is_for_all=True)
            self._report_missed(members, is_for_all=False)

    def _other_shards(self) -> dict[bytes, Peer | None]:
        reached = {peer.shard_id: peer for peer in self._shard.connections.reached()}
        return {each: reached.get(each) for each in self._shard.slot_map.present}

    def _other_members(self) -> dict[bytes, Peer | None]:
        reached = {peer.node_id: peer for peer in self._mesh.reached()}
        others = self._state.roster.members.all_nodes - {self._state.node_id}
        return {each: reached.get(each) for each in sorted(others)}

    def _pass_on(self, peers: Mapping[bytes, Peer | None], published: Published) -> None:
        """Send a message on its way between shards. peers: by receiver; None if not connected."""
        if not published.channel.startswith(NOTIFICATION_PREFIX):
            self._forward(filter(None, peers.values()), published)
            return
        self._report_missed(peers, is_for_all=published.is_for_all)
        data = encode_message(published)
        for receiver, peer in peers.items():
            if peer is not None and peer.unsent_bytes() < UNSENT_MAX:
                self._receivers[peer] = receiver
                peer.write(data)
            else:
                self._missing.add(receiver)

    def _report_missed(self, peers: Mapping[bytes, Peer | None], *, is_for_all: bool) -> None:
        for receiver in sorted(self._missing & peers.keys()):
            peer = peers[receiver]
            if peer is not None and peer.unsent_bytes() < UNSENT_MAX:
                self._missing.remove(receiver)
                if peer.knows_lists:
                    self._receivers[peer] = receiver
                    peer.send(Missed(is_for_all))

    def _forward(self, peers: Iterable[Peer], published: Published) -> None:
        data = encode_message(published)
        for peer in peers:
            if peer.unsent_bytes() < UNSENT_MAX:
                peer.write(data)
            elif published.channel.startswith(NOTIFICATION_PREFIX):
                # Close later, because the end of a connection can make this node step down.
                self._node.loop.call_later(0, partial(peer.close, "it reads too slowly"))
