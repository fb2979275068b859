"""The Env of a store that is never opened again: no disk, no threads, and clocks that a test moves.

Files keep their contents only while the store opens. After that they keep their length, so memory
does not grow with the number of writes.

The wall clock is time.time(), so freezegun, time-machine and mocks move it. The monotonic clock is
the real one, so a timeout also ends while time is frozen. advance() moves both.

FakeEnv is also the node's Loop. Timers and background work run when a client's thread calls
run_due().

Not here: the lock, and when run_due() is called (instance.py).
Threading: under the instance's lock, except for call_soon_threadsafe().
"""

from __future__ import annotations

import errno
import os
import sched
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

T = TypeVar("T")

real_seconds: Final[Callable[[], float]] = partial(getattr(threading, "_time", time.monotonic))
"""The real time.monotonic(), which freezegun replaces neither in `threading` nor in a partial."""

_FREE_BYTES: Final = 1 << 50


class _Contents:
    __slots__ = ("data", "size")

    def __init__(self) -> None:
        self.data = bytearray()  # may be shorter than `size`; the rest reads as zeros
        self.size = 0


class _MemoryFile:
    """An open file; see env.api."""

    def __init__(self, env: FakeEnv, path: str, contents: _Contents) -> None:
        self.path = path
        self._env = env
        self._contents = contents

    def size(self) -> int:
        return self._contents.size

    def is_in_place(self) -> bool:
        return True

    def identity(self) -> int:
        return id(self._contents)

    def read(self, size: int, offset: int) -> bytes:
        size = max(0, min(size, self._contents.size - offset))
        return bytes(self._contents.data[offset : offset + size]).ljust(size, b"\0")

    expect = read

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        self.allocate(offset, len(data))
        if self._env.keeps_writes:
            kept = self._contents.data
            kept += bytes(max(0, offset - len(kept)))
            kept[offset : offset + len(data)] = data

    def allocate(self, offset: int, size: int) -> None:
        self._contents.size = max(self._contents.size, offset + size)

    def truncate(self, size: int) -> None:
        self._contents.size = size
        del self._contents.data[size:]

    def prewrite(self, offset: int, size: int) -> None:
        pass

    def window(self, offset: int, size: int) -> None:
        return None

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        self.write(b"".join(pieces), offset)

    def write_back(self, size: int, offset: int) -> None:
        pass

    def close(self) -> None:
        pass

    sync = sync_data = close


class _Lock:
    def __init__(self, env: FakeEnv, file: _MemoryFile) -> None:
        self.env = env
        self.file = file

    def release(self) -> None:
        pass


class _Once:
    """Work that runs at most once: a Task, or a Timer."""

    def __init__(self, work: Callable[[], None]) -> None:
        self._work: Callable[[], None] | None = work
        self.on_cancel: Callable[[], None] | None = None

    def run(self) -> None:
        work, self._work = self._work, None
        if work is not None:
            work()

    def join(self, timeout_s: float | None = None) -> bool:
        self.run()
        return True

    def cancel(self) -> None:
        work, self._work = self._work, None
        if work is not None and self.on_cancel is not None:
            self.on_cancel()


class FakeEnv:
    """Implements env.api's Env, and the node's Loop.

    keeps_writes: whether what is written can be read back.
    ahead_ns, skipped_ns: how far the wall clock and the monotonic clock have been advanced.
    has_work: whether run_due() may find something to run.
    """

    def __init__(self) -> None:
        self.keeps_writes = True
        self.ahead_ns = self.skipped_ns = 0
        self.has_work = False
        self.failed_threads: dict[str, str] = {}  # stays empty: the caller gets the exception
        self._files: dict[str, _Contents] = {}
        self._directories = {"/"}
        self._soon: deque[Callable[[], None]] = deque()
        self._timers = sched.scheduler(lambda: self.monotonic_ns() / 1e9, lambda _: None)

    # -- files -----------------------------------------------------------------------------------

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> _MemoryFile:
        if exclusive and path in self._files:
            raise _error(errno.EEXIST, path)
        if create or exclusive:
            self._files.setdefault(path, _Contents())
        return _MemoryFile(self, path, self._contents(path))

    def exists(self, path: str) -> bool:
        return path in self._files or path in self._directories

    def is_locked(self, path: str) -> bool:
        return False

    def list_dir(self, path: str) -> list[str]:
        if path not in self._directories:
            raise _error(errno.ENOENT, path)
        paths = (each.rpartition("/") for each in (*self._files, *self._directories))
        return sorted(name for parent, _, name in paths if name and parent == path.rstrip("/"))

    def make_dir(self, path: str) -> None:
        self._directories.add(path)

    def rename(self, source: str, target: str) -> None:
        self.link(source, target)
        self.remove(source)

    def link(self, source: str, target: str) -> None:
        self._files[target] = self._contents(source)

    def remove(self, path: str) -> None:
        self._contents(path)
        del self._files[path]

    def remove_dir(self, path: str) -> None:
        self._directories.discard(path)

    def sync_dir(self, path: str) -> None:
        pass

    def free_bytes(self, path: str) -> int:
        return _FREE_BYTES

    def has_memory(self, size_bytes: int) -> bool:
        return True

    def lock(self, path: str, *, write: bool = True, alone: bool = True) -> _Lock:
        return _Lock(self, self.open(path, create=True))

    def _contents(self, path: str) -> _Contents:
        if path not in self._files:
            raise _error(errno.ENOENT, path)
        return self._files[path]

    # -- clocks, identity, randomness --------------------------------------------------------------

    def wall_ms(self) -> int:
        return (round(time.time() * 1e6) + self.ahead_ns // 1000) // 1000

    def monotonic_ns(self) -> int:
        return int(real_seconds() * 1e9) + self.skipped_ns

    def random_bytes(self, size: int) -> bytes:
        return os.urandom(size)

    def pid(self) -> int:
        return os.getpid()

    def hostname(self) -> str:
        return "localhost"

    # -- background work, and the loop -------------------------------------------------------------

    def start(self, name: str, work: Callable[[], None]) -> _Once:
        task = _Once(work)
        self.call_soon_threadsafe(task.run)
        return task

    def later(self, seconds: float, name: str, work: Callable[[], None]) -> _Once:
        return self.call_later(seconds, work)

    def uninterrupted(self, work: Callable[[], T]) -> T:
        return work()

    def pause(self) -> None:
        pass

    def wait(self, seconds: float) -> None:
        pass

    def spawn(self, module: str) -> None:
        return None

    def call_soon_threadsafe(self, callback: Callable[[], None]) -> None:
        self._soon.append(callback)
        self.has_work = True

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> _Once:
        timer = _Once(callback)
        timer.on_cancel = partial(self._timers.cancel, self._timers.enter(delay_s, 0, timer.run))
        self.has_work = True
        return timer

    def run_due(self) -> float | None:
        """Run what is due. Return the seconds until the next timer, or None if there is none."""
        self.has_work = False
        while True:
            while self._soon:
                self._soon.popleft()()
            left_s = self._timers.run(blocking=False)
            if not self._soon:
                if left_s is not None:
                    self.has_work = True
                return left_s


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)
