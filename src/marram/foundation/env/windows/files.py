"""Files on Windows.

* A file is opened so that it can be renamed and removed meanwhile.
* Another program, such as a virus scanner, may have opened a file without allowing that. A call on
  such a file is retried for BUSY_S, and then raises FileBusy. It has changed nothing.
* A deleted file may keep its name until its last handle is closed. So it is renamed first.
* Windows enforces a lock against reads and writes. So a lock covers one byte far beyond the end of
  the file.

Not here: directories (env.py, locks.py).
Threading: as file.py.
"""

from __future__ import annotations

import ctypes
import errno
import msvcrt
import os
import time
from _winapi import CloseHandle
from collections.abc import Callable
from contextlib import suppress
from ctypes import byref
from ctypes.wintypes import DWORD
from typing import Final, TypeVar

from marram.foundation.env.api import FileBusy
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.file import PosixFile
from marram.foundation.env.windows import calls

T = TypeVar("T")

BUSY_S: Final = 2.0
REMOVED: Final = ".marram-removed-"
"""The name prefix of a removed file that an open handle still keeps in its directory."""

SHARE_ALL: Final = calls.FILE_SHARE_READ | calls.FILE_SHARE_WRITE | calls.FILE_SHARE_DELETE

_HELD: Final = (
    calls.ERROR_SHARING_VIOLATION,
    calls.ERROR_LOCK_VIOLATION,
    calls.ERROR_USER_MAPPED_FILE,
)
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.001, 0.1
_LOCKED_BYTE: Final = 1 << 62
_CALL_BYTES: Final = 1 << 24  # the most that one call reads or writes


class File(PosixFile):
    """An open descriptor. It is never mapped, because a mapped file cannot be truncated."""

    __slots__ = ()

    def __init__(self, path: str, fd: int) -> None:
        self.path = path
        self.fd = fd
        self._place = os.path.abspath(path)
        self._has_windows = False
        self._unsynced = 0
        self._sync_from = 0.0

    def is_in_place(self) -> bool:
        try:
            # Not os.stat(), which reports no inode for a file that it is not allowed to open.
            fd = open_handle(self._place, calls.FILE_READ_ATTRIBUTES)
        except OSError as error:
            return not isinstance(error, FileNotFoundError)
        try:
            return os.path.sameopenfile(fd, self.fd)
        finally:
            os.close(fd)

    def size(self) -> int:
        return os.fstat(self.fd).st_size

    def read(self, size: int, offset: int) -> bytes:
        handle, done = self._handle_for(size, offset), DWORD()
        room, parts = ctypes.create_string_buffer(min(size, _CALL_BYTES)), []
        while size:
            try:
                calls.ReadFile(handle, room, min(size, _CALL_BYTES), byref(done), _at(offset))
            except OSError as error:
                if error.winerror != calls.ERROR_HANDLE_EOF:
                    error.filename = self.path
                    raise
                break
            if not done.value:
                break
            parts.append(ctypes.string_at(room, done.value))
            size, offset = size - done.value, offset + done.value
        return b"".join(parts)

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        handle, done = self._handle_for(len(data), offset), DWORD()
        rest = memoryview(data).cast("B")
        while rest:
            piece = bytes(rest[:_CALL_BYTES])
            calls.WriteFile(handle, piece, len(piece), byref(done), _at(offset))
            if not done.value:
                raise OSError(errno.EIO, "the device took no bytes", self.path)
            rest, offset = rest[done.value :], offset + done.value

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        for piece in pieces:
            self.write(piece, offset)
            offset += len(piece)

    def truncate(self, size: int) -> None:
        # Avoid os.ftruncate(). It relies on the file position, which another thread's read may
        # move.
        end = ctypes.c_int64(size)
        arguments = (
            self._handle_for(size, 0),
            calls.FILE_END_OF_FILE_INFO,
            byref(end),
            ctypes.sizeof(end),
        )
        patiently(lambda: calls.SetFileInformationByHandle(*arguments), self.path)

    def sync_data(self) -> None:
        self.sync()

    def sync(self) -> None:
        calls.FlushFileBuffers(msvcrt.get_osfhandle(self.fd))

    def _reserve(self, offset: int, size: int) -> bool:
        # Windows does not promise that a file which is merely extended reads as zeros.
        return False

    def _handle_for(self, size: int, offset: int) -> int:
        if size < 0 or offset < 0:  # to WriteFile(), -1 means the end of the file
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.path)
        return msvcrt.get_osfhandle(self.fd)


