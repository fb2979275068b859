"""A waiting request ends, or gives way to other clients, once its client has left."""

from __future__ import annotations

import asyncio
import json
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest

from marram.server.app import Server
from tests.server.serving import DEADLINE_S, GatedEnv, Running, serving
from tests.server.test_replication import Servers, gated
from tests.system.e2e.cluster import until


def send_and_half_close(running: Running, method: str, path: str, body: object) -> HTTPConnection:
    client = HTTPConnection(*running.address("http"), timeout=10)
    client.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
    until(lambda: running.call(lambda server: len(server.node.clients) == 2), "its session")
    client.sock.shutdown(socket.SHUT_WR)
    return client


@pytest.mark.parametrize("size", [4, 100_000])  # a long body can make uvicorn pause reading
def test_a_held_write_of_a_client_that_has_left_ends_unrun(tmp_path: Path, size: int) -> None:
    with serving(tmp_path, http_port=0) as running, running.connect() as admin:
        admin.ask(b"CLIENT", b"PAUSE", b"100000", b"WRITE")
        body = {"value": "A" * size}
        with closing(send_and_half_close(running, "PUT", "/v1/kv/k", body)) as client:
            admin.ask(b"CLIENT", b"UNPAUSE")
            assert json.load(client.getresponse())["error"]["code"] == "ended"
            assert client.sock.recv(1) == b""
        assert admin.ask(b"EXISTS", b"k") == 0


def test_commands_that_are_cut_short_are_not_reported_as_refused(tmp_path: Path) -> None:
    body = {"commands": [["INCR", "n"], ["BLPOP", "list", 0]]}
    with serving(tmp_path, http_port=0) as running, running.connect() as admin:
        admin.ask(b"PING")
        with closing(send_and_half_close(running, "POST", "/v1/command", body)) as client:
            assert b"outcome_unknown" in client.getresponse().read()
        assert admin.ask(b"GET", b"n") == b"1"


# -- each kind of wait -----------------------------------------------------------------------------

LIMIT = 3
WAITS = "a pause", "an exclusive transaction", "a position", "a sync", "a replica"


class Waiting(NamedTuple):
    """A server at which a write with these headers waits. env: of the disk that it may wait for."""

    running: Running
    env: GatedEnv
    headers: dict[str, str]


@contextmanager
def waiting_for(what: str, directory: Path, **options: object) -> Iterator[Waiting]:
    options |= {"http_max_connections": LIMIT, "ack_timeout_s": 3600}
    with ExitStack() as stack:
        if what == "a replica":
            running, env = gated(stack.enter_context(closing(Servers(directory))), **options)
        else:
            env = GatedEnv()
            running = stack.enter_context(serving(directory, env, http_port=0, **options))
        admin = stack.enter_context(running.connect())
        if what == "a pause":
            admin.ask(b"CLIENT", b"PAUSE", b"3600000", b"WRITE")
        elif what == "an exclusive transaction":
            stack.enter_context(patch("marram.server.node.clients.LOCK_WAIT_S", 3600))
            admin.ask(b"SNAPSHOT", b"LOCK")
        elif what != "a position":
            stack.callback(env.open_gate)
            env.close_gate()
        headers = {
            "a position": {"x-marram-min-position": "1-2"},
            "a replica": {"x-marram-acks": "1"},
        }
        yield Waiting(running, env, headers.get(what, {}))


def count_tasks(running: Running, name: str) -> int:
    """How many tasks of the server run the coroutine of that name."""

    def count(server: Server) -> int:
        return sum(task.get_coro().__qualname__.endswith(name) for task in asyncio.all_tasks())

    return running.call(count)


def await_requests(running: Running, count: int) -> None:
    until(lambda: count_tasks(running, "run_asgi") == count, f"{count} requests to run")


def put(waiting: Waiting) -> HTTPConnection:
    client = waiting.running.connect_http(DEADLINE_S)
    headers = {"Content-Type": "application/json", **waiting.headers}
    client.request("PUT", "/v1/kv/k", json.dumps({"value": "AAAA"}), headers)
    return client


def status_of_a_new_client(running: Running) -> int:
    with closing(running.connect_http(DEADLINE_S)) as client:
        client.request("GET", "/v1/shards")
        return client.getresponse().status


@pytest.mark.parametrize("what", WAITS)
def test_only_the_waiting_requests_of_departed_clients_give_way(tmp_path: Path, what: str) -> None:
    with waiting_for(what, tmp_path) as waiting, ExitStack() as stack:
        running = waiting.running
        clients = [stack.enter_context(closing(put(waiting))) for _ in range(LIMIT)]
        await_requests(running, LIMIT)
        assert status_of_a_new_client(running) == 503
        clients[0].close()
        until(lambda: status_of_a_new_client(running) == 200, "room for a new client")
        await_requests(running, LIMIT - 1)


