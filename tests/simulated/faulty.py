"""FaultyEnv: any env, with errors on chosen calls.

Only the rules and their counters are here; everything else is passed to the inner env.

* A rule fails exactly its nth matching call, and the times - 1 calls after it.
* A failed call never reaches the inner env. The exceptions are the prefix of a short write, and
  close, which closes all the same.
* Every rule that matches a call counts it. The first rule that is due decides the error.

What belongs below a file's interface (short writes continued, EINTR) is posix.py's and tested
there. Threading: as the inner env; the counters have a lock.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import TypeVar

from marram.foundation.env.api import Child, Env, File, LockedDirectory, MappedRange, Task, Timer

_FILE_CALLS = [
    "read",
    "size",
    "write",
    "write_back",
    "allocate",
    "window",
    "truncate",
    "sync_data",
    "sync",
    "close",
]
_NAME_CALLS = ["open", "lock", "make_dir", "rename", "remove", "remove_dir", "link", "sync_dir"]
_LOOK_CALLS = ["exists", "list_dir", "free_bytes"]
OPERATIONS = frozenset(_FILE_CALLS + _NAME_CALLS + _LOOK_CALLS)
"""What a Fault can fail, by the names of the methods of File and Env."""


T = TypeVar("T")


@dataclass(slots=True, eq=False)
class Fault:
    """One rule: which calls fail, and how. It counts for one FaultyEnv.

    operation: of OPERATIONS, or a pattern of them ("sync*", "*"). path_glob: of the path as the
    caller gave it (of rename and link: either one). nth: the first matching call that fails, >= 1.
    error: errno. times: how many fail from there on, None for all. short: bytes that a failing
    write writes before it fails; for write alone.
    """

    operation: str
    path_glob: str = "*"
    nth: int = 1
    error: int = errno.EIO
    times: int | None = 1
    short: int | None = None
    seen: int = field(default=0, init=False)
    """Matching calls so far."""
    fired: int = field(default=0, init=False)
    """How many of them failed."""

    def __post_init__(self) -> None:
        # A rule that can never fire would make a test pass for nothing.
        if not any(fnmatchcase(name, self.operation) for name in OPERATIONS):
            raise ValueError(f"no such operation: {self.operation}")
        if self.nth < 1 or (self.times is not None and self.times < 1):
            raise ValueError("nth and times count from 1")
        if self.short is not None and (self.operation != "write" or self.short < 0):
            raise ValueError("short: bytes, >= 0, of operation write")

    def _due(self, operation: str, paths: tuple[str, ...]) -> bool:
        """Count the call if it matches; whether it has to fail."""
        if not fnmatchcase(operation, self.operation):
            return False
        if not any(fnmatchcase(path, self.path_glob) for path in paths):
            return False
        self.seen += 1
        return self.seen >= self.nth and (self.times is None or self.seen < self.nth + self.times)


class FaultyEnv:
    """`inner` with the errors that `faults` ask for."""

    def __init__(self, inner: Env, *faults: Fault) -> None:
        self.inner = inner
        self.read_bytes = 0  # from all files
        self._lock = threading.Lock()
        self._faults = list(faults)  # the list and the counts in it: guarded by _lock

    def add(self, fault: Fault) -> Fault:
        """Put a rule in force; returns it, for its counts."""
        with self._lock:
            self._faults.append(fault)
        return fault

    def clear(self) -> None:
        """Heal: drop all rules."""
        with self._lock:
            self._faults.clear()

    # -- files ---------------------------------------------------------------------------------

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        self._call("open", path)
        return _FaultyFile(
            self, self.inner.open(path, write=write, create=create, exclusive=exclusive)
        )

    def exists(self, path: str) -> bool:
        self._call("exists", path)
        return self.inner.exists(path)

    def is_locked(self, path: str) -> bool:
        return self.inner.is_locked(path)

    def list_dir(self, path: str) -> list[str]:
        self._call("list_dir", path)
        return self.inner.list_dir(path)

    def make_dir(self, path: str) -> None:
        self._call("make_dir", path)
        self.inner.make_dir(path)

    def rename(self, source: str, target: str) -> None:
        self._call("rename", source, target)
        self.inner.rename(source, target)

    def remove(self, path: str) -> None:
        self._call("remove", path)
        self.inner.remove(path)

    def remove_dir(self, path: str) -> None:
        self._call("remove_dir", path)
        self.inner.remove_dir(path)

    def link(self, source: str, target: str) -> None:
        self._call("link", source, target)
        self.inner.link(source, target)

    def sync_dir(self, path: str) -> None:
        self._call("sync_dir", path)
        self.inner.sync_dir(path)

    def free_bytes(self, path: str) -> int:
        self._call("free_bytes", path)
        return self.inner.free_bytes(path)

    def lock(self, path: str, *, write: bool = True, alone: bool = True) -> LockedDirectory:
        self._call("lock", path)
        return _FaultyLock(self, self.inner.lock(path, write=write, alone=alone))

    # -- the rest does not fail ------------------------------------------------------------------

    def has_memory(self, size_bytes: int) -> bool:
        return self.inner.has_memory(size_bytes)

    def wall_ms(self) -> int:
        return self.inner.wall_ms()

    def monotonic_ns(self) -> int:
        return self.inner.monotonic_ns()

    def random_bytes(self, size: int) -> bytes:
        return self.inner.random_bytes(size)

    def pid(self) -> int:
        return self.inner.pid()

    def hostname(self) -> str:
        return self.inner.hostname()

    def start(self, name: str, work: Callable[[], None]) -> Task:
        return self.inner.start(name, work)

    @property
    def failed_threads(self) -> Mapping[str, str]:
        return self.inner.failed_threads

    def later(self, seconds: float, name: str, work: Callable[[], None]) -> Timer:
        return self.inner.later(seconds, name, work)

    def uninterrupted(self, work: Callable[[], T]) -> T:
        return work()

    def pause(self) -> None:
        self.inner.pause()

    def wait(self, seconds: float) -> None:
        self.inner.wait(seconds)

    def spawn(self, module: str) -> Child | None:
        return self.inner.spawn(module)  # the rules do not reach into another process

    def _call(self, operation: str, *paths: str) -> None:
        """Count the call; raise the OSError of the first rule that is due."""
        fault = self._due(operation, *paths)
        if fault is not None:
            raise _os_error(fault, paths[0])

    def _due(self, operation: str, *paths: str) -> Fault | None:
        with self._lock:
            due = [fault for fault in self._faults if fault._due(operation, paths)]
            if not due:
                return None
            due[0].fired += 1
            return due[0]


class _FaultyFile:
    __slots__ = ("_env", "_inner", "path")

    def __init__(self, env: FaultyEnv, inner: File) -> None:
        self.path = inner.path
        self._env = env
        self._inner = inner

    def size(self) -> int:
        self._env._call("size", self.path)
        return self._inner.size()

    def is_in_place(self) -> bool:
        return self._inner.is_in_place()

    def identity(self) -> int:
        return self._inner.identity()

    def read(self, size: int, offset: int) -> bytes:
        self._env._call("read", self.path)
        data = self._inner.read(size, offset)
        self._env.read_bytes += len(data)
        return data

    def expect(self, size: int, offset: int) -> bytes:
        return self._inner.expect(size, offset)

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        fault = self._env._due("write", self.path)
        if fault is not None:
            if fault.short:
                self._inner.write(memoryview(data).cast("B")[: fault.short], offset)
            raise _os_error(fault, self.path)
        self._inner.write(data, offset)

    def allocate(self, offset: int, size: int) -> None:
        self._env._call("allocate", self.path)
        self._inner.allocate(offset, size)

    def prewrite(self, offset: int, size: int) -> None:
        self._inner.prewrite(offset, size)

    def window(self, offset: int, size: int) -> MappedRange | None:
        self._env._call("window", self.path)
        window = self._inner.window(offset, size)
        return None if window is None else _FaultyWindow(self._env, self.path, window)

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        self.write(b"".join(pieces), offset)

    def write_back(self, size: int, offset: int) -> None:
        self._env._call("write_back", self.path)
        self._inner.write_back(size, offset)

    def truncate(self, size: int) -> None:
        self._env._call("truncate", self.path)
        self._inner.truncate(size)

    def sync_data(self) -> None:
        self._env._call("sync_data", self.path)
        self._inner.sync_data()

    def sync(self) -> None:
        self._env._call("sync", self.path)
        self._inner.sync()

    def close(self) -> None:
        self._inner.close()
        self._env._call("close", self.path)


class _FaultyWindow:
    """Its stores count as writes: what they cannot report on a machine, a write can."""

    __slots__ = ("_env", "_inner", "_path")

    def __init__(self, env: FaultyEnv, path: str, inner: MappedRange) -> None:
        self._env = env
        self._path = path
        self._inner = inner

    def __setitem__(self, where: slice, data: bytes | bytearray) -> None:
        fault = self._env._due("write", self._path)
        if fault is not None:
            if fault.short:
                short = data[: fault.short]
                self._inner[where.start or 0 : (where.start or 0) + len(short)] = short
            raise _os_error(fault, self._path)
        self._inner[where] = data

    def release(self) -> None:
        self._inner.release()


class _FaultyLock:
    __slots__ = ("_inner", "env", "file")

    def __init__(self, env: FaultyEnv, inner: LockedDirectory) -> None:
        self.env = FaultyEnv(inner.env)
        self.env._lock, self.env._faults = env._lock, env._faults  # one set of rules for both
        self.file = None if inner.file is None else _FaultyFile(env, inner.file)
        self._inner = inner

    def release(self) -> None:
        self._inner.release()


def _os_error(fault: Fault, path: str) -> OSError:
    return OSError(fault.error, os.strerror(fault.error), path)
