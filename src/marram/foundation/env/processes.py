"""Processes beside each other: whose turn it is, Unix sockets, and one that outlives its starter.

Owns the system calls for a directory that many processes share; not what they say to each other,
nor when one is started (marram/shared).

O1  a process that was started belongs to nobody: no parent has to wait for it, no Ctrl-C and no
    hang-up of this terminal ends it, and it holds nothing of this process but what it was given.
O2  it stays in this session. The scheduler shares the processors out by sessions: in one of its own
    each durable write took several times as long.
O3  a forked child has no copy of a listening socket, a pipe or a turn of its parent. It would pass
    for somebody who never answers.

Threading: functions from any thread; an object by one at a time.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Self

from marram.errors import Unsupported
from marram.foundation.env.file import NO_FD, place_of
from marram.foundation.env.ownership import admit_to_socket, open_file
from marram.foundation.env.posix import is_python, module_paths

_PATH_MAX: Final = 107  # bytes of a Unix socket's path: unix(7)
_BACKLOG: Final = 511
_UCRED: Final = struct.Struct("3i")  # pid, uid, gid: unix(7)
_READ_BYTES: Final = 1 << 16
_STANDARD_MAX: Final = 2

# The fork is that of a young process with one thread. What it leaves behind is nobody's child.
_BESIDE: Final = """
import os, sys
if os.fork():
    os._exit(0)
