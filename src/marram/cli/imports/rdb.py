"""Import from an RDB file: selects its keys, and writes them in batches.

A file's checksum comes last, so the file is read twice, and a damaged one changes nothing.

A key keeps its deadline to the millisecond; an expired key is not copied. At most one batch, or one
value larger than a batch, is in memory at a time.

Not here: the file format (storage/interchange/rdb_file.py), and the report (importer.py).

Threading: the main thread.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import BinaryIO, Final, NamedTuple

from marram.cli.imports.importer import Importer
from marram.cli.imports.rereading import can_reread, temporary_copy
from marram.cli.imports.skipped import SkippedKeys
from marram.cli.options import KEYSPACES
from marram.cli.progress import Callback
from marram.cli.sink import BATCH_ROWS, longest
from marram.commands.glob import Glob
from marram.foundation.knobs import knob
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import Item, Library, OtherKey, read_file
from marram.storage.interchange.text_stream import PIECE_BYTES

_BATCH_BYTES: Final = knob("imports.rdb.batch_bytes", 16 << 20)


class Selection(NamedTuple):
    """Which keys to copy, and to where.

    database: copy only this one; None for all.
    keyspace: the destination; None for the keyspace with the database's number.
    pattern: a glob that keys must match, or None.
    """

    database: int | None
    keyspace: int | None
    pattern: bytes | None


def checked_items(
    source: BinaryIO, stack: ExitStack, on_progress: Callback | None
) -> Iterator[Item]:
    """Read a file to its end, and then return its items from the beginning.

    stack: keeps the copy of a pipe.
    Raises InvalidArgument if it is not an RDB file, is damaged, or lacks writes of its server.
    """
    if not can_reread(source):
        source = temporary_copy(iter(partial(source.read, PIECE_BYTES), b""), stack)
    start, end = source.tell(), source.seek(0, os.SEEK_END)
    source.seek(start)
    for count, _ in enumerate(read_file(source)):
        if on_progress is not None and not count % BATCH_ROWS:
            on_progress(source.tell(), end)
    source.seek(start)
    return read_file(source)


def copy_file(
    items: Iterator[Item], importer: Importer, selection: Selection, on_progress: Callback | None
) -> int:
    """Copy a file's keys; return the number of its function libraries, which are skipped."""
    tally, sink = importer.tally, importer.sink
    glob = None if selection.pattern is None else Glob(selection.pattern)
    rows: list[Row] = []
    libraries = seen = size = 0
    now_ms = sink.now_ms()
    for found in items:
        if isinstance(found, Library):
            libraries += 1
            continue
        database, key = found[:2]
        if selection.database not in (None, database) or (glob and not glob.matches(key)):
            continue
        seen += 1
        keyspace = database if selection.keyspace is None else selection.keyspace
        if isinstance(found, OtherKey):
            tally.others.setdefault(found.type_name, SkippedKeys()).add(database, key)
        elif keyspace >= KEYSPACES:
            importer.skip(database, key, f"of a database beyond {KEYSPACES - 1}")
        elif 0 < found[3] <= now_ms:
            tally.gone += 1
        elif importer.takes_key(database, key) and importer.takes_value(
            database, key, len(found[2]), longest(sink, found[4])
        ):
            if rows and (rows[0][0] != keyspace or len(rows) >= BATCH_ROWS or size >= _BATCH_BYTES):
                importer.write(rows)
                rows, size = [], 0
                if on_progress is not None:
                    on_progress(seen, 0)
            rows.append((keyspace, *found[1:]))
            size += len(key) + len(found[2])
    if rows:
        importer.write(rows)
    importer.finish()
    return libraries
