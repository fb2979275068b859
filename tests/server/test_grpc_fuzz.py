"""The gRPC listener against hostile clients: malformed frames and messages, and handshakes and
streams that go nowhere. No other client is kept waiting, and nothing grows."""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

grpc = pytest.importorskip("grpc", reason="grpcio is not installed: pip install marram[grpc]")

from marram.grpc import GetRequest, KVStub, PutRequest, WatchRequest  # noqa: E402
from tests.depth import SEED, deep  # noqa: E402
from tests.system.e2e.process import ServerProcess  # noqa: E402

FRAMES = deep(5_000)
MESSAGES = deep(1_000)
IDLE = deep(500)
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS = b"\0\0\0\4\0\0\0\0\0"
GROWTH_BYTES = 60 << 20
ALONE = [("grpc.use_local_subchannel_pool", 1)]  # else channels share a connection


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with ServerProcess(tmp_path_factory.mktemp("fuzz") / "db", "--grpc-port", "0") as server:
        yield server


@pytest.fixture
def kv(server: ServerProcess) -> Iterator[KVStub]:
    with grpc.insecure_channel(f"127.0.0.1:{server.ports['grpc']}") as channel:
        yield KVStub(channel)


def resident_bytes(server: ServerProcess) -> int:
    return int(Path(f"/proc/{server.pid}/statm").read_text().split()[1]) * 4096


def frame(rng: random.Random) -> bytes:
    """A frame of HTTP/2 that may be all right but for one thing, or nothing but noise."""
    payload = rng.randbytes(rng.choice((0, 1, 4, 5, 8, 9, 100)))
    size = rng.choice((len(payload), len(payload), rng.randrange(1 << 24)))
    kind, stream = rng.choice((*range(10), 255)), rng.choice((0, 1, 1, 2, 3, 2**31 - 1))
    return (
        struct.pack(">I", size)[1:]
        + struct.pack(">BBI", kind, rng.randrange(256), stream)
        + payload
    )


@pytest.mark.slow
@pytest.mark.timeout(280)
def test_wrong_frames_end_their_connection_alone(server: ServerProcess, kv: KVStub) -> None:
    rng, sent = random.Random(SEED), 0
    kv.Put(PutRequest(key=b"k", value=b"v"))
    before = resident_bytes(server)
    while sent < FRAMES:
        with server.connect("grpc") as stranger:
            stranger.sendall(rng.choice((PREFACE + SETTINGS, PREFACE + SETTINGS, PREFACE[:9], b"")))
            frames = [frame(rng) for _ in range(rng.randrange(1, 40))]
            sent += len(frames)
            try:
                stranger.sendall(b"".join(frames))
                stranger.shutdown(socket.SHUT_WR)
                while stranger.recv(1 << 16):
                    pass
            except OSError:
                pass  # it was cut off
        if sent % 50 == 0:
            assert kv.Get(GetRequest(key=b"k"), timeout=5).value == b"v"
    assert kv.Get(GetRequest(key=b"k"), timeout=5).value == b"v"
    assert resident_bytes(server) - before < GROWTH_BYTES


def test_wrong_messages_are_refused(server: ServerProcess, kv: KVStub) -> None:
    rng = random.Random(SEED)
    with grpc.insecure_channel(f"127.0.0.1:{server.ports['grpc']}") as channel:
        for _ in range(MESSAGES):
            name = rng.choice(("Get", "Put", "Delete", "Batch", "Nothing"))
            call: Any = channel.unary_unary(f"/marram.v1.KV/{name}")
            message = bytearray(PutRequest(key=b"k", value=rng.randbytes(9)).SerializeToString())
            message[rng.randrange(len(message))] = rng.randrange(256)
            try:
                call(bytes(message), timeout=10)
            except grpc.RpcError as error:
                assert error.code() not in (grpc.StatusCode.DEADLINE_EXCEEDED,)
    kv.Get(GetRequest(key=b"k"), timeout=5)


@pytest.mark.slow
def test_idle_streams_and_half_handshakes_keep_no_client_waiting(
    server: ServerProcess, kv: KVStub
) -> None:
    before = resident_bytes(server)
    silent = [server.connect("grpc") for _ in range(50)]
    for stranger in silent:
        stranger.sendall(PREFACE[:12])
    another = grpc.insecure_channel(f"127.0.0.1:{server.ports['grpc']}", ALONE)
    watches = [KVStub(another).Watch(WatchRequest(prefix=b"nothing")) for _ in range(IDLE)]
    assert kv.Put(PutRequest(key=b"k", value=b"v"), timeout=20).position
    assert resident_bytes(server) - before < GROWTH_BYTES
    for watch in watches:
        watch.cancel()
    another.close()
    for stranger in silent:
        stranger.close()
    kv.Get(GetRequest(key=b"k"), timeout=20)
