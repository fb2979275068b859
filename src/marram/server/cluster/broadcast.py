"""Messages of PUBLISH on their way to all other servers.

Owns who is told of a message; not subscribers, which every member has its own (node/pubsub.py), nor
when it leaves (outbox.py). A member tells the others of its group, and one member of each other
group, which passes it on.

C1  a member that does not take messages misses them: no more than UNTAKEN_MAX bytes wait for it.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.member_messages import Published, encode_word
from marram.server.cluster.outbox import Outbox

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership
    from marram.server.cluster.peers import Peer

UNTAKEN_MAX: Final = 16 << 20


class Broadcast:
    """A member's part."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._outbox = Outbox(membership.part)

    def publish_here(self, channel: bytes, message: bytes, position: int) -> None:
        """Tell the members of this group, after `position`: the channel is sharded."""
        published = Published(channel, message, is_sharded=True)
        self._outbox.put(position, lambda: _tell(self._membership.reached(), published))

    def publish(self, channel: bytes, message: bytes, position: int) -> None:
        """Tell everybody, after `position`."""

        def leave() -> None:
            membership = self._membership
            _tell(membership.reached(), Published(channel, message))
            neighbours = membership.shard.neighbours.reached()
            _tell(neighbours, Published(channel, message, is_for_all=True))

        self._outbox.put(position, leave)

    def pass_on(self, published: Published) -> None:
        """Another group told this member, for all of this group."""
        _tell(self._membership.reached(), Published(published.channel, published.message))


def _tell(peers: Iterable[Peer], published: Published) -> None:
    word = encode_word(published)
    for peer in peers:
        if peer.untaken_bytes() < UNTAKEN_MAX:  # (C1)
            peer.write(word)
