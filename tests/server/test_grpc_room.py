"""What one gRPC connection can make the server hold, and that its calls all end nevertheless."""

from __future__ import annotations

import gzip
import os
import random
import re
import resource
import sys
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from pathlib import Path

import pytest

ngh2 = pytest.importorskip("ngh2", reason="ngh2 is not installed: pip install marram[grpc]")

from marram.grpc import (  # noqa: E402
    BatchRequest,
    Event,
    GetRequest,
    KVStub,
    PutRequest,
    ScanRequest,
    WatchRequest,
)
from marram.server.listeners.grpc import http2  # noqa: E402
from marram.server.listeners.grpc.wire import MessageDecoder, Status, has_more_fields  # noqa: E402
from marram.server.listeners.operations import OPS_MAX  # noqa: E402
from tests.depth import SEED  # noqa: E402
from tests.polling import until  # noqa: E402
from tests.server import http2_client as h2  # noqa: E402
from tests.server.http2_client import Client, message  # noqa: E402
from tests.server.serving import DEADLINE_S, Running  # noqa: E402
from tests.server.test_grpc import channel, grpc, put  # noqa: E402
from tests.server.test_grpc_http2 import (  # noqa: E402
    KEY,
    Start,
    connect,
    listener_of,
    put_of,
    send_until_closed,
    start,
    tick,
)
from tests.system.e2e.cluster import ask  # noqa: E402
from tests.system.e2e.group import Group  # noqa: E402
from tests.system.e2e.process import ServerProcess  # noqa: E402

__all__ = ["start"]

MIB = 1 << 20
BATCH = "/marram.v1.KV/Batch"
LONG = bytes(200_000)
STUCK = ngh2.ErrorCode.ENHANCE_YOUR_CALM
WINDOW = ngh2.Setting.INITIAL_WINDOW_SIZE


@pytest.fixture
def running(start: Start, monkeypatch: pytest.MonkeyPatch) -> Running:
    """A server whose connections have room for four LONG messages."""
    monkeypatch.setattr(http2, "_REQUESTS_BYTES", 4 * len(LONG))
    monkeypatch.setattr(http2, "_REPLIES_BYTES", 4 * len(LONG))
    return start(password="", tcp_keepalive_s=0)


def connection_of(running: Running) -> http2.Connection:
    (connection,) = listener_of(running.server)._connections
    return connection


def read(client: Client, response: h2.Response) -> None:
    """Open the window of one stream, and wait for its end."""
    (number,) = (number for number, each in client.responses.items() if each is response)
    client.h2.set_local_window_size(1 << 30, stream_id=number)
    client.wait(lambda: response.is_closed)


# -- unread replies --------------------------------------------------------------------------------


def test_one_unread_reply_holds_up_nothing_however_long_it_is(running: Running) -> None:
    with connect(running, window_bytes=1000) as client:
        client.call(h2.PUT, put_of(b"k", 10 * LONG))
        unread = client.start(h2.GET, message(KEY))
        read(client, other := client.start(h2.GET, message(KEY)))
        tick(running, 10 * http2._STUCK_S)
        read(client, unread)
        assert unread.status == other.status == 0


