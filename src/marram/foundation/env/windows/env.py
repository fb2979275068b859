"""WindowsEnv: the implementation of Env for Windows.

It differs from what api.py describes in three ways, none of which a single store relies on:

* A locked directory cannot be moved, so its files are found by their paths. Links in its own path
  are resolved when it is locked.
* rename() takes only files, and raises FileBusy for a target that is open, also in this process.
* Only a file that is open for writing can be synced.

Other users cannot access a new directory (access.py), and files inherit their directory's ACL.

Threading: as posix.py.
"""

from __future__ import annotations

import errno
import mmap
import os
import shutil
import socket
import time
from collections.abc import Callable
from contextlib import closing
from ctypes import byref

from marram.foundation.env.alarms import ignoring
from marram.foundation.env.api import Child, Env, File, FileBusy, LockedDirectory
from marram.foundation.env.layout import TABLES
from marram.foundation.env.runtime import Runtime
from marram.foundation.env.windows import access, calls, files
from marram.foundation.env.windows.locks import Holder


class _Directory:
    """A locked directory: its path as it was given, and without links."""

    def __init__(self, path: str, real_path: str, holder: Holder) -> None:
        self.path = path
        self.real_path = real_path
        self.holder = holder


class _Lock:
    def __init__(self, env: WindowsEnv, holder: Holder) -> None:
        self.env = env
        self.file = holder.file
        self.release = holder.release


class WindowsEnv(Runtime):
    """The real files, clocks and threads. Instances differ only in their locked directories."""

    __slots__ = ("_directories",)

    # Before Python 3.13, monotonic_ns() advances only every 15.6 ms.
    monotonic_ns: Callable[[], int] = staticmethod(time.perf_counter_ns)

    def __init__(self, directories: tuple[_Directory, ...] = ()) -> None:
        super().__init__()
        self._directories = directories

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        place = self._place(path)
        file = files.File(
            place, files.open_file(place, write=write, create=create, exclusive=exclusive)
        )
        file.path = path
        return file

    def exists(self, path: str) -> bool:
        try:
            os.stat(self._place(path))
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def is_locked(self, path: str) -> bool:
        place = self._place(path)
        with closing(files.File(place, files.open_file(place))) as file:
            if not files.lock(file.fd):
                return True
            files.unlock(file.fd)
        return False

    def list_dir(self, path: str) -> list[str]:
        place = self._place(path)
        files.check_not_file(place)
        return sorted(name for name in os.listdir(place) if not name.startswith(files.REMOVED))

    def make_dir(self, path: str) -> None:
        place = files.checked(os.path.abspath(self._place(path)))
        if os.path.isdir(place):
            return
        if (parent := os.path.dirname(place)) != place:
            self.make_dir(parent)
        try:
            calls.CreateDirectoryW(place, byref(access.for_directory()))
        except OSError as error:
            # If the directory exists now, another process has just created it.
            if not os.path.isdir(place):
                error.filename = path
                raise

    def rename(self, source: str, target: str) -> None:
        files.rename(self._place(source), self._place(target))

    def remove(self, path: str) -> None:
        files.remove(self._place(path))

    def remove_dir(self, path: str) -> None:
        place = self._place(path)
        files.sweep(place)
        files.patiently(lambda: os.rmdir(place), path)

    def link(self, source: str, target: str) -> None:
        files.patiently(lambda: os.link(self._place(source), self._place(target)), source)

    def sync_dir(self, path: str) -> None:
        place = self._place(path)
        try:
            fd = _open_to_sync(place)
        except FileBusy as error:
            # FileBusy promises that nothing has changed, but the caller has already changed the
            # directory.
            raise OSError(errno.EIO, error.strerror, path) from error
        with closing(files.File(place, fd)) as directory:
            try:
                directory.sync()
            except OSError as error:
                # A network share, which may hold backups, cannot sync a directory. Its server is
                # responsible for that.
                if error.winerror != calls.ERROR_INVALID_FUNCTION:
                    raise

    def free_bytes(self, path: str) -> int:
        return shutil.disk_usage(self._place(path)).free

    def has_memory(self, size_bytes: int) -> bool:
        with ignoring(OSError, ValueError, OverflowError):
            # The mapping uses no physical memory, because none of its pages is touched.
            mmap.mmap(-1, size_bytes).close()
            return True
        return False

    def lock(self, path: str, *, write: bool = True, alone: bool = True) -> LockedDirectory:
        parent, name = os.path.split(path)
        real_path = os.path.realpath(self._place(parent))
        holder = Holder(os.path.join(real_path, name), write=write, alone=alone)
        if write:
            files.sweep(real_path)
            files.sweep(os.path.join(real_path, TABLES))
        directory = _Directory(parent.rstrip("/") or ".", real_path, holder)
        return _Lock(WindowsEnv((directory, *self._directories)), holder)

    def hostname(self) -> str:
        return socket.gethostname()

    def spawn(self, module: str) -> Child | None:
        return None  # the lsm engine then compacts on a thread

    def _place(self, path: str) -> str:
        """The path to give to Windows. Raises OSError in a directory that is no longer locked."""
        for directory in self._directories:
            if f"{path}/".startswith(f"{directory.path}/"):
                if directory.holder.is_released:
                    raise OSError(errno.EBADF, "the directory is no longer locked", path)
                return os.path.normpath(directory.real_path + path[len(directory.path) :])
        return f"{path}/" if path.endswith(":") else path  # "C:" is that drive's current directory


def _open_to_sync(directory: str) -> int:
    try:
        return files.open_directory(directory, calls.GENERIC_WRITE)
    except PermissionError:  # in the root of C:, a user may only add directories
        return files.open_directory(directory, calls.FILE_APPEND_DATA)


_DEFAULT_ENV = WindowsEnv()
_DEFAULT_ENV.serve_process()


def default_env() -> Env:
    """See posix_env()."""
    return _DEFAULT_ENV
