"""Processes of the two releases take turns with one log, and each is killed."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.system.upgrade.releases import NEW, Release, released

_WRITE = """
import os, sys, marram
from marram.storage.store.replica.rollback import truncate
db = marram.open(sys.argv[1])
print(len(db), flush=True)
for number in range(int(sys.argv[2])):
    db.put(os.urandom(8), b"value")
truncate(db.store, db.store.last - int(sys.argv[3]))
os._exit(0)
"""


def write(release: Release, directory: Path, count: int, rolled_back: int = 0) -> str:
    """Return how many keys the process has found, or its error."""
    command = [release.python, "-c", _WRITE, str(directory), str(count), str(rolled_back)]
    done = subprocess.run(
        command, env=release.environment(), capture_output=True, text=True, check=False, timeout=60
    )
    return done.stderr if done.returncode else done.stdout.strip()


def test_neither_release_is_refused_the_log_that_the_other_has_left(tmp_path: Path) -> None:
    old, directory = released(), tmp_path

    assert write(NEW, directory, 10) == "0"
    assert write(old, directory, 0, rolled_back=5) == "10"
    assert write(NEW, directory, 10) == "5"
    assert write(old, directory, 10) == "15"
    assert write(NEW, directory, 0) == "25"

    log = directory / "logfile.1"
    log.write_bytes(log.read_bytes()[:-1])
    assert "the log is damaged or cut short" in write(NEW, directory, 0)
