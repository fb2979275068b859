"""The tables and blobs that snapshots go on reading after the store was handed over.

The next owner removes files as it compacts, and knows nothing of this process's snapshots. So all
their files are opened while the directory is still locked: a removed file stays readable through an
open descriptor. The caches keep their bounds, and take their files from here instead of the
directory. The descriptors are closed when the last snapshot is dropped.

If that would leave the process short of descriptors, no file is kept, and reads of tables raise.

Not here: which files the snapshots need (tables.py).
Threading: any thread; nothing changes after the constructor.
"""

from __future__ import annotations

import errno
from collections.abc import Collection

from marram.errors import Closed, Moved
from marram.foundation.env.api import Env, File
from marram.foundation.env.limits import free_descriptors
from marram.foundation.env.wrappers import FileWrapper

# This many descriptors must stay free for the program and its connection to the next owner.
_SPARE_DESCRIPTORS = 32


class KeptFiles:
    """The FileSource of the caches of tables and blobs after a hand-over."""

    def __init__(self, env: Env, paths: Collection[str]) -> None:
        """Open all the files, or none. This does not raise."""
        self.uninterrupted = env.uninterrupted
        self.pause = env.pause
        self._files: dict[str, File] = {}
        self._failure = ""
        try:
            if paths and len(paths) + _SPARE_DESCRIPTORS > free_descriptors():
                raise OSError(errno.EMFILE, "too many open files; raise the limit with `ulimit -n`")
            for path in paths:
                self._files[path] = env.open(path)
        except OSError as error:
            while self._files:
                self._files.popitem()[1].close()
            self._failure = (
                "the snapshot was lost when the store moved to another process, because its "
                f"{len(paths)} files could not be kept open ({error}). Take a new snapshot"
            )

    def open(self, path: str) -> File:
        """Return a file that was kept open.

        Raises Closed if the files could not be kept open, and Moved if no snapshot uses this file.
        """
        file = self._files.get(path)
        if file is None:
            raise Closed(self._failure) if self._failure else Moved()
        return _SharedFile(file)


class _SharedFile(FileWrapper):
    """A kept file, for one of its readers. Closing it leaves it open for the others."""

    def close(self) -> None:
        """Do nothing."""
