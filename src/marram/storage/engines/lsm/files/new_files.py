"""The tables and blobs that a flush, a load or a merge writes, before any manifest lists them.

Not here: which rows they get (flush.py, loading.py, merge.py), and installing them
(editor.py).
Threading: one thread; names() from any.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.options import Options
from marram.storage.engines.lsm.budget import Budget
from marram.storage.engines.lsm.files.blob import BlobWriter
from marram.storage.engines.lsm.files.blobs import BlobReferences, separated
from marram.storage.engines.lsm.files.table_meta import finish_table, may_lose_fields
from marram.storage.engines.lsm.files.window import RowWindow
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.sstable.frozen import LARGE_BYTES
from marram.storage.engines.sstable.output import TableOutput
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.engines.sstable.writer import TableOptions


def table_options(options: Options, table_bytes: int = 0) -> TableOptions:
    """Return the options for new tables. table_bytes: the total size of the store's tables."""
    block_bytes = Budget.of(options).block_bytes(table_bytes)
    return TableOptions(
        # Double the block size with compression: small blocks compress badly, and a compressed
        # block is less to read.
        block_bytes=block_bytes if options.compression == "none" else 2 * block_bytes,
        compression=options.compression,
        filter_bits_per_key=options.filter_bits_per_key,
    )


def remove_tables(env: Env, directory: str, numbers: Iterable[int]) -> None:
    """Remove the tables and blobs with these numbers, if they exist. No manifest may list them.

    It raises nothing: a file that stays is an orphan, which the next open removes.
    """
    for number in numbers:
        for path in (layout.table_path(directory, number), layout.blob_path(directory, number)):
            with contextlib.suppress(OSError):
                env.remove(path)


class NewFiles:
    """Numbers the files of one job, and removes them if the job fails.

    allocate: returns an unused file number.
    numbers: the numbers of all files that were begun.
    """

    def __init__(
        self,
        env: Env,
        directory: str,
        store_id: bytes,
        options: TableOptions,
        allocate: Callable[[], int],
    ) -> None:
        self.env = env
        self.directory = directory
        self.store_id = store_id
        self.options = options
        self.numbers: list[int] = []
        self._allocate = allocate

    def next_number(self) -> int:
        """Return the number for one more file."""
        self.numbers.append(self._allocate())
        return self.numbers[-1]

    def sync_names(self) -> None:
        """Make the names of the files durable. Raises OSError."""
        self.env.sync_dir(layout.tables_path(self.directory))

    def names(self) -> frozenset[str]:
        """Return the names that the files have, or may come to have."""
        return frozenset(f"{n}.{kind}" for n in self.numbers[:] for kind in ("sst", "blob"))

    def remove(self) -> None:
        """Remove all files that were begun."""
        remove_tables(self.env, self.directory, self.numbers)


class NewTable(TableOutput):
    """A table and its blob, being written from sorted rows.

    large_bytes: only smaller values may be given to `writer` directly; others go through add().
    """

    def __init__(
        self,
        files: NewFiles,
        blob_bytes: int = 0,
        wrapped: Callable[[File], File] = lambda file: file,
    ) -> None:
        """blob_bytes: values of this size and more go to the blob; 0 for none. Raises OSError."""
        self.files = files
        self.number = files.next_number()
        self.large_bytes = min(LARGE_BYTES, blob_bytes or LARGE_BYTES)
        env, directory, store_id = files.env, files.directory, files.store_id
        self._blob_bytes = blob_bytes
        self._blob = BlobWriter(env, directory, files.next_number, store_id, files.options)
        self._references = BlobReferences()
        self._has_field_deadlines = False
        path = layout.table_path(directory, self.number)
        try:
            super().__init__(env, path, self.number, store_id, files.options, wrapped)
        except FileExistsError:
            # This job did not create the file. Only the store's owner may remove it.
            files.numbers.remove(self.number)
            raise

    def add(self, window: RowWindow) -> RowWindow:
        """Write the next rows; return them as the table has them, with pointers into the blob.

        Raises InvalidArgument: they are out of order; OSError.
        """
        self.note_hashes(window)
        if 0 < self._blob_bytes <= max(map(len, window.values)):
            rows = separated(window.versions(), self._blob, self._blob_bytes)
            self._references.count(rows)
            window = RowWindow.of(rows)
        self.writer.add_columns(
            window.keyspace,
            window.keys,
            window.values,
            window.deadlines,
            window.types,
            window.sequences,
        )
        return window

    def note_hashes(self, window: RowWindow) -> None:
        """Record whether any hash in `window` may have field deadlines. add() calls this itself."""
        if window.types and any(map(may_lose_fields, window.values, window.types)):
            self._has_field_deadlines = True

    def finish(self, ranges: Sequence[RangeDeletion] = ()) -> TableMeta | None:
        """Finish the table and the blob, and return the table's description. Call sync() next.

        A table that is empty is removed, and the result is None. Raises OSError.
        """
        env = self.files.env
        table = finish_table(env, self.writer, self.number, ranges, self._has_field_deadlines)
        if table is None:
            self.close()
            env.remove(layout.table_path(self.files.directory, self.number))
        elif (blob := self._blob.finish()) is not None:
            table = replace(table, blobs=self._references.refs({blob.number: blob}))
        return table

    def close(self) -> None:
        """Close the files; idempotent. Raises OSError."""
        super().close()
        self._blob.close()
