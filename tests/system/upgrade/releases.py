"""Releases of marram to run side by side: the one that an upgrade begins with, and this checkout.

UPGRADE_FROM=COMMIT   taken out of git's history, and run interpreted by this environment
UPGRADE_FROM=PATH     a checkout; with its own .venv if it has one
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from marram.compiled import state

LAST: Final = "1cd071d0"
"""The newest release."""
TOO_OLD: Final = "f2c8df8e"
"""The release before that one, whose servers and owners are refused."""

_ROOT: Final = Path(__file__).parents[3]


class Release(NamedTuple):
    """How to run one. variables: of the environment, beside the others."""

    name: str
    python: str
    variables: dict[str, str]

    @property
    def program(self) -> dict[str, Any]:
        """For ServerProcess."""
        return {"program": (self.python,), "variables": self.variables}

    def listening(self, sock: socket.socket) -> dict[str, Any]:
        """Likewise, of a server that gets its listener as from systemd: clients wait for it."""
        number = sock.fileno()
        script = f'LISTEN_PID=$$ exec "$0" "$@" 3<&{number}'  # dash takes only one digit
        about = {"LISTEN_FDS": "1", "LISTEN_FDNAMES": "resp"}
        return {
            "program": ("bash", "-c", script, self.python),
            "variables": self.variables | about,
            "pass_fds": (number,),
        }

    def environment(self) -> dict[str, str]:
        """Without the variables that steer the tests: to a server they would be options."""
        kept = {name: text for name, text in os.environ.items() if "MARRAM_" not in name}
        return kept | self.variables


NEW: Final = Release(
    "this one", sys.executable, {"MARRAM_PURE": "1"} if state() == "interpreted" else {}
)


def released(what: str = os.environ.get("UPGRADE_FROM", LAST)) -> Release:
    """A release by its commit, or by the path of a checkout. Skips the test where git lacks it."""
    checkout = Path(what).absolute()
    if checkout.is_dir():
        python = checkout / ".venv/bin/python"
        if python.exists():
            return Release(what, str(python), {})
    else:
        checkout = _ROOT / "build/releases" / what
        if not checkout.exists():
            _extract(what, checkout)
    variables = {
        "PYTHONPATH": f"{checkout}/src",
        "MARRAM_PURE": "1",
        "MARRAM_REQUIRE_COMPILED": "0",
    }
    return Release(what, sys.executable, variables)


def _extract(commit: str, checkout: Path) -> None:
    archive = subprocess.run(
        ["git", "-C", str(_ROOT), "archive", commit, "src"], capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"git has no {commit}: {archive.stderr.decode()}; set UPGRADE_FROM to a path")
    partial = checkout.with_name(f"{checkout.name}.{os.getpid()}")
    partial.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", str(partial)], input=archive.stdout, check=True)
    try:
        partial.rename(checkout)
    except OSError:  # another test has extracted it meanwhile
        shutil.rmtree(partial)