def patiently(call: Callable[[], T], path: str, held: tuple[int, ...] = _HELD) -> T:
    """Return call(), retrying for BUSY_S while it fails with an error code in `held`.

    Raises FileBusy, OSError.
    """
    pause_s, until = _PAUSE_MIN_S, time.monotonic() + BUSY_S
    while True:
        try:
            return call()
        except OSError as error:
            if error.winerror not in held:
                error.filename = path
                raise
            if time.monotonic() >= until:
                why = f"another program, such as a virus scanner, holds it ({error.strerror})"
                raise FileBusy(errno.EBUSY, why, path) from error
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _PAUSE_MAX_S)


def open_handle(
    path: str,
    access: int,
    how: int = calls.OPEN_EXISTING,
    *,
    share: int = SHARE_ALL,
    flags: int = 0,
    security: calls.SecurityAttributes | None = None,
) -> int:
    """Call CreateFileW() once; return a descriptor, in binary mode. Raises OSError."""
    fill_standard()
    attributes = None if security is None else byref(security)
    handle = calls.CreateFileW(checked(path), access, share, attributes, how, flags, None)
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    except OSError:
        CloseHandle(handle)
        raise


def open_file(
    path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
) -> int:
    """Like Env.open(), but return a descriptor."""
    access = calls.GENERIC_READ | (calls.GENERIC_WRITE if write else 0)
    how = calls.CREATE_NEW if exclusive else calls.OPEN_ALWAYS if create else calls.OPEN_EXISTING
    try:
        return patiently(lambda: open_handle(path, access, how), path)
    except PermissionError:
        if not os.path.isdir(path):
            raise
    raise OSError(errno.EEXIST if exclusive else errno.EISDIR, "it is a directory", path)


def open_directory(path: str, access: int, share: int = SHARE_ALL) -> int:
    """Return a descriptor of a directory. Raises FileBusy, OSError."""
    check_not_file(path)
    flags = calls.FILE_FLAG_BACKUP_SEMANTICS
    return patiently(lambda: open_handle(path, access, share=share, flags=flags), path)


def check_not_file(path: str) -> None:
    """Raise NotADirectoryError for a file."""
    if os.path.isfile(path):
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)


def checked(path: str) -> str:
    """Return `path`, or raise ValueError for a null character, at which ctypes would cut it off."""
    if "\0" in path:
        raise ValueError("embedded null character")
    return path


def has_writer(path: str) -> bool:
    """Whether a process has the file open for writing, or exclusively. Raises OSError."""
    try:
        os.close(open_handle(path, calls.GENERIC_READ, share=SHARE_ALL & ~calls.FILE_SHARE_WRITE))
    except FileNotFoundError:
        return False
    except OSError as error:
        if error.winerror != calls.ERROR_SHARING_VIOLATION:
            raise
        return True
    return False


def lock(fd: int, *, alone: bool = True, waits: bool = False) -> bool:
    """Lock an open file; return False if another descriptor's lock is in the way."""
    flags = calls.LOCKFILE_EXCLUSIVE_LOCK if alone else 0
    flags |= 0 if waits else calls.LOCKFILE_FAIL_IMMEDIATELY
    try:
        calls.LockFileEx(msvcrt.get_osfhandle(fd), flags, 0, 1, 0, _at(_LOCKED_BYTE))
    except OSError as error:
        if error.winerror != calls.ERROR_LOCK_VIOLATION:
            raise
        return False
    return True


def unlock(fd: int) -> None:
    """End the lock, if there is one. Closing the file may end it only some time later."""
    with suppress(OSError):
        calls.UnlockFileEx(msvcrt.get_osfhandle(fd), 0, 1, 0, _at(_LOCKED_BYTE))


def rename(source: str, target: str) -> None:
    """Replace `target`, which no process may have open. Raises FileBusy, OSError."""
    flags = calls.MOVEFILE_REPLACE_EXISTING | calls.MOVEFILE_WRITE_THROUGH
    held = (*_HELD, calls.ERROR_ACCESS_DENIED)  # the error for an open target
    patiently(lambda: calls.MoveFileExW(checked(source), checked(target), flags), target, held)


def remove(path: str) -> None:
    """Remove a file, and free its name at once. Raises FileBusy, OSError."""
    if os.path.isdir(path):
        raise IsADirectoryError(errno.EISDIR, "it is a directory", path)
    aside = os.path.join(os.path.dirname(path), REMOVED + os.urandom(8).hex())
    patiently(lambda: os.rename(path, aside), path)
    # If the file cannot be deleted now, sweep() tries again later.
    with suppress(OSError):
        patiently(lambda: os.unlink(aside), aside)


def sweep(directory: str) -> None:
    """Delete the files that remove() has left behind, because of a crash or another program."""
    with suppress(OSError):
        for name in os.listdir(directory):
            if name.startswith(REMOVED):
                with suppress(OSError):
                    os.unlink(os.path.join(directory, name))


def _at(offset: int) -> object:
    return byref(calls.Overlapped(offset=offset))
