"""The command line on Windows, `marram serve`, and what is left out there."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

import marram
from marram.cli.main import main
from marram.errors import UnsupportedSystem
from tests.shared.test_processes import PATIENCE_S, owner_of

PORTS = ["--resp-port=0", "--http-port=off", "--frame-port=off", "--grpc-port=off"]

# Wine has no console here that could send Ctrl-C.
SERVES = """
import os, signal, sys, threading, time
from marram.cli.main import main
def interrupt():
    while not os.path.exists(sys.argv[3] + ".stop"):
        time.sleep(0.05)
    signal.raise_signal(signal.SIGINT)
threading.Thread(target=interrupt, daemon=True).start()
main()
"""


@pytest.fixture
def run(monkeypatch, capsys):
    def run(*arguments, code=0):
        monkeypatch.setattr(sys, "argv", ["marram", *map(str, arguments)])
        with pytest.raises(SystemExit) as end:
            main()
        output = "".join(capsys.readouterr())
        assert end.value.code == code, output
        return output

    return run


def test_data_goes_through_a_dump_a_backup_and_a_restore(data, run):
    dump, loaded, backup, restored = map(data.with_name, ("dump", "loaded", "backup", "restored"))
    run("put", "--dir", data, "k", "a\nb")
    dump.with_name("dump.part").write_text("left by a crash")
    run("dump", "--dir", data, dump)
    run("load", "--dir", loaded, dump)
    run("compact", "--dir", loaded)
    run("backup", "--dir", loaded, backup)
    run("restore", backup, "--dir", restored)
    run("verify", "--dir", restored)
    assert "chmod" not in run("doctor", "--dir", restored)
    assert run("get", "--dir", restored, "k") == "a\nb"


def test_a_server_takes_a_shared_directory_over_and_no_close_ends_it(data, run):
    command = [sys.executable, "-c", SERVES, "serve", "--dir", data, *PORTS]
    with (
        marram.open(data, shared=True) as db,
        subprocess.Popen(command, stdout=subprocess.PIPE) as server,
    ):
        try:
            address = re.search(rb"resp=(\S+)", server.stdout.readline())[1].decode()
            db[b"k"] = b"v"
            assert run("get", "--dir", data, "k") == "v"
            db.close()
            assert owner_of(data) == server.pid
            with marram.connect(f"marram://{address}") as remote:
                assert remote[b"k"] == b"v"
                with pytest.raises(marram.Error, match="replica is not available on Windows"):
                    remote.follow("127.0.0.1", int(address.partition(":")[2]))
            data.with_suffix(".stop").touch()
            assert server.wait(PATIENCE_S) == 0
        finally:
            server.kill()


def test_what_is_left_out_says_so_and_creates_nothing(data, run):
    for arguments in (
        ["serve", "--dir", data, *PORTS, "--frame-port=0", "--cluster", "new"],
        ["serve", "--dir", data, *PORTS, "--replica-of", data.with_name("bucket").as_uri()],
        ["serve", "--dir", data, "--processes", 2],
        ["run", data, "--", "python"],
        ["queue", "work", "app:worker"],
        ["cluster"],
        ["bench"],
        ["prove"],
    ):
        assert "is not available on Windows: " in run(*arguments, code=1)
    with pytest.raises(UnsupportedSystem, match=r"use marram\.redis"):
        marram.redis_url(data)
    assert not data.exists()
