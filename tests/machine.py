"""What tests ask about processes and descriptors, on each system."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from marram.foundation.env.current import system

IS_LINUX = sys.platform == "linux"
IS_WINDOWS = sys.platform == "win32"
SIGKILL = 9  # on Windows, os.kill() calls TerminateProcess() with this as the exit code


def linux_only(why: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not IS_LINUX, reason=f"Linux only: {why}")


def not_on_windows(why: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(IS_WINDOWS, reason=f"not on Windows: {why}")


needs_lua = pytest.mark.skipif(not find_spec("lupa"), reason="lupa is not installed: no scripts")

counts_imports = pytest.mark.skipif(
    "marram._measured" in sys.modules, reason="under `make coverage`, coverage.py imports these"
)


def state_of(pid: int) -> str:
    """The letter that ps shows, such as T for stopped and Z for a zombie; "" if it is gone."""
    if not IS_LINUX:
        command = ["ps", "-o", "stat=", "-p", str(pid)]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout[:1]
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except (FileNotFoundError, ProcessLookupError):
        return ""


def is_alive(pid: int) -> bool:
    """Whether a process runs; a zombie does not."""
    if not IS_WINDOWS:
        return state_of(pid) not in ("", "Z", "X")
    import _winapi

    try:
        handle = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)
    except OSError:
        return False
    try:
        return _winapi.WaitForSingleObject(handle, 0) == _winapi.WAIT_TIMEOUT
    finally:
        _winapi.CloseHandle(handle)


def open_files() -> dict[int, str]:
    """This process's descriptors, with their paths."""
    found = {}
    for fd in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # the one that listed them is closed by now
            os.fstat(fd)
            found[fd] = system.place_of(fd)
    return found
