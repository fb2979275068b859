"""The command line on a directory that programs share, and `marram serve` there."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.cli import sharing
from marram.errors import Locked
from tests.cli.running import DEADLINE_S, Cli, process

PORTS = ("--resp-port", "0", "--http-port", "off", "--frame-port", "off", "--grpc-port", "off")
Serve = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def program(data: Path) -> Iterator[Any]:
    """A program's handle on the shared directory, which has one key."""
    with marram.open(data, shared=True, linger=0.2, durability="none") as db:
        db[b"a"] = b"1"
        yield db


@pytest.fixture
def serve(data: Path) -> Iterator[Serve]:
    """Starts `marram serve` on the directory, and kills it after the test."""
    with ExitStack() as stack:

        def start(*arguments: str) -> subprocess.Popen[str]:
            command = [sys.executable, "-m", "marram", "serve", "--dir", str(data), *PORTS]
            server = subprocess.Popen(
                [*command, "--log-level", "warning", *arguments],
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(server)
            stack.callback(server.kill)
            return server

        yield start


def ready(server: Any) -> str:
    """Wait for the ready line, and return the RESP address."""
    line = server.stdout.readline()
    assert line.startswith("marram ready"), server.stderr.read()
    return str(line.split("resp=")[1].split()[0])


def stop(server: subprocess.Popen[str], number: int = signal.SIGTERM) -> tuple[int, str]:
    """Return the exit code and the log, without the warning that a busy machine rightly causes."""
    server.send_signal(number)
    lines = server.communicate(timeout=DEADLINE_S)[1].splitlines(keepends=True)
    slow_start = "it is starting a background owner. Still waiting"
    return server.returncode, "".join(line for line in lines if slow_start not in line)


# -- the commands ----------------------------------------------------------------------------------


@pytest.mark.slow
def test_commands_read_and_write_what_the_program_does(cli, data, program):
    at = ("--dir", data)
    assert cli.ok("get", *at, "a") == "1"
    cli.ok("put", *at, "-n", 3, "--engine", "memory", "b", "2")
    assert program.keyspace(3)[b"b"] == b"2"
    assert cli.ok("scan", *at) == "a\t1\n"
    assert "2" in cli.ok("shell", *at, "-n", 3, "-c", "GET b")
    dumped = cli.ok("dump", *at)
    cli.ok("delete", *at, "a")
    assert b"a" not in program
    assert cli.ok("load", *at, stdin=dumped.encode()) == "OK (2 records)\n"
    assert program[b"a"] == b"1"
    assert "not 'lsm'" in cli("put", *at, "--engine", "lsm", "c", "3").error


@pytest.mark.slow
def test_maintenance_commands_work_through_the_owner(cli, data, program):
    at = ("--dir", data, "--json")
    before = json.loads(cli.ok("stats", *at))["generation"]
    assert json.loads(cli.ok("checkpoint", *at))["generation"] > before
    assert json.loads(cli.ok("compact", *at))["ok"]
    assert json.loads(cli.ok("verify", *at))["rows"] == 1
    found = cli("doctor", *at)
    names = {each["name"] for each in json.loads(found.text)}
    assert "durability" in names  # only the owner knows it
    assert "no backup" not in names
    assert not found.err


def test_a_backup_reaches_any_target(cli, data, program, tmp_path):
    target = tmp_path / "far away" / "ü" / "copy"
    cli.ok("backup", "--dir", data, target)
    assert cli.ok("get", "--dir", target, "a") == "1"
    assert "not empty" in cli("backup", "--dir", data, target).error


def test_a_command_that_needs_the_store_says_what_to_do(cli, data, program, tmp_path):
    for arguments in (("convert", "--engine", "lsm", "--to"), ("backup", "--add")):
        done = cli(*arguments, tmp_path / "new", "--dir", data)
        assert done.code == 1
        assert "close them first, or" in done.error


def test_a_directory_that_is_not_in_use_gets_no_owner(cli, data):
    cli.ok("put", "--dir", data, "a", "1")
    cli.ok("scan", "--dir", data)
    assert not list(data.glob("owner.*"))


def test_a_command_goes_on_if_the_last_program_leaves_meanwhile(cli, data):
    def locked_a_moment_ago() -> Any:
        raise Locked("in use", 1, f"resp=unix:{data}/owner.sock")

    cli.ok("put", "--dir", data, "a", "1")
    with sharing.directly_or_shared(str(data), locked_a_moment_ago, sharing.connect_to_owner) as db:
        assert db[b"a"] == b"1"


# -- marram serve ----------------------------------------------------------------------------------


@pytest.mark.slow
def test_no_call_fails_while_a_server_takes_over_and_stops(program, serve):
    done = threading.Event()
    counts: list[int] = []
    failures: list[Exception] = []

    def count() -> None:
        try:
            while not done.is_set():
                program[b"n"] = b"%d" % len(counts)
                counts.append(int(program[b"n"]))
        except Exception as error:
            failures.append(error)

    thread = threading.Thread(target=count)
    thread.start()
    try:
        server = serve()
        with marram.connect(f"marram://{ready(server)}") as client:
            assert program[b"a"] == b"1"
            client[b"a"] = b"2"
            assert program[b"a"] == b"2"
        assert stop(server) == (0, "")
        program[b"a"] = b"3"
    finally:
        done.set()
        thread.join()
    assert not failures
    assert counts == list(range(len(counts)))
    assert int(program[b"n"]) == counts[-1]


@pytest.mark.slow
def test_a_server_that_took_over_is_the_programs_owner(cli, data, program, serve, monkeypatch):
    server = serve("--max-key-bytes", "100")
    address = ready(server)
    options = json.loads((data / "owner.lock").read_text())
    assert (options["durability"], options["max_key_bytes"]) == ("none", 100)
    monkeypatch.setattr("marram.shared.connect.__version__", "999.0")
    with marram.open(data, shared=True, durability="none") as newer:
        assert newer[b"a"] == b"1"
        newer.backup("beside")
    assert cli.ok("get", "--dir", data.parent / "beside", "a") == "1"
    assert f"process_id:{server.pid}" in cli.ok("shell", "--dir", data, "-c", "INFO server")
    for target in ("name", data.parent / "path"):  # only local clients may choose the place
        assert cli("backup", "--connect", address, target).code == 1
    second = process("serve", "--dir", data, *PORTS)
    assert second.code == 1
    assert f"serves it at resp={address}" in second.error
    assert server.poll() is None


@pytest.mark.slow
def test_the_programs_go_on_if_the_server_cannot_start(program, serve):
    server = serve("--engine", "lsm")
    assert server.wait(DEADLINE_S) != 0
    program[b"b"] = b"2"
    assert program[b"a"] == b"1"


@pytest.mark.slow
def test_a_server_that_programs_cannot_find_stops(data, program, serve):
    server = serve()
    ready(server)
    (data / "owner.lock").unlink()
    assert server.wait(DEADLINE_S) == 1
    assert program[b"a"] == b"1"


@pytest.mark.slow
def test_a_server_with_a_password_waits_for_the_programs(data, program, serve):
    servers: list[Any] = [serve("--password", "secret") for _ in range(3)]
    for server in servers:
        assert "requires a login" in server.stderr.readline()
    assert stop(servers[0]) == (0, "")
    assert stop(servers[1], signal.SIGINT) == (130, "")
    program[b"a"] = b"2"
    program.close()
    with marram.connect(f"marram://:secret@{ready(servers[2])}") as client:
        assert client[b"a"] == b"2"
    with pytest.raises(Locked, match="serves it"):
        marram.open(data, shared=True)
    assert stop(servers[2]) == (0, "")


@pytest.mark.slow
def test_a_server_that_came_first_lets_programs_in(cli, data, serve):
    server = serve("--durability", "interval")
    with marram.connect(f"marram://{ready(server)}") as client:
        client[b"a"] = b"1"
        assert not (
            data / "owner.touches"
        ).exists()  # writes pay for it only from the first program
        with pytest.raises(Locked, match=r"serves it at resp=.*connect\(\).*shared=True"):
            marram.open(data)
        with pytest.raises(marram.InvalidArgument, match="'interval' now"):
            marram.open(data, shared=True, durability="sync")
        with marram.open(data, shared=True, linger=0.2) as db:
            assert db[b"a"] == db[b"a"] == db.cached(b"a") == b"1"
            client[b"a"] = b"2"
            assert db[b"a"] == b"2"
            assert cli.ok("get", "--dir", data, "a") == "2"
            assert stop(server) == (0, "")
            assert (db[b"a"], db.stats()["durability"]) == (b"2", "interval")


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [("--password", "secret"), ("--min-acks", "1")])
def test_a_server_that_cannot_serve_programs_keeps_them_out(data, serve, arguments):
    ready(serve(*arguments))
    assert not (data / "owner.sock").exists()
    with pytest.raises(Locked, match="serves it"):
        marram.open(data, shared=True)


@pytest.mark.slow
def test_an_operators_durability_is_logged_and_ends_with_the_server(data, serve, caplog):
    with marram.open(data, shared=True, linger=0.2, durability="sync") as db:
        server = serve("--durability", "none")
        ready(server)
        assert db.stats()["durability"] == "none"
        assert "durability='none' instead of 'sync'" in caplog.text
        assert stop(server) == (0, "")
        with marram.open(data, shared=True) as newcomer:
            assert newcomer.stats()["durability"] == db.stats()["durability"] == "sync"
