"""The messages between members of a cluster (docs/protocols/members.md).

Each member of a shard keeps a connection to every other one, and a connection carries messages in
both directions. Defined here are the messages of the handshake, of health reports, of pub/sub and
of requests between shards.

Not here: the election's messages (election.py); the bytes (encoding.py).
Threading: frozen values.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from marram.cluster.replication.messages import ID_BYTES

MEMBERS_VERSION: Final = 3
"""The newest version of this protocol. Version 1 closes the connection on an unknown message, so a
newer message is sent only to a member that speaks its version."""
NO_SHARD: Final = bytes(ID_BYTES)
"""The shard id of a node that has not joined a shard yet."""


@dataclass(frozen=True, slots=True)
class Introduction:
    """Answers Challenge: the node that connected identifies itself.

    proof: see credentials.py. shard_id: its shard,
    as far as it knows. is_joining: it asks to become a member. address: where it is reached,
    "frame=host:port resp=host:port ...".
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

    has_room: it could lead: its disk is not slow, and has space to spare. trouble: why it cannot
    write and what to do about it, such as "cannot write: ..."; "" if it can.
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
    """Another running process has the receiver's node id. address: that one's frame port.

    is_refused: the receiver is the second of the two. Without an address, it is refused for the
    present, and the other process may have ended.
    """

    is_refused: bool
    address: str


@dataclass(frozen=True, slots=True)
class Expected:
    """The sender has dialled the address of this member of its shard, and met the receiver."""

    node_id: bytes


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
    """A command, in RESP, for a member of another shard. number: its Response has the same."""

    number: int
    command: bytes


@dataclass(frozen=True, slots=True)
class Response:
    """The reply, in RESP."""

    number: int
    reply: bytes


SINCE_VERSION: Final[dict[type, int]] = {Health: 2, Duplicate: 3, Expected: 3}
"""The messages that version 1 lacks."""
