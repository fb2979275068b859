"""The messages between members of a cluster (docs/internals/members.md).

Each member of a shard keeps a connection to every other one, and a connection carries messages in
both directions. Defined here are the messages of the handshake, of health reports, of pub/sub and
of requests between shards.

Not here: the election's messages (election.py); the bytes (cluster/encoding.py).
Threading: frozen values.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from marram.cluster.replication.messages import ID_BYTES

OLDEST_MEMBERS_VERSION: Final = 3
"""The version of this protocol that the previous release speaks. The newest is messages.VERSION."""
WAITING_VERSION: Final = 5
"""The first version that has the messages Waiting and Missed."""
NO_SHARD: Final = bytes(ID_BYTES)
"""The shard id of a node that has not joined a shard yet."""


@dataclass(frozen=True, slots=True)
class Introduction:
    """Answers Challenge: the node that connected identifies itself.

    proof: see replication/credentials.py.
    shard_id: the sender's shard, as far as the sender knows it.
    is_joining: the sender asks to become a member.
    address: the sender's addresses, as "frame=host:port resp=host:port ...".
    """

    proof: bytes
    shard_id: bytes
    node_id: bytes
    is_joining: bool
    address: str


@dataclass(frozen=True, slots=True)
class Reception:
    """Answers Introduction. leader: the leader's frame port, or "".

    is_removed: the node that connected was removed, or its shard was recovered without it.
    """

    proof: bytes
    shard_id: bytes
    node_id: bytes
    is_removed: bool
    leader: str


@dataclass(frozen=True, slots=True)
class Removed:
    """Answers RequestVote: the candidate was removed from the shard while it was away."""


@dataclass(frozen=True, slots=True)
class Health:
    """Whether the sender could accept writes as a leader.

    has_room: the sender is fit to lead: its disk is not slow, and has space to spare, and its TLS
        certificate is not about to expire.
    trouble: why the sender cannot write and what to do about it, such as "cannot write: ..."; "" if
        it can write.
    """

    has_room: bool
    trouble: str


@dataclass(frozen=True, slots=True)
class Located:
    """The frame port of some node, "host:port". It is only a hint where to connect."""

    node_id: bytes
    address: str


@dataclass(frozen=True, slots=True)
class Duplicate:
    """Reports that another running process has the receiver's node id.

    is_refused: the receiver is the later of the two processes.
    address: the other process's frame port. If it is empty, the refusal is temporary, because the
        other process may have exited.
    """

    is_refused: bool
    address: str


@dataclass(frozen=True, slots=True)
class Expected:
    """The sender dialled the address of its shard's member `node_id`, but reached the receiver."""

    node_id: bytes


@dataclass(frozen=True, slots=True)
class Waiting:
    """Follows Reception, between two nodes without a shard: the sender has a list of nodes.

    has_shard: it has the data of a shard, so the list must found none.
    is_ready: its node id is on its disk, and it is not receiving a shard's data.
    store_id, tip: its store, and the (epoch, sequence) of the newest batch; zeros if it is empty.
    nodes: its list, in lower case, sorted, and joined by commas.
    address: as in Introduction.
    """

    has_shard: bool
    is_ready: bool
    store_id: bytes
    tip: tuple[int, int]
    nodes: bytes
    address: str


@dataclass(frozen=True, slots=True)
class Missed:
    """The receiver may have missed keyspace notifications of another shard than its own.

    is_for_all: so may the other members of its shard, and it passes this message on to them. From
    a replica's upstream, it means that the replica has missed messages of any channel.
    """

    is_for_all: bool


@dataclass(frozen=True, slots=True)
class Published:
    """A pub/sub message, for the subscribers that are connected to the receiver.

    is_for_all: the receiver passes it on to the other members of its shard. is_sharded: it was
    published by SPUBLISH.
    """

    channel: bytes
    message: bytes
    is_for_all: bool = False
    is_sharded: bool = False


@dataclass(frozen=True, slots=True)
class Request:
    """A command, in RESP, for a member of another shard. The Response repeats `number`."""

    number: int
    command: bytes


@dataclass(frozen=True, slots=True)
class Response:
    """The reply, in RESP."""

    number: int
    reply: bytes
