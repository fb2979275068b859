"""Connections that end while something is on its way: an element to the client, a request from it.

Both happen in one callback of the server's event loop, which so cannot have noticed the first.
"""

from __future__ import annotations

import asyncio
import json
import select
import socket
import ssl
import struct
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.foundation.protocol.frames import Op, encode_ok, encode_request
from marram.server import app
from marram.server.app import Server
from tests.server.serving import Client, Running, serving, wire

WAITS = {
    "RPUSH k v": (
        "BLPOP k 0",
        "BRPOP k 0",
        "BLMOVE k j LEFT LEFT 0",
        "BRPOPLPUSH k j 0",
        "BLMPOP 0 1 k LEFT",
    ),
    "ZADD k 1 v": ("BZPOPMIN k 0", "BZPOPMAX k 0", "BZMPOP 0 1 k MIN"),
    "XADD s * f v": ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >",),
}
"""By what ends the wait: the commands that take the element away."""


def reset(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


def close(sock: socket.socket) -> None:
    sock.close()


def execute(server: Server, *commands: str) -> list[Any]:
    """The replies to a client without a socket."""
    node = server.node
    session = node.open_session("test:0", "test:0", lambda *_: None, lambda: None)
    replies = [node.execute(session, command.encode().split()) for command in commands]
    node.close_session(session)
    return replies


def check_nothing_is_lost(running: Running, connect: Callable[[], Client], ask: Any = wire) -> None:
    """connect: gives a client that waits next; ask: makes the bytes of its command."""

    def blocked(server: Server) -> int:
        return sum(session.blocked is not None for session in server.node.clients)

    for push, wait, end in [
        (p, w, e) for p, ws in WAITS.items() for w in ws for e in (reset, close)
    ]:
        running.call(lambda server: execute(server, "FLUSHALL", "XGROUP CREATE s g $ MKSTREAM"))
        client = connect()
        client.send(ask(*wait.encode().split()))
        while running.call(blocked) != 1:
            pass

        def disconnect_and_push(server: Server, client=client, end=end, push=push) -> list[Any]:
            end(client.socket)
            return execute(server, push, "EXISTS k", "XPENDING s g")

        _, is_there, pending = running.call(disconnect_and_push)
        assert is_there or push[0] == "X", f"{wait}: lost after {end.__name__}()"
        assert pending[0] == 0, f"{wait}: lost after {end.__name__}()"
        while running.call(blocked):
            pass


def post(*words: bytes) -> bytes:
    """A command by HTTP."""
    body = json.dumps({"command": [word.decode() for word in words]}).encode()
    head = b"POST /v1/command HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
    return head + b"Content-Length: %d\r\n\r\n" % len(body) + body


@pytest.mark.parametrize("have_epoll", [True, False])
def test_an_element_is_not_given_to_a_client_that_has_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, have_epoll: bool
) -> None:
    monkeypatch.setattr(app, "HAVE_EPOLL", have_epoll and app.HAVE_EPOLL)
    loop = "auto" if have_epoll else "asyncio"
    with serving(tmp_path, http_port=0, durability="none", loop=loop) as running:
        check_nothing_is_lost(running, running.connect)
        check_nothing_is_lost(running, lambda: running.connect("http"), post)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "auto"])
def test_nor_with_tls(tmp_path: Path, loop: str) -> None:
    authority = pytest.importorskip("trustme").CA()
    issued = authority.issue_cert("127.0.0.1")
    issued.private_key_pem.write_to_path(tmp_path / "key")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert")
    context = ssl.create_default_context()
    authority.configure_trust(context)
    files = {"tls_cert": str(tmp_path / "cert"), "tls_key": str(tmp_path / "key")}

    def connect() -> Client:
        client = running.connect()
        client.socket = context.wrap_socket(client.socket, server_hostname="127.0.0.1")
        return client

    with serving(tmp_path, durability="none", loop=loop, **files) as running:
        check_nothing_is_lost(running, connect)


@pytest.mark.parametrize("kind", ["resp", "frame"])
def test_a_request_on_its_way_to_a_server_that_stops_is_answered(tmp_path: Path, kind: str) -> None:
    frame = encode_request(Op.PUT, b"k", b"v")
    request, answer = (
        (wire(b"SET", b"k", b"v"), b"+OK\r\n") if kind == "resp" else (frame, encode_ok())
    )
    with serving(tmp_path, frame_port=0) as running, running.connect(kind) as client:
        client.send(request)
        assert client.read(len(answer)) == answer

        def ask_and_stop(server: Server) -> None:
            client.send(request)
            for connection in server.clients.connections:
                connection.finish()

        running.call(ask_and_stop)
        assert client.rest() == answer


def close_while_a_write_is_on_its_way(running: Running) -> None:
    """Have the server close its connections at the moment when the next request has arrived."""
    has_begun = threading.Event()

    def close(server: Server) -> None:
        connections = list(server.clients.connections)
        sockets = [each.transport.get_extra_info("socket") for each in connections]
        has_begun.set()
        select.select(sockets, [], [], 30)
        for connection in connections:
            connection.close_when_sent()

    threading.Thread(target=running.call, args=(close,)).start()
    assert has_begun.wait(30)


def test_a_handle_repeats_a_write_that_a_closing_server_has_not_run(tmp_path: Path) -> None:
    async def count_with_tasks() -> list[int]:
        async with await marram.connect_async(url) as db:
            await db.increment(b"n")
            close_while_a_write_is_on_its_way(running)
            return await asyncio.gather(*(db.increment(b"n") for _ in range(3)))

    with serving(tmp_path) as running:
        url = f"marram://127.0.0.1:{running.address()[1]}"
        with marram.connect(url) as db:
            db.increment(b"n")
            close_while_a_write_is_on_its_way(running)
            assert db.increment(b"n") == 2
        assert sorted(asyncio.run(count_with_tasks())) == [4, 5, 6]


def test_a_close_is_not_announced_while_a_command_is_running(tmp_path: Path) -> None:
    with serving(tmp_path) as running, running.connect() as client:
        client.ask(b"HELLO", b"3")
        client.ask(b"CLIENT", b"SETINFO", b"LIB-NAME", b"marram")
        client.send(wire(b"PING") + wire(b"BLPOP", b"k", b"0"))
        assert client.read(7) == b"+PONG\r\n"
        running.call(lambda server: [c.close_when_sent() for c in server.clients.connections])
        assert client.rest() == b""
