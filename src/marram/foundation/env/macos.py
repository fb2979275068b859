"""The macOS-specific parts. linux.py defines the same names, and documents them.

* fsync() leaves data in the drive's cache there. Every sync is F_FULLFSYNC, so that `sync` promises
  the same as on Linux.
* There is no /proc. The kernel describes a process through proc_pidinfo(), and does not say which
  process holds a flock().

Numbers and structures are those of XNU's headers: fcntl.h, un.h and proc_info.h. The tests run
this module on a simulation (tests/simulated/macos).

Threading: any thread.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from marram.foundation.env import linux
from marram.foundation.env.file import PosixFile
from marram.foundation.env.layout import LOCK

if TYPE_CHECKING:
    import socket

IS_POSIX: Final = True
HAS_FILE_MODES: Final = True
HAS_UNIX_SOCKETS: Final = True
REMOVES_OPEN_DIRECTORIES: Final = True
SHARES_MEMORY: Final = True
SOCKETS_MAX: Final = None
STOP_SIGNALS: Final = linux.STOP_SIGNALS
SYNC_NEEDS_WRITE: Final = False
O_LOOKUP: Final = os.O_RDONLY
SOCKET_PATH_MAX: Final = 103
# After SHUT_RD, macOS discards both received and future data, and the peer gets no error.
DRAINS_AFTER_SHUTDOWN: Final = False

_F_GETPATH: Final = 50
_F_FULLFSYNC: Final = 51
_PATH_BYTES: Final = 1024
_NO_FULL_SYNC: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)

_SOL_LOCAL: Final = 0
_LOCAL_PEERCRED: Final = 1
_LOCAL_PEERPID: Final = 2
_XUCRED: Final = struct.Struct("=4xI68x")  # cr_uid

_BSD_INFO: Final = 3, struct.Struct("=4xI112xQ8x")  # pbi_status, pbi_start_tvsec
_TASK_INFO: Final = 4, struct.Struct("=QQ80x")  # pti_virtual_size, pti_resident_size
_SSTOP: Final = 4

require = linux.require
this_user = linux.this_user
opener = linux.opener


class File(PosixFile):
    """An open descriptor."""

    __slots__ = ()

    def __init__(self, path: str, fd: int) -> None:
        super().__init__(path, fd)
        self._place = place_of(fd)

    def is_in_place(self) -> bool:
        return is_at(self.fd, self._place)

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        for piece in pieces:  # macOS refuses a pwritev() of 2 GiB or more
            self.write(piece, offset)
            offset += len(piece)

    def sync_data(self) -> None:
        sync(self.fd)

    def sync(self) -> None:
        sync(self.fd)

    def _reserve(self, offset: int, size: int) -> bool:
        return False  # there is no posix_fallocate()


def sync(fd: int) -> None:
    """F_FULLFSYNC; or fsync() on a file system without it, such as a network share."""
    while True:
        try:
            fcntl.fcntl(fd, _F_FULLFSYNC)
        except InterruptedError:
            continue
        except OSError as error:
            # After a real failure fsync() might succeed, and hide that data was lost.
            if error.errno not in _NO_FULL_SYNC:
                raise
            os.fsync(fd)
        return


def place_of(fd: int) -> str:
    """The path of an open file, or "" if unknown. A removed file may keep its last path."""
    try:
        return os.fsdecode(fcntl.fcntl(fd, _F_GETPATH, bytes(_PATH_BYTES)).partition(b"\0")[0])
    except OSError:
        return ""


def is_at(fd: int, place: str) -> bool:
    """Whether `place` still leads to the open file; True if that is unknown."""
    try:
        return not place or os.path.samestat(os.lstat(place), os.fstat(fd))
    except OSError as error:
        return error.errno not in (errno.ENOENT, errno.ENOTDIR)


def lock_holder(fd: int) -> int:
    """The pid in the LOCK file of a store's directory (lock.py), if that process lives; else 0."""
    place = place_of(fd)
    with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
        path = f"{place}/{LOCK}" if os.path.isdir(place) else place
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            owner = json.loads(file.read(4096))
        _, started_s = _ask(owner["pid"], *_BSD_INFO)
        # A process that started after the lock was taken has only inherited a dead owner's pid.
        if owner["host"] == os.uname().nodename and 0 < started_s * 1000 <= owner["started_ms"]:
            return int(owner["pid"])
    return 0


def is_stopped(pid: int) -> bool:
    """Whether a process is stopped."""
    return pid > 0 and _ask(pid, *_BSD_INFO)[0] == _SSTOP


def memory_usage() -> tuple[int, int]:
    """This process's virtual and resident memory in bytes; zeros if unknown."""
    return _ask(os.getpid(), *_TASK_INFO)


def _ask(pid: int, flavor: int, answer: struct.Struct) -> tuple[int, int]:
    """Two fields of proc_pidinfo()'s answer; zeros if there is no such process, or no ctypes."""
    try:
        import ctypes

        room = ctypes.create_string_buffer(answer.size)
        size = ctypes.CDLL(None).proc_pidinfo(pid, flavor, ctypes.c_uint64(0), room, answer.size)
    except (ImportError, AttributeError, OSError):
        return 0, 0
    first, second = answer.unpack(room.raw) if size == answer.size else (0, 0)
    return first, second


def peer_of(sock: socket.socket) -> tuple[int, int]:
    """(pid, uid) of the peer of a Unix socket. pid is 0 once the peer has closed its end."""
    (uid,) = _XUCRED.unpack(sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
    try:
        return sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID), uid
    except OSError:
        return 0, uid


@contextmanager
def short_path(directory: str) -> Iterator[str]:
    """Yield a symbolic link to the directory, in a private directory. Raises OSError."""
    from tempfile import TemporaryDirectory

    with TemporaryDirectory(prefix="marram-", dir="/tmp") as folder:  # $TMPDIR may be long itself
        os.symlink(os.path.abspath(directory), f"{folder}/to")
        yield f"{folder}/to"


def admit_to_socket(name: str, folder: int, mode: int) -> None:
    """Set the mode of a newly bound socket. Raises OSError.

    macOS can change a socket only by its name, and the directory's owner could put another file
    under that name. So root changes nothing in another user's directory, and remains the socket's
    owner.
    """
    if os.geteuid() or not os.fstat(folder).st_uid:
        os.chmod(name, mode, dir_fd=folder, follow_symlinks=False)
