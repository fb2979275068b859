"""The generated modules are up to date with their sources (tools/generate.py)."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

GENERATOR = Path(__file__).parents[2] / "tools" / "generate.py"


@pytest.mark.slow
def test_generated_modules_are_up_to_date() -> None:
    done = subprocess.run(
        [sys.executable, str(GENERATOR), "--check"], text=True, check=False, capture_output=True
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_code_hosts_are_told_which_modules_are_generated() -> None:
    root = GENERATOR.parents[1]
    marked = [line.split()[0] for line in (root / ".gitattributes").read_text().splitlines()]
    generated = [
        path.relative_to(root).as_posix()
        for path in (root / "src").rglob("*.py")
        if path.read_text().startswith("# Generated from ")
    ]

    assert sorted(generated) == [name for name in marked if name[-3:] == ".py" and "*" not in name]
