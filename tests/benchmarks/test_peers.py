"""Redis and its kin are started on marram's terms, and stopped."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from marram.errors import Error, InvalidArgument
from marram.lab.bench.comparisons.compare_servers import WORK, chosen_work, peers_or_raise
from marram.lab.bench.comparisons.peers import Redis, peers, redis_benchmark
from marram.lab.bench.comparisons.resources import on_disk
from tests.lab.bench.test_programs import alive

FAKE_SERVER = """#!{python}
import socket, sys, pathlib
if "--version" in sys.argv:
    print("Fake server v=9.8.7 sha=0")
    raise SystemExit
directory = sys.argv[sys.argv.index("--dir") + 1]
pathlib.Path(directory, "arguments").write_text(" ".join(sys.argv[1:]))
if "{ends}":
    raise SystemExit("{ends}")
with socket.create_server(("127.0.0.1", int(sys.argv[sys.argv.index("--port") + 1]))) as server:
    while True:
        server.accept()[0].close()
"""


def fake_server(directory: Path, ends: str = "") -> str:
    path = directory / "fake-server"
    path.write_text(FAKE_SERVER.format(python=sys.executable, ends=ends))
    path.chmod(path.stat().st_mode | stat.S_IXUSR)
    return str(path)


def test_a_server_that_does_not_start_is_reported_with_its_output(tmp_path):
    program = Redis("redis-server", fake_server(tmp_path, ends="no such thing"))
    starting = program.running(str(tmp_path), "sync")
    with pytest.raises(Error, match="redis-server did not start: no such thing"):
        starting.__enter__()


@pytest.mark.parametrize(
    ("durability", "fsync"), [("sync", "always"), ("interval", "everysec"), ("none", "no")]
)
def test_redis_keeps_its_log_as_marram_does(tmp_path, durability, fsync):
    program = Redis("redis-server", fake_server(tmp_path))
    with program.running(str(tmp_path), durability) as running:
        socket.create_connection(("127.0.0.1", running.port)).close()
        assert alive(running.pid)
    said = (tmp_path / "arguments").read_text()
    assert f"--appendonly yes --appendfsync {fsync}" in said
    assert "--bind 127.0.0.1" in said
    assert not alive(running.pid)
    assert program.version() == "9.8.7"


def test_what_is_not_installed_is_left_out_with_a_note(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    assert peers() == (
        [],
        [
            "redis-server is left out: it is not installed (Debian's redis-server)",
            "valkey-server is left out: it is not installed (make peers)",
            "kvrocks is left out: it is not installed (make peers)",
        ],
    )
    with pytest.raises(Error, match="no server to compare with"):
        peers_or_raise([], [])
    with pytest.raises(InvalidArgument, match="not installed: redis-server"):
        peers_or_raise([], ["redis-server"])


def test_valkey_is_found_beside_the_interpreter_and_runs_with_more_threads_too(
    monkeypatch, tmp_path
):
    monkeypatch.setenv("PATH", "")
    Path(fake_server(tmp_path)).rename(tmp_path / "valkey-server")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    plain, threaded = peers()[0]
    assert plain.name == "valkey-server"
    for program, has_more in ((plain, False), (threaded, True)):
        with program.running(str(tmp_path), "sync"):
            said = (tmp_path / "arguments").read_text()
        assert said.endswith("--io-threads 2") == has_more


def test_kvrocks_syncs_its_writes_only_where_marram_does(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", "")
    Path(fake_server(tmp_path)).rename(tmp_path / "kvrocks")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    (kvrocks,) = peers()[0]
    for durability, syncs in (("sync", "yes"), ("interval", "no")):
        with kvrocks.running(str(tmp_path), durability):
            said = (tmp_path / "arguments").read_text()
        assert said.endswith(f"--rocksdb.write_options.sync {syncs}")
        assert "--bind 127.0.0.1" in said and "--appendonly" not in said


def test_redis_benchmarks_figures_are_read_from_its_last_line(monkeypatch):
    reported = '"test","rps","avg"\n"SET","1234.50","0.5","0.1","0.4","0.6","0.75","2.0"\n'
    monkeypatch.setattr(
        subprocess,
        "run",
        lambda command, **_: subprocess.CompletedProcess(command, 0, reported, ""),
    )
    assert redis_benchmark(1, "set", 10, 1, 1, 10, 100) == (1234.5, 0.75)
    reported = ""
    monkeypatch.setattr(
        subprocess,
        "run",
        lambda command, **_: subprocess.CompletedProcess(command, 1, "", "Could not connect"),
    )
    with pytest.raises(Error, match="redis-benchmark failed: Could not connect"):
        redis_benchmark(1, "set", 10, 1, 1, 10, 100)


def test_rows_are_chosen_by_pattern():
    assert [work.name for work in chosen_work(["get-*", "memory"])] == [
        "get-50",
        "get-50-p16",
        "memory",
    ]
    assert chosen_work([]) == WORK
    with pytest.raises(InvalidArgument, match="there is no row 'put'"):
        chosen_work(["put"])


def test_a_disk_in_memory_is_known(monkeypatch):
    table = "/dev/sda / ext4 rw 0 0\ntmpfs /fast tmpfs rw 0 0\n"
    monkeypatch.setattr(Path, "read_text", lambda self, **_: table)
    monkeypatch.setattr(os.path, "realpath", lambda path: path)
    assert not on_disk("/fast/x")
    assert on_disk("/faster")
