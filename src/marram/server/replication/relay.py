"""Passes pub/sub messages on to a server's replicas, and from those to their own.

A message is sent once the replica has acknowledged the position that its publisher depended on, and
is delivered once that is committed. So a subscriber that then reads at the replica sees the writes
from before the message.

Messages are not in the log. A replica misses those that are published while it has no link, or
while too many wait for it. It then gets Missed, and disconnects its subscribers of keyspace
notifications (P13). If too many have waited, it disconnects all subscribers, as Redis does with one
that reads too slowly.

Not here: subscribers (node/pubsub.py); the nodes of a cluster, which get messages over their own
connections (sharding/broadcast.py); the waiting messages (unsent.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from marram.server.node.pipeline import Pipeline
from marram.server.node.pubsub import NOTIFICATION_PREFIX

if TYPE_CHECKING:
    from marram.cluster.raft.member_messages import Missed
    from marram.server.replication.replica_connection import ReplicaConnection


class Relay:
    """Sends what a node publishes to its replicas."""

    def __init__(self, node: Pipeline, links: Sequence[ReplicaConnection]) -> None:
        """links: the links to the node's replicas, in a list that the caller keeps up to date."""
        self._node = node
        self._links = links
        node.channels.tell_others = self.send
        node.shard_channels.tell_others = self._send_sharded

    def send(
        self,
        channel: bytes,
        message: bytes,
        position: int,
        is_sharded: bool = False,
        but: Collection[bytes] = (),
    ) -> None:
        """Send a message to the replicas, except those with the node ids in `but`."""
        for link in self._links:
            if link.feed.node_id not in but:
                link.relay(channel, message, position, is_sharded)

    def missed(self, missed: Missed) -> None:
        """Disconnect the subscribers that may have missed a message, here and at the replicas."""
        node, prefix = self._node, b"" if missed.is_for_all else NOTIFICATION_PREFIX
        for channels in node.channels, node.shard_channels:
            for session in channels.subscribers(prefix):
                session.close()
        for link in self._links:
            link.note_missed(missed)

    def _send_sharded(self, channel: bytes, message: bytes, position: int) -> None:
        self.send(channel, message, position, is_sharded=True)
