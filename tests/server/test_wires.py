"""The transport of RESP's clients where it does not behave as usual; test_resp.py has the rest."""

from __future__ import annotations

import asyncio
import errno
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from marram.foundation.protocol.resp import RespLimits
from marram.server.app import Server
from marram.server.listeners.resp import HAVE_EPOLL, EpollListener, RespConnection
from tests.e2e.process import Replies, ServerProcess, command
from tests.server.serving import Client, serving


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


def test_a_fault_ends_one_client_alone_and_no_room_for_clients_passes(tmp_path: Path) -> None:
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


def test_a_server_without_epoll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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