sys.path += sys.argv[3:]
import importlib
importlib.import_module(sys.argv[1]).main(sys.argv[2])
"""


# -- keeps O3 --------------------------------------------------------------------------------------

_guard = threading.Lock()
_own: set[Descriptor] = set()  # guarded by _guard


class Descriptor:
    """A descriptor that no forked child keeps, until close().

    It is closed through this object alone, which forgets the number: a second close() must not
    reach a file that another thread has opened under the same number meanwhile.
    """

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        """Under _guard; see _keep()."""
        self.fd: int = fd
        _own.add(self)

    def close(self) -> None:
        """Close it; idempotent."""
        with _guard:
            fd, self.fd = self.fd, NO_FD
            if fd != NO_FD:
                _own.discard(self)
                os.close(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _keep(make: Callable[[], Sequence[int]]) -> list[Descriptor]:
    """The descriptors that make() opens, while no other thread can fork."""
    with _guard:
        return [Descriptor(_above_standard(fd)) for fd in make()]


def _above_standard(fd: int) -> int:
    """The descriptor, or one in its place that is none of the standard streams'.

    A daemon may have closed those, and a process that is started gets others there.
    """
    if fd > _STANDARD_MAX:
        return fd
    higher = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, _STANDARD_MAX + 1)
    os.close(fd)
    return higher


def _forget_in_child() -> None:
    for own in _own:
        os.close(own.fd)
        own.fd = NO_FD
    _own.clear()
    _guard.release()


os.register_at_fork(
    before=_guard.acquire, after_in_parent=_guard.release, after_in_child=_forget_in_child
)


# -- turns -----------------------------------------------------------------------------------------


class Turn:
    """A small file that one process at a time has locked. Its text is for all to read."""

    def __init__(self, path: str) -> None:
        """Open it, and make it if it is missing. Raises OSError."""
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        (self._own,) = _keep(lambda: [open_file(path, flags)])
        self._written = self._state()

    def wait(self) -> None:
        """Return when it is this one's turn."""
        fcntl.flock(self._own.fd, fcntl.LOCK_EX)

    def take(self) -> bool:
        """Whether it is this one's turn now."""
        try:
            fcntl.flock(self._own.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def write(self, text: bytes) -> None:
        """Replace the text."""
        os.pwrite(self._own.fd, text, 0)
        os.ftruncate(self._own.fd, len(text))
        self._written = self._state()

    def is_as_written(self) -> bool:
        """Whether the file is where it was, and only write() has written to it since."""
        return self._state() == self._written

    def _state(self) -> tuple[str, int, int]:
        status = os.fstat(self._own.fd)
        return place_of(self._own.fd), status.st_nlink, status.st_mtime_ns

    def close(self) -> None:
        """Let the next one have its turn."""
        fcntl.flock(self._own.fd, fcntl.LOCK_UN)  # of copies, too, that a child has until its exec
        self._own.close()


# -- sockets ---------------------------------------------------------------------------------------


def listen(directory: str, name: str) -> Descriptor:
    """A new Unix socket of that name that listens, for this user.

    One that is there is replaced. Raises OSError.
    """

    def make() -> Sequence[int]:
        with _short(directory) as folder, socket.socket(socket.AF_UNIX) as sock:
            with suppress(FileNotFoundError):
                os.unlink(f"{folder}/{name}")
            os.fchmod(sock.fileno(), 0o600)  # which bind() gives the file, less the umask
            sock.bind(f"{folder}/{name}")
            admit_to_socket(f"{folder}/{name}")
            sock.listen(_BACKLOG)
            return [sock.detach()]

    return _keep(make)[0]


def reach(directory: str, name: str) -> socket.socket | None:
    """A connection to whoever listens there; None: nobody does. Raises OSError."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        with _short(directory) as folder:
            sock.connect(f"{folder}/{name}")
    except (FileNotFoundError, ConnectionRefusedError):
        sock.close()
        return None
    except BaseException:
        sock.close()
        raise
    return sock


def uid_of(sock: socket.socket) -> int:
    """The user whose process is at the other end of a Unix socket."""
    found = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    return int(_UCRED.unpack(found)[1])


def owner_of(directory: str) -> int:
    """The user that a directory belongs to. Raises OSError."""
    return os.stat(directory).st_uid


@contextmanager
def _short(directory: str) -> Iterator[str]:
    """The directory by a path that leaves room for a socket's name."""
    if len(os.fsencode(directory)) + 16 <= _PATH_MAX:
        yield directory
        return
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


# -- starting one ----------------------------------------------------------------------------------


@contextmanager
def pipe() -> Iterator[tuple[Descriptor, Descriptor]]:
    """A pipe's ends, to read from and to write to, closed at the end."""
    reads, writes = _keep(lambda: os.pipe2(os.O_CLOEXEC))
    with reads, writes:
        yield reads, writes


def read_all(fd: int) -> bytes:
    """What comes through a pipe until nobody has its other end."""
    parts = []
    while part := os.read(fd, _READ_BYTES):
        parts.append(part)
    return b"".join(parts)


def start_beside(module: str, argument: str, inherited: Sequence[int], log: str) -> None:
    """Start a process that runs main(argument) of `module`, and return.

    inherited: descriptors it gets, with the same numbers; log: the file that it writes to instead
    of a terminal. Raises Unsupported: there is no Python to run; OSError.
    """
    import subprocess  # takes 10 ms and much memory: not for those who never need it

    command = [_python(), "-I", "-S", "-c", _BESIDE, module, argument, *module_paths()]
    flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
    log_fd = open_file(log, flags)
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=log_fd, stderr=log_fd, cwd="/",
            pass_fds=inherited, process_group=0, check=False,
        )  # fmt: skip
    finally:
        os.close(log_fd)
    if done.returncode:
        raise OSError(f"{command[0]} ended with code {done.returncode}; see {log}")


def bound_log(size_max: int, fd: int = 2) -> None:
    """In a process that was started so: drop all but the end of a log that is longer."""
    size = os.fstat(fd).st_size
    if size > size_max:
        rest = os.pread(fd, size_max // 2, size - size_max // 2)
        os.ftruncate(fd, 0)  # it is open for appending
        os.write(fd, rest[rest.find(b"\n") + 1 :])


def _python() -> str:
    """The interpreter. sys.executable is a program's where that embeds Python."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    prefixes = (sys.exec_prefix, sys.base_exec_prefix)
    for path in (sys.executable, *(f"{prefix}/bin/{version}" for prefix in prefixes)):
        if is_python(path) and not getattr(sys, "frozen", False):
            return path
    raise Unsupported(
        f"{sys.executable or 'this program'} is no Python that could run the owner of a shared "
        "directory: run `marram serve`, and connect()"
    )
