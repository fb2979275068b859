"""The words of members as bytes: docs/internals/members.md."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from marram.cluster.encoding import Decoder, encode_message
from marram.cluster.raft.election import (
    HeartbeatReply,
    LeaderHeartbeat,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from marram.cluster.raft.member_messages import (
    Health,
    Introduction,
    Located,
    Published,
    Reception,
    Removed,
    Request,
    Response,
)
from tests.cluster.wire import ONE_OF_EACH, id16, proof, text, u64

flag = st.booleans()
words = st.one_of(
    st.builds(Introduction, proof, id16, id16, flag, text),
    st.builds(Reception, proof, id16, id16, flag, text),
    st.builds(RequestVote, u64, st.tuples(u64, u64), flag, flag),
    st.builds(VoteReply, u64, flag, flag),
    st.builds(LeaderHeartbeat, u64, u64),
    st.builds(HeartbeatReply, u64, u64, flag),
    st.builds(TimeoutNow, u64),
    st.builds(Published, st.binary(), st.binary()),
    st.builds(Located, id16, text),
    st.just(Removed()),
    st.builds(Health, flag, text),
)


@given(st.lists(words, max_size=5), st.integers(1, 60))
def test_messages_are_decoded_however_they_are_split(sent: list[Any], size: int) -> None:
    data = b"".join(map(encode_message, sent))
    decoder = Decoder()
    heard = [w for at in range(0, len(data), size) for w in decoder.feed(data[at : at + size])]
    assert (heard, decoder.error) == (sent, None)


@given(words, st.data())
def test_a_changed_byte_never_decodes_as_a_message(word: Any, data: st.DataObject) -> None:
    wire = bytearray(encode_message(word))
    wire[data.draw(st.integers(4, len(wire) - 1))] ^= data.draw(st.integers(1, 255))
    decoder = Decoder()
    assert decoder.feed(bytes(wire)) == []
    assert decoder.error is not None


def test_the_bytes_of_every_message_are_those_of_the_releases() -> None:
    """Each field has another value, so two that change places are noticed."""
    between_members = [
        Introduction(b"p" * 32, b"s" * 16, b"n" * 16, True, "frame=a:1"),
        Reception(b"p" * 32, b"s" * 16, b"n" * 16, False, "a:1"),
        RequestVote(3, (2, 99), True, False),
        VoteReply(3, False, True),
        LeaderHeartbeat(3, 17),
        HeartbeatReply(3, 17, True),
        TimeoutNow(3),
        Published(b"channel", b"message", True, False),
        Request(5, b"PING\r\n"),
        Response(5, b"+PONG\r\n"),
        Located(b"n" * 16, "a:1"),
        Removed(),
        Health(True, "cannot write"),
    ]
    lines = Path(__file__).with_name("messages.txt").read_text().splitlines()
    for message, line in zip([*ONE_OF_EACH, *between_members], lines, strict=True):
        name, data = line.split()
        assert (type(message).__name__, encode_message(message).hex()) == (name, data)
        assert Decoder().feed(bytes.fromhex(data)) == [message]
