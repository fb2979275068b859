"""Which user new files belong to, and the error message for files of another user.

What root creates gets the owner and group of its directory, as in SQLite. So a command that root
ran once does not lock out the user who owns the store.

While doing so, root never follows a symbolic link and never gives away a file that already existed.
The directory's owner may have put either there to gain access to another file.

Threading: any.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from marram.foundation.env.current import system
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.layout import TABLES

_FILE_MODE: Final = 0o600
_DIRECTORY_MODE: Final = 0o700


def open_file(path: str, flags: int, *, dir_fd: int | None = None) -> int:
    """Like os.open(), but new files get mode 0600 and the right owner. Raises OSError."""
    fill_standard()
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
    """Like os.mkdir(), with mode 0700 and the right owner. Raises OSError."""
    if os.geteuid():
        os.mkdir(path, _DIRECTORY_MODE, dir_fd=dir_fd)
        return
    with _folder(path, dir_fd) as (name, folder):
        os.mkdir(name, _DIRECTORY_MODE, dir_fd=folder)
        fd = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        try:
            # If the new directory has entries, another process has swapped it for an existing one.
            if not os.listdir(fd):
                _give(fd, folder)
        finally:
            os.close(fd)


def admit_to_socket(path: str) -> None:
    """Give the directory's owner access to a Unix socket that was just bound. Raises OSError."""
    with _folder(path, None) as (name, folder):
        system.admit_to_socket(name, folder, _FILE_MODE)


def explain(error: PermissionError, path: str) -> bool:
    """Add advice to the error if the file, or else its directory, belongs to another user.

    Returns whether it did.
    """
    directory = os.path.dirname(path)
    if os.path.basename(directory) == TABLES:
        directory = os.path.dirname(directory)
    user = system.this_user()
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
    """Yield the file's name and a descriptor of its directory. Errors name the whole path."""
    above, name = os.path.split(path.rstrip("/"))
    try:
        fd = os.open(above or ".", system.O_LOOKUP | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=dir_fd)
        try:
            yield name, fd
        finally:
            os.close(fd)
    except OSError as error:
        error.filename = path
        raise


def _give(fd: int, folder: int) -> None:
    about = os.fstat(folder)
    # fchown() fails on some network file systems, and for some users in containers.
    with suppress(OSError):
        os.fchown(fd, about.st_uid, about.st_gid)
