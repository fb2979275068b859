"""processes.py on Linux and macOS: lock files, Unix sockets, and a detached process.

* A process started here is detached. No parent has to wait for it, and neither Ctrl-C nor a hang-up
  of this terminal ends it. It inherits only the descriptors that it was given.
* If this process adopts orphans, as pid 1 does, a detached process that has ended stays a zombie
  until the next start_detached().
* A detached process stays in this process's session. The scheduler divides CPU time by session, and
  in a session of its own each durable write took several times as long.
* A forked child keeps no copy of its parent's listening sockets, pipes or lock files. With such a
  copy, it would look like an owner that never answers.

Not here: what the processes say to each other, and when one is started (marram/shared).
Threading: functions from any thread; each object from one thread at a time.
"""

from __future__ import annotations

from marram.foundation.env.posix import stopped_owner as stopped_owner  # noqa: PLC0414

# isort: split
# posix.py is imported first, because it raises a clear error on a system that lacks the modules
# below.
import fcntl
import os
import posix
import socket
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, Final, Self

from marram.errors import Unsupported
from marram.foundation.env import forks
from marram.foundation.env.children import ISOLATED, is_python, isolated_variables, module_paths
from marram.foundation.env.current import system
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.file import NO_FD
from marram.foundation.env.file_users import admit_to_socket, open_file
from marram.foundation.env.polling import wait_readable

if TYPE_CHECKING:
    from marram.foundation.env.greeting import Secrets

_BACKLOG: Final = 511

# This script detaches a process. It runs in a fresh interpreter with one thread, which forks and
# exits, and so orphans its child. The child closes the descriptors that a host such as uWSGI leaves
# open across exec().
_DETACH: Final = """
import os, sys
if os.fork():
    os._exit(0)
os.chdir("/")
first = 3
for kept in [*sorted(map(int, sys.argv[3].split())), os.sysconf("SC_OPEN_MAX")]:
    os.closerange(first, kept)
    first = kept + 1
sys.path += sys.argv[4:]
import importlib
importlib.import_module(sys.argv[1]).main(sys.argv[2])
"""


# -- descriptors that forked children close --------------------------------------------------------

_own: set[Descriptor] = set()  # guarded by forks.postponed()


