"""Env: the only door to files, locks, clocks, randomness and background threads.

Owns the protocols; the implementations are posix.py (the machine), memory.py (a simulated disk
with crash clones) and faulty.py (errors on the n-th matching call).

E1  A write is durable only after sync() or sync_data() of its file returned.
E2  A created, renamed or removed name is durable only after sync_dir() of its directory returned.
E3  Every call either did what it says or raised OSError; short writes and EINTR are handled here.
E4  wall_ms() may jump; monotonic_ns() never goes back and counts suspended time.
E5  A locked directory is reached through its lock's env alone: that env never touches another one
    which took its place, wherever the locked one was moved.

Threading: every method may be called from any thread. Paths are str; "/" separates.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

T = TypeVar("T")


class Window(Protocol):
    """A part of a file as memory: window[start:stop] = data writes, as File.write() does.

    Offsets count from the window's start; start <= stop <= its size, and data has stop - start
    bytes. It stays until release(), also where the file was closed; but the file must not be cut
    short below its end meanwhile: on a machine that is the process's death, by SIGBUS.
    """

    def __setitem__(self, where: slice, data: bytes | bytearray) -> None: ...

    def release(self) -> None:
        """Give it up; what was written stays, durable after the next sync of the file."""
        ...


class File(Protocol):
    """An open file, addressed by offset: there is no file position."""

    @property
    def path(self) -> str:
        """The path it was opened by, for messages."""
        ...

    def size(self) -> int:
        """Its length, bytes."""
        ...

    def is_in_place(self) -> bool:
        """Whether its path, as anybody else takes it, leads to this very file.

        It does not where somebody removed, moved or replaced the file, or a directory above it.
        """
        ...

    def identity(self) -> int:
        """A number that no other file of its file system has while this one is there; a copy of the
        file has another one.
        """
        ...

    def read(self, size: int, offset: int) -> bytes:
        """Up to `size` bytes at `offset`; fewer only at the end of the file."""
        ...

    def expect(self, size: int, offset: int) -> bytes:
        """read() of all of them, if nobody has to wait; else b"", and they are on their way."""
        ...

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Write all of `data` at `offset` (short writes are continued)."""
        ...

    def write_back(self, size: int, offset: int) -> None:
        """Have these bytes on their way to the disk, once as many before them are there.

        So those who read or sync meanwhile never wait behind much. It promises nothing: sync()
        does. Raises OSError, which sync() would not tell again.
        """
        ...

    def allocate(self, offset: int, size: int) -> None:
        """Reserve disk space for [offset, offset + size) and grow the file to cover it.

        What is new reads as zeros. Raises OSError(ENOSPC) before anything changed visibly.
        """
        ...

    def window(self, offset: int, size: int) -> Window | None:
        """[offset, offset + size) as memory, for writing; None where that is not safe.

        It must be allocated and read as zeros. Safe is a file system that keeps room for the blocks
        it promised and writes them in place: storing into memory cannot report that there is none.
        Raises OSError: it cannot be written.
        """
        ...

    def truncate(self, size: int) -> None:
        """Cut the file to `size` bytes."""
        ...

    def sync_data(self) -> None:
        """Make contents and length durable (fdatasync)."""
        ...

    def sync(self) -> None:
        """Make contents and all metadata durable (fsync)."""
        ...

    def close(self) -> None:
        """Close it; idempotent."""
        ...


class Taken(BlockingIOError):
    """Another handle has the directory.

    pid: of its process, 0 where the system does not tell. is_stopped: that process is, and will
    not let go of the directory before it is continued.
    """

    pid = 0
    is_stopped = False


class HeldDirectory(Protocol):
    """A directory that one handle has for itself, until release() or the end of the process."""

    @property
    def env(self) -> Env:
        """The env that made the lock, but for one thing: it knows the directory itself (E5).

        The directory's path, and any path below it, leads there and nowhere else.
        """
        ...

    @property
    def file(self) -> File | None:
        """The lock file, open for reading and writing; None where it was to be left alone."""
        ...

    def release(self) -> None:
        """Give the directory up; idempotent. `env` fails from then on where a path leads there."""
        ...


class Task(Protocol):
    """Background work started by Env.start()."""

    def join(self, timeout_s: float | None = None) -> bool:
        """Wait for its end; False when the time was over first."""
        ...


class Timer(Protocol):
    """Background work that Env.later() will start."""

    def cancel(self) -> None:
        """Do not start it any more, if it did not; idempotent, and waits for nothing."""
        ...


