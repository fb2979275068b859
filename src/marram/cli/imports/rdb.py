"""Import from an RDB file: selects its keys, and writes them in batches.

A key keeps its deadline to the millisecond; an expired key is not copied. At most one batch, or one
value larger than a batch, is in memory at a time.

Not here: the file format (storage/interchange/rdb_file.py), and the report (importer.py).

Threading: the main thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import BinaryIO, Final, NamedTuple

from marram.cli.imports.importer import Importer
from marram.cli.imports.skipped import SkippedKeys
from marram.cli.options import KEYSPACES
from marram.cli.progress import Callback
from marram.cli.sink import BATCH_ROWS, longest
from marram.commands.glob import Glob
from marram.foundation.knobs import knob
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import Doubt, Item, Library, OtherKey, read_file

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


def begin_file(stream: BinaryIO) -> Iterator[Item]:
    """Return a file's items. The first is read now, so a wrong file fails before a store is made.

    Raises InvalidArgument if it is not an RDB file, or its beginning is damaged.
    """
    items = read_file(stream)
    # Wrap the list in an iterator, so that the first item is freed once it has been consumed.
    first = iter(list(islice(items, 1)))
    return chain(first, items)


def copy_file(
    items: Iterator[Item], importer: Importer, selection: Selection, on_progress: Callback | None
) -> int:
    """Copy a file's keys; return the number of its function libraries, which are skipped.

    Raises InvalidArgument if the file is damaged. Keys written until then stay.
    """
    tally, sink = importer.tally, importer.sink
    glob = None if selection.pattern is None else Glob(selection.pattern)
    rows: list[Row] = []
    libraries = seen = size = 0
    now_ms = sink.now_ms()
    for found in items:
        if isinstance(found, Library):
            libraries += 1
            continue
        if isinstance(found, Doubt):
            tally.warnings.append(found.text)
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
    return libraries
