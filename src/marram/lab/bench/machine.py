"""Describes the hardware and software that a benchmark ran on.

Without /proc, as on macOS, the processor's model and the file system are unknown.

Threading: functions without state.
"""

from __future__ import annotations

import os
import platform
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import marram
from marram.compiled import state
from marram.storage.tools.machine import memory_bytes


def hardware(directory: str, command: str = "") -> dict[str, Any]:
    """The machine, its software, and the file system that `directory` is on.

    command: the command line to record; by default this process's.
    """
    info = _lines("/proc/cpuinfo")
    models = [line.partition(":")[2].strip() for line in info if line.startswith("model name")]
    return {
        "cpu": models[0] if models else platform.machine(),
        "cpus": len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count(),
        "memory_bytes": memory_bytes(),
        # This is read before the run, so it shows how busy other programs keep the machine.
        "load_average": round(os.getloadavg()[0], 2),
        "file_system": file_system(directory),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "marram": marram_version(),
        "commit": commit(),
        "command": command or " ".join([Path(sys.executable).name, *sys.argv]),
        "started": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }


def marram_version() -> str:
    """The marram that this process runs, and whether its hot modules run compiled."""
    return f"{marram.__version__} ({state()})"


def file_system(directory: str) -> str:
    """Type and device of the mount that holds `directory`, as in "ext4 on /dev/sda1"."""
    path, found = os.path.realpath(directory), ("", "", "")
    for line in _lines("/proc/mounts"):
        device, mount, kind = line.split()[:3]
        inside = path == mount or path.startswith(mount.rstrip("/") + "/")
        if inside and len(mount) >= len(found[0]):
            found = (mount, kind, device)
    return f"{found[1]} on {found[2]}" if found[0] else "an unknown file system"


def _lines(path: str) -> list[str]:
    return Path(path).read_text().splitlines() if os.path.exists(path) else []


def commit() -> str:
    """Return marram's git commit, plus "+" if it has uncommitted changes; "" if it is unknown."""
    there = Path(marram.__file__).parent
    asked = ("rev-parse --short HEAD", "--no-optional-locks status --porcelain .")
    try:
        name, changed = (
            subprocess.run(
                ["git", *words.split()], cwd=there, capture_output=True, text=True, check=True
            ).stdout
            for words in asked
        )
    except (OSError, subprocess.CalledProcessError):
        return ""
    return name.strip() + ("+" if changed else "")
