"""Describes a table when it is finished, and checks later that a file is that very table.

Not here: the description itself (version.TableMeta), and the table's format (sstable/).
Threading: one thread for each table.
"""

from __future__ import annotations

from collections.abc import Sequence

from marram.errors import Corruption, InvalidArgument
from marram.foundation.coding.collections import HASH, first_due_of
from marram.foundation.env.api import Env
from marram.storage.engines.lsm.files.blob import POINTER
from marram.storage.engines.lsm.ranges.coverage import stored_stop
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import stop_after
from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.engines.sstable.table import Table
from marram.storage.engines.sstable.writer import TableWriter

STAMP = "stamp"
"""The property that holds a table's stamp: TableMeta.stamp, u64, little-endian."""

FIELD_DEADLINES = "field_deadlines"
"""The property that is 0 if no hash in the table has a field with a deadline."""

_STAMP_BYTES = 8


def finish_table(
    env: Env,
    writer: TableWriter,
    number: int,
    ranges: Sequence[RangeDeletion],
    has_field_deadlines: bool = True,
) -> TableMeta | None:
    """Finish table `number` with a new stamp, and return its description; None if it is empty.

    Its covered_bytes is 0; see Version.enclosed_bytes(). The caller has to sync the file.
    Raises what TableWriter.finish() raises; and InvalidArgument for a range deletion without an end
    in the last keyspace, which no range of stored keys can cover.
    """
    stamp = env.random_bytes(_STAMP_BYTES)
    info = writer.finish(
        {STAMP: stamp} if has_field_deadlines else {STAMP: stamp, FIELD_DEADLINES: 0}, ranges
    )
    if not info.rows and not info.range_deletions:
        return None
    start, stop = _extent(info.smallest, info.largest, ranges)
    lowest, highest = _sequences(
        (info.min_sequence, info.max_sequence) if info.rows else None,
        (info.min_range_sequence, info.max_range_sequence) if info.range_deletions else None,
    )
    return TableMeta(
        number=number,
        size_bytes=info.size_bytes,
        start=start,
        stop=stop,
        rows=info.rows,
        tombstones=info.tombstones,
        min_sequence=lowest,
        max_sequence=highest,
        expirable_rows=info.expirable_rows,
        expirable_bytes=info.expirable_bytes,
        earliest_deadline_ms=info.earliest_deadline_ms,
        latest_deadline_ms=info.latest_deadline_ms,
        range_deletions=info.range_deletions,
        stamp=int.from_bytes(stamp, "little"),
    )


def may_have_field_deadlines(table: Table) -> bool:
    """Whether a hash in a table may have a field with a deadline."""
    return table.properties.get(FIELD_DEADLINES) != 0


def may_lose_fields(value: bytes, type_: int) -> bool:
    """Whether a row may have field deadlines. A hash in a blob is assumed to have some."""
    return type_ == HASH | POINTER or first_due_of(value, type_) > 0


def check_table(table: Table, meta: TableMeta, path: str | None = None) -> None:
    """Check that an open table is the one that `meta` describes, without reading its rows.

    This detects an older file in its place, or a file from a copy of the store that has diverged:
    if all else agrees, their stamps differ. path: for the message. Raises Corruption.
    """
    try:
        start, stop = _extent(table.smallest, table.largest, table.ranges)
    except InvalidArgument as error:
        raise Corruption(str(error), path) from error
    properties = table.properties
    deletions = [deletion.sequence for deletion in table.ranges]
    rows = (properties.get("table.min_sequence"), properties.get("table.max_sequence"))
    if not (isinstance(rows[0], int) and isinstance(rows[1], int)):
        raise Corruption("the table's properties lack its sequence numbers", path)
    lowest, highest = _sequences(
        (rows[0], rows[1]) if table.row_count else None,
        (min(deletions), max(deletions)) if deletions else None,
    )
    for what, found, expected in (
        ("number", table.number, meta.number),
        ("size", table.size_bytes, meta.size_bytes),
        ("rows", table.row_count, meta.rows),
        ("tombstones", properties.get("table.tombstones"), meta.tombstones),
        ("lowest sequence", lowest, meta.min_sequence),
        ("highest sequence", highest, meta.max_sequence),
        ("range deletions", len(deletions), meta.range_deletions),
        ("first key", start, meta.start),
        ("end of the keys", stop, meta.stop),
        ("stamp", properties.get(STAMP), meta.stamp.to_bytes(_STAMP_BYTES, "little")),
    ):
        if found != expected:
            raise Corruption(
                f"this is not the table {meta.number} that is listed in the manifest: its {what} "
                f"is {_brief(found)}, not {_brief(expected)}",
                path,
            )


def _extent(
    smallest: bytes, largest: bytes, ranges: Sequence[RangeDeletion]
) -> tuple[bytes, bytes]:
    """Return a table's range [start, stop) of stored keys, over its rows and range deletions.

    smallest, largest: stored keys of the first and the last row, b"" where there is none.
    """
    starts = [stored_key(deletion.keyspace, deletion.start) for deletion in ranges]
    stops = [stored_stop(deletion) for deletion in ranges]
    if largest:
        starts.append(smallest)
        stops.append(stop_after(largest))
    ends = [stop for stop in stops if stop is not None]
    if not starts:
        raise InvalidArgument("a table must have a row or a range deletion")
    if len(ends) < len(stops):
        raise InvalidArgument("a range deletion in keyspace 255 must have a stop key")
    return min(starts), max(ends)


def _sequences(*parts: tuple[int, int] | None) -> tuple[int, int]:
    """Combine some (lowest, highest) sequence numbers into one such pair; skip None."""
    there = [part for part in parts if part is not None]
    return min(part[0] for part in there), max(part[1] for part in there)


def _brief(value: object) -> str:
    return repr(value[:32]) if isinstance(value, bytes) else str(value)
