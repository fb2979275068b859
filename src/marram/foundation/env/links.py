"""A short, plain path to any directory: a symbolic link in a private folder.

A Unix socket's path is limited to about 100 bytes, and libraries disagree on how a URL escapes it.
The link has the same name in every process of the user, and stays when they end. Each call
makes it again if a cleaner of /tmp has removed it.

Threading: any thread.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import stat
from contextlib import suppress
from typing import Final

_PLAIN: Final = re.compile(r"[\w./-]{1,103}", re.ASCII)  # 103 bytes is macOS's limit


def plain_path(directory: str, name: str) -> str:
    """Return a path to directory/name that fits a socket's address and needs no escapes in a URL.

    directory: an absolute path. Raises OSError if a link is needed and cannot be created.
    """
    if _PLAIN.fullmatch(path := f"{directory}/{name}"):
        return path
    # Don't use $TMPDIR, which may itself be too long.
    folder = f"/tmp/marram-{os.geteuid()}"
    with suppress(FileExistsError):
        os.mkdir(folder, 0o700)
    status = os.lstat(folder)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        why = "a link to the socket needs this to be a private directory of this user; remove it"
        raise PermissionError(errno.EACCES, why, folder)
    link = f"{folder}/{hashlib.sha256(os.fsencode(directory)).hexdigest()[:24]}"
    try:
        # Touch the link, because cleaners of /tmp remove files by age.
        os.utime(link, follow_symlinks=False)
    except FileNotFoundError:
        with suppress(FileExistsError):
            os.symlink(directory, link)
    return f"{link}/{name}"
