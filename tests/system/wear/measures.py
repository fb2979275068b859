"""What the tests of wear share: how long they run, and how they measure a directory.

These tests run steady workloads in fast motion, with small memtables and logs. They assert on
counts and bytes, never on time. `make test-wear` runs them; TEST_DEPTH=0.2 is their short form.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from tests.depth import DEPTH

MB: Final = 1_000_000

on_both_engines: Final = pytest.mark.parametrize("engine", ["memory", "lsm"])


def rounds(short: int) -> int:
    """How often a workload repeats: `short` times in the short form, and more at greater depths."""
    return max(short, round(short * DEPTH / 0.2))


def disk_bytes(directory: Path) -> int:
    """The disk blocks of all files below a directory, in bytes. Files may vanish meanwhile."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += 512 * os.lstat(os.path.join(folder, name)).st_blocks
    return total
