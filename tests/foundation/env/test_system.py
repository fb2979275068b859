"""On an unknown system marram can be imported, and says which systems it needs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.machine import linux_only

# What it lacks, of all that marram uses first.
UNKNOWN = "import sys; sys.modules |= {'fcntl': None, 'resource': None}"

WAYS_IN = """
import asyncio, sys
import marram
from marram.cli.main import main

path = sys.argv[1]

async def open_async():
    await marram.open_async(path)

def command(*arguments):
    sys.argv[1:] = arguments
    main()

ways = [
    lambda: marram.open(path),
    lambda: marram.open(path, shared=True),
    lambda: asyncio.run(open_async()),
    lambda: command("serve", "--dir", path),
    lambda: command("put", "--dir", path, "k", "v"),
    lambda: command("dump", "--dir", path),
]
for way in ways:
    try:
        way()
    except marram.Unsupported as error:
        print(error, file=sys.stderr)
    except SystemExit as end:
        assert end.code == 1
"""


@linux_only("the simulation of macOS would undo this one")
def test_every_way_in_names_the_systems(tmp_path: Path) -> None:
    path = tmp_path / "store"
    command = [sys.executable, "-c", f"{UNKNOWN}\n{WAYS_IN}", str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    lines = done.stderr.splitlines()
    assert len(lines) == WAYS_IN.count("lambda:"), done.stderr
    assert all("marram needs Linux, macOS or Windows" in line for line in lines)
    assert not path.exists()
