"""Where marram does not run yet: it can be imported, and says which systems it needs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

# What these systems lack, of all that marram uses first.
WINDOWS = "import sys; sys.modules |= {'fcntl': None, 'resource': None}"
MACOS = "import os; del os.fdatasync, os.posix_fallocate, os.O_PATH"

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


@pytest.mark.parametrize("lacking", [WINDOWS, MACOS])
def test_every_way_in_names_the_systems(lacking: str, tmp_path: Path) -> None:
    path = tmp_path / "store"
    command = [sys.executable, "-c", f"{lacking}\n{WAYS_IN}", str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    lines = done.stderr.splitlines()
    assert len(lines) == WAYS_IN.count("lambda:"), done.stderr
    assert all("marram needs Linux; on Windows use WSL 2" in line for line in lines)
    assert not path.exists()


def test_a_server_is_reached_from_where_no_store_opens() -> None:
    connect = "import marram\ntry: marram.connect('marram://127.0.0.1:1')\n"
    refused = "except marram.ConnectionLost: print('refused')"
    command = [sys.executable, "-c", f"{MACOS}\n{connect}{refused}"]
    assert subprocess.check_output(command) == b"refused\n"