class Channel(Protocol):
    """Bytes to and from another process; one thread at a time."""

    def send(self, data: bytes, idle: Callable[[], None] = lambda: None) -> None:
        """Send all of `data`. Raises OSError, or EOFError: the other process is gone.

        idle: called a few times a second while the other process takes nothing; what it raises ends
        the wait, and the channel is of no use any more.
        """
        ...

    def receive(self, size: int, idle: Callable[[], None] = lambda: None) -> bytes:
        """Exactly `size` bytes; waits for them. Raises EOFError: it is gone; OSError.

        idle: called a few times a second while nothing comes; likewise.
        """
        ...


class ParentChannel(Channel, Protocol):
    """The way to the process that started this one."""

    def is_ready(self, wait_s: float = 0.0) -> bool:
        """Whether there is something to receive, or the parent gone, now or by then."""
        ...


class Child(Channel, Protocol):
    """A process started by Env.spawn(). It ends with this one, and by kill()."""

    @property
    def pid(self) -> int:
        """Its process id."""
        ...

    def kill(self) -> None:
        """End it at once and wait for its end; idempotent, from any thread, at any time.

        A thread in send() or receive() then gets its error. A forked child's copy does nothing.
        """
        ...


class Env(Protocol):
    """The operating system, or a stand-in for it."""

    # -- files ---------------------------------------------------------------------------------

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        """Open a file. create: make it where missing (mode 0600); exclusive: it must be missing.

        Raises FileNotFoundError, FileExistsError, PermissionError, IsADirectoryError.
        """
        ...

    def exists(self, path: str) -> bool:
        """Whether a file or directory of that name is there."""
        ...

    def list_dir(self, path: str) -> list[str]:
        """Names in a directory, sorted. Raises FileNotFoundError, NotADirectoryError."""
        ...

    def make_dir(self, path: str) -> None:
        """Make a directory and its missing parents (mode 0700); fine where it exists."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename, replacing `target` atomically."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file."""
        ...

    def remove_dir(self, path: str) -> None:
        """Remove an empty directory. Raises OSError: it is not empty."""
        ...

    def link(self, source: str, target: str) -> None:
        """Make a hard link. Raises OSError where the file system has none."""
        ...

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable."""
        ...

    def free_bytes(self, path: str) -> int:
        """Free space on the file system of `path`, bytes."""
        ...

    def has_memory(self, size_bytes: int) -> bool:
        """Whether this process could have so much more memory now; it is given back at once."""
        ...

    def lock(self, path: str, *, write: bool = True, alone: bool = True) -> HeldDirectory:
        """Lock the directory that the lock file `path` is in.

        The directory itself is locked, so it stays so whatever happens to the file. The file is
        made where it is missing, and locked as well: other machines hear of that alone, where they
        share a network file system. write: False to leave the file alone, as in a directory that
        is read only. alone: False to bear others who say so, too. Raises Taken at once where any
        other handle has the directory: another process's, or this process's own; OSError.
        """
        ...

    # -- clocks, identity, randomness ------------------------------------------------------------

    def wall_ms(self) -> int:
        """Milliseconds since 1970-01-01 UTC by the wall clock."""
        ...

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary point; never goes back, counts suspended time."""
        ...

    def random_bytes(self, size: int) -> bytes:
        """Random bytes fit for identifiers and secrets."""
        ...

    def pid(self) -> int:
        """This process's id."""
        ...

    def hostname(self) -> str:
        """This machine's name."""
        ...

    # -- background work -------------------------------------------------------------------------

    def start(self, name: str, work: Callable[[], None]) -> Task:
        """Run `work` in the background. A simulated env may run it later, or never."""
        ...

    def later(self, seconds: float, name: str, work: Callable[[], None]) -> Timer:
        """start() once `seconds` have passed. Simulated: when advance() has let them pass.

        Raises RuntimeError: there can be no further thread.
        """
        ...

    def apart(self, work: Callable[[], T]) -> T:
        """work(), where no signal handler can interrupt it (apart.py). Simulated: here."""
        ...

    def pause(self) -> None:
        """Let other threads run; background loops call it between slices of pure computation."""
        ...

    def wait(self, seconds: float) -> None:
        """Let `seconds` pass: to keep to a rate, never to wait for something. Simulated: nothing.

        A simulated clock does not move by it, so do not loop until the time has come.
        """
        ...

    def spawn(self, module: str) -> Child | None:
        """Start a helper process that runs main() of `module`; None where there are none.

        It finds the marram that this process runs, is a little less urgent, inherits no lock and
        no descriptor but stderr and, not locked, that of the directory this env was made for (E5).
        It does not hear this terminal's Ctrl-C, talks by posix.parent_channel(), and finds files by
        posix.parent_env(). Whether it gets as far as main() shows when it answers. Raises OSError:
        it could not be started.
        """
        ...
