"""An upgrade by a planned switchover from a primary of the last release, and the way back."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import marram
from tests.cli.running import process
from tests.system.e2e.cluster import ask, until
from tests.system.e2e.process import ServerProcess
from tests.system.upgrade.releases import NEW, released

pytestmark = pytest.mark.timeout(900)


def test_a_switchover_between_releases_loses_no_write(tmp_path: Path) -> None:
    stop, acknowledged = threading.Event(), []

    def write(url: str) -> None:
        with marram.connect(url, timeout=60) as db:
            while not stop.wait(0.002):
                db.put(key := b"%d" % len(acknowledged), b"v")
                acknowledged.append(key)

    with (
        ServerProcess(tmp_path / "a", **released().program) as old,
        ServerProcess(
            tmp_path / "b", "--replica-of", f"127.0.0.1:{old.ports['frame']}", **NEW.program
        ) as new,
        ThreadPoolExecutor(1) as pool,
    ):
        at = {server: f"127.0.0.1:{server.ports['resp']}" for server in (old, new)}
        until(lambda: ask(new, b"ROLE")[3] == b"connected", "the replica to follow")
        writing = pool.submit(write, f"marram://{at[old]},{at[new]}")
        try:
            for server in (new, old):
                goal = len(acknowledged) + 20
                until(lambda goal=goal: len(acknowledged) >= goal or writing.done(), "writes")
                done = process("promote", "--connect", at[server])
                assert "after a switchover" in done.text and not done.err, done
        finally:
            stop.set()
        writing.result()
        assert set(ask(old, b"KEYS", b"*")) == set(acknowledged)
        assert list(tmp_path.glob("*/diverged-*")) == []
