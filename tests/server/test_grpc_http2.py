"""gRPC below its clients: how it uses HTTP/2, and what a client can make the server hold."""

from __future__ import annotations

import asyncio
import gzip
import random
import socket
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

ngh2 = pytest.importorskip("ngh2", reason="ngh2 is not installed: pip install marram[grpc]")

from marram.grpc import BatchRequest, Check, GetReply, GetRequest, PutRequest, WriteReply  # noqa: E402
from marram.server.app import Server  # noqa: E402
from marram.server.listeners.grpc import http2, key_values, rpc  # noqa: E402
from marram.server.listeners.grpc.key_values import _SHORT_BATCH, KeyValues  # noqa: E402
from marram.server.listeners.grpc.listener import GrpcListener  # noqa: E402
from marram.server.listeners.grpc.wire import Status  # noqa: E402
from tests.depth import SEED, deep  # noqa: E402
from tests.server import http2_client as h2  # noqa: E402
from tests.server.http2_client import Client, frame, message  # noqa: E402
from tests.server.serving import DEADLINE_S, GatedEnv, Running, serving  # noqa: E402
from tests.system.e2e.cluster import until  # noqa: E402

LOGIN = {"authorization": "Bearer sesame"}
KEY = GetRequest(key=b"k").SerializeToString()
LIST_SERVICES = message(b"\x3a\x00")
CANCEL = ngh2.ErrorCode.CANCEL.to_bytes(4)

Start = Callable[..., Running]