class Descriptor:
    """A file descriptor that is closed automatically in every forked child.

    Close it only through this object, which forgets the number. A second close() then cannot hit a
    file that another thread has opened under the same number.
    """

    __slots__ = ("fd", "is_polled")

    secrets: Secrets | None = None
    """The secrets that a listener's clients must know; None if the kernel reports their user."""

    def __init__(self, fd: int) -> None:
        """Call this under forks.postponed(); see _keep()."""
        self.fd: int = fd
        # Set is_polled if another thread may be waiting on the descriptor when it is closed.
        self.is_polled = False
        _own.add(self)

    def read(self, size: int) -> bytes:
        """Wait for up to `size` bytes; b"" once every copy of the other end is closed."""
        return os.read(self.fd, size)

    def write(self, data: bytes) -> None:
        """Write a short message. Raises ConnectionError if the other end is closed; or OSError."""
        os.write(self.fd, data)

    def never_block(self) -> None:
        """From now on, raise BlockingIOError instead of waiting."""
        os.set_blocking(self.fd, False)

    def socket(self) -> socket.socket:
        """Return a copy of a socket's descriptor, which the caller closes. Raises OSError."""
        fill_standard()
        return socket.socket(fileno=os.dup(self.fd))

    def close(self) -> None:
        """Close it; idempotent."""
        with forks.postponed():
            fd, self.fd = self.fd, NO_FD
            if fd != NO_FD:
                _own.discard(self)
                # gevent's os.close() wakes the waiters on a descriptor, but delays the close until
                # the hub's next event. In an idle process, the other end of a pipe would wait for
                # ever. So use os.close() only if there may be a waiter.
                (os.close if self.is_polled else posix.close)(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _keep(make: Callable[[], Sequence[int]]) -> list[Descriptor]:
    """Call make() while no other thread can fork, and wrap the descriptors that it opens."""
    with forks.postponed():
        fill_standard()
        return [Descriptor(fd) for fd in make()]


def _forget_in_child() -> None:
    for own in list(_own):
        # A program that forks in C, such as uWSGI, may have closed the descriptor already.
        with suppress(OSError):
            own.close()


forks.in_child(_forget_in_child)


# -- lock files ------------------------------------------------------------------------------------


def open_to_lock(path: str, *, create: bool) -> int:
    """Return a read-only descriptor for lock(). Raises OSError."""
    return open_file(path, os.O_RDONLY | os.O_NOFOLLOW | (os.O_CREAT if create else 0))


def lock(fd: int, *, alone: bool = True, waits: bool = False) -> bool:
    """Lock an open file; return False if another descriptor's lock is in the way."""
    kind = fcntl.LOCK_EX if alone else fcntl.LOCK_SH
    try:
        fcntl.flock(fd, kind if waits else kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(fd: int) -> None:
    """Release the lock, if it is held. Closing is not enough if a forked child has a copy."""
    fcntl.flock(fd, fcntl.LOCK_UN)


class LockFile:
    """A small file that one process at a time can lock. Every process may read its text."""

    def __init__(self, path: str) -> None:
        """Open the file, creating it if it is missing. Raises OSError."""
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        (self._own,) = _keep(lambda: [open_file(path, flags)])
        self._written = self._state()

    def wait(self) -> None:
        """Block until this object has the lock."""
        lock(self._own.fd, waits=True)

    def take(self) -> bool:
        """Try to take the lock without waiting; return whether that succeeded."""
        return lock(self._own.fd)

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
        return system.place_of(self._own.fd), status.st_nlink, status.st_mtime_ns

    def close(self) -> None:
        """Release the lock and close the file."""
        unlock(self._own.fd)
        self._own.close()


# -- sockets ---------------------------------------------------------------------------------------


def listen(directory: str, name: str) -> Descriptor:
    """Listen on a new Unix socket of that name, accessible only to this user.

    An existing socket is replaced. Raises OSError.
    """

    def make() -> Sequence[int]:
        with _short(directory) as folder, socket.socket(socket.AF_UNIX) as sock:
            with suppress(FileNotFoundError):
                os.unlink(f"{folder}/{name}")
            # macOS refuses fchmod() here. That is harmless: no client can connect before listen().
            with suppress(OSError):
                os.fchmod(sock.fileno(), 0o600)  # bind() gives the file this mode, less the umask
            sock.bind(f"{folder}/{name}")
            admit_to_socket(f"{folder}/{name}")
            sock.listen(_BACKLOG)
            return [sock.detach()]

    return _keep(make)[0]


def reach(directory: str, name: str) -> socket.socket | None:
    """Connect to the Unix socket; return None if no process listens there. Raises OSError."""
    fill_standard()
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


def socket_pair() -> tuple[Descriptor, Descriptor]:
    """Return two Unix sockets that are connected to each other. Raises OSError."""
    first, second = _keep(lambda: [each.detach() for each in socket.socketpair()])
    return first, second


def wait_for_any(fds: Collection[int], timeout_s: float) -> list[int]:
    """wait_readable() by one thread, for Descriptors that another thread may close meanwhile."""
    return wait_readable(fds, timeout_s)


def first_reply(sock: socket.socket, size: int) -> bytes:
    """The first recv() on a connection from reach(). Raises ConnectionError."""
    return sock.recv(size)


def refuse(listener: Descriptor, visitors: list[socket.socket], reply: bytes) -> None:
    """Send the reply on connections that the listener has just accepted, and close them."""
    for visitor in visitors:
        with visitor, suppress(OSError):
            visitor.sendall(reply)


def peer_of(sock: socket.socket) -> tuple[int, int]:
    """(pid, uid) of the process at the other end of a Unix socket; pid is 0 if unknown."""
    return system.peer_of(sock)


def _short(directory: str) -> AbstractContextManager[str]:
    """Yield a path to the directory that is short enough for a socket's name to be appended."""
    fits = len(os.fsencode(directory)) + 16 <= system.SOCKET_PATH_MAX
    return nullcontext(directory) if fits else system.short_path(directory)


# -- starting a process ----------------------------------------------------------------------------


def pipe_ends() -> tuple[Descriptor, Descriptor]:
    """Return the read end and the write end of a new pipe. Raises OSError."""
    reads, writes = _keep(os.pipe)
    return reads, writes


def start_detached(module: str, argument: str, inherited: Sequence[int], log: str) -> None:
    """Start a detached process that runs main(argument) of `module`, and return.

    inherited: the descriptors that it gets, under the same numbers.
    log: the file for its stdout and stderr.
    Raises Unsupported if there is no Python interpreter to run; or OSError.
    """
    command = [_python(), *ISOLATED, "-c", _DETACH, module, argument]
    command += [" ".join(map(str, inherited)), *module_paths()]
    flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
    with _keep(lambda: [open_file(log, flags)])[0] as output:
        # dup2() clears the close-on-exec flag, so copy each inherited descriptor to 0 and back.
        copies = [pair for fd in inherited for pair in ((fd, 0), (0, fd))]
        copies += [(output.fd, 1), (output.fd, 2)]
        actions: list[tuple[Any, ...]] = [(os.POSIX_SPAWN_DUP2, *pair) for pair in copies]
        actions.append((os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0))
        # Avoid `subprocess` and `os`. gevent patches them with a fork that runs Python's hooks, and
        # with waits that work only on the main thread.
        pid = posix.posix_spawn(
            command[0],
            command,
            isolated_variables(),
            file_actions=actions,
            setpgroup=0,
            setsigmask=(),
        )
    code = 0
    # waitpid() fails if the host program reaps all children itself.
    with suppress(ChildProcessError):
        code = os.waitstatus_to_exitcode(posix.waitpid(pid, 0)[1])
    _groups.add(pid)
    _reap()
    if code:
        raise ChildProcessError(f"{command[0]} ended with code {code}; see {log}")


# The process groups of the detached processes that this process may have adopted.
_groups: set[int] = set()
forks.in_child(_groups.clear)


def _reap() -> None:
    """Wait for the adopted processes that have ended, and forget those that were not adopted."""
    for group in list(_groups):
        with suppress(ChildProcessError):
            if not posix.waitpid(-group, os.WNOHANG)[0]:
                continue
        _groups.discard(group)


def inherit(fd: int) -> Descriptor:
    """In a detached process: take over the descriptor that had this number in its starter."""
    return _keep(lambda: [fd])[0]


def leave_log() -> None:
    """In a detached process: close the log, if that keeps its directory from being removed."""


def is_log_held(log: str) -> bool:
    """Whether a detached process keeps this log's directory from being removed."""
    return False


def bound_log(size_max: int, fd: int = 2) -> None:
    """In a detached process: cut a log above `size_max` bytes to its last size_max / 2 bytes."""
    size = os.fstat(fd).st_size
    if size > size_max:
        rest = os.pread(fd, size_max // 2, size - size_max // 2)
        # The log is open for appending, so the next write starts at offset 0.
        os.ftruncate(fd, 0)
        os.write(fd, rest[rest.find(b"\n") + 1 :])


def _python() -> str:
    """The interpreter's path. If a program embeds Python, sys.executable is that program."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    prefixes = (sys.exec_prefix, sys.base_exec_prefix)
    for path in (sys.executable, *(f"{prefix}/bin/{version}" for prefix in prefixes)):
        if is_python(path) and not getattr(sys, "frozen", False):
            return path
    raise Unsupported(
        f"{sys.executable or 'this program'} is not a Python that can run the owner of a shared "
        "directory: run `marram serve`, and connect()"
    )
