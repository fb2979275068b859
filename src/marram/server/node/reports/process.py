"""The memory and CPU usage of this process.

Nothing is cached. On Linux without /proc, all values are zero.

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
_TICKS_A_SECOND: Final = 100  # Linux's USER_HZ on every machine we know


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
        return Usage(resident_bytes, *os.times()[:2], virtual_bytes)
    pages = _words(env, "/proc/self/statm")
    # The second field, the name in parentheses, may hold blanks.
    times = _words(env, "/proc/self/stat", after=b")")
    if len(pages) < 2 or len(times) < 13:
        return Usage()
    user, system = int(times[11]), int(times[12])
    return Usage(
        int(pages[1]) * _PAGE_BYTES,
        user / _TICKS_A_SECOND,
        system / _TICKS_A_SECOND,
        int(pages[0]) * _PAGE_BYTES,
    )


def _words(env: Env, path: str, after: bytes = b"") -> list[bytes]:
    try:
        file = env.open(path)
    except OSError:
        return []
    try:
        text = file.read(4096, 0)
    finally:
        file.close()
    return (text.rpartition(after)[2] if after else text).split()
