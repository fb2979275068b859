"""A new table's file: how checkpoints, flushes, loads and merges get their rows to the disk.

Not here: the table's bytes (writer.py), and syncing the directory that has its name.
Threading: one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.foundation.env.api import Env, File
from marram.storage.engines.sstable.writer import TableOptions, TableWriter


class TableOutput:
    """A table file being written. Add rows to `writer`, then call writer.finish() and sync().

    After an error, call close().
    """

    def __init__(
        self,
        env: Env,
        path: str,
        number: int,
        store_id: bytes,
        options: TableOptions,
        wrapped: Callable[[File], File] = lambda file: file,
    ) -> None:
        """wrapped: wraps the file, for example to count its bytes.

        Raises OSError; FileExistsError if there is a file at the path.
        """
        self._file = wrapped(env.open(path, write=True, create=True, exclusive=True))
        try:
            self.writer: TableWriter = TableWriter(self._file, number, store_id, options)
        except BaseException:
            self._file.close()
            raise

    def sync(self) -> None:
        """Make the file's contents durable, and close it. Raises OSError."""
        try:
            self._file.sync()
        finally:
            self._file.close()

    def close(self) -> None:
        """Close the file; idempotent. Raises OSError."""
        self._file.close()
