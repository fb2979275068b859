"""All access to the operating system: files, locks, clocks, randomness, threads and processes.

    api.py            the Env interface, and what every implementation promises
    posix.py          the implementation for Linux
    file.py           an open file of that implementation
    ticks.py          its monotonic clock
    limits.py         how many more files the process may open
    ownership.py      which user new files belong to
    uninterrupted.py  running a call where signal handlers cannot interrupt it
    layout.py         the file names in a store's directory, and the switch between generations
    lock.py           the lock that gives a directory one owner
    processes.py      lock files, Unix sockets and detached processes, for shared directories
    key_versions.py   counters in shared memory that show other processes when a key has changed
    kernel.py         two Linux services for shared directories: robust futexes and inotify

check_system() refuses the systems on which no store can be opened yet. A port begins there.
A store on another Env needs none of this: marram.testing runs on Windows, too. So posix.py is
loaded on first use, and what a store or a node imports asks nothing of the system at import time.

The tests have two more implementations: tests/simulated/disk.py, a disk that can lose power, and
tests/simulated/faulty.py, which injects errors.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from marram.errors import UnsupportedSystem
from marram.foundation.env.api import Env, File, LockedDirectory, Task

if TYPE_CHECKING:
    from marram.foundation.env.posix import PosixEnv, posix_env

SYSTEMS: Final = "marram needs Linux; on Windows use WSL 2, on macOS a Linux container"
_CALLS: Final = ("fdatasync", "posix_fallocate")  # of os; macOS lacks both

__all__ = ["Env", "File", "LockedDirectory", "PosixEnv", "Task", "check_system", "posix_env"]


def check_system() -> None:
    """Raise UnsupportedSystem if no store can be opened on this system. connect() still works."""
    missing = [name for name in _CALLS if not hasattr(os, name)]
    if missing:
        raise UnsupportedSystem(f"{SYSTEMS} (this system has no {missing[0]})")


if not TYPE_CHECKING:  # with a __getattr__, a type checker would accept any name

    def __getattr__(name: str) -> Any:
        if name not in ("PosixEnv", "posix_env"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from marram.foundation.env import posix

        return getattr(posix, name)