@pytest.fixture
def start(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[Start]:
    """Starts a server with a password. It must log no error, and keep nothing of closed calls."""
    with ExitStack() as stack:

        def start(env: GatedEnv | None = None, **options: object) -> Running:
            options = {"grpc_port": 0, "password": "sesame", **options}
            running = stack.enter_context(serving(tmp_path, env, **options))
            stack.callback(check_nothing_is_left, running)
            return running

        yield start
    assert [each for each in caplog.get_records("call") if each.levelname == "ERROR"] == []


def listener_of(server: Server) -> GrpcListener:
    (listener,) = server._request_listeners
    return listener


def check_nothing_is_left(running: Running) -> None:
    listener, clients = listener_of(running.server), running.server.node.clients
    rpcs = listener._rpcs
    held = listener._connections, listener._anonymous, rpcs._all, rpcs._anonymous, rpcs._waiting
    until(lambda: not (any(held) or len(clients)), "all calls to be freed")


def connect(running: Running, **options: int) -> Client:
    return Client(running.address("grpc"), **options)


def tick(running: Running, seconds: int) -> None:
    running.call(lambda server: [listener_of(server).tick() for _ in range(seconds)])


def put_of(key: bytes, value: bytes = b"") -> bytes:
    return message(PutRequest(key=key, value=value).SerializeToString())


def batch_of(checks: int) -> bytes:
    request = BatchRequest(checks=[Check(key=b"missing", exists=False)] * checks)
    return message(request.SerializeToString())


def send_until_closed(running: Running, pieces: Iterator[bytes]) -> bool:
    """Send the preface and `pieces`. Return whether the server has closed the connection."""
    with socket.create_connection(running.address("grpc"), DEADLINE_S) as sock:
        try:
            sock.sendall(h2.PREFACE)
            for piece in pieces:
                sock.sendall(piece)
            while sock.recv(1 << 16):
                pass
        except TimeoutError:
            return False
        except ConnectionError:
            pass
    return True


# -- gRPC's use of HTTP/2 --------------------------------------------------------------------------


def test_each_malformed_request_gets_its_status_and_the_connection_goes_on(start: Start) -> None:
    cases = [
        ("/marram.v1.KV/get", message(KEY), {}, Status.UNIMPLEMENTED),
        (h2.GET, b"", {}, Status.UNIMPLEMENTED),
        (h2.GET, message(KEY)[:-1], {}, Status.INTERNAL),
        (h2.GET, message(b"\xff"), {}, Status.INTERNAL),
        (h2.GET, message(KEY, 2), {}, Status.INTERNAL),
        (h2.GET, message(gzip.compress(KEY), 1), {}, Status.INTERNAL),
        (h2.GET, message(gzip.compress(KEY)[:-1], 1), {"grpc-encoding": "gzip"}, Status.INTERNAL),
        (h2.GET, message(KEY, 1), {"grpc-encoding": "snappy"}, Status.UNIMPLEMENTED),
        (h2.GET, message(KEY), {"grpc-timeout": "soon"}, Status.INTERNAL),
        (h2.GET, message(KEY), {"long": "a" * 30_000}, Status.RESOURCE_EXHAUSTED),
        (h2.GET, message(bytes(5001)), {}, Status.RESOURCE_EXHAUSTED),
        (h2.GET, message(KEY), {"authorization": "Basic \xe9"}, Status.UNAUTHENTICATED),
        (h2.HEALTH_CHECK, message(b"\x0a\x01x"), {}, Status.NOT_FOUND),
        (h2.GET, message(KEY), {"other": "\xe9", "content-type": "application/grpc+proto"}, 0),
        (h2.GET, message(KEY), {"grpc-encoding": "snappy", "grpc-timeout": "99999999H"}, 0),
        (h2.GET, message(gzip.compress(KEY), 1), {"grpc-encoding": "gzip"}, 0),
        (h2.GET, message(zlib.compress(KEY), 1), {"grpc-encoding": "deflate"}, 0),
    ]
    with connect(start(http_max_body_bytes=5000)) as client:
        for path, body, more, status in cases:
            response = client.call(path, body, LOGIN | more)
            assert (response.status, response.headers[b":status"]) == (status, b"200"), (body, more)
            assert response.headers[b"grpc-accept-encoding"] == b"identity,deflate,gzip"
        for more, code in (
            ({"content-type": "text/plain"}, b"415"),
            ({"content-type": "application/grpc-web+proto"}, b"415"),
            ({":method": "PUT"}, b"405"),
        ):
            assert client.call(h2.PUT, message(KEY), LOGIN | more).headers[b":status"] == code


def test_headers_that_http2_refuses_are_explained_in_the_log(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    def reasons() -> str:
        return " ".join(str(getattr(each, "marram_fields", "")) for each in caplog.records)

    running = start()
    with connect(running) as client:
        assert client.call(h2.GET, message(KEY), {"a": "b "}).reset == ngh2.ErrorCode.PROTOCOL_ERROR
        assert client.call(h2.GET, message(KEY), LOGIN).status == 0
        assert "ends with a space" in reasons()
    # The first is one field that announces over 64 KiB.
    for flood in [frame(h2.HEADERS, 0, 1, b"\0\1a\x7f\xff\xff\x04")], expanding_headers(100):
        caplog.clear()
        assert send_until_closed(running, iter(flood))
        until(lambda: "64 KiB" in reasons(), "the reason to be logged")


def test_the_cancellation_of_an_unsent_call_is_logged_with_its_remedy(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    assert send_until_closed(start(), iter([frame(h2.RST_STREAM, 0, 1, CANCEL)]))
    assert "1.72 or newer" in str([getattr(each, "marram_fields", "") for each in caplog.records])


def test_a_scan_does_not_hold_up_the_other_calls_of_its_connection(start: Start) -> None:
    # The stream's window is large, so the two calls compete for the connection's.
    with connect(start(), window_bytes=1 << 30) as client:
        client.call(h2.PUT, put_of(b"long", bytes(5 << 20)), LOGIN)
        scan = client.start(h2.SCAN, message(b""), LOGIN)
        client.wait(lambda: scan.body)
        assert client.call(h2.GET, message(KEY), LOGIN).status == 0
        assert len(scan.body) < 1 << 20


def test_a_message_may_span_frames(start: Start) -> None:
    with connect(start()) as client:
        number = client.h2.send_request(h2.headers_for(h2.PUT, LOGIN))
        for byte in message(PutRequest(key=b"k", value=b"v").SerializeToString()):
            client.h2.send_data(number, bytes([byte]))
            client.fence()
        client.wait(lambda: client.responses[number].status == 0)
        assert GetReply.FromString(client.call(h2.GET, message(KEY), LOGIN).body[5:]).value == b"v"


def test_a_response_before_the_end_of_its_request_is_whole_and_then_frees_the_stream(
    start: Start,
) -> None:
    with connect(start(), window_bytes=1000) as client:
        put = PutRequest(key=b"k", value=bytes(100_000)).SerializeToString()
        client.call(h2.PUT, message(put), LOGIN)
        refused = client.call(h2.GET, b"", ends=False)
        assert (refused.status, refused.reset) == (Status.UNAUTHENTICATED, 0)
        answered = client.call(h2.GET, message(KEY), LOGIN, ends=False)
        assert (answered.status, answered.reset) == (0, 0)
        assert len(GetReply.FromString(answered.body[5:]).value) == 100_000


def test_a_get_names_a_position_at_which_its_key_had_that_value(start: Start) -> None:
    # Otherwise a watch that begins after this position would miss the second write.
    env = GatedEnv()
    running = start(env)
    with connect(running) as client:
        env.close_gate()
        client.start(h2.PUT, put_of(b"other"), LOGIN)
        assert env.waiting.acquire(timeout=DEADLINE_S)
        client.start(h2.PUT, put_of(b"k", b"first"), LOGIN)
        get = client.start(h2.GET, message(KEY), LOGIN)
        client.start(h2.PUT, put_of(b"k", b"second"), LOGIN)
        until(lambda: running.server.store.last == 3, "the last write to be applied")
        env.open_gate()
        client.wait(lambda: get.is_closed)
        reply = GetReply.FromString(get.body[5:])
        assert (reply.value, reply.position) == (b"first", "1-2")


def test_a_write_that_changes_nothing_names_the_position_at_which_it_ran(start: Start) -> None:
    running = start(durability="none")
    with connect(running) as client, running.connect() as resp:
        resp.ask(b"AUTH", b"sesame")
        resp.ask(b"SET", b"other", b"")
        resp.ask(b"CLIENT", b"PAUSE", b"%d" % (1000 * DEADLINE_S), b"WRITE")
        delete = client.start("/marram.v1.KV/Delete", message(KEY), LOGIN)
        client.start(h2.PUT, put_of(b"k"), LOGIN)
        until(lambda: len(running.server.node.clients) == 3, "both writes to wait")
        resp.ask(b"CLIENT", b"UNPAUSE")
        client.wait(lambda: delete.is_closed)
        assert WriteReply.FromString(delete.body[5:]) == WriteReply(position="1-1")


def test_a_client_that_reads_only_after_it_has_written_can_send_a_whole_window(
    start: Start,
) -> None:
    # Node's client does that. If the server stopped reading too, both would wait for ever.
    running = start()
    with connect(running) as client:
        client.call(h2.GET, message(KEY), LOGIN)
        (connection,) = listener_of(running.server)._connections
        running.call(lambda _: connection.pause_writing())
        put = client.start(h2.PUT, put_of(b"k", bytes(http2._WINDOW_BYTES - 1000)), LOGIN)
        until(lambda: running.server.store.last, "the write to be applied")
        running.call(lambda _: connection.resume_writing())
        client.wait(lambda: put.is_closed)
        assert put.status == 0


def test_the_server_ends_a_call_at_its_deadline_in_every_state(start: Start) -> None:
    running, soon = start(), LOGIN | {"grpc-timeout": "30m"}
    with connect(running) as client, connect(running, window_bytes=0) as stuck:
        assert client.call(h2.PUT, b"\0", soon, ends=False).status == Status.DEADLINE_EXCEEDED
        assert client.call(h2.WATCH, message(b""), soon).status == Status.DEADLINE_EXCEEDED
        unread = stuck.call(h2.GET, message(KEY), LOGIN | {"grpc-timeout": "300m"})
        # On a busy machine the deadline may come before the reply.
        assert unread.reset == ngh2.ErrorCode.CANCEL or unread.status == Status.DEADLINE_EXCEEDED


def test_a_short_call_needs_no_task(start: Start) -> None:
    running, tasks = start(), []

    def make_task(loop: Any, work: Any, **options: Any) -> asyncio.Task[Any]:
        tasks.append(work)
        return asyncio.Task(work, loop=loop, **options)

    with connect(running) as client:
        running.call(lambda _: asyncio.get_running_loop().set_task_factory(make_task))
        assert client.call(h2.PUT, put_of(b"k"), LOGIN).status == 0
        assert client.call(h2.GET, message(KEY), LOGIN).status == 0
        assert not tasks


@pytest.mark.parametrize("is_woken", [False, True])
def test_a_handler_goes_no_further_once_its_call_is_closed(
    start: Start, monkeypatch: pytest.MonkeyPatch, is_woken: bool
) -> None:
    """is_woken: what it waits for is done already, so that this can't be cancelled."""
    futures: list[asyncio.Future[None]] = []
    ends: list[type[BaseException] | None] = []

    async def wait(*_: object, **__: object) -> None:
        futures.append(asyncio.get_running_loop().create_future())
        try:
            await futures[0]
        finally:
            ends.append(sys.exc_info()[0])

    def close(server: Server) -> None:
        if is_woken:
            futures[0].set_result(None)
        (connection,) = listener_of(server)._connections
        connection.abort()

    monkeypatch.setattr(KeyValues, "_open", wait)
    running = start()
    with connect(running) as client:
        client.start(h2.PUT, put_of(b"k"), LOGIN)
        client.fence()
        until(lambda: futures, "the handler to wait")
        running.call(close)
        assert until(lambda: ends, "the handler to end") == [asyncio.CancelledError]


def test_a_fault_in_a_handler_is_logged_and_ends_only_its_call(
    start: Start, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(KeyValues, "_key", lambda *_: 1 / 0)
    with connect(start()) as client:
        assert client.call(h2.GET, message(KEY), LOGIN).status == Status.UNKNOWN
        assert "ZeroDivisionError" in caplog.text
        caplog.clear()
        assert client.call(h2.SCAN, message(b""), LOGIN).status == 0


def test_a_reply_that_cannot_be_serialized_ends_its_call(
    start: Start, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(key_values.messages, "GetReply", dict)
    with connect(start()) as client:
        assert client.call(h2.GET, message(KEY), LOGIN).status == Status.UNKNOWN
        assert "AttributeError" in caplog.text
        caplog.clear()


def test_a_quiet_client_is_pinged_and_dropped_only_if_it_does_not_answer(start: Start) -> None:
    running = start(tcp_keepalive_s=100)
    with connect(running) as client:
        watch = client.start(h2.WATCH, message(b""), LOGIN)
        client.wait(lambda: watch.headers)
        for pings in range(1, 4):
            tick(running, 100)
            client.wait(lambda pings=pings: client.pings == pings)
            client.fence()
        tick(running, 131)
        with suppress(ConnectionError):
            client.wait(lambda: client.is_closed)
        check_nothing_is_left(running)


@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
def test_a_stop_names_the_last_call_and_answers_it(start: Start, loop: str) -> None:
    env = GatedEnv()
    running = start(env, loop=loop, shutdown_timeout_s=10 * DEADLINE_S)
    with connect(running) as client, connect(running) as idle:
        reflection = client.start(h2.REFLECTION, LIST_SERVICES, ends=False)
        client.wait(lambda: reflection.body)
        env.close_gate()
        put = client.start(h2.PUT, message(KEY), LOGIN)
        assert env.waiting.acquire(timeout=DEADLINE_S)
        running.call(Server.request_stop)
        idle.wait(lambda: idle.is_closed)
        client.wait(lambda: reflection.is_closed)
        assert (client.goaway.last_stream_id, client.goaway.error_code) == (3, 0)
        assert (reflection.status, put.status) == (Status.UNAVAILABLE, None)
        env.open_gate()
        client.wait(lambda: put.is_closed)
        assert put.status == 0
    running.stop()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a socket's unsent bytes")
@pytest.mark.parametrize("closer", ["server", "client"])
def test_a_graceful_close_delivers_a_reply_that_is_still_in_the_sockets_buffer(
    start: Start, monkeypatch: pytest.MonkeyPatch, closer: str
) -> None:
    # On a busy machine this client may pause for so long that it would count as gone.
    monkeypatch.setattr("marram.foundation.env.tcp._LATELY_MS", 1000 * DEADLINE_S)
    monkeypatch.setattr(http2, "_LINGER_S", DEADLINE_S)
    running = start()
    with connect(running, window_bytes=1 << 20) as client:
        client.h2.set_local_window_size(1 << 20)
        put = PutRequest(key=b"k", value=bytes(900_000)).SerializeToString()
        client.call(h2.PUT, message(put), LOGIN)
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        response = client.start(h2.GET, message(KEY), LOGIN)
        client.wait(lambda: response.headers)
        if closer == "server":
            running.call(Server.request_stop)
            until(lambda: listener_of(running.server)._is_stopping, "the stop to begin")
        else:
            (connection,) = listener_of(running.server)._connections
            client.socket.sendall(frame(h2.GOAWAY, 0, 0, bytes(8)))
            until(lambda: connection._lingers or connection._is_over, "GOAWAY to arrive")
        # The client sends WINDOW_UPDATE as it reads, which a closed socket would answer by a reset.
        client.wait(lambda: response.is_closed)
        assert response.status == 0


@pytest.mark.parametrize("past", ["nothing", "a call", "some seconds"])
def test_a_stop_sends_no_goaway_right_behind_the_settings(
    start: Start, past: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # One in a hundred of grpcio's clients would then repeat its call without end, and fill memory.
    running = start()
    monkeypatch.setattr(GrpcListener, "tick", lambda _: None)
    with connect(running) as client:
        client.fence()
        (connection,) = listener_of(running.server)._connections
        if past == "a call":
            client.call(h2.GET, message(KEY), LOGIN)
        elif past == "some seconds":
            running.call(lambda _: [connection.tick() for _ in range(2)])
        running.call(Server.request_stop)
        client.wait(lambda: client.is_closed)
        assert (client.goaway is None) == (past == "nothing")


def test_a_stop_runs_no_call_that_it_reports_as_refused(start: Start) -> None:
    # Clients send such a call again by themselves, so a write would run twice.
    running = start()
    with connect(running) as client:
        client.call(h2.GET, message(KEY), LOGIN)
        client.fence()
        (connection,) = listener_of(running.server)._connections
        # While the socket is full, GOAWAY waits in the server.
        running.call(lambda _: (connection.pause_writing(), connection.go_away()))
        put = client.start(h2.PUT, message(KEY), LOGIN)
        until(lambda: connection._unanswered_bytes, "the call to arrive")
        running.call(lambda _: connection.resume_writing())
        client.wait(lambda: put.is_closed)
        assert client.goaway.last_stream_id == 1
    with connect(running) as client:
        assert not GetReply.FromString(client.call(h2.GET, message(KEY), LOGIN).body[5:]).found


def test_a_stop_waits_for_an_unread_reply_only_until_its_timeout(start: Start) -> None:
    running = start(shutdown_timeout_s=0.1)
    with connect(running, window_bytes=0) as stuck:
        response = stuck.start(h2.GET, message(KEY), LOGIN)
        stuck.wait(lambda: response.headers)
        running.stop()
        stuck.wait(lambda: stuck.is_closed)
        assert (response.body, response.status) == (b"", None)


# -- limits ----------------------------------------------------------------------------------------


def test_connections_with_unparsed_input_take_turns_within_each_turns_time() -> None:
    async def order_of_slices() -> list[str]:
        order: list[str] = []
        backlog = http2.Backlog(is_turn_over=lambda: len(order) % 3 == 2)

        def parse(name: str) -> None:
            order.append(name)
            backlog.add(partial(parse, name))

        for name in "abc":
            backlog.add(partial(parse, name))
        for _ in range(3):
            await asyncio.sleep(0)
            order.append("|")
        return order.copy()

    assert "".join(asyncio.run(order_of_slices())) == "ab|ca|bc|"


@pytest.mark.parametrize("method", ["Scan", "Watch", "Batch"])
def test_long_steps_of_many_calls_wait_for_turns_that_have_time(
    start: Start, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    # Hundreds of these steps in one turn would delay a leader's heartbeats, and depose it.
    running, send_all, operations = start(), key_values._send_all, KeyValues._operations
    in_turn: list[None] = []
    counts: list[int] = []
    request = batch_of(_SHORT_BATCH + 1) if method == "Batch" else message(b"")

    def count_step() -> None:
        in_turn.append(None)
        counts.append(len(in_turn))
        asyncio.get_running_loop().call_soon(in_turn.pop)

    async def count_and_send(call: rpc.Rpc, fields: list[Any], width: int) -> None:
        if fields:
            count_step()
        await send_all(call, fields, width)

    def count_and_convert(service: KeyValues, batch: Any) -> object:
        count_step()
        return operations(service, batch)

    monkeypatch.setattr(key_values, "_send_all", count_and_send)
    monkeypatch.setattr(KeyValues, "_operations", count_and_convert)
    with connect(running) as client:
        client.call(h2.PUT, put_of(b"k"), LOGIN)
        # From now on, no turn has time for more than one step.
        running.call(lambda server: setattr(server._committer, "turn_ends_ns", 1))
        numbers = [
            client.h2.send_request(h2.headers_for(f"/marram.v1.KV/{method}", LOGIN))
            for _ in range(20)
        ]
        for number in numbers:
            client.h2.send_data(number, request, end_stream=True)
        responses = [client.responses[number] for number in numbers]
        client.wait(lambda: all(each.headers for each in responses))
        client.call(h2.PUT, put_of(b"k"), LOGIN)
        client.wait(lambda: all(each.body for each in responses))
    assert (len(counts), max(counts)) == (20, 1)


def test_a_short_batch_does_not_queue_behind_long_steps(start: Start) -> None:
    running = start()
    with connect(running) as client:
        # This token stands for a step that never gets its turn.
        running.call(lambda server: listener_of(server)._calls._awaiting_turn.append(object()))
        assert client.call("/marram.v1.KV/Batch", batch_of(_SHORT_BATCH), LOGIN).status == 0


def test_a_scan_is_read_only_as_fast_as_its_client_receives(start: Start) -> None:
    running = start()
    with running.connect() as resp, connect(running, window_bytes=0) as client:
        resp.ask(b"AUTH", b"sesame")
        resp.ask(b"MSET", *[part for n in range(100) for part in (b"%d" % n, bytes(10_000))])
        scan = client.start(h2.SCAN, message(b""), LOGIN)
        client.wait(lambda: scan.headers)
        tick(running, 60)
        client.fence()
        (connection,) = listener_of(running.server)._connections
        assert running.call(lambda _: connection.h2.queued_body_size()) < 100_000
        client.h2.update_settings({ngh2.Setting.INITIAL_WINDOW_SIZE: 1 << 20})
        client.wait(lambda: scan.is_closed)
        assert (scan.status, len(scan.body) // 10_000) == (0, 100)


def test_at_maxclients_only_calls_of_connections_without_a_login_give_way(start: Start) -> None:
    running = start(maxclients=3)
    with connect(running) as member, connect(running) as stranger:
        own = member.start(h2.HEALTH_WATCH, message(b""))
        member.wait(lambda: own.body)
        watches = [member.start(h2.WATCH, message(b""), LOGIN)]
        foreign = stranger.start(h2.HEALTH_WATCH, message(b""))
        stranger.wait(lambda: foreign.body)
        watches.append(member.start(h2.WATCH, message(b""), LOGIN))
        stranger.wait(lambda: foreign.status == Status.UNAVAILABLE)
        assert member.call(h2.GET, message(KEY), LOGIN).status == Status.RESOURCE_EXHAUSTED
        assert [each.status for each in (own, *watches)] == [None] * 3


def test_at_maxclients_a_connection_replaces_the_oldest_without_a_login(start: Start) -> None:
    running = start(maxclients=2)
    with connect(running) as member, connect(running) as stranger:
        member.call(h2.GET, message(KEY), LOGIN)
        with connect(running) as newest:
            stranger.wait(lambda: stranger.is_closed)
            for client in member, newest:
                assert client.call(h2.GET, message(KEY), LOGIN).status == 0


def test_connections_of_grpc_and_resp_share_maxclients(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    running = start(maxclients=2)
    with connect(running) as member, connect(running) as stranger, ExitStack() as stack:
        member.call(h2.GET, message(KEY), LOGIN)
        resp = stack.enter_context(running.connect())
        resp.ask(b"AUTH", b"sesame")
        stranger.wait(lambda: stranger.is_closed)
        with running.connect("grpc") as one_more, running.connect() as another:
            assert one_more.rest() == b""
            assert b"max number of clients" in another.rest()
        assert [each.getMessage() for each in caplog.records].count("connection refused") == 2
        assert running.server.node.traffic.rejected_connections == 2
        resp.ask(b"CONFIG", b"SET", b"maxclients", b"3")
        with connect(running) as newest:
            assert newest.call(h2.GET, message(KEY), LOGIN).status == 0


@pytest.mark.parametrize("password", ["sesame", ""])
def test_only_a_connection_without_a_login_is_limited_in_time(start: Start, password: str) -> None:
    running = start(password=password, handshake_timeout_s=100, tcp_keepalive_s=0)
    with running.connect("grpc") as silent, connect(running) as member:
        # A channel's own health watch has no credentials, even if all its other calls do.
        own = member.start(h2.HEALTH_WATCH, message(b""))
        member.call(h2.GET, message(KEY), LOGIN if password else {})
        tick(running, 200)
        silent.rest()
        member.fence()
        assert (own.status, member.goaway) == (None, None)


@pytest.mark.parametrize("path", [h2.HEALTH_WATCH, h2.REFLECTION])
def test_calls_without_a_login_do_not_keep_their_connection_open(start: Start, path: str) -> None:
    running = start(handshake_timeout_s=100, tcp_keepalive_s=0)
    with connect(running) as client:
        tick(running, 50)
        stream = client.start(path, LIST_SERVICES, {"grpc-timeout": "1H"}, ends=False)
        client.wait(lambda: stream.body)
        tick(running, 51)
        client.wait(lambda: client.goaway)
        assert (client.goaway.last_stream_id, client.goaway.error_code) == (1, 0)
        tick(running, http2._GRACE_S)
        client.wait(lambda: stream.is_closed)
        assert stream.status == Status.UNAVAILABLE
        assert b"has no login" in stream.headers[b"grpc-message"]


def test_a_busy_connection_without_a_login_gets_goaway_during_a_call(start: Start) -> None:
    running = start(handshake_timeout_s=100, tcp_keepalive_s=0)
    with connect(running) as client:
        (connection,) = listener_of(running.server)._connections
        # Stop the clock, so that only the call can be the cause.
        listener_of(running.server).tick = lambda: None
        running.call(lambda _: setattr(connection, "_age_s", 100))
        assert client.call(h2.HEALTH_CHECK, message(b"")).status == 0
        assert client.goaway.last_stream_id == 1


def test_a_client_without_a_login_cannot_outstay_its_time_by_sending(start: Start) -> None:
    running = start(handshake_timeout_s=100, tcp_keepalive_s=0)
    with connect(running) as idle, connect(running) as unfinished:
        # This begins a request's headers, and announces more of them than will come.
        unfinished.socket.sendall(frame(h2.HEADERS, 0, 1, bytes(1000))[:9] + b"\x83")
        tick(running, 100)
        for _ in range(http2._GRACE_S + http2._LINGER_S + 2):
            for client in idle, unfinished:
                with suppress(ConnectionError):
                    client.socket.sendall(b"\x86")
            tick(running, 1)
        check_nothing_is_left(running)


def test_reflection_without_a_login_is_limited_in_streams(start: Start) -> None:
    with connect(start(handshake_timeout_s=0)) as client:
        own = client.start(h2.REFLECTION, b"", LOGIN, ends=False)
        streams = [
            client.start(h2.REFLECTION, b"", ends=False) for _ in range(rpc.ANONYMOUS_REFLECTIONS)
        ]
        client.fence()
        assert not any(each.headers for each in streams)
        assert client.call(h2.REFLECTION, LIST_SERVICES).status == 0
        assert streams[0].status == Status.UNAVAILABLE
        assert not any(each.headers for each in (own, *streams[1:]))


def test_a_message_that_expands_beyond_the_limit_is_refused(start: Start) -> None:
    bomb, packed = message(gzip.compress(bytes(10 << 20)), 1), {"grpc-encoding": "gzip"}
    with connect(start(http_max_body_bytes=5 << 20)) as client:
        for path, more, limit in (h2.REFLECTION, {}, 16 << 10), (h2.PUT, LOGIN, 5 << 20):
            response = client.call(path, bomb, packed | more)
            assert response.status == Status.RESOURCE_EXHAUSTED
            assert response.headers[b"grpc-message"].endswith(b"the limit is %d" % limit)


def forbidden_headers(count: int) -> Iterator[bytes]:
    block = h2.block_of(h2.headers_for(h2.GET, {"a": " "}))
    for number in range(1, 2 * count, 2):
        yield frame(h2.HEADERS, h2.END_HEADERS, number, block)


def opened_and_reset(more: dict[str, str], count: int) -> Iterator[bytes]:
    block = h2.block_of(h2.headers_for(h2.HEALTH_CHECK, more))
    for number in range(1, 2 * count, 2):
        opened = frame(h2.HEADERS, h2.END_HEADERS, number, block)
        yield opened + frame(h2.RST_STREAM, 0, number, CANCEL)


def endless_headers() -> Iterator[bytes]:
    yield frame(h2.HEADERS, 0, 1, h2.block_of(h2.headers_for(h2.GET)))
    for _ in range(100):
        yield frame(h2.CONTINUATION, 0, 1, h2.block_of([(b"a", b"b")]))


def expanding_headers(copies: int) -> Iterator[bytes]:
    """Requests that refer `copies` times, with a byte each, to one long field in HPACK's table."""
    block = h2.block_of(h2.headers_for(h2.GET))
    ends = h2.END_HEADERS | h2.END_STREAM
    yield frame(h2.HEADERS, ends, 1, block + b"\x40\x01a\x7f\x80\x1e" + b"b" * 3967)
    for number in range(3, 20_000, 2):
        yield frame(h2.HEADERS, ends, number, block + b"\xbe" * copies)


@pytest.mark.slow
def test_a_flood_without_a_login_ends_its_connection_alone(start: Start) -> None:
    running = start(handshake_timeout_s=0)
    floods = opened_and_reset({}, 30_000), endless_headers(), *map(expanding_headers, (15, 100))
    with connect(running) as member:
        for flood in *floods, forbidden_headers(9000):
            assert send_until_closed(running, flood)
            assert member.call(h2.GET, message(KEY), LOGIN).status == 0


@pytest.mark.slow
def test_a_burst_of_expired_deadlines_is_no_flood(start: Start) -> None:
    with connect(start()) as client:
        watch = client.start(h2.WATCH, message(b""), LOGIN)
        for _ in range(5000):
            number = client.h2.send_request(h2.headers_for(h2.GET, LOGIN))
            client.flush()
            client.h2.reset_stream(number)
            client.flush()
        assert client.call(h2.PUT, message(KEY), LOGIN).status == 0
        client.wait(lambda: watch.body)
        assert client.goaway is None


@pytest.mark.slow
def test_a_client_without_a_login_that_does_not_read_is_dropped(start: Start) -> None:
    running = start(handshake_timeout_s=0)
    describe = message(b"\x22\x0cmarram.v1.KV")
    with connect(running, window_bytes=2**31 - 1) as client:
        client.h2.set_local_window_size(2**31 - 1)
        for _ in range(10):
            client.start(h2.REFLECTION, describe * 2000, ends=False)
        check_nothing_is_left(running)


def random_frames(rng: random.Random) -> Iterator[bytes]:
    """Yield the frames of a few calls, interleaved, most of them valid."""
    paths = h2.GET, h2.PUT, h2.SCAN, h2.WATCH, h2.HEALTH_CHECK, h2.HEALTH_WATCH, h2.REFLECTION
    bodies = message(KEY), message(b""), LIST_SERVICES, message(gzip.compress(KEY), 1), b"", b"\0"
    extras = LOGIN, LOGIN, {"grpc-encoding": "gzip"}, {"grpc-timeout": "1m"}, {":method": "GET"}
    unended: list[int] = []
    newest = -1
    for _ in range(rng.randrange(1, 40)):
        step, flags = rng.random(), rng.choice((0, 0, h2.END_STREAM))
        if step < 0.3 or not unended:
            number = newest = newest + 2
            unended.append(number)
            block = h2.block_of(
                h2.headers_for(rng.choice(paths), rng.choice(extras) | rng.choice(extras))
            )
            yield frame(h2.HEADERS, h2.END_HEADERS | flags, number, block)
        elif step < 0.75:
            yield frame(h2.DATA, flags, number := rng.choice(unended), rng.choice(bodies))
        else:
            number, flags = rng.randrange(1, newest + 1, 2), 0
            yield rng.choice(
                (
                    frame(h2.RST_STREAM, 0, number, CANCEL),
                    frame(h2.RST_STREAM, 0, number, CANCEL),
                    frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, number),  # trailers
                    frame(4, 0, 0, b"\0\4" + rng.choice((0, 7, 9999)).to_bytes(4)),  # the window
                    frame(7, 0, 0, bytes(8)),  # GOAWAY
                    frame(rng.randrange(10), rng.randrange(256), number, rng.randbytes(4)),
                )
            )
        if flags:
            unended.remove(number)


@pytest.mark.slow
def test_frames_in_any_order_cause_no_fault_and_leave_nothing(start: Start) -> None:
    rng, running = random.Random(SEED), start(maxclients=6)
    with connect(running) as member:
        member.call(h2.GET, message(KEY), LOGIN)
        for _ in range(deep(1500)):
            with running.connect("grpc") as stranger, suppress(OSError):
                stranger.send(h2.PREFACE)
                for each in random_frames(rng):
                    stranger.send(each)
                    # Let the server run between some frames, so that they meet calls in all states.
                    if rng.random() < 0.3:
                        member.fence()
                stranger.socket.shutdown(socket.SHUT_WR)
                stranger.rest()
        assert member.call(h2.GET, message(KEY), LOGIN).status == 0
