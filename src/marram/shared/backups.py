"""Where the backup of a shared directory goes, and how it is refused, on either side of a move.

Threading: any thread.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager

from marram.errors import InvalidArgument, InvalidType, ServerError
from marram.foundation.env.layout import VERSION
from marram.foundation.env.paths import absolute, expand_home, with_slashes
from marram.shared.connect import PROGRAMS, read_info


def backup_path(directory: str, *given: str | os.PathLike[str] | None) -> str:
    """Return where a backup goes: beside the directory for a plain name. Raises InvalidArgument."""
    names = [name for name in given if name is not None]
    if len(names) != 1:
        raise InvalidArgument("give one name or path for the backup")
    (name,) = names
    if not isinstance(name, str | os.PathLike):
        raise InvalidType(f"the backup's name must be str or a path, not {type(name).__name__}")
    if isinstance(name, str) and "://" in name:
        raise InvalidArgument(
            "backup() of a shared store takes no URL: open it with backup_to=URL, or run "
            "`marram serve --backup-to URL` on its directory"
        )
    if isinstance(name, str) and not os.path.dirname(name) and name != "~":
        return with_slashes(os.path.join(os.path.dirname(directory), name))
    return absolute(expand_home(os.fspath(name)))


class BackupRefused(InvalidArgument, ServerError):
    """The target cannot take a backup. It is the error of both sides, so either can be caught."""

    __module__ = "marram.shared.handle"  # where the pickles of 0.3 name it


@contextmanager
def refusing_backup() -> Iterator[None]:
    """Raise BackupRefused for the refusal of either side."""
    try:
        yield
    except (InvalidArgument, ServerError) as error:
        raise BackupRefused(str(error)) from None


@contextmanager
def expecting_backup(directory: str, path: str) -> Iterator[None]:
    """Raise InvalidArgument unless this process sees a new backup at `path` after the block.

    With `marram serve` it only logs that, because the caller may mean a volume of that server.
    """
    was_there = os.path.exists(f"{path}/{VERSION}")
    yield
    if was_there or not os.path.exists(f"{path}/{VERSION}"):
        text = (
            f"the backup was written to {path} in another container, which has the store, and may "
            "be lost with it: choose a volume that all containers mount at the same path"
        )
        if PROGRAMS not in read_info(directory):
            raise InvalidArgument(text)
        logging.getLogger("marram.backup").warning("%s", text)
