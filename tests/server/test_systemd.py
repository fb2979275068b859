"""Sockets that systemd opened, and what it is told."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import marram
from marram.cli.serve import serve
from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.server.app import Server
from marram.server.systemd import listeners, notify
from tests.ports import free_ports
from tests.server.serving import DEADLINE_S, config_for
from tests.system.e2e.cluster import until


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


def test_a_given_socket_may_be_a_unix_socket(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)  # for a short path

    async def log_in() -> bytes:
        opened = socket.create_server("resp.sock", family=socket.AF_UNIX)
        opened.setblocking(False)
        server = Server(config_for(tmp_path / "data", password="secret"), given={"resp": opened})
        await server.start()
        reader, writer = await asyncio.open_unix_connection("resp.sock")
        writer.write(b"AUTH secret\r\n")
        reply = await reader.readline()
        writer.close()
        await server.stop()
        return reply

    assert asyncio.run(log_in()) == b"+OK\r\n"


def test_a_given_socket_needs_a_password_as_any_other(tmp_path: Path) -> None:
    with socket.create_server(("0.0.0.0", 0)) as opened:
        server = Server(config_for(tmp_path), given={"resp": opened})
        with pytest.raises(InvalidArgument, match=r"refusing to listen on 0\.0\.0\.0"):
            asyncio.run(server.start())


def test_sockets_of_others_are_left_alone_and_unknown_names_refused() -> None:
    with socket.create_server(("127.0.0.1", 0)) as opened:
        environ = handed_over(opened, "resp") | {"LISTEN_PID": "1"}
        assert listeners(posix_env(), environ, opened.fileno()) == {}
        with pytest.raises(InvalidArgument, match="FileDescriptorName= must be one of resp"):
            listeners(posix_env(), handed_over(opened, "marram.socket"), opened.fileno())


def test_systemd_is_notified_of_the_servers_state(tmp_path: Path) -> None:
    path = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as system:
        system.bind(path)
        notify({"NOTIFY_SOCKET": path}, "READY=1")
        assert system.recv(100) == b"READY=1"
    notify({"NOTIFY_SOCKET": path}, "STOPPING=1")  # nobody is there any more
    notify({}, "READY=1")


@pytest.mark.slow
def test_with_several_processes_the_main_one_speaks_for_all(tmp_path: Path) -> None:
    path, port = str(tmp_path / "notify"), free_ports(2, apart=10)[0]
    command = [sys.executable, "-m", "marram", "serve", "--processes", "2", "--dir", str(tmp_path)]
    command += ["--resp-port", str(port), "--http-port", "off", "--grpc-port", "off"]

    def have_logged(event: str) -> bool:
        return all(f'"{event}"' in (tmp_path / f"node{n}.log").read_text() for n in (1, 2))

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as system:
        system.bind(path)
        system.settimeout(4 * DEADLINE_S)
        environ = {**os.environ, "NOTIFY_SOCKET": path}
        with subprocess.Popen(command, env=environ, process_group=0) as main:
            try:
                assert system.recv(100) == b"READY=1"
                main.send_signal(signal.SIGHUP)
                until(lambda: have_logged("SIGHUP"), "both servers to reload")
            finally:
                os.killpg(main.pid, signal.SIGINT)  # as Ctrl-C does
        assert (main.returncode, have_logged("stopped")) == (0, True)
        assert system.recv(100) == b"STOPPING=1"
        system.setblocking(False)
        with pytest.raises(BlockingIOError):
            system.recv(100)


@pytest.mark.slow
def test_several_processes_form_a_cluster_on_an_ipv6_address(tmp_path: Path) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    port = free_ports(2, apart=10)[0]
    command = [sys.executable, "-m", "marram", "serve", "--processes", "2", "--dir", "data"]
    command += [
        "--host",
        "::1",
        "--resp-port",
        str(port),
        "--http-port",
        "off",
        "--grpc-port",
        "off",
    ]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as main:
        try:
            nodes = f"[::1]:{port},[::1]:{port + 10}"
            assert main.stdout is not None and main.stdout.readline().endswith(f"nodes={nodes}\n")
            with marram.connect(f"marram://{nodes}") as db:
                db[b"a"] = db[b"b"] = b"in two shards"
                assert len(db) == 2
        finally:
            main.terminate()


def test_several_processes_refuse_systemds_sockets(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setenv("LISTEN_PID", str(os.getpid()))
    assert serve(["--processes", "2", "--dir", str(tmp_path)]) == 2
    assert "disable the .socket units" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("is_mounted", [True, False])
def test_several_processes_succeed_only_if_their_bucket_has_all_writes(
    tmp_path: Path, is_mounted: bool
) -> None:
    bucket, port = tmp_path / "bucket", free_ports(2, apart=10)[0]
    if is_mounted:
        bucket.mkdir()
    else:
        # No new store would begin without its bucket.
        marram.open(tmp_path / "data/node1").close()
    command = [sys.executable, "-m", "marram", "serve", "--processes", "2", "--dir", "data"]
    command += ["--resp-port", str(port), "--http-port", "off", "--grpc-port", "off"]
    command += ["--backup-to", bucket.as_uri()]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE) as main:
        try:
            assert main.stdout is not None and main.stdout.readline().startswith(b"marram ready")
        finally:
            main.terminate()
    assert (main.returncode, bucket.exists()) == (0 if is_mounted else 1, is_mounted)
    assert len(list(bucket.glob("node*/copies"))) == 2 * is_mounted