def test_unread_replies_hold_up_no_short_call_and_are_reset_for_a_long_one(
    running: Running, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(running, window_bytes=1000) as client:
        client.call(h2.PUT, put_of(b"k", LONG))
        unread = [client.start(h2.GET, message(KEY)) for _ in range(4)]
        client.wait(lambda: all(each.headers for each in unread))
        tick(running, 10 * http2._STUCK_S)
        assert client.call(h2.PUT, put_of(b"other", LONG)).status == 0
        assert client.call(h2.GET, message(b"\x0a\x01x")).status == 0
        wanted = client.start(h2.GET, message(KEY))
        until(lambda: connection_of(running).replies.is_wanted, "the call to wait")
        tick(running, http2._STUCK_S + 1)
        client.wait(lambda: wanted.headers)
        for each in wanted, *unread[1:]:
            read(client, each)
            assert (each.status, len(each.body) // len(LONG)) == (0, 1)
        assert unread[0].reset == STUCK
        assert "gRPC call ended" in caplog.text


def test_a_client_that_has_paused_as_a_whole_loses_no_call(running: Running) -> None:
    with connect(running) as client:
        client.call(h2.PUT, put_of(b"k", LONG))
        gets = [client.start(h2.GET, message(KEY)) for _ in range(8)]
        connection = connection_of(running)
        until(lambda: running.call(lambda _: connection.h2.remote_window_size) == 0)
        until(lambda: connection.replies.is_wanted, "a call to wait")
        tick(running, 10 * http2._STUCK_S)
        client.wait(lambda: all(each.is_closed for each in gets))
        assert {each.status for each in gets} == {0}


def test_many_paused_scans_hold_up_no_other_scan(running: Running) -> None:
    with connect(running, window_bytes=1000) as client, running.connect() as resp:
        resp.ask(b"MSET", *[part for n in range(1000) for part in (b"%d" % n, bytes(300))])
        scans = [client.start(h2.SCAN, message(b"")) for _ in range(20)]
        client.wait(lambda: all(each.headers for each in scans))
        read(client, scans[-1])
        assert scans[-1].status == 0


# -- long requests ---------------------------------------------------------------------------------


def test_as_many_uploads_as_a_proxy_interleaves_need_not_wait(start: Start) -> None:
    # HAProxy has 100 streams on a connection, and would hold up all of them if one had to wait.
    running = start(password="")
    with connect(running) as client:
        for n in range(100):
            client.start(h2.PUT, bytes([n % 2]) + (2 * MIB).to_bytes(4), ends=False)
        client.fence()
        assert len(connection_of(running).requests.shares) == 100


def test_unfinished_requests_are_reset_for_one_that_waits(running: Running) -> None:
    with connect(running) as client:
        request = put_of(b"k", LONG)
        unfinished = [client.start(h2.PUT, request[:1000], ends=False) for _ in range(4)]
        # This one has to wait, so the server narrows the windows of all later ones.
        client.start(h2.PUT, request[:1000], ends=False)
        client.wait(lambda: client.h2.remote_settings[WINDOW] == http2.SHORT_REQUEST_BYTES)
        wanted = client.start(h2.PUT, request)
        assert client.call(h2.PUT, put_of(b"short")).status == 0
        client.fence()
        assert running.server.store.last == 1
        tick(running, http2._STUCK_S + 1)
        client.wait(lambda: wanted.is_closed)
        assert wanted.status == 0
        assert [each.reset for each in unfinished] == [STUCK, STUCK, None, None]


def test_a_client_that_ignores_the_narrow_window_is_dropped(running: Running) -> None:
    def uploads() -> Iterator[bytes]:
        block, piece = h2.block_of(h2.headers_for(h2.PUT)), bytes(16 << 10)
        # This acknowledges the first SETTINGS, and no later ones.
        yield h2.frame(h2.SETTINGS, 1, 0)
        for number in range(1, 100, 2):
            yield h2.frame(h2.HEADERS, h2.END_HEADERS, number, block)
            yield h2.frame(h2.DATA, 0, number, b"\0" + (2 * MIB).to_bytes(4))
            yield h2.frame(h2.DATA, 0, number, piece) * 64

    assert send_until_closed(running, uploads())


def test_fields_are_counted_as_the_parser_finds_them() -> None:
    rng = random.Random(SEED)
    known = [
        BatchRequest(changes=[put(b"k", bytes(n))]).SerializeToString() for n in (0, 200, 20_000)
    ]
    # These are a change with a padded tag, and unknown fields of each wire type.
    odd = [b"\x92\0\0", b"\x18\xff\1", b"\x19" + bytes(8), b"\x1a\1x", b"\x1d" + bytes(4)]
    for count in range(1, 50):
        data = b"".join(rng.choices(known + odd, k=count))
        BatchRequest.FromString(data)
        assert has_more_fields(data, count - 1) and not has_more_fields(data, count)
    for malformed in b"\x12", b"\x12\x05a", b"\xff" * 100:
        assert not has_more_fields(malformed, 2)


@pytest.mark.slow
def test_a_batch_may_have_exactly_the_most_operations(start: Start) -> None:
    change = BatchRequest(changes=[put(b"a key", b"a value")]).SerializeToString()
    with connect(start(password="")) as client:
        assert client.call(BATCH, message(change * OPS_MAX)).status == 0
        assert client.call(BATCH, message(change * (OPS_MAX + 1))).status == Status.INVALID_ARGUMENT


# -- with a real client ----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("compression", [None, grpc.Compression.Gzip])
def test_calls_that_compete_for_room_all_get_their_whole_results(
    running: Running, compression: object
) -> None:
    rng = random.Random(SEED)
    sizes = rng.choices((0, 10, 40_000, 300_000), k=40)
    values = {b"%02d" % n: rng.choice((bytes, rng.randbytes))(size) for n, size in enumerate(sizes)}
    rows = sorted(values.items())
    with channel(running) as to_it:
        kv = KVStub(to_it)
        watches = [kv.Watch(WatchRequest(), timeout=DEADLINE_S) for _ in range(8)]
        for watch in watches:
            watch.initial_metadata()
        requests = [PutRequest(key=key, value=value) for key, value in rows]
        puts = [kv.Put.future(each, DEADLINE_S, compression=compression) for each in requests]
        assert len({each.result().position for each in puts}) == len(rows)
        watches += [kv.Watch(WatchRequest(snapshot=True), timeout=DEADLINE_S) for _ in range(8)]
        scans = [kv.Scan(ScanRequest(reverse=bool(n % 2)), timeout=DEADLINE_S) for n in range(8)]
        gets = [kv.Get.future(GetRequest(key=key), DEADLINE_S) for key, _ in rows]

        def puts_of(watch: Iterator[Event]) -> list[tuple[bytes, bytes]]:
            events = (event for event in watch if event.kind == Event.PUT)
            return sorted((event.key, event.value) for event in islice(events, len(rows)))

        with ThreadPoolExecutor(len(watches) + len(scans)) as pool:
            watched = pool.map(puts_of, watches)
            scanned = pool.map(lambda scan: [(each.key, each.value) for each in scan], scans)
            assert list(watched) == [rows] * len(watches)
            assert list(scanned) == [rows, rows[::-1]] * 4
        assert [each.result().value for each in gets] == [value for _, value in rows]


# -- a process with little memory ------------------------------------------------------------------


def status_mib(server: ServerProcess, name: str) -> int:
    found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text())
    assert found
    return int(found[1]) >> 10


def unread_gets(server: ServerProcess, client: Client) -> None:
    for _ in range(300):
        client.start(h2.GET, message(KEY))


def paused_gets(server: ServerProcess, client: Client) -> None:
    ask(server, b"CLIENT", b"PAUSE", b"500", b"ALL")
    unread_gets(server, client)


def unread_scans(server: ServerProcess, client: Client) -> None:
    for _ in range(300):
        client.start(h2.SCAN, message(b""))


def unread_watches(server: ServerProcess, client: Client) -> None:
    request = message(WatchRequest(prefix=b"k").SerializeToString())
    watches = [client.start(h2.WATCH, request) for _ in range(300)]
    client.wait(lambda: all(each.headers for each in watches))
    ask(server, b"SET", b"k", os.urandom(2 * MIB))


def unread_copies(server: ServerProcess, client: Client) -> None:
    for _ in range(300):
        client.start(h2.WATCH, message(WatchRequest(snapshot=True).SerializeToString()))


def unfinished_puts(server: ServerProcess, client: Client) -> None:
    request = put_of(b"k", bytes(2 * MIB))[:-1]
    for _ in range(300):
        client.start(h2.PUT, request, ends=False)
    # Each round trip lets the client send another window.
    for _ in range(100):
        client.fence()


def expanding_puts(server: ServerProcess, client: Client) -> None:
    packed = message(gzip.compress(put_of(b"k", bytes(2 * MIB))[5:]), 1)
    for _ in range(300):
        client.start(h2.PUT, packed, {"grpc-encoding": "gzip"})


def oversized_batch(server: ServerProcess, client: Client) -> None:
    packed = message(gzip.compress(b"\x12\0" * (10 * MIB), 1), 1)
    assert client.call(BATCH, packed, {"grpc-encoding": "gzip"}).status == Status.INVALID_ARGUMENT


LOADS = [
    *(unread_gets, paused_gets, unread_scans, unread_watches, unread_copies),
    *(unfinished_puts, expanding_puts, oversized_batch),
]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads and limits memory as Linux does")
@pytest.mark.parametrize("is_leader", [False, True])
def test_no_connection_fills_the_memory_or_harms_another_client(
    tmp_path: Path, is_leader: bool
) -> None:
    # This makes the room for requests as small as that for replies, which is quicker to fill.
    variables = {"MARRAM_KNOBS": f"listeners.grpc.requests_bytes={32 * MIB}"}
    with ExitStack() as stack:
        if is_leader:
            options = "--grpc-port=0", "--election-timeout-ms=8000"
            group = Group(tmp_path, *options, is_relayed=False)
            group.program = {"variables": variables}
            server = stack.enter_context(group).servers[group.leader()]
        else:
            server = stack.enter_context(
                ServerProcess(tmp_path, "--grpc-port=0", variables=variables)
            )
        assert ask(server, b"SET", b"k", bytes(2 * MIB)) == b"OK"
        address = "127.0.0.1", server.ports["grpc"]
        healthy = KVStub(stack.enter_context(grpc.insecure_channel("{}:{}".format(*address))))
        # Each load would take 600 MiB without a limit. Private mappings count, also unused ones.
        cap = (status_mib(server, "VmData") + 400) * MIB
        resource.prlimit(server.pid, resource.RLIMIT_DATA, (cap, cap))
        for load in LOADS:
            Path(f"/proc/{server.pid}/clear_refs").write_text("5")  # resets VmHWM
            # VmRSS may have fallen since, if the server has just trimmed its heap.
            before_mib = status_mib(server, "VmHWM")
            with Client(address, window_bytes=0) as client:
                load(server, client)
                # Calls begin in their order, so the others have begun once this one has a reply.
                last = client.start(h2.PUT, put_of(b"last"))
                client.wait(lambda last=last: last.headers)
                for _ in range(10):
                    healthy.Put(PutRequest(key=b"healthy", value=b"v"), DEADLINE_S)
                    assert len(healthy.Get(GetRequest(key=b"k"), DEADLINE_S).value) == 2 * MIB
                grown_mib = status_mib(server, "VmHWM") - before_mib
            print(f"{load.__name__}: {grown_mib} MiB")
            assert grown_mib < 128, load.__name__


@pytest.mark.parametrize("size_bytes", [0, 32 << 10, (32 << 10) + 1, 64 << 10, 2 * MIB])
@pytest.mark.parametrize("encoding", [b"gzip", b"deflate"])
def test_a_call_without_room_has_decompressed_little(encoding: bytes, size_bytes: int) -> None:
    """It stops at the first piece beyond a short message, and hundreds of calls may do so."""
    compress = gzip.compress if encoding == b"gzip" else zlib.compress
    for data in (bytes(size_bytes), random.Random(size_bytes).randbytes(size_bytes)):
        pieces = list(MessageDecoder(2 * MIB, encoding).inflate(compress(data)))
        assert b"".join(pieces) == data
        assert max(map(len, pieces)) <= 32 << 10
