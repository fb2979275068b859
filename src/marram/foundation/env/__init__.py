"""The operating system behind one door: files, locks, clocks, randomness, background threads.

    api.py        the protocols, and what every implementation promises (E1-E5)
    posix.py      the machine
    ownership.py  to whom new files belong
    layout.py     the names in a store's directory, and the version switch
    lock.py       one owner a directory
    beside.py     what processes that share a directory need of the system
    touches.py    counters by which they see that a key has changed
    kernel.py     two services of Linux that those need

check_system() says where no store can be opened yet. To support another system, change it here.

Tests have two more of the same kind: tests/simulated/disk.py, whose power can fail, and faulty.py.
"""

from __future__ import annotations

import os
from typing import Final

from marram.errors import UnsupportedSystem
from marram.foundation.env.api import Env, File, HeldDirectory, Task

_SYSTEMS: Final = "marram needs Linux; on Windows use WSL 2, on macOS a Linux container"
_CALLS: Final = ("fdatasync", "posix_fallocate")  # of os; macOS lacks both

try:
    from marram.foundation.env.posix import PosixEnv, posix_env
except ModuleNotFoundError as error:  # Windows has no fcntl
    raise UnsupportedSystem(f"{_SYSTEMS} ({error})") from None

__all__ = ["Env", "File", "HeldDirectory", "PosixEnv", "Task", "check_system", "posix_env"]


def check_system() -> None:
    """Raises UnsupportedSystem: no store can be opened here, though connect() works."""
    missing = [name for name in _CALLS if not hasattr(os, name)]
    if missing:
        raise UnsupportedSystem(f"{_SYSTEMS} (this system has no {missing[0]})")
