"""Passes pub/sub messages on to a server's replicas, and from those to their own.

A message is sent once the replica has acknowledged the position that its publisher depended on, and
is delivered once that is committed. So a subscriber that then reads at the replica sees the writes
from before the message.

Messages are not in the log. A replica misses those that are published while it has no link, or
while UNSENT_BYTES_MAX wait for it. It then gets Missed, and disconnects its subscribers of keyspace
notifications (P13).

Not here: subscribers (node/pubsub.py); the nodes of a cluster, which get messages over their own
connections (sharding/broadcast.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from marram.cluster.raft.member_messages import Missed, Published
from marram.server.node.pipeline import Pipeline
from marram.server.node.pubsub import NOTIFICATION_PREFIX

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection

UNSENT_BYTES_MAX: Final = 16 << 20
# A waiting message takes about this much memory besides its channel and its text.
_MESSAGE_BYTES: Final = 200


class Relay:
    """A node's messages to and from the links of replication."""

    def __init__(self, node: Pipeline, links: Sequence[ReplicaConnection]) -> None:
        """links: the links to the node's replicas, in a list that the caller keeps up to date."""
        self._node = node
        self._links = links
        node.channels.tell_others = self._publish
        node.shard_channels.tell_others = self._publish_sharded

    def send(self, published: Published, position: int, but: Collection[bytes] = ()) -> None:
        """Send a message to the replicas, except those with the node ids in `but`."""
        for link in self._links:
            if link.feed.node_id not in but:
                link.relay(published, position)

    def received(self, message: Published | Missed) -> None:
        """Deliver the upstream's message here, and pass it on."""
        node = self._node
        if isinstance(message, Missed):
            self.missed()
        else:
            channels = node.shard_channels if message.is_sharded else node.channels
            channels.publish(message.channel, message.message, node.store.last)

    def missed(self) -> None:
        """Disconnect the subscribers of keyspace notifications, here and at the replicas."""
        for session in self._node.channels.subscribers(NOTIFICATION_PREFIX):
            session.close()
        for link in self._links:
            link.note_missed()

    def _publish(self, channel: bytes, message: bytes, position: int) -> None:
        if self._links:
            self.send(Published(channel, message), position)

    def _publish_sharded(self, channel: bytes, message: bytes, position: int) -> None:
        if self._links:
            self.send(Published(channel, message, is_sharded=True), position)


class Unsent:
    """The messages that wait for one replica.

    has_missed: the replica must get Missed before any further message.
    """

    def __init__(self) -> None:
        self.has_missed: bool = False
        self._waiting: deque[tuple[int, Published]] = deque()
        self._size_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def put(self, published: Published, position: int, buffered_bytes: int) -> None:
        """Add a message, or drop it. buffered_bytes: what the link's socket has yet to send."""
        if self._size_bytes + buffered_bytes >= UNSENT_BYTES_MAX:
            self.has_missed = True
        else:
            self._waiting.append((position, published))
            self._size_bytes += _size_of(published)

    def take(self, received: int) -> list[Published | Missed]:
        """Remove and return what may be sent to a replica that has the log up to `received`."""
        due: list[Published | Missed] = [Missed(is_for_all=False)] if self.has_missed else []
        self.has_missed = False
        while self._waiting and self._waiting[0][0] <= received:
            _, published = self._waiting.popleft()
            self._size_bytes -= _size_of(published)
            due.append(published)
        return due


def _size_of(published: Published) -> int:
    return len(published.channel) + len(published.message) + _MESSAGE_BYTES
