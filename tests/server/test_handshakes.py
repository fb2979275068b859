"""Today's servers and those of the last release: frames that upgrade/record.py has recorded.

The other end of each connection is the recording. If one of these tests fails, servers of that
release and of this one would refuse each other in the middle of an upgrade:
docs/internals/compatibility.md.
"""

from __future__ import annotations

import json
import os
import re
import socket
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from marram.cluster.encoding import (
    Decoder,
    decode_hello,
    encode,
    encode_hello,
    encode_message,
)
from marram.cluster.raft.member_messages import (
    Introduction,
    Reception,
    Request,
)
from marram.foundation.env.processes import peer_of, start_detached
from marram.foundation.protocol.frames import (
    FrameParser,
    FrameReplyParser,
    Op,
    encode_ok,
    encode_request,
)
from marram.foundation.protocol.resp import RequestParser
from marram.foundation.protocol.resp_client import ReplyParser
from marram.version import PREVIOUS
from tests.server.serving import DEADLINE_S, serving, wire

pytestmark = pytest.mark.slow

FOLDER: Final = Path(__file__).parents[1] / "golden/handshakes" / PREVIOUS

# Kinds that come whenever something is to be told: how many there are is up to time.
_ACK, _PULSE, _REQUEST, _RESPONSE = 4, 68, 72, 73
_AT_ANY_TIME: Final = {_ACK, 5, 20, _PULSE, 69, _REQUEST, 74}

Frames = list[tuple[str, bytes]]


def recorded(name: str) -> list[Frames]:
    """The connections of a file."""
    return [
        [(line[0], bytes.fromhex(line[2:])) for line in block.splitlines()]
        for block in (FOLDER / f"{name}.txt").read_text().split("\n\n")
    ]


def message_in(frame: bytes) -> Any:
    """A message between servers, which has to be whole."""
    decoder = Decoder()
    (message,) = decoder.feed(frame)
    return message


def test_each_recorded_message_is_read_and_written_to_the_byte() -> None:
    kinds = set()
    for arrow, frame in [f for n in ("replica", "members") for c in recorded(n) for f in c]:
        if arrow == ">" and b"marramRP" in frame:
            (request,) = FrameParser(1 << 20).feed(frame)
            hello = encode_hello(decode_hello(request.value))
            assert encode_request(request.op, b"", hello) == frame
            continue
        if frame[4] == 0:
            (reply,) = FrameReplyParser(1 << 20).feed(frame)
            assert encode_ok(b"".join(encode(message_in(reply.payload)))) == frame
            continue
        message = message_in(frame)
        assert encode_message(message) == frame, message
        kinds.add(frame[4])
    assert len(kinds) >= 20, "of all that servers say"


class Peer:
    """The recorded end of a connection. knows: the kinds of frames that its release takes."""

    def __init__(self, sock: socket.socket, knows: set[int]) -> None:
        sock.settimeout(DEADLINE_S)
        self._sock = sock
        self._knows = knows

    def play(self, frames: Iterable[tuple[str, bytes]], own: str) -> Iterator[bytes]:
        """Send what is its own, and wait for frames of the kinds that the other end sent; gives
        them.
        """
        for arrow, frame in frames:
            if arrow == own:
                self._sock.sendall(frame)
            elif frame[4] == _ACK:
                durable = message_in(frame).durable
                while (found := self._next())[4] != _ACK or message_in(found).durable < durable:
                    pass
            elif frame[4] not in _AT_ANY_TIME:
                yield self.read(frame[4])

    def read(self, kind: int) -> bytes:
        """The next frame, which has to be of this kind."""
        while (frame := self._next())[4] in _AT_ANY_TIME:
            pass
        assert frame[4] == kind, message_in(frame)
        return frame

    def _next(self) -> bytes:
        head = self._read(4)
        frame = head + self._read(int.from_bytes(head, "little"))
        assert frame[4] in self._knows, f"a message of kind {frame[4]}, which it does not know"
        return frame

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            data += (piece := self._sock.recv(size - len(data)))
            assert piece, "closed by the server of today"
        return data


def known_kinds() -> set[int]:
    """Kinds in the recordings, and two that are rare: Preparing and Parted."""
    names = ("replica", "members")
    return {f[4] for name in names for c in recorded(name) for _, f in c} | {5, 75}


def test_a_replica_of_the_last_release_follows_todays_primary(tmp_path: Path) -> None:
    frames = recorded("replica")[0]
    with serving(tmp_path, frame_port=0) as running, running.connect() as client:
        client.ask(b"SET", b"k", b"v")
        with socket.create_connection(running.address("frame")) as sock:
            for frame in Peer(sock, known_kinds()).play(frames, ">"):
                if frame[4] == 23:  # it has the copy
                    client.ask(b"SET", b"k", b"w")


def test_todays_replica_follows_a_primary_of_the_last_release(tmp_path: Path) -> None:
    frames = recorded("replica")[0]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(DEADLINE_S)
        upstream = f"127.0.0.1:{listener.getsockname()[1]}"
        with serving(tmp_path, replica_of=upstream) as running, running.connect() as client:
            sock, _ = listener.accept()
            with sock:
                for _ in Peer(sock, known_kinds()).play(frames, "<"):
                    pass
                while client.ask(b"GET", b"k") != b"w":
                    pass


def moved_to(frame: bytes, port: int) -> bytes:
    """An Introduction or a Reception whose server is reached at a port of ours."""
    word, address = message_in(frame), f"127.0.0.1:{port}"
    if isinstance(word, Introduction):
        told = f"frame={address} resp={address}"
        return encode_message(
            Introduction(word.proof, word.shard_id, word.node_id, word.is_joining, told)
        )
    return encode_message(Reception(word.proof, word.shard_id, word.node_id, False, address))


