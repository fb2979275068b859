"""What Windows can do. linux.py says what the names mean; those that posix.py needs are missing.

Threading: any thread.
"""

from __future__ import annotations

import os
import signal
from typing import Final

from marram.errors import UnsupportedSystem
from marram.foundation.env.windows.files import open_file

IS_POSIX: Final = False
HAS_FILE_MODES: Final = False
HAS_UNIX_SOCKETS: Final = False  # Python has no AF_UNIX on Windows
REMOVES_OPEN_DIRECTORIES: Final = False
# Windows does not promise that a memory mapping sees what WriteFile() writes.
SHARES_MEMORY: Final = False
SOCKETS_MAX: Final = 512  # the limit of Python's select()
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
SYNC_NEEDS_WRITE: Final = True
DRAINS_AFTER_SHUTDOWN: Final = False  # SHUT_RD leads to a reset of the connection


def require(feature: str, advice: str) -> None:
    """Raise UnsupportedSystem."""
    raise UnsupportedSystem(f"{feature} is not available on Windows: {advice}")


def this_user() -> int:
    """Return 0, as stat() does for every file. access.py tells the users apart."""
    return 0


def opener(path: str, flags: int) -> int:
    """An `opener` for open() in mode "rb", or "ab" if the caller keeps the position at the end."""
    return open_file(path, write=bool(flags & os.O_WRONLY), create=bool(flags & os.O_CREAT))
