"""Under debugpy, the debugger of VS Code, marram's threads run as they do without it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import _thread, asyncio, subprocess, sys, types
import marram

place = sys.argv[1]
assert type(_thread.start_new_thread) is not types.BuiltinFunctionType, "no debugger"

async def main():
    async with marram.open_async(place) as db:
        await db.put(b"k", b"v")

asyncio.run(main())
with marram.open(place, shared=True, linger=0.1) as db, db.lock("lock"):
    jobs = db.queue("jobs")
    jobs.put("job")
    worker = marram.Worker({jobs: lambda job: (db.increment(b"n"), worker.stop())})
    worker.run()
    # A thread of this process has to hand the store over.
    visit = "import marram, sys; marram.open(sys.argv[1], shared=True).increment(b'n')"
    subprocess.run([sys.executable, "-c", visit, place], check=True)
    assert (db[b"k"], db[b"n"]) == (b"v", b"2")
"""


def test_asyncio_a_worker_and_a_hand_over_run_under_the_debugger(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "debugpy", "--listen", "127.0.0.1:0"]
    command += ["--configure-subProcess", "false", "program.py", "data"]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
