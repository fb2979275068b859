"""Runs one library's use of diskcache in four processes, and checks what each had to compute.

The scripts beside this file each need their library, and diskcache: `python with_dspy.py`. They
use no network, and no real model.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import Any

STAGES = [
    ("marram", "new", True),
    ("marram", "new", False),  # a cache of marram's own
    ("diskcache", "old", True),
    ("marram", "old", False),  # one that diskcache has filled
]


def run(use: Callable[[str], bool], **allowed: Any) -> None:
    """use: takes a directory, and returns whether it missed the cache. allowed: for install()."""
    if len(sys.argv) == 3:
        if sys.argv[1] == "marram":
            import marram.diskcache

            marram.diskcache.install(**allowed)
        print("missed" if use(sys.argv[2]) else "found")
        return
    with tempfile.TemporaryDirectory() as top:
        for library, name, misses in STAGES:
            command = [sys.executable, sys.argv[0], library, f"{top}/{name}"]
            result = subprocess.check_output(command, text=True).split()[-1]
            print(f"{library}, {name} directory: {result}")
            assert result == ("missed" if misses else "found")
