"""The lock of a directory. Windows has no such lock, so a Holder combines three things:

    a handle of the directory   which does not let it be moved or removed
    a lock on the file LOCK     if the directory has one, as that of every open store does
    a named mutex               for a directory without LOCK, such as the target of a backup

No thread acquires the mutex: only the existence of its name matters. A holder creates the name for
its kind of lock, shared or exclusive, and then checks that the other kind's name does not exist.
The names are local to the logon session, so that a user in another session cannot block a store by
taking them.

Threading: any thread.
"""

from __future__ import annotations

import ctypes
import errno
import os
import time
from _winapi import CloseHandle
from contextlib import ExitStack, closing
from typing import Final

from marram.foundation.env import forks
from marram.foundation.env.api import DirectoryBusy
from marram.foundation.env.uninterrupted import keep_threads
from marram.foundation.env.windows import calls, files

# Locking is retried: another process's failed attempt keeps a mutex name for a moment, and a killed
# process's locks may be released late.
_TRIES: Final = 5
_PAUSE_S: Final = 0.01

_holders: Final[set[Holder]] = set()  # guarded by forks.postponed()


class Holder:
    """This process's lock on a directory. The arguments and errors are those of Env.lock()."""

    def __init__(self, path: str, *, write: bool, alone: bool) -> None:
        self.file: files.File | None = None
        self.is_released = False
        self._is_alone = alone
        with ExitStack() as held:
            share = files.SHARE_ALL & ~calls.FILE_SHARE_DELETE
            fd = files.open_directory(os.path.dirname(path), calls.FILE_LIST_DIRECTORY, share)
            held.callback(os.close, fd)
            status = os.fstat(fd)
            # Use only the bits of st_dev and st_ino that all versions of Python report.
            self._name = f"Local\\marram-{status.st_dev % 2**32:x}-{status.st_ino % 2**64:x}"
            for _ in range(_TRIES):
                with forks.postponed(), ExitStack() as attempt:
                    if any(each._conflicts_with(self) for each in list(_holders)):
                        raise _busy("this process", os.getpid(), path)
                    if self._take_name(attempt) and self._take_file(attempt, path, write):
                        held.push(attempt.pop_all())
                        self._held = held.pop_all()
                        _holders.add(self)
                        keep_threads(True)
                        return
                time.sleep(_PAUSE_S)
        raise _busy("another process", 0, path)

    def release(self) -> None:
        """Unlock the directory; idempotent."""
        with forks.postponed():
            self.is_released = True
            _holders.discard(self)
            keep_threads(bool(_holders))
            self._held.close()

    def _conflicts_with(self, other: Holder) -> bool:
        return self._name == other._name and (self._is_alone or other._is_alone)

    def _take_name(self, held: ExitStack) -> bool:
        own, other = ("alone", "shared") if self._is_alone else ("shared", "alone")
        try:
            ctypes.set_last_error(0)
            handle = calls.CreateMutexW(None, False, f"{self._name}-{own}")
            is_new = ctypes.get_last_error() != calls.ERROR_ALREADY_EXISTS
            held.callback(CloseHandle, handle)
        except PermissionError:
            # A process with other access rights has created the mutex.
            is_new = False
        return (is_new or not self._is_alone) and not _exists(f"{self._name}-{other}")

    def _take_file(self, held: ExitStack, path: str, write: bool) -> bool:
        if not write and not os.path.exists(path):
            return True
        file = files.File(path, files.open_file(path, write=write, create=write))
        held.enter_context(closing(file))
        held.callback(files.unlock, file.fd)
        self.file = file if write else None
        return files.lock(file.fd, alone=self._is_alone)


def _exists(name: str) -> bool:
    try:
        CloseHandle(calls.OpenMutexW(calls.SYNCHRONIZE, False, name))
    except (FileNotFoundError, PermissionError) as error:
        return isinstance(error, PermissionError)
    return True


def _busy(holder: str, pid: int, path: str) -> DirectoryBusy:
    error = DirectoryBusy(errno.EWOULDBLOCK, f"locked by {holder}", path)
    error.pid = pid
    return error
