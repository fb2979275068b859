"""How much of its limits the process has left.

Not here: raising a limit, which only a server does (server/process.py).
Threading: any thread.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

with suppress(ImportError):  # Windows has none, and only stores in memory, which open no files
    import resource


def free_descriptors() -> int:
    """Return how many more files the process may open; too many if /dev/fd is missing."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY:
        return sys.maxsize
    try:
        return max(0, limit - len(os.listdir("/dev/fd")))
    except OSError:
        return limit
