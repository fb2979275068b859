"""The memory and CPU usage of this process.

Nothing is cached. On Linux without /proc, all values of usage() are zero.

Threading: any thread.
"""

from __future__ import annotations

import mmap
import os
import sys
from typing import Final, NamedTuple

from marram.foundation.env.api import Env

# A page has 16 or 64 KiB on some ARM machines.
_PAGE_BYTES: Final = mmap.PAGESIZE


class Usage(NamedTuple):
    """Resident and virtual memory, and the user and system CPU time since the process started."""

    resident_bytes: int = 0
    user_s: float = 0.0
    system_s: float = 0.0
    virtual_bytes: int = 0


def usage(env: Env) -> Usage:
    """Return this process's current memory use and total CPU time."""
    if sys.platform == "darwin":
        from marram.foundation.env.macos import memory_usage

        virtual_bytes, resident_bytes = memory_usage()
        return Usage(resident_bytes, *cpu_times_s(), virtual_bytes)
    pages = _words(env, "/proc/self/statm")
    if len(pages) < 2:
        return Usage()
    return Usage(int(pages[1]) * _PAGE_BYTES, *cpu_times_s(), int(pages[0]) * _PAGE_BYTES)


def cpu_times_s() -> tuple[float, float]:
    """Return the user and the system CPU time. Unlike usage(), it reads no file."""
    times = os.times()
    return times.user, times.system


def _words(env: Env, path: str) -> list[bytes]:
    try:
        file = env.open(path)
    except OSError:
        return []
    try:
        text = file.read(4096, 0)
    finally:
        file.close()
    return text.split()
