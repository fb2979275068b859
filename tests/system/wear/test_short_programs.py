"""A store that only short programs use gets its checkpoints and compactions, and stays small."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import marram
from marram.cli.doctor import doctor
from marram.diskcache import Cache
from tests.simulated.disk import MemoryEnv
from tests.system.wear.measures import MB, disk_bytes, on_both_engines, rounds

VALUE = bytes(range(250)) * 40
SMALL = {"memory": {"checkpoint_log_bytes": MB // 2}, "lsm": {"memtable_bytes": MB // 4}}

# Each run is a forked child, because an interpreter takes too long to start.
PROGRAMS = """
import json, os, sys
import marram, marram.shared.opening, marram.storage.engines.lsm.engine

path, ending, runs, options = sys.argv[1], sys.argv[2], int(sys.argv[3]), json.loads(sys.argv[4])
for run in range(runs):
    if os.fork() == 0:
        db = marram.open(path, **options)
        db.put_many({b"%d" % ((30 * run + n) % 100): bytes(10_000) for n in range(30)})
        if ending == "close":
            db.close()
        os._exit(0)
    assert os.wait()[1] == 0
"""


@on_both_engines
@pytest.mark.parametrize("ending, shared", [("close", False), ("exit", False), ("exit", True)])
def test_short_programs_leave_a_bounded_directory(
    tmp_path: Path, engine: str, ending: str, shared: bool
) -> None:
    path, runs = tmp_path / "db", rounds(30)  # 9 MB are written, and 1 MB is live
    options = json.dumps({"engine": engine, "shared": shared, **SMALL[engine]})

    subprocess.run([sys.executable, "-c", PROGRAMS, path, ending, str(runs), options], check=True)

    assert disk_bytes(path) < 4 * MB
    assert len(list(path.glob("logfile.*"))) <= 2
    with marram.open(path, read_only=True) as db:
        assert len(db) == 100
        assert sum(level["tables"] for level in db.stats().get("lsm", {}).get("levels", ())) <= 6


def test_a_cache_that_is_opened_for_a_few_writes_stays_near_its_limit(tmp_path: Path) -> None:
    for run in range(rounds(40)):  # 80 MB
        with Cache(tmp_path, size_limit=20 * MB) as cache, cache.transact():
            for number in range(100):
                cache.set((run, number), 2 * VALUE)
        assert disk_bytes(tmp_path) <= 60 * MB


def with_backlog(path: Path | str, engine: str, **options: Any) -> marram.Position:
    """Leave a store whose checkpoint is due by SMALL; return its position."""
    with marram.open(path, engine=engine, **options) as db:
        db.put(b"expires", b"", ttl=60)
        for _ in range(100):
            db.put(b"key", VALUE)
        return db.position


@on_both_engines
def test_a_reader_shortens_the_log_unless_it_opens_read_only(tmp_path: Path, engine: str) -> None:
    with_backlog(tmp_path / "db", engine, durability="none")

    for read_only in (True, False):
        with marram.open(tmp_path / "db", read_only=read_only, **SMALL[engine]) as db:
            assert (db.stats()["log"]["bytes"] > MB) == read_only
            assert db.get(b"key") == VALUE


@on_both_engines
def test_a_watch_goes_on_after_the_checkpoint_of_an_opening(engine: str) -> None:
    env = MemoryEnv()
    position = with_backlog("/data/db", engine, env=env)
    env.advance(120_000)

    with marram.open("/data/db", env=env, **SMALL[engine]) as db:
        assert db.stats()["checkpoint"]["count"] == 1
        assert db.store.history.oldest <= position.sequence < db.position.sequence


@on_both_engines
def test_an_opening_keeps_the_log_that_a_bucket_lacks(tmp_path: Path, engine: str) -> None:
    path, url = tmp_path / "db", f"file://{tmp_path}/bucket"
    (tmp_path / "bucket").mkdir()
    with marram.open(path, engine=engine, backup_to=url) as db:
        db.put(b"first", b"")
    copies = sorted(tmp_path.glob("bucket/**/copies/*"))
    with_backlog(path, engine, durability="none")

    with marram.open(path, backup_to=url, **SMALL[engine]) as db:
        assert db.stats()["checkpoint"]["count"] == 1

    assert sorted(tmp_path.glob("bucket/**/copies/*")) == copies != []
    with marram.open(tmp_path / "restored", restore_from=url) as db:
        assert db.get(b"key") == VALUE


def test_doctor_reports_checkpoints_that_were_never_finished(tmp_path: Path) -> None:
    def findings() -> list[str]:
        result = CliRunner().invoke(doctor, ["--dir", str(tmp_path / "db"), "--json"])
        return [each["name"] for each in json.loads(result.stdout)]

    with marram.open(tmp_path / "db") as db:
        for _ in range(4):
            db.put(b"key", VALUE)
            db.store.logs.switch(db.store.store_id, None)  # what a checkpoint begins with
    assert "backlog" in findings()

    with marram.open(tmp_path / "db") as db:
        db.checkpoint()
    assert "backlog" not in findings()
