"""What members of a group say to each other: how they meet, and the election's words as bytes.

Owns the layout; not what the words mean (election.py), nor the frame around them (codec.py). The
document is docs/protocols/members.md. Each member keeps a connection to every other one, and a
connection carries words both ways.

Threading: pure functions, frozen values.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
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
from marram.cluster.replication.election import Answer, Ask, Beat, Handover, Pulse
from marram.cluster.replication.messages import ID_BYTES, PROOF_BYTES, Challenge, Refusal
from marram.foundation.values import value

MEMBERS_VERSION: Final = 2
"""The newest version of what is here. Version 1 ends a connection on a word that it does not know:
so a later word is sent only to a member that speaks its version."""
NO_GROUP: Final = bytes(ID_BYTES)
"""The group id of a member that has not joined one yet."""


@value
class Introduction:
    """Who connects: the answer to Challenge.

    proof: credentials.prove_replica(), or zeros where no password is asked for. group_id: as the
    member knows it. is_joining: it asks to become a member. address: where it is reached:
    "frame=host:port resp=host:port ...".
    """

    proof: bytes
    group_id: bytes
    node_id: bytes
    is_joining: bool
    address: str


@value
class Reception:
    """The answer. proof: prove_upstream(). leader: where the leader is reached, or "".

    is_parted: the group went on without whoever introduced itself: somebody repaired it.
    """

    proof: bytes
    group_id: bytes
    node_id: bytes
    is_parted: bool
    leader: str


@value
class Parted:
    """To Ask: the group removed whoever asks while it was away."""


@value
class Health:
    """Whether the member that says it could take the writes.

    has_room: it could lead, and has room to spare. trouble: "cannot write: ...", that is why it can
    take none, and what to do about it; "" if it can.
    """

    has_room: bool
    trouble: str


@value
class Located:
    """Where somebody's frame port is: "host:port". It is only a place to try."""

    node_id: bytes
    address: str


@value
class Published:
    """A message for those who listen to a channel, wherever they are connected.

    is_for_all: for the whole group of whoever gets it: it has to be passed on. is_sharded: the
    channel is SPUBLISH's.
    """

    channel: bytes
    message: bytes
    is_for_all: bool = False
    is_sharded: bool = False


@value
class Request:
    """A command for a member of another group. number: for its answer. command: in RESP."""

    number: int
    command: bytes


@value
class Response:
    """The reply, in RESP."""

    number: int
    reply: bytes


_MEETING: Final = struct.Struct(f"<{PROOF_BYTES}s{ID_BYTES}s{ID_BYTES}sB")
_ASK: Final = struct.Struct("<QQQBB")
_ANSWER: Final = struct.Struct("<QBB")
_PULSE: Final = struct.Struct("<QQ")
_BEAT: Final = struct.Struct("<QQB")
_HANDOVER: Final = struct.Struct("<Q")
_PARTED: Final = struct.Struct("")
_PUBLISHED: Final = struct.Struct("<BBI")  # the flags, and the channel's size
_NUMBER: Final = struct.Struct("<Q")
_ID: Final = struct.Struct(f"<{ID_BYTES}s")
_HEALTH: Final = struct.Struct("<B")

# Kinds; never reuse a number. They are none of codec.py's.
_INTRODUCTION_KIND: Final = 64
_RECEPTION_KIND: Final = 65
_ASK_KIND: Final = 66
_ANSWER_KIND: Final = 67
_PULSE_KIND: Final = 68
_BEAT_KIND: Final = 69
_HANDOVER_KIND: Final = 70
_PUBLISHED_KIND: Final = 71
_REQUEST_KIND: Final = 72
_RESPONSE_KIND: Final = 73
_LOCATED_KIND: Final = 74
_PARTED_KIND: Final = 75
_HEALTH_KIND: Final = 76  # since version 2


def encode_word(word: Any) -> bytes:
    """The bytes of a message between members."""
    if isinstance(word, Challenge | Refusal):
        return b"".join(encode(word))
    kind, head = _ENCODERS[word.__class__](word)
    return b"".join(frame(kind, head))


def _encode_meeting(kind: int) -> Callable[[Any], tuple[int, bytes]]:
    def encode_one(m: Any) -> tuple[int, bytes]:
        flag, text = (
            (m.is_joining, m.address) if isinstance(m, Introduction) else (m.is_parted, m.leader)
        )
        return kind, _MEETING.pack(m.proof, m.group_id, m.node_id, flag) + encode_text(text)

    return encode_one


_ENCODERS: Final[dict[type[Any], Callable[[Any], tuple[int, bytes]]]] = {
    Introduction: _encode_meeting(_INTRODUCTION_KIND),
    Reception: _encode_meeting(_RECEPTION_KIND),
    Ask: lambda m: (_ASK_KIND, _ASK.pack(m.epoch, *m.tip, m.is_trial, m.is_sent)),
    Answer: lambda m: (_ANSWER_KIND, _ANSWER.pack(m.epoch, m.is_granted, m.is_trial)),
    Pulse: lambda m: (_PULSE_KIND, _PULSE.pack(m.epoch, m.number)),
    Beat: lambda m: (_BEAT_KIND, _BEAT.pack(m.epoch, m.number, m.has_lease)),
    Handover: lambda m: (_HANDOVER_KIND, _HANDOVER.pack(m.epoch)),
    Parted: lambda _: (_PARTED_KIND, b""),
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
        proof, group_id, node_id, flag = fields_of(_MEETING, body, _MEETING.size)
        return make(proof, group_id, node_id, _flag(flag), text_at(body, _MEETING.size))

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
        raise ValueError("a flag that is none")
    return bool(number)


DECODERS: Final[dict[int, Decode]] = {
    **LINK_DECODERS,  # for Challenge and Refusal
    _INTRODUCTION_KIND: _meeting(Introduction),
    _RECEPTION_KIND: _meeting(Reception),
    _ASK_KIND: exact(
        _ASK,
        lambda epoch, tip, sequence, is_trial, is_sent: Ask(
            epoch, (tip, sequence), _flag(is_trial), _flag(is_sent)
        ),
    ),
    _ANSWER_KIND: exact(
        _ANSWER, lambda epoch, granted, trial: Answer(epoch, _flag(granted), _flag(trial))
    ),
    _PULSE_KIND: exact(_PULSE, Pulse),
    _BEAT_KIND: exact(_BEAT, lambda epoch, number, lease: Beat(epoch, number, _flag(lease))),
    _HANDOVER_KIND: exact(_HANDOVER, Handover),
    _PARTED_KIND: exact(_PARTED, Parted),
    _PUBLISHED_KIND: _published,
    _LOCATED_KIND: _located,
    _HEALTH_KIND: _health,
    _REQUEST_KIND: _numbered(Request),
    _RESPONSE_KIND: _numbered(Response),
}
"""For codec.Decoder."""
LARGE: Final = (_PUBLISHED_KIND, _REQUEST_KIND, _RESPONSE_KIND)
"""Likewise: what carries messages, commands and replies of clients."""
