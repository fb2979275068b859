"""The memory that this process's control groups (cgroup 2) have left, before the kernel kills it.

A limit may be set on the process's own group, as in a container, or on one above it, as on a slice
of systemd. The kernel reclaims the page cache and uses swap before it kills, so both count as free.

Not here: how much of it a server leaves unused (server/node/reports/memory_limit.py).
Threading: only reads; any thread.
"""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_RECLAIMABLE: Final = r"(?m)^(?:active_file|inactive_file|slab_reclaimable) (\d+)"


class ControlGroups:
    """The groups that limit this process's memory now. Their limits may change later."""

    def __init__(self, root: Path = Path("/")) -> None:
        """root: the directory that has `proc` and `sys`."""
        own = Path(*re.findall(r"(?m)^0::/(.*)", _text(root / "proc/self/cgroup")))
        self._meminfo = root / "proc/meminfo"
        self._groups = [root / "sys/fs/cgroup" / each for each in (own, *own.parents)]
        self._limited = [each for each in self._groups if _number(each / "memory.max", 0)]

    def memory(self) -> list[tuple[int, int]]:
        """Return (free bytes, limit) for each group that has a memory limit."""
        limits = [(group, _number(group / "memory.max", 0)) for group in self._limited]
        return [(most - _used(group) + self._free_swap(), most) for group, most in limits if most]

    def _free_swap(self) -> int:
        free_bytes = 1024 * sum(map(int, re.findall(r"SwapFree: +(\d+)", _text(self._meminfo))))
        for group in self._groups if free_bytes else ():
            most = _number(group / "memory.swap.max", sys.maxsize)
            free_bytes = min(free_bytes, most - _number(group / "memory.swap.current", 0))
        return max(0, free_bytes)


def _used(group: Path) -> int:
    """Return the bytes that the kernel cannot reclaim; 0 if that is unknown."""
    sizes = re.findall(_RECLAIMABLE, _text(group / "memory.stat"))
    return _number(group / "memory.current", 0) - sum(map(int, sizes)) if sizes else 0


def _number(path: Path, otherwise: int) -> int:
    return int(text) if (text := _text(path).strip()).isdecimal() else otherwise


def _text(path: Path) -> str:
    with suppress(OSError):
        return path.read_bytes().decode(errors="replace")
    return ""
