"""No file or socket gets the number of a closed standard stream, even for an instant."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import marram, os, sys, threading

def look(frame, event, called):
    # This runs after each call of a C function, as another thread's print() could.
    if event == "c_return":
        try:
            os.write(1, b"")
        except OSError:
            return
        os._exit(1)

def close_stdout():
    os.closerange(1, 2)

close_stdout()
sys.setprofile(look), threading.setprofile(look)
with marram.open(sys.argv[1], shared=True, durability="none", linger=0.1) as db:
    close_stdout()
    db[b"k"] = bytes(5 << 20)  # the log is mapped again
    close_stdout()
    db.checkpoint()
    close_stdout()
    db._sharing.call_owner()
    close_stdout()
    assert len(db) == 1
"""


@pytest.mark.slow
def test_a_write_to_a_closed_stream_fails_at_every_instant(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", PROGRAM, tmp_path / "data"], check=True, timeout=60)
