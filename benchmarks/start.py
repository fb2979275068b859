"""How long a short program takes: the first put() beside diskcache's first set(), and `marram get`.

    python -m benchmarks.start [--runs 15] [--against OTHER/src]

The programs take turns, each time with a new directory. Shown are medians, less those of an empty
program. Python runs with -S, because the .pth files of an environment import what is measured.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import marram

PUT = "import marram; db = marram.open('new'); db.put(b'k', b'v'); db.close()"
SET = "import diskcache; cache = diskcache.Cache('new'); cache.set('k', 'v'); cache.close()"
GET = "import sys; sys.argv[1:] = 'get --dir ../old k'.split(); import marram.__main__"


def timed(program: str, source: str, folder: str) -> tuple[float, float]:
    """Run a program; return its wall time and its processor time, in ms."""
    paths = os.pathsep.join([source, *(path for path in sys.path if "site-packages" in path)])
    variables = {"PYTHONPATH": paths, "PYTHONPYCACHEPREFIX": f"{folder}/bytecode"}
    with tempfile.TemporaryDirectory(dir=folder) as here:
        began = time.perf_counter()
        command = [sys.executable, "-S", "-c", f"import os; {program}"]
        child = subprocess.Popen(command, cwd=here, env=variables, stdout=subprocess.DEVNULL)
        _, status, used = os.wait4(child.pid, 0)
        child.returncode = status
        assert status == 0, program
        return 1000 * (time.perf_counter() - began), 1000 * (used.ru_utime + used.ru_stime)


def main() -> None:
    """Print a line for each program."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--against", metavar="SRC", help="the src folder of another checkout")
    given = parser.parse_args()
    own = str(Path(marram.__file__).parents[1])
    programs = {"empty": ("pass", own), "diskcache": (SET, own), "put": (PUT, own)}
    programs["marram get"] = GET, own
    if given.against:
        programs |= {"put, other": (PUT, given.against), "get, other": (GET, given.against)}
    with tempfile.TemporaryDirectory() as folder:
        with marram.open(f"{folder}/old") as db:
            db.put(b"k", b"v")
        runs = [[timed(*it, folder) for it in programs.values()] for _ in range(1 + given.runs)]
    # The first run has only written the bytecode.
    empty, *others = ([median(column) for column in zip(*times, strict=True)]
                      for times in zip(*runs[1:], strict=True))  # fmt: skip
    for name, (wall_ms, processor_ms) in zip(list(programs)[1:], others, strict=True):
        print(
            f"{name:12} {wall_ms - empty[0]:6.1f} ms, processor {processor_ms - empty[1]:6.1f} ms"
        )


if __name__ == "__main__":
    main()
