"""Sockets that systemd opened, and what it is told."""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path

import pytest

from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.server.app import Server
from marram.server.systemd import listeners, notify
from tests.server.serving import config_for


def handed_over(sock: socket.socket, name: str) -> dict[str, str]:
    """The environment of a process that got this socket."""
    return {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1", "LISTEN_FDNAMES": name, "HOME": "/"}


def test_a_server_listens_on_the_socket_it_is_given(tmp_path: Path) -> None:
    opened = socket.create_server(("127.0.0.1", 0))
    address = opened.getsockname()
    environ = handed_over(opened, "resp")
    given = listeners(posix_env(), environ, opened.detach())
    assert environ == {"HOME": "/"}, "no child takes them for its own"

    async def ping() -> bytes:
        server = Server(config_for(tmp_path, resp_port=7379), given=given)
        await server.start()
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"PING\r\n")
        reply = await reader.readline()
        writer.close()
        await server.stop()
        return reply

    assert asyncio.run(ping()) == b"+PONG\r\n"


def test_a_given_socket_needs_a_password_as_any_other(tmp_path: Path) -> None:
    with socket.create_server(("0.0.0.0", 0)) as opened:
        server = Server(config_for(tmp_path), given={"resp": opened})
        with pytest.raises(InvalidArgument, match=r"refusing to listen on 0\.0\.0\.0"):
            asyncio.run(server.start())


def test_sockets_of_others_are_left_alone_and_unknown_names_refused() -> None:
    with socket.create_server(("127.0.0.1", 0)) as opened:
        environ = handed_over(opened, "resp") | {"LISTEN_PID": "1"}
        assert listeners(posix_env(), environ, opened.fileno()) == {}
        with pytest.raises(InvalidArgument, match="FileDescriptorName= has to be one of resp"):
            listeners(posix_env(), handed_over(opened, "marram.socket"), opened.fileno())


def test_systemd_is_told_how_the_server_is(tmp_path: Path) -> None:
    path = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as system:
        system.bind(path)
        notify({"NOTIFY_SOCKET": path}, "READY=1")
        assert system.recv(100) == b"READY=1"
    notify({"NOTIFY_SOCKET": path}, "STOPPING=1")  # nobody is there any more
    notify({}, "READY=1")
