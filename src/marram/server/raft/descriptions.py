"""How shards and their nodes are described to clients: the values behind CLUSTER and SENTINEL.

Threading: immutable values.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from marram.foundation.coding.position import Position
from marram.foundation.coding.slots import Slots


class GroupMember(NamedTuple):
    """A node of a shard, as it is shown to clients.

    node: its id, 32 hex digits.
    host, port: where it serves RESP.
    address: all its listeners, "resp=host:port ...".
    role: leader, voter or learner.
    is_own: it is this server.
    is_heard: it is reachable, as far as this server knows.
    lag: the number of batches that its disk lacks; None if this server does not know.
    position: the sequence number of the newest batch on its disk; 0 if this server does not know.
    is_following: it receives the leader's log, or is the leader; None if this server does not know.
    is_sound: False for a follower that is known to be down, behind, or in trouble (health.py).
    """

    node: str
    host: str
    port: int
    address: str
    role: str
    is_own: bool
    is_heard: bool
    lag: int | None = None
    position: int = 0
    is_following: bool | None = None
    is_sound: bool = True

    @property
    def has_data(self) -> bool:
        """Whether the node is known to have the shard's current data. A learner may still copy."""
        has_copy = self.role != "learner" or self.is_own or bool(self.is_following)
        return has_copy and self.is_sound


class ShardMembers(NamedTuple):
    """A shard with its slots and nodes. group: its id. members: the leader first."""

    group: bytes
    slots: Slots
    members: list[GroupMember]


class Standing(NamedTuple):
    """A shard's position and the sources of its slots, as a cluster-wide change feed needs them.

    ids: the shard's id, and its former ones.
    position: that of its newest batch, committed or not. The other fields are as of that position.
    origin, newest: where its slots came from, as in Sources (cluster/sharding/).
    gone: the ids of shards that were removed.
    """

    ids: tuple[bytes, ...]
    position: Position
    origin: str
    newest: Mapping[bytes, str]
    gone: list[bytes]
