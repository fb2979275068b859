"""PosixEnv: the machine (Linux).

Owns every direct call of os, fcntl and time in marram, but one clock's (ticks.py), and what goes on
between processes that share a directory (beside.py). Keeps E1-E5 of api.py, and for locks:

L1  One holder, or several of whom none is to be alone: another lock() is refused, from another
    process (flock) and from this one (a registry by device and inode: it also catches a second path
    to the same directory).
L2  A forked child holds no lock of its parent and cannot release one: its copies are closed
    before any of its code runs.
L3  A lock ends with release() or with the process, even where its children live on.
L4  What is in a held directory is looked up from its descriptor (openat and its kin), never by a
    path that somebody may have given to another directory meanwhile.

And for helper processes:

P1  A child has no lock, no socket and no other descriptor of this process but its stderr, and one
    of the directory that it is to work in, which holds no lock.
P2  A child ends when this process does, however that ends: its input ends, and where a forked
    process keeps that open, its parent's id changes. It sees to it itself (parent_channel).
P3  A killed child is waited for: it leaves no zombie, and nothing it was writing goes on.

Files are regular files only, made with mode 0600; directories with 0700. What root makes belongs to
the owner of its directory (ownership.py). A file opened for writing
or creation is never reached through a symbolic link in the last place of its path.

Threading: calls may overlap freely, but for two of one file: close() must not race with any other
call, since the kernel may give its descriptor to the next file opened; and allocate() must not
race with a write beyond the end of the file, which its failure would cut off.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import mmap
import os
import select
import stat
import sys
import threading
import time
from collections.abc import Callable, Sequence
from typing import IO, TYPE_CHECKING, Any, TypeVar

from marram import compiled
from marram.foundation.env.api import (
    Child,
    Env,
    File,
    HeldDirectory,
    ParentChannel,
    Taken,
    Task,
    Timer,
)
from marram.foundation.env.file import NO_FD, PosixFile
from marram.foundation.env.ownership import explain, make_directory, open_file
from marram.foundation.env.ticks import BOOT_CLOCK, boot_ns
from marram.foundation.env.uninterrupted import run as run_apart

if TYPE_CHECKING:
    import subprocess

T = TypeVar("T")

# How often a lock is asked for that was taken, and that nobody has by the kernel's word.
_LOCK_TRIES = 10

_NICE = 5
# How often an idle child looks whether its parent lives, seconds. Nearly always its input tells.
_LOOK_S = 5.0
# How often who waits for a child is asked whether to go on, seconds.
_IDLE_S = 0.25
# How long to wait for a killed child, seconds: one in the middle of a failing disk's call may
# not die, and nobody shall hang on it.
_KILL_S = 10.0

# Not `python -m`: that would look for modules in the current directory first, and by PYTHONPATH.
# The standard library comes first, so that nothing beside marram can stand in for it.
_CHILD = """
import sys
sys.path += sys.argv[5:]
import importlib
importlib.import_module(sys.argv[1]).main()
"""


class _Directory:
    """An open directory, and the path it was opened by, without a slash at the end."""

    __slots__ = ("fd", "path")

    def __init__(self, path: str, fd: int) -> None:
        self.path = path
        self.fd = fd

    def close(self) -> None:
        fd, self.fd = self.fd, NO_FD
        if fd != NO_FD:
            os.close(fd)


class _PosixHeld:
    __slots__ = ("_directory", "_key", "env", "file", "is_alone")

    def __init__(
        self,
        env: PosixEnv,
        directory: _Directory,
        file: PosixFile | None,
        key: tuple[int, int],
        is_alone: bool,
    ) -> None:
        self.env = env
        self.file = file
        self.is_alone = is_alone
        self._directory = directory
        self._key = key

    def release(self) -> None:
        with _held_guard:
            # Not there: released before, or this is a forked child's copy (L2).
            holders = _held.get(self._key, [])
            if self not in holders:
                return
            holders.remove(self)
            if not holders:
                del _held[self._key]
            try:
                # Closing alone would not do while a child between fork and exec has copies.
                fcntl.flock(self._directory.fd, fcntl.LOCK_UN)
                if self.file is not None:
                    fcntl.flock(self.file.fd, fcntl.LOCK_UN)
            finally:
                self.close()

    def close(self) -> None:
        """Close the descriptors, which may leave the directory locked by copies of them."""
        self._directory.close()
        if self.file is not None:
            self.file.close()


_held_guard = threading.Lock()
_held: dict[tuple[int, int], list[_PosixHeld]] = {}  # (st_dev, st_ino); guarded by _held_guard


def _forget_locks_in_child() -> None:
    # The child shares the parent's flock through its copies of the descriptors. Closing them does
    # not release it, but keeps it from outliving the parent (L3).
    for holders in _held.values():
        for held in holders:
            held.close()
    _held.clear()
    _held_guard.release()


# The guard is held across fork() so that no other thread is half-way through lock() or release().
os.register_at_fork(
    before=_held_guard.acquire,
    after_in_parent=_held_guard.release,
    after_in_child=_forget_locks_in_child,
)


def _flock(fd: int, path: str, is_alone: bool = True) -> None:
    """Lock an open file or directory for good. Raises Taken; OSError."""
    kind = fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH
    pid = 0
    for _ in range(_LOCK_TRIES):
        try:
            fcntl.flock(fd, kind | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            pid = _holder(os.fstat(fd))
            if pid:  # else it was let go in between
                break
    raise _taken("another process", pid, path)


def _holder(status: os.stat_result) -> int:
    """The process that has a file locked by flock(); 0 where the kernel does not tell.

    It tells of nobody on another machine, or outside this process's pid namespace.
    """
    device = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}"
    found = 0
    with contextlib.suppress(OSError), open("/proc/locks", encoding="ascii") as locks:
        # 1: FLOCK  ADVISORY  WRITE 7952 fe:00:2146449 0 EOF
        for line in locks:
            *_, pid, place, _, _ = line.split()
            place, _, inode = place.rpartition(":")
            if " FLOCK " in line and int(inode) == status.st_ino:
                found = int(pid)
                if place == device:
                    break  # on btrfs no lock is: stat() gives another device there
    return found


def _is_stopped(pid: int) -> bool:
    """Whether a process is stopped: by SIGSTOP, Ctrl-Z or a debugger."""
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
            return file.read().rpartition(") ")[2][:1] in ("T", "t")
    except OSError:
        return False


def stopped_owner(directory: str) -> int:
    """The process that has a directory locked, if it is stopped; else 0. Raises OSError."""
    pid = _holder(os.stat(directory))
    return pid if _is_stopped(pid) else 0


def _taken(who: str, pid: int, path: str) -> Taken:
    error = Taken(errno.EWOULDBLOCK, f"locked by {who}", path)
    error.pid = pid
    error.is_stopped = _is_stopped(pid)
    return error


class _Thread:
    __slots__ = ("_thread",)

    def __init__(self, name: str, work: Callable[[], None]) -> None:
        # A daemon, so that a store nobody closed cannot hang the interpreter's exit. Nothing is
        # lost by it: what was acknowledged is synced, and recovery redoes what was under way.
        self._thread = threading.Thread(target=work, name=name, daemon=True)
        # A signal handler that raised within would leave half a thread.
        run_apart(self._thread.start)

    def join(self, timeout_s: float | None = None) -> bool:
        self._thread.join(timeout_s)
        return not self._thread.is_alive()


class _Timer:
    __slots__ = ("_cancelled",)

    def __init__(self, seconds: float, name: str, work: Callable[[], None]) -> None:
        self._cancelled = cancelled = threading.Event()

        def wait_and_work() -> None:
            if not cancelled.wait(seconds):
                work()

        _Thread(name, wait_and_work)

    def cancel(self) -> None:
        self._cancelled.set()


class PosixEnv:
    """The real files, clocks and threads. Any two are alike, but for the directories they hold.

    held: a path at or below that of one of these leads to that very directory (L4).
    """

    __slots__ = ("_held",)

    def __init__(self, held: tuple[_Directory, ...] = ()) -> None:
        self._held = held

    # -- files ---------------------------------------------------------------------------------

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        return self._open(path, write=write, create=create, exclusive=exclusive)

    def exists(self, path: str) -> bool:
        try:
            self._at(os.stat, path)
        except (FileNotFoundError, NotADirectoryError):
            # Nothing else means "missing": a store on a failing disk is not an empty directory.
            return False
        return True

    def list_dir(self, path: str) -> list[str]:
        fd = self._at(os.open, path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            return sorted(os.listdir(fd))
        finally:
            os.close(fd)

    def make_dir(self, path: str) -> None:
        # Not os.makedirs: it gives the parents it makes the default mode.
        parent = os.path.dirname(path.rstrip("/"))
        if parent and not self.exists(path):
            self.make_dir(parent)
        try:
            self._at(make_directory, path)
        except FileExistsError:
            if not self.exists(path) or not stat.S_ISDIR(self._at(os.stat, path).st_mode):
                raise  # a file, or a link to nothing

    def rename(self, source: str, target: str) -> None:
        self._at_both(os.rename, source, target)

    def remove(self, path: str) -> None:
        self._at(os.unlink, path)

    def remove_dir(self, path: str) -> None:
        self._at(os.rmdir, path)

    def link(self, source: str, target: str) -> None:
        self._at_both(os.link, source, target)

    def sync_dir(self, path: str) -> None:
        name, held_fd = self._place(path)
        if held_fd is not None and name == ".":
            os.fsync(held_fd)  # it works without a descriptor to spare, too
            return
        fd = self._at(os.open, path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def has_memory(self, size_bytes: int) -> bool:
        try:
            mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE).close()  # no page of it is touched
        except (OSError, ValueError, OverflowError):
            return False
        return True

    def free_bytes(self, path: str) -> int:
        name, held_fd = self._place(path)
        if held_fd is not None and name == ".":
            space = os.fstatvfs(held_fd)  # it works without a descriptor to spare, too
        else:
            fd = self._at(os.open, path, os.O_PATH | os.O_CLOEXEC)
            try:
                space = os.fstatvfs(fd)
            finally:
                os.close(fd)
        return space.f_bavail * space.f_frsize

    def lock(self, path: str, *, write: bool = True, alone: bool = True) -> HeldDirectory:
        parent = path[: path.rfind("/") + 1] or "."
        fd = self._at(os.open, parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        directory = _Directory(parent.rstrip("/"), fd)
        env = PosixEnv((directory, *self._held))
        file: PosixFile | None = None
        try:
            status = os.fstat(fd)
            key = (status.st_dev, status.st_ino)
            with _held_guard:
                holders = _held.get(key, [])
                if any(alone or held.is_alone for held in holders):
                    raise _taken("this process", os.getpid(), path)
                _flock(fd, path, alone)
                if write:
                    file = env._open(path, write=True, create=True)
                    _flock(file.fd, path)
                held = _PosixHeld(env, directory, file, key, alone)
                _held[key] = [*holders, held]
            return held
        except BaseException:
            if file is not None:
                file.close()
            directory.close()
            raise

    def _open(self, path: str, *, write: bool, create: bool, exclusive: bool = False) -> PosixFile:
        # Non-blocking: a FIFO under a store's name gets an error below instead of hanging open().
        # (It means nothing for regular files.)
        flags = os.O_CLOEXEC | os.O_NONBLOCK | (os.O_RDWR if write else os.O_RDONLY)
        if write or create or exclusive:
            flags |= os.O_NOFOLLOW
        if create or exclusive:
            flags |= os.O_CREAT
        if exclusive:
            flags |= os.O_EXCL
        file = PosixFile(path, self._at(open_file, path, flags))
        mode = os.fstat(file.fd).st_mode
        if not stat.S_ISREG(mode):
            file.close()
            code = errno.EISDIR if stat.S_ISDIR(mode) else errno.EINVAL
            raise OSError(code, "not a regular file", path)
        return file

    def _place(self, path: str) -> tuple[str, int | None]:
        """(name from there, descriptor of a held directory); (path, None) where none is held."""
        for directory in self._held:
            if path.startswith(directory.path):
                rest = path[len(directory.path) :]
                if not rest or rest[0] == "/":
                    return rest.strip("/") or ".", directory.fd
        return path, None

    def _at(self, call: Callable[..., Any], path: str, *args: int) -> Any:
        """Make a system call of a path (L4). An error names the path as it was given."""
        name, fd = self._place(path)
        try:
            return call(name, *args, dir_fd=fd)
        except OSError as error:
            error.filename = path
            if isinstance(error, PermissionError):
                explain(error, path)
            raise

    def _at_both(self, call: Callable[..., None], source: str, target: str) -> None:
        """_at(), of a call of two paths."""
        name, fd = self._place(source)
        new_name, new_fd = self._place(target)
        try:
            call(name, new_name, src_dir_fd=fd, dst_dir_fd=new_fd)
        except OSError as error:
            error.filename, error.filename2 = source, target
            raise

    # -- clocks, identity, randomness ------------------------------------------------------------

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    # Hot: asked for every commit group. No method, which saves a frame of the interpreter; and
    # compiled code knows boot_ns when it meets it (store/clock.py).
    monotonic_ns: Callable[[], int] = staticmethod(
        boot_ns
        if compiled.state() == "compiled"
        else functools.partial(time.clock_gettime_ns, BOOT_CLOCK)
    )

    def random_bytes(self, size: int) -> bytes:
        return os.urandom(size)

    def pid(self) -> int:
        return os.getpid()

    def hostname(self) -> str:
        return os.uname().nodename

    # -- background work -------------------------------------------------------------------------

    def start(self, name: str, work: Callable[[], None]) -> Task:
        return _Thread(name, work)

    def later(self, seconds: float, name: str, work: Callable[[], None]) -> Timer:
        return _Timer(seconds, name, work)

    if TYPE_CHECKING:

        def apart(self, work: Callable[[], T]) -> T: ...
    else:
        apart = staticmethod(run_apart)  # a method would be one more frame of the interpreter

    def pause(self) -> None:
        time.sleep(0)  # drops the GIL, for 60 us; a waiting thread takes it

    def wait(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, module: str) -> Child | None:
        if not is_python(sys.executable) or getattr(sys, "frozen", False):
            return None
        path, fd = "", NO_FD
        if self._held:
            path = self._held[0].path
            # Another descriptor than the locked one, which would keep the lock (L3).
            fd = self._at(os.open, path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        # Isolated from the user's variables and files (-I); without site (-S), whose work is done
        # by passing on where modules are found.
        command = [sys.executable, "-I", "-S", "-c", _CHILD, module]
        command += [str(os.getpid()), path, str(fd), *module_paths()]
        try:
            return _PosixChild(command, (fd,) if path else ())
        finally:
            if path:
                os.close(fd)


class _ChildEnv(PosixEnv):
    """The env of a child process, in which no other thread computes."""

    __slots__ = ()

    def pause(self) -> None:
        pass


class _PosixChild:
    __slots__ = ("_owner", "_pipes", "_process", "_receiving", "_sending", "pid")

    def __init__(self, command: Sequence[str], inherited: Sequence[int]) -> None:
        import subprocess  # takes 10 ms and much memory: not for those who never need it

        self._process: subprocess.Popen[bytes] = subprocess.Popen(
            command,
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            close_fds=True,
            pass_fds=inherited,
            start_new_session=True,  # no terminal, so no Ctrl-C
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._sending: IO[bytes] = self._process.stdin
        self._receiving: IO[bytes] = self._process.stdout
        self._pipes = threading.Lock()  # held while a pipe is used, or closed
        self._owner = os.getpid()
        self.pid = self._process.pid

    def send(self, data: bytes, idle: Callable[[], None] = lambda: None) -> None:
        with self._pipes:
            fd = self._sending.fileno() if not self._sending.closed else NO_FD
            _write_all(fd, data, _IDLE_S, idle)

    def receive(self, size: int, idle: Callable[[], None] = lambda: None) -> bytes:
        with self._pipes:
            fd = self._receiving.fileno() if not self._receiving.closed else NO_FD
            return _read_all(fd, size, _IDLE_S, idle)

    def kill(self) -> None:
        if os.getpid() != self._owner:
            return  # a forked copy: the process is its parent's
        import subprocess

        self._process.kill()
        try:
            self._process.wait(_KILL_S)
        except subprocess.TimeoutExpired:
            return  # the pipes may still be waited on
        # The process is gone, so a thread that waits on a pipe does so no more.
        with self._pipes:
            self._sending.close()
            self._receiving.close()

    def __del__(self) -> None:
        # At the interpreter's end the child's input ends as well: P2.
        if hasattr(self, "pid") and not sys.is_finalizing():
            self.kill()


class _ParentChannel:
    __slots__ = ("_input", "_output", "_parent")

    def __init__(self, input_fd: int, output_fd: int, parent: int) -> None:
        self._input = input_fd
        self._output = output_fd
        self._parent = parent

    def send(self, data: bytes, idle: Callable[[], None] = lambda: None) -> None:
        self._check_parent()
        _write_all(self._output, data, _LOOK_S, idle)

    def receive(self, size: int, idle: Callable[[], None] = lambda: None) -> bytes:
        def look() -> None:
            self._check_parent()
            idle()

        return _read_all(self._input, size, _LOOK_S, look)

    def is_ready(self, wait_s: float = 0.0) -> bool:
        readable = select.poll()
        readable.register(self._input, select.POLLIN)
        return bool(readable.poll(wait_s * 1000))

    def _check_parent(self) -> None:
        """P2, where a forked process holds the other ends of the pipes."""
        if os.getppid() != self._parent:
            raise EOFError("the parent process is gone")


def parent_channel() -> ParentChannel:
    """The way to the process that started this one by spawn(); to be called once, at first.

    From then on print() goes to stderr. When the parent is gone, its methods raise EOFError or
    OSError: who is busy for long sends something now and then.
    """
    input_fd, output_fd = os.dup(0), os.dup(1)
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(nothing, 0)
    try:
        os.dup2(2, 1)
    except OSError:  # the parent has no stderr
        os.dup2(nothing, 1)
    os.close(nothing)
    os.nice(_NICE)
    return _ParentChannel(input_fd, output_fd, int(sys.argv[2]))


def parent_env() -> Env:
    """The env that started this process: it holds the same directory, if that one held any (L4)."""
    path, fd = sys.argv[3:5]
    return _ChildEnv((_Directory(path, int(fd)),) if path else ())


def is_python(path: str | None) -> bool:
    """Whether an executable is Python's own: it may be a program's that embeds it, or unknown."""
    name = os.path.basename(path or "")
    return name.startswith(("python", "pypy")) and os.access(path or "", os.X_OK)


def module_paths() -> list[str]:
    """Where a child looks for modules: first where this marram is, then where this process does.

    Empty entries, which stand for the current directory, are left out: it may change.
    """
    here = os.path.abspath(__file__)
    for _ in __name__.split("."):
        here = os.path.dirname(here)
    return [here, *(path for path in sys.path if isinstance(path, str) and os.path.isabs(path))]


def _write_all(fd: int, data: bytes, wait_s: float, idle: Callable[[], None]) -> None:
    """Write to a pipe; idle() is called whenever it took nothing for wait_s."""
    view = memoryview(data)
    writable = select.poll()
    writable.register(fd, select.POLLOUT)
    while view:
        if not writable.poll(wait_s * 1000):
            idle()
            continue
        # More than that may block, also where there is some room.
        view = view[os.write(fd, view[: select.PIPE_BUF]) :]


def _read_all(fd: int, size: int, wait_s: float, idle: Callable[[], None]) -> bytes:
    """Read `size` bytes of a pipe; idle() is called whenever nothing came for wait_s."""
    parts = []
    readable = select.poll()
    readable.register(fd, select.POLLIN)
    while size:
        if not readable.poll(wait_s * 1000):
            idle()
            continue
        part = os.read(fd, min(size, 1 << 20))
        if not part:
            raise EOFError("the other process is gone")
        parts.append(part)
        size -= len(part)
    return b"".join(parts)


_POSIX_ENV: Env = PosixEnv()


def posix_env() -> Env:
    """The machine's env, for whoever was given none."""
    return _POSIX_ENV
