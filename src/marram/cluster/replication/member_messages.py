"""The messages between members of a cluster, and their bytes (docs/protocols/members.md).

Each member of a shard keeps a connection to every other one, and a connection carries messages in
both directions. Defined here are the messages of the handshake, of health reports, of pub/sub and
of requests between shards. The election's messages are only encoded here.

Not here: what the election's messages mean (election.py); the frame around a message (codec.py).
Threading: pure functions, frozen values.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from marram.cluster.replication.codec import (
    DECODERS as LINK_DECODERS,
)
from marram.cluster.replication.codec import (
    Decode,
    encode,
    encode_text,
    exact,
    fields_of,
    frame,
    text_at,
)
from marram.cluster.replication.election import (
    HeartbeatReply,
    LeaderHeartbeat,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from marram.cluster.replication.messages import ID_BYTES, PROOF_BYTES, Challenge, Refusal

MEMBERS_VERSION: Final = 2
"""The newest version of this protocol. Version 1 closes the connection on an unknown message, so a
newer message is sent only to a member that speaks its version."""
NO_SHARD: Final = bytes(ID_BYTES)
"""The shard id of a node that has not joined a shard yet."""


@dataclass(frozen=True, slots=True)
class Introduction:
    """Answers Challenge: the node that connected identifies itself.

    proof: credentials.prove_replica(), or zeros if no password is asked for. shard_id: its shard,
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
    """Answers Introduction. proof: prove_upstream(). leader: the leader's frame port, or "".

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

    has_room: it could lead, and has disk space to spare. trouble: why it cannot write and what to
    do about it, such as "cannot write: ..."; "" if it can.
    """

    has_room: bool
    trouble: str


@dataclass(frozen=True, slots=True)
class Located:
    """The frame port of some node, "host:port". It is only a hint where to connect."""

    node_id: bytes
    address: str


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


_MEETING: Final = struct.Struct(f"<{PROOF_BYTES}s{ID_BYTES}s{ID_BYTES}sB")
_REQUEST_VOTE: Final = struct.Struct("<QQQBB")
_VOTE_REPLY: Final = struct.Struct("<QBB")
_HEARTBEAT: Final = struct.Struct("<QQ")
_HEARTBEAT_REPLY: Final = struct.Struct("<QQB")
_TIMEOUT_NOW: Final = struct.Struct("<Q")
_REMOVED: Final = struct.Struct("")
_PUBLISHED: Final = struct.Struct("<BBI")  # the flags, and the channel's size
_NUMBER: Final = struct.Struct("<Q")
_ID: Final = struct.Struct(f"<{ID_BYTES}s")
_HEALTH: Final = struct.Struct("<B")

# Kinds of messages; never reuse a number. They differ from all kinds in codec.py.
_INTRODUCTION_KIND: Final = 64
_RECEPTION_KIND: Final = 65
_REQUEST_VOTE_KIND: Final = 66
_VOTE_REPLY_KIND: Final = 67
_HEARTBEAT_KIND: Final = 68
_HEARTBEAT_REPLY_KIND: Final = 69
_TIMEOUT_NOW_KIND: Final = 70
_PUBLISHED_KIND: Final = 71
_REQUEST_KIND: Final = 72
_RESPONSE_KIND: Final = 73
_LOCATED_KIND: Final = 74
_REMOVED_KIND: Final = 75
_HEALTH_KIND: Final = 76  # since version 2


def encode_message(message: Any) -> bytes:
    """The bytes of a message between members."""
    if isinstance(message, Challenge | Refusal):
        return b"".join(encode(message))
    kind, head = _ENCODERS[message.__class__](message)
    return b"".join(frame(kind, head))


def _encode_meeting(kind: int) -> Callable[[Any], tuple[int, bytes]]:
    def encode_one(m: Any) -> tuple[int, bytes]:
        flag, text = (
            (m.is_joining, m.address) if isinstance(m, Introduction) else (m.is_removed, m.leader)
        )
        return kind, _MEETING.pack(m.proof, m.shard_id, m.node_id, flag) + encode_text(text)

    return encode_one


