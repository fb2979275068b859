"""import: an RDB file, copied.

Owns which of its keys are copied, and when they are written; the file's bytes are
storage/interchange/rdb_file.py's, the report is arrivals.py's.

F1  a key keeps its deadline to the millisecond; one whose deadline has passed is gone.
F2  memory holds a batch of keys and values, or one larger value.

Threading: the main thread.
"""

from __future__ import annotations

from typing import BinaryIO, Final, NamedTuple

from marram.cli.imports.arrivals import Arrivals
from marram.cli.imports.skipped import Left
from marram.cli.options import KEYSPACES
from marram.cli.progress import Callback
from marram.cli.sink import BATCH_ROWS, longest
from marram.commands.glob import Glob
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import Foreign, Library, read_file

_BATCH_BYTES: Final = 16 << 20


class Chosen(NamedTuple):
    """database: the only one, or None; keyspace: where it goes, or None; pattern: of keys."""

    database: int | None
    keyspace: int | None
    pattern: bytes | None


def copy_file(stream: BinaryIO, arrivals: Arrivals, chosen: Chosen, told: Callback | None) -> int:
    """Copy a file's keys; gives how many libraries of functions it has, which are left.

    Raises InvalidArgument: it is damaged, or none; what was written before stays.
    """
    tally, sink = arrivals.tally, arrivals.sink
    glob = None if chosen.pattern is None else Glob(chosen.pattern)
    rows: list[Row] = []
    libraries = seen = size = 0
    now_ms = sink.now_ms()
    for found in read_file(stream):
        if isinstance(found, Library):
            libraries += 1
            continue
        database, key = found[:2]
        if chosen.database not in (None, database) or (glob and not glob.matches(key)):
            continue
        seen += 1
        keyspace = database if chosen.keyspace is None else chosen.keyspace
        if isinstance(found, Foreign):
            tally.others.setdefault("of a module", Left()).add(database, key)
        elif keyspace >= KEYSPACES:
            arrivals.leave(database, key, f"of a database beyond {KEYSPACES - 1}")
        elif 0 < found[3] <= now_ms:
            tally.gone += 1
        elif arrivals.takes_key(database, key) and arrivals.takes_value(
            database, key, len(found[2]), longest(sink, found[4])
        ):
            if rows and (rows[0][0] != keyspace or len(rows) >= BATCH_ROWS or size >= _BATCH_BYTES):
                arrivals.write(rows)
                rows, size = [], 0
                if told is not None:
                    told(seen, 0)
            rows.append((keyspace, *found[1:]))
            size += len(key) + len(found[2])
    if rows:
        arrivals.write(rows)
    return libraries
