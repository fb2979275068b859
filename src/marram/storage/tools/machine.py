"""Facts about a store's environment: memory, disk, file limits, permissions.

Most are read from /proc and /sys. A fact that the system does not provide is left out.

Not here: judging them (cli/doctor.py).
Threading: only reads; any thread.
"""

from __future__ import annotations

import os
import re
import stat
import sys
from contextlib import suppress
from typing import Any, Final

from marram import compiled
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.current import system

_READ_BYTES: Final = 64 * 1024


def memory_bytes() -> int:
    """Return the size of the machine's physical memory; 0 on Windows."""
    if not hasattr(os, "sysconf"):
        return 0
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def figures(env: Env, directory: str) -> dict[str, Any]:
    """Return facts about the machine, this process and `directory`. The keys name their units."""
    found: dict[str, Any] = {"disk_free_bytes": env.free_bytes(directory)}
    # The reserve file counts as free space, because the next checkpoint can use it.
    with suppress(OSError):
        found["disk_free_bytes"] += layout.size_of(env, f"{directory}/{layout.RESERVE}")
    open_files, limit = files(env)
    if limit:
        found |= {"files_open": open_files, "files_limit": limit}
    status = _sizes(_text(env, "/proc/self/status"))
    memory = _sizes(_text(env, "/proc/meminfo"))
    if "VmSwap" in status:
        found["swapped_bytes"] = status["VmSwap"]
    if "MemAvailable" in memory:
        found["memory_free_bytes"] = memory["MemAvailable"]
    if "VmRSS" in status:
        found["resident_bytes"] = status["VmRSS"]
    most = _text(env, "/sys/fs/cgroup/memory.max").strip()
    if most.isdigit():
        found["memory_limit_bytes"] = int(most)
    pages = re.search(r"\[(\w+)\]", _text(env, "/sys/kernel/mm/transparent_hugepage/enabled"))
    if pages is not None:
        found["huge_pages"] = pages[1]
    found["code"] = compiled.state()
    found["outdated_modules"] = len(compiled.outdated())
    names = env.list_dir(directory)
    found["files_set_aside"] = sum(map(layout.is_diverged, names))
    found["exposed_file"] = exposed_file(directory)
    return found


def files(env: Env) -> tuple[int, int]:
    """Return this process's number of open descriptors and its limit; zeros if unknown."""
    if sys.platform == "darwin":
        import resource

        return len(os.listdir("/dev/fd")), resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    limit = re.search(r"^Max open files +(\d+)", _text(env, "/proc/self/limits"), re.MULTILINE)
    return (0, 0) if limit is None else (len(env.list_dir("/proc/self/fd")), int(limit[1]))


def exposed_file(directory: str) -> str:
    """Return the name of a world-readable file of the store, or "" if there is none."""
    if not system.HAS_FILE_MODES:
        return ""
    with suppress(OSError):
        if not os.stat(directory).st_mode & stat.S_IXOTH:
            return ""  # other users cannot enter the directory
        for name in os.listdir(directory):
            mode = os.stat(f"{directory}/{name}").st_mode
            if stat.S_ISREG(mode) and mode & stat.S_IROTH:
                return name
    return ""


def _sizes(text: str) -> dict[str, int]:
    """Parse lines such as "Name:  12 kB" into sizes in bytes."""
    found = re.findall(r"^(\w+):\s+(\d+) kB$", text, re.MULTILINE)
    return {name: int(size) * 1024 for name, size in found}


def _text(env: Env, path: str) -> str:
    try:
        file = env.open(path)
    except OSError:
        return ""
    try:
        return file.read(_READ_BYTES, 0).decode("utf-8", "replace")
    except OSError:
        return ""
    finally:
        file.close()