_ENCODERS: Final[dict[type[Any], Callable[[Any], tuple[int, bytes]]]] = {
    Introduction: _encode_meeting(_INTRODUCTION_KIND),
    Reception: _encode_meeting(_RECEPTION_KIND),
    RequestVote: lambda m: (
        _REQUEST_VOTE_KIND,
        _REQUEST_VOTE.pack(m.epoch, *m.tip, m.is_pre_vote, m.is_transfer),
    ),
    VoteReply: lambda m: (_VOTE_REPLY_KIND, _VOTE_REPLY.pack(m.epoch, m.is_granted, m.is_pre_vote)),
    LeaderHeartbeat: lambda m: (_HEARTBEAT_KIND, _HEARTBEAT.pack(m.epoch, m.number)),
    HeartbeatReply: lambda m: (
        _HEARTBEAT_REPLY_KIND,
        _HEARTBEAT_REPLY.pack(m.epoch, m.number, m.has_lease),
    ),
    TimeoutNow: lambda m: (_TIMEOUT_NOW_KIND, _TIMEOUT_NOW.pack(m.epoch)),
    Removed: lambda _: (_REMOVED_KIND, b""),
    Published: lambda m: (
        _PUBLISHED_KIND,
        _PUBLISHED.pack(m.is_for_all, m.is_sharded, len(m.channel)) + m.channel + m.message,
    ),
    Request: lambda m: (_REQUEST_KIND, _NUMBER.pack(m.number) + m.command),
    Response: lambda m: (_RESPONSE_KIND, _NUMBER.pack(m.number) + m.reply),
    Health: lambda m: (_HEALTH_KIND, _HEALTH.pack(m.has_room) + encode_text(m.trouble)),
    Located: lambda m: (_LOCATED_KIND, m.node_id + encode_text(m.address)),
}


def _meeting(make: Callable[..., Any]) -> Decode:
    def decode(body: bytes) -> Any:
        proof, shard_id, node_id, flag = fields_of(_MEETING, body, _MEETING.size)
        return make(proof, shard_id, node_id, _flag(flag), text_at(body, _MEETING.size))

    return decode


def _published(body: bytes) -> Any:
    is_for_all, is_sharded, size = fields_of(_PUBLISHED, body, _PUBLISHED.size)
    end = _PUBLISHED.size + size
    if end > len(body):
        raise ValueError("a channel that is cut short")
    return Published(body[_PUBLISHED.size : end], body[end:], _flag(is_for_all), _flag(is_sharded))


def _located(body: bytes) -> Any:
    (node_id,) = fields_of(_ID, body, _ID.size)
    return Located(node_id, text_at(body, _ID.size))


def _health(body: bytes) -> Any:
    (has_room,) = fields_of(_HEALTH, body, _HEALTH.size)
    return Health(_flag(has_room), text_at(body, _HEALTH.size))


def _numbered(make: Callable[..., Any]) -> Decode:
    def decode(body: bytes) -> Any:
        (number,) = fields_of(_NUMBER, body, _NUMBER.size)
        return make(number, body[_NUMBER.size :])

    return decode


def _flag(number: int) -> bool:
    if number > 1:
        raise ValueError("a flag that is neither 0 nor 1")
    return bool(number)


DECODERS: Final[dict[int, Decode]] = {
    **LINK_DECODERS,  # for Challenge and Refusal
    _INTRODUCTION_KIND: _meeting(Introduction),
    _RECEPTION_KIND: _meeting(Reception),
    _REQUEST_VOTE_KIND: exact(
        _REQUEST_VOTE,
        lambda epoch, tip, sequence, is_pre_vote, is_transfer: RequestVote(
            epoch, (tip, sequence), _flag(is_pre_vote), _flag(is_transfer)
        ),
    ),
    _VOTE_REPLY_KIND: exact(
        _VOTE_REPLY, lambda epoch, granted, trial: VoteReply(epoch, _flag(granted), _flag(trial))
    ),
    _HEARTBEAT_KIND: exact(_HEARTBEAT, LeaderHeartbeat),
    _HEARTBEAT_REPLY_KIND: exact(
        _HEARTBEAT_REPLY, lambda epoch, number, lease: HeartbeatReply(epoch, number, _flag(lease))
    ),
    _TIMEOUT_NOW_KIND: exact(_TIMEOUT_NOW, TimeoutNow),
    _REMOVED_KIND: exact(_REMOVED, Removed),
    _PUBLISHED_KIND: _published,
    _LOCATED_KIND: _located,
    _HEALTH_KIND: _health,
    _REQUEST_KIND: _numbered(Request),
    _RESPONSE_KIND: _numbered(Response),
}
"""For codec.Decoder."""
LARGE: Final = (_PUBLISHED_KIND, _REQUEST_KIND, _RESPONSE_KIND)
"""For codec.Decoder: the kinds that may be long, because they carry clients' data."""
