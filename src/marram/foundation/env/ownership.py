"""To whom new files belong, and what to do where they belong to another user.

Owns the one rule: what root makes gets the owner and the group of the directory that it is in. So a
command that root ran once does not shut out the user whose store it is. SQLite does so, too.

W1  a symbolic link is never followed, nor is anything given away that was there before: the owner
    of the directory may have put it there to get hold of it.

Threading: any.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from marram.foundation.env.layout import TABLES

_FILE_MODE: Final = 0o600
_DIRECTORY_MODE: Final = 0o700


def open_file(path: str, flags: int, *, dir_fd: int | None = None) -> int:
    """os.open(), which makes files with mode 0600. Raises OSError."""
    if not flags & os.O_CREAT or os.geteuid():
        return os.open(path, flags, _FILE_MODE, dir_fd=dir_fd)
    flags |= os.O_NOFOLLOW
    while True:
        if not flags & os.O_EXCL:
            with suppress(FileNotFoundError):
                return os.open(path, flags & ~os.O_CREAT, dir_fd=dir_fd)
        with _folder(path, dir_fd) as (name, folder):
            try:
                fd = os.open(name, flags | os.O_EXCL, _FILE_MODE, dir_fd=folder)
            except FileExistsError:
                if flags & os.O_EXCL:
                    raise
                continue  # another process has just made it
            _give(fd, folder)
            return fd


def make_directory(path: str, *, dir_fd: int | None = None) -> None:
    """os.mkdir(), with mode 0700. Raises OSError."""
    if os.geteuid():
        os.mkdir(path, _DIRECTORY_MODE, dir_fd=dir_fd)
        return
    with _folder(path, dir_fd) as (name, folder):
        os.mkdir(name, _DIRECTORY_MODE, dir_fd=folder)
        fd = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        try:
            if not os.listdir(fd):  # else another one was put in its place (W1)
                _give(fd, folder)
        finally:
            os.close(fd)


def admit_to_socket(path: str) -> None:
    """Let the owner of its directory use a Unix socket that was just bound. Raises OSError."""
    with _folder(path, None) as (name, folder):
        fd = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        try:
            if stat.S_ISSOCK(os.fstat(fd).st_mode):  # W1
                with suppress(FileNotFoundError):  # a chroot without /proc
                    os.chmod(f"/proc/self/fd/{fd}", _FILE_MODE)
                    if not os.geteuid():
                        about = os.fstat(folder)
                        os.chown(f"/proc/self/fd/{fd}", about.st_uid, about.st_gid)
        finally:
            os.close(fd)


def explain(error: PermissionError, path: str) -> bool:
    """Have the error say what to do, if the file, or else its directory, is another user's.

    Returns whether it is.
    """
    directory = os.path.dirname(path)
    if os.path.basename(directory) == TABLES:
        directory = os.path.dirname(directory)
    user = os.geteuid()
    for place in (path, directory):
        with suppress(OSError):
            owner = os.lstat(place).st_uid
            if owner != user:
                error.filename = path
                error.strerror = (
                    f"it belongs to user {owner}, and this process runs as user {user}: as root, "
                    f"`chown -R {user}:{os.getegid()} {directory}` gives the store to this user; "
                    "if several users need it, run `marram serve`, and connect()"
                )
                return True
    return False


@contextmanager
def _folder(path: str, dir_fd: int | None) -> Iterator[tuple[str, int]]:
    """The name of a file, and a descriptor of the directory that it is in. Errors name the path."""
    above, name = os.path.split(path.rstrip("/"))
    try:
        fd = os.open(above or ".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=dir_fd)
        try:
            yield name, fd
        finally:
            os.close(fd)
    except OSError as error:
        error.filename = path
        raise


def _give(fd: int, folder: int) -> None:
    about = os.fstat(folder)
    with suppress(OSError):  # not on every network file system, nor for every user in a container
        os.fchown(fd, about.st_uid, about.st_gid)
