"""The background owner as a process: what it starts with, when it exits, and what it logs."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

import marram
from marram.foundation.env.children import isolated_variables
from marram.foundation.env.processes import start_detached
from marram.shared import connect
from marram.shared.owner import _extended
from tests.api.client.faces import wait_ended
from tests.shared import slow_owner
from tests.shared.crowd import owners
from tests.shared.test_processes import PATIENCE_S, kill, until

OLD_RELEASE = """
import sys
sys.path[:] = [*sys.argv[3:], *sys.path]
import marram
marram.open(sys.argv[1], engine=sys.argv[2]).close()
client = marram.redis(sys.argv[1])
print(client.ping(), flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_an_owner_outlives_the_files_of_its_release(tmp_path, engine):
    data, source, packages = tmp_path / "data", tmp_path / "source", tmp_path / "packages"
    source.symlink_to(Path(marram.__file__).parents[1])
    packages.symlink_to(sysconfig.get_path("platlib"))
    command = [sys.executable, "-S", "-c", OLD_RELEASE, data, engine, source, packages]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as old:
        assert old.stdout.readline() == b"True\n"
        (owner,) = owners(str(data))
        source.unlink()
        packages.unlink()
        try:
            with marram.redis(data) as new, marram.open(data, shared=True) as db:
                assert new.eval("return cjson.encode({1})", 0) == b"[1]"
                assert new.incrbyfloat("number", 0.1) == 0.1
                assert new.info("everything")["process_id"] == owner
                for _ in range(2):
                    db.put(b"k", b"v")
                    db.checkpoint()
                db.compact()
                db.verify()
                db.backup(tmp_path / "backup")
            assert owners(str(data)) == [owner]
        finally:
            old.communicate(timeout=PATIENCE_S)
            kill(owner)


@pytest.mark.slow
def test_a_short_linger_ends_an_owner_soon_however_long_it_took_to_open(tmp_path, monkeypatch):
    def start_slow_owner(_, *arguments):
        start_detached(slow_owner.__name__, *arguments)

    monkeypatch.setattr(connect, "start_detached", start_slow_owner)
    with marram.redis(tmp_path, store={"linger": 0.1}) as client:
        assert client.ping()
        assert (tmp_path / "owner.sock").exists()
    wait_ended(tmp_path)


@pytest.mark.parametrize(
    ("linger_s", "least_s", "expected_s"),
    [(0.2, 0.1, 0.2), (0.2, 3, 3), (0.2, 200, 5), (5, 3, 5), (5, 200, 200), (60, 200, 200)],
)
def test_only_a_short_linger_is_extended_with_a_limit(linger_s, least_s, expected_s):
    assert _extended(linger_s, least_s) == expected_s


def test_an_unexpected_exception_is_in_the_owners_log(tmp_path):
    log = tmp_path / "owner.log"
    start_detached("marram.shared.owner", "{}", [], str(log))
    until(lambda: "TypeError" in log.read_text())
    assert "Traceback" in log.read_text()


def test_a_child_keeps_the_gil_that_its_parent_asked_for(monkeypatch):
    monkeypatch.setenv("PYTHON_GIL", "1")
    assert isolated_variables()["PYTHON_GIL"] == "1"
    monkeypatch.delenv("PYTHON_GIL")
    assert "PYTHON_GIL" not in isolated_variables()
    monkeypatch.setattr(sys, "_xoptions", {"gil": "1"})
    assert isolated_variables()["PYTHON_GIL"] == "1"