def test_a_departure_is_noticed_while_reading_is_paused(tmp_path: Path) -> None:
    """A pipelined request makes uvicorn pause reading, so the loop reports no end of file."""
    with waiting_for("a pause", tmp_path) as waiting:
        for _ in range(LIMIT):
            with waiting.running.connect("http") as client:
                client.send(b"DELETE /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n" * 2)
        await_requests(waiting.running, LIMIT)
        until(lambda: status_of_a_new_client(waiting.running) == 200, "room for a new client")


@pytest.mark.parametrize("what", WAITS)
def test_a_reset_ends_a_waiting_request(tmp_path: Path, what: str) -> None:
    with waiting_for(what, tmp_path) as waiting:
        with closing(put(waiting)) as client:
            await_requests(waiting.running, 1)
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await_requests(waiting.running, 0)


@pytest.mark.parametrize("what", ["a sync", "a replica"])
def test_a_half_closed_client_gets_its_answer_after_a_wait(tmp_path: Path, what: str) -> None:
    with waiting_for(what, tmp_path) as waiting, closing(put(waiting)) as client:
        client.sock.shutdown(socket.SHUT_WR)
        assert waiting.env.waiting.acquire(timeout=DEADLINE_S)
        assert status_of_a_new_client(waiting.running) == 200
        waiting.env.open_gate()
        assert client.getresponse().status == 200


@pytest.mark.parametrize(("read", "code"), [("LLEN", "check_failed"), ("GET", "wrong_type")])
def test_a_refused_check_waits_for_its_commit_without_keeping_the_loop_busy(
    tmp_path: Path, read: str, code: str
) -> None:
    """Either refusal reveals the list. until_disconnect() polls while _run_checked() runs."""
    body = {"checks": [{"command": [read, "l"], "reply": 0}], "command": ["PING"]}
    with waiting_for("a sync", tmp_path) as (running, env, _), running.connect() as writer:
        writer.command(b"RPUSH", b"l", b"x")
        assert env.waiting.acquire(timeout=DEADLINE_S)
        until(lambda: running.call(lambda it: len(it.node.clients)) == 2, "both sessions")
        opened = running.server.node.clients.opened
        with closing(running.connect_http(DEADLINE_S)) as client:
            headers = {"Content-Type": "application/json"}
            client.request("POST", "/v1/command", json.dumps(body), headers)
            client.sock.shutdown(socket.SHUT_WR)
            until(lambda: running.server.node.clients.opened > opened, "its session")
            until(lambda: count_tasks(running, "_run_checked") == 0, "the check to end")
            assert count_tasks(running, "run_asgi") == 1
            env.open_gate()
            assert json.load(client.getresponse())["error"]["code"] == code


def test_a_write_does_not_run_if_its_client_left_while_it_waited_for_a_position(
    tmp_path: Path,
) -> None:
    with waiting_for("a position", tmp_path) as waiting, waiting.running.connect() as admin:
        with closing(put(waiting)) as client:
            await_requests(waiting.running, 1)
            client.sock.shutdown(socket.SHUT_WR)
            for _ in range(2):
                admin.ask(b"INCR", b"n")
            assert json.load(client.getresponse())["error"]["code"] == "ended"
        assert admin.ask(b"EXISTS", b"k") == 0


def test_a_half_closed_client_may_write_after_a_position_of_an_earlier_epoch(
    tmp_path: Path,
) -> None:
    """Such a position is looked up in the background, which is no wait that a client gives up."""
    with serving(tmp_path, http_port=0) as running, running.connect() as admin:
        admin.ask(b"INCR", b"n")
        store = running.server.store
        waiting = Waiting(running, GatedEnv(), {"x-marram-min-position": str(store.position)})
        running.call(lambda _: store.raise_epoch(store.epoch + 1))
        admin.ask(b"INCR", b"n")

        def put_and_half_close(_: Server) -> HTTPConnection:
            client = put(waiting)
            client.sock.shutdown(socket.SHUT_WR)
            return client

        # Send from the server's own thread, so that it finds the request and its end together.
        with closing(running.call(put_and_half_close)) as client:
            assert client.getresponse().status == 200


@pytest.mark.parametrize("what", WAITS)
def test_a_waiting_call_of_grpc_ends_with_its_connection(tmp_path: Path, what: str) -> None:
    pytest.importorskip("ngh2", reason="ngh2 is not installed: pip install marram[grpc]")
    from tests.server import http2_client as h2
    from tests.server.test_grpc_http2 import connect, put_of

    with waiting_for(what, tmp_path, grpc_port=0) as waiting:
        with connect(waiting.running) as client:
            client.start(h2.PUT, put_of(b"k"), waiting.headers)
            calls = waiting.running.server._request_listeners[-1]._rpcs._all
            (call,) = until(lambda: list(calls), "the call to arrive")
            until(lambda: call._awaited, "the call to wait")
        until(lambda: call._handler is None, "the call to end")
