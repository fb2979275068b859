"""Keeps the tables and blobs of all stores within a quarter of the process's descriptors.

When one more file is opened, the one that was opened first loses its descriptor, and its next read
opens it again. A table keeps its index and its filter meanwhile, which cost far more to load.

Not here: which tables and blobs are in memory (cache.py, blobs.py).
Threading: any thread. A read in flight keeps its descriptor until it ends.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from weakref import ref

from marram.errors import Closed
from marram.foundation.env.api import File, FileSource
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.env.layout import open_required
from marram.foundation.env.limits import max_descriptors
from marram.foundation.env.wrappers import FileWrapper
from marram.foundation.knobs import knob

_SHARE = 4
# The most descriptors to use, however high the process's limit is.
_OPEN_MAX = knob("lsm.descriptors.open_max", 16_384)

# The files that were opened last, oldest first. Only these may have a descriptor.
_opened: deque[ref[_PooledFile]] = deque()


class PooledFiles:
    """The FileSource of one store's caches of tables and blobs."""

    def __init__(self, source: FileSource) -> None:
        self.uninterrupted = source.uninterrupted
        self.pause = source.pause
        self._lock = BriefLock()
        self._source: FileSource | None = source  # guarded by _lock

    def open(self, path: str) -> File:
        """Open a file for reading. Raises Corruption if it is missing; OSError, Closed."""
        file = _PooledFile(self, path)
        self.attach(file)
        return file

    def attach(self, file: _PooledFile) -> File:
        """Open the file that `file` wraps, and return the opened file. Raises like open()."""
        most = min(max_descriptors() // _SHARE, _OPEN_MAX)
        # Other threads may empty _opened between the check and popleft().
        with suppress(IndexError):
            while len(_opened) > most:
                if (oldest := _opened.popleft()()) is not None:
                    oldest.close()
        with self._lock:
            if self._source is None:
                raise Closed("the tables were closed")
            file._file = attached = open_required(self._source, file.path)
        _opened.append(ref(file))
        return attached

    def switch(self, source: FileSource | None) -> None:
        """Open files through this source from now on; with None, open no more."""
        with self._lock:
            self._source = source


class _PooledFile(FileWrapper):
    """A file that is opened whenever it is used without a descriptor."""

    def __init__(self, pool: PooledFiles, path: str) -> None:
        self.path = path
        self._pool = pool

    def __getattr__(self, name: str) -> File:
        """Reopen the file when `_file` is accessed after close() has deleted that attribute."""
        if name != "_file":
            raise AttributeError(name)
        return self._pool.uninterrupted(partial(self._pool.attach, self))

    def read(self, size: int, offset: int) -> bytes:
        """A compiled copy of FileWrapper.read(), so that no signal handler runs during a lookup."""
        return self._file.read(size, offset)

    def close(self) -> None:
        """Drop the descriptor, which is closed with its last reference."""
        with suppress(AttributeError):
            del self._file