def test_members_of_the_last_release_and_of_today_meet(tmp_path: Path) -> None:
    knows, connections = known_kinds(), recorded("members")
    hello, challenge, introduction, reception = connections[0][:4]
    # The leader may have sent its first heartbeat on a connection that it has made itself.
    pulse = next(("<", frame) for each in connections for _, frame in each if frame[4] == _PULSE)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(DEADLINE_S)
        port = listener.getsockname()[1]
        introduction, reception = ((a, moved_to(f, port)) for a, f in (introduction, reception))
        with (
            serving(tmp_path / "leads", frame_port=0, cluster="new") as running,
            socket.create_connection(running.address("frame")) as sock,
        ):
            said = Peer(sock, knows).play([hello, challenge, introduction, reception], ">")
            assert len(list(said)) == 2
        with (
            serving(tmp_path / "joins", frame_port=0, cluster=f"127.0.0.1:{port}"),
            listener.accept()[0] as first,
        ):
            # A new node looks at its contact before it asks to join.
            said = Peer(first, knows).play([hello, challenge, introduction, reception], "<")
            assert not message_in(list(said)[1]).is_joining
            with listener.accept()[0] as sock:
                frames = [hello, challenge, introduction, reception, pulse]
                assert message_in(list(Peer(sock, knows).play(frames, "<"))[1]).is_joining
                with listener.accept()[0] as link:  # it asks the leader for a copy
                    Peer(link, knows).read(Op.REPLICATE)


def owner_of_slot_0(slot_map: bytes) -> bytes:
    known = json.loads(slot_map)
    return str(known["groups"][known["slots"][0][3]][0]).encode()


def test_a_shard_of_the_last_release_takes_slots_of_todays(tmp_path: Path) -> None:
    frames = next(c for c in recorded("members") if any(b"GIVE" in f for _, f in c))
    asked = [message_in(frame) for _, frame in frames if frame[4] == _REQUEST]
    responses = [message_in(frame) for _, frame in frames if frame[4] == _RESPONSE]
    refused = {each.number for each in responses if each.reply.startswith(b"-")}
    recorded_giver = owner_of_slot_0(*ReplyParser().feed(responses[0].reply))
    # A new shard asks again until the giver has heard of it.
    last = next(n for n, a in enumerate(asked) if b"GIVE" in a.command and a.number not in refused)
    answers = []
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        serving(tmp_path, frame_port=0, cluster="new") as running,
        socket.create_connection(running.address("frame")) as sock,
    ):
        with running.connect() as client:
            assert client.ask(b"GET", b"k") is None, "once it leads"
        port = listener.getsockname()[1]
        peer = Peer(sock, known_kinds())
        hello, challenge, (_, introduction), reception = frames[:4]
        for _ in peer.play([hello, challenge, (">", moved_to(introduction, port)), reception], ">"):
            pass
        for request in asked[: last + 1]:
            (words,) = RequestParser(authenticated=True).feed(request.command)
            if answers:  # its gossip repeats what the giver has told it
                words = [w.replace(recorded_giver, owner_of_slot_0(answers[0])) for w in words]
            command = wire(
                *[re.sub(rb"127[0-9.]+:[0-9]+", b"127.0.0.1:%d" % port, w) for w in words]
            )
            sock.sendall(encode_message(Request(request.number, command)))
            (reply,) = ReplyParser().feed(message_in(peer.read(_RESPONSE)).reply)
            answers.append(reply)
    known = answers[0]
    changes = next(
        reply for a, reply in zip(asked, answers, strict=False) if b"CHANGES" in a.command
    )
    given = answers[last]
    assert json.loads(known)["groups"]
    assert len(changes) == 2
    assert json.loads(given[1])["slots"][0][:2] == [0, 99]


def test_the_framed_protocol_answers_as_ever(tmp_path: Path) -> None:
    (frames,) = recorded("client")
    with serving(tmp_path, frame_port=0) as running, running.connect("frame") as client:
        for arrow, frame in frames:
            if arrow == ">":
                client.send(frame)
            else:
                assert client.read(len(frame)) == frame


def test_a_process_of_the_last_release_starts_todays_owner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MARRAM_IO_URING", "false")
    # As where marram is upgraded in place: the process goes on with the modules that it has loaded.
    about = json.loads((FOLDER / "owner.json").read_text())
    directory = str(tmp_path)
    listening, (told, tells) = socket.socket(socket.AF_UNIX), os.pipe()
    listening.bind(f"{directory}/owner.sock")
    listening.listen()
    listener = listening.detach()
    argument = {**about["argument"], "directory": directory, "listener": listener, "tells": tells}
    log = f"{directory}/owner.log"
    # The starter has the store, and hands it over.
    argument["waits_for"], handed_over = os.pipe()
    starters_end, owners_end = socket.socketpair()
    starters_end.close()
    os.write(handed_over, b"%d" % owners_end.fileno())
    os.close(handed_over)
    passed = [listener, tells, argument["waits_for"], owners_end.detach()]
    start_detached(about["module"], json.dumps(argument), tuple(passed), log)
    for descriptor in passed:
        os.close(descriptor)
    with open(told, "rb") as status:
        assert status.read() == b"+Lready", Path(log).read_text()
    told_now = json.loads((tmp_path / "owner.lock").read_text())
    assert about["owner.lock"].keys() <= told_now.keys()
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(f"{directory}/owner.sock")
        if sys.platform == "linux":
            descriptors = Path(f"/proc/{peer_of(sock)[0]}/fd").iterdir()
            assert "anon_inode:[io_uring]" not in {each.resolve().name for each in descriptors}
        sock.sendall(b"*1\r\n$8\r\nSHUTDOWN\r\n")  # as a newer version has an older owner end
        assert sock.recv(100) == b""
