"""The transport of RESP's clients where it does not behave as usual; test_resp.py has the rest."""

from __future__ import annotations

import asyncio
import errno
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from marram.foundation.protocol.resp import RespLimits
from marram.server import commit
from marram.server.app import Server
from marram.server.listeners.resp import HAVE_EPOLL, EpollListener, RespConnection
from tests.server.serving import Client, Running, serving, wire
from tests.system.e2e.process import Replies, ServerProcess, command


class Faulty(RespConnection):
    """One with a fault of ours in it."""

    def handle_input(self, data: bytes) -> None:
        if b"boom" in data:
            raise ZeroDivisionError
        super().handle_input(data)


class Full(socket.socket):
    """A listener that cannot accept at first: the process has no descriptor left."""

    refusals = 1

    def accept(self) -> Any:
        if self.refusals:
            self.refusals -= 1
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


def test_a_fault_closes_only_its_client_and_a_failed_accept_is_retried(tmp_path: Path) -> None:
    if not HAVE_EPOLL:
        return  # asyncio's transports are asyncio's to test
    errors: list[BaseException] = []
    with serving(tmp_path) as running:
        sock = Full()
        sock.bind(("127.0.0.1", 0))
        sock.listen()
        sock.setblocking(False)

        def listen(server: Server) -> EpollListener:
            loop = asyncio.get_running_loop()
            loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
            make = lambda: Faulty(server.clients, RespLimits())  # noqa: E731
            return EpollListener(sock, make, 10, server._committer, loop)

        address = sock.getsockname()
        listener = running.call(listen)
        with Client(address) as other, Client(address) as faulty:
            assert other.ask(b"SET", b"k", b"v") == OK
            faulty.send(b"boom\r\n")
            assert faulty.rest() == b""
            assert other.ask(b"GET", b"k") == b"v"
            running.call(lambda _: listener.close())
            assert other.ask(b"GET", b"k") == b"v"  # who is there goes on
        assert [type(error) for error in errors] == [OSError, ZeroDivisionError]


@pytest.mark.slow
def test_a_server_works_without_epoll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Python runs this file first. Interpreted, for compiled code is made where epoll is.
    (tmp_path / "sitecustomize.py").write_text(
        "import os, select; del select.epoll; os.environ['MARRAM_PURE'] = '1'"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with ServerProcess(tmp_path / "store") as server, server.connect() as connection:
        connection.sendall(command(b"SET", b"k", b"v") + command(b"GET", b"k"))
        replies = Replies(connection)
        assert [replies.read(), replies.read()] == [b"OK", b"v"]


def test_a_crowd_of_clients_is_answered_each_in_order(tmp_path: Path) -> None:
    with serving(tmp_path) as running, ExitStack() as stack:
        clients = [stack.enter_context(running.connect()) for _ in range(50)]
        for turn in range(1, 21):
            for place, client in enumerate(clients):
                client.command(b"INCR", b"%d" % place)
            assert [client.reply() for client in clients] == [turn] * len(clients)


@pytest.mark.skipif(not HAVE_EPOLL, reason="only Linux has io_uring")
def test_with_asyncios_loop_the_server_opens_no_ring(tmp_path: Path) -> None:
    with ServerProcess(tmp_path, "--loop", "asyncio") as server:
        files = [fd.resolve().name for fd in Path(f"/proc/{server.pid}/fd").iterdir()]
        assert "anon_inode:[eventpoll]" in files and "anon_inode:[io_uring]" not in files


@pytest.mark.parametrize("durability", ["sync", "none"])
def test_requests_of_any_size_in_one_turn_are_answered_before_their_connections_close(
    tmp_path: Path, durability: str
) -> None:
    sizes = [0, *range(4090, 4100), 20_000, 40_000]
    with serving(tmp_path, durability=durability) as running, ExitStack() as stack:
        clients = [stack.enter_context(running.connect()) for _ in sizes]
        assert all(client.ask(b"ECHO", b"") == b"" for client in clients)
        values = [bytes([place]) * size for place, size in enumerate(sizes)]
        requests = [
            wire(b"ECHO", b"a")
            + wire(b"SET", b"%d" % len(value), value)
            + wire(b"GET", b"%d" % len(value))
            + wire(b"QUIT")
            for value in values
        ]
        running.in_one_turn(list(zip(clients, requests, strict=True)))
        for client, value in zip(clients, values, strict=True):
            assert client.rest() == b"$1\r\na\r\n+OK\r\n$%d\r\n%b\r\n+OK\r\n" % (len(value), value)


def test_clients_that_read_slowly_in_a_crowd_lose_no_byte(tmp_path: Path) -> None:
    value, turns = bytes(range(250)) * 100, 40

    def shrink_buffers(server: Server) -> None:
        for connection in server.clients.connections:
            sock = connection.transport.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)

    with serving(tmp_path) as running, ExitStack() as stack:
        clients = [stack.enter_context(running.connect()) for _ in range(4)]
        assert all(client.ask(b"SET", b"k", value) == OK for client in clients)
        running.call(shrink_buffers)
        for _ in range(turns):
            running.in_one_turn([(client, wire(b"GET", b"k")) for client in clients])
        assert all(client.replies(turns) == [value] * turns for client in clients)


@pytest.fixture
def writers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[Running, Client, Client]]:
    """A server, and two clients that have been writing at the same time."""
    if not HAVE_EPOLL:
        pytest.skip("there are no turns without epoll")
    monkeypatch.setattr(commit, "SHORT_NS", 10**12)
    with serving(tmp_path) as running, running.connect() as early, running.connect() as late:
        assert early.ask(b"PING") == late.ask(b"PING")
        for _ in range(12):  # from then on the loop syncs by itself
            running.in_one_turn([(client, wire(b"SET", b"k", b"v")) for client in (early, late)])
            assert early.reply() == late.reply() == OK
        running.call(lambda server: server._committer.note_client(None))  # neither is alone
        yield running, early, late


@pytest.mark.parametrize("second", [(b"SET", b"late", b"v"), (b"GET", b"other")])
def test_a_slow_sync_waits_for_the_other_writer_until_that_writes_or_reads(
    writers: tuple[Running, Client, Client], second: tuple[bytes, ...]
) -> None:
    running, early, late = writers
    store = running.server.store
    store.group_commit.figures.recent_sync_ns = 10**11
    groups, last = store.positions.group_count, store.last
    early.command(b"SET", b"early", b"v")
    while store.last == last:
        time.sleep(0.001)
    assert store.positions.durable == last
    assert late.ask(*second) in (OK, None) and early.reply() == OK
    assert store.positions.group_count == groups + 1


def test_a_sync_stops_waiting_for_writers_that_do_not_come(
    writers: tuple[Running, Client, Client],
) -> None:
    running, first, second = writers
    for _ in range(12):  # one program with two connections
        assert first.ask(b"SET", b"k", b"v") == second.ask(b"SET", b"k", b"v") == OK
    running.server.store.group_commit.figures.recent_sync_ns = 10**11
    assert first.ask(b"SET", b"k", b"v") == second.ask(b"SET", b"k", b"v") == OK
