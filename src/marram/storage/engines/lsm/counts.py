"""Counting keys: exact when asked, although a write never reads what it replaces.

The count of a physical keyspace is a sum. `table_counts` says how many keys the tables hold, and
the tally of each memtable (tally.py) says how that memtable changes the number. A tally that
is `cleared` hides everything older.

A write can't afford to look its key up in the tables. So a key that enters a memtable is counted as
new, and is *unsure*. When the count is asked for, the unsure keys are looked up and the tallies are
corrected. A flush looks them up too, if the keyspace has few or the count was asked for
since the last flush. Otherwise the count becomes unknown, and the next request counts all keys,
once. resolve() does all of this at once, and recount.py does it in pieces. In a store with a limit,
each write does look its keys up, and weights.py corrects the tally with what it finds.

`table_counts` and each tally have to be right by themselves, not only in their sum. A flush writes
`table_counts` to the manifest, and recovery replays the log on top of that.

estimate() reads nothing from disk. It may find keys in a keyspace that has none, but never the
reverse.

Not here: the numbers themselves, which the engine and its memtables own.

Threading: under the store's lock, or on the one thread that writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import ceil
from typing import Protocol

from marram.foundation.coding.batch import KEYSPACES, OWN_KEYSPACE
from marram.foundation.coding.entry import Stored, deadline_of
from marram.storage.engines.lsm.memtable.memtable import DELETED, Memtable, Tree
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import Counts, Version

GetOlder = Callable[[int, bytes], Stored | None]
"""get_older(n, key): a key's entry in the data older than memtable n.

The result is DELETED or None if the key is missing there.
"""

CountFrom = Callable[[int], tuple[int, int]]
"""count_from(n): (keys, keys with a deadline) in memtable n and all older data.

If n is past the last memtable, only the tables are counted.
"""


class TableRows(Protocol):
    """What the tables' indexes say about their rows."""

    def least_rows(self, meta: TableMeta, keyspaces: range) -> list[int]:
        """Return a lower bound of a table's rows in each of the keyspaces that it spans."""


class Drift:
    """How flushes and compactions have changed the tables' count, even if that count is unknown.

    After a change of unknown size, the editor replaces the object by a new one.
    """

    __slots__ = ("counts",)

    def __init__(self) -> None:
        self.counts: tuple[int, int] = (0, 0)

    def add(self, keys: int, volatile: int) -> None:
        """Note a change of the number of keys, and of those with a deadline."""
        self.counts = (self.counts[0] + keys, self.counts[1] + volatile)

    def after_flush(self, memtables: Sequence[Memtable], keyspace: int) -> Drift:
        """Add the tallies of flushed memtables. Return self, or a new Drift if one is inexact."""
        for memtable in memtables:
            tally = memtable.tallies[keyspace]
            if tally.cleared or tally.is_unknown or tally.unsure_count:
                return Drift()
            self.add(tally.keys, tally.volatile)
        return self


def visible(memtables: Sequence[Memtable], keyspace: int) -> Sequence[Memtable]:
    """Return the memtables, newest first, up to the first that has cleared the keyspace."""
    for number, memtable in enumerate(memtables):
        if memtable.tallies[keyspace].cleared:
            return memtables[: number + 1]
    return memtables


def provisional(
    memtables: Sequence[Memtable], table_counts: Sequence[Counts], keyspace: int
) -> tuple[Counts, int]:
    """Return the count as if every unsure key were new, and the number of unsure keys.

    memtables: newest first. The count is None if it is unknown.
    """
    keys = volatile = unsure = 0
    for memtable in memtables:
        tally = memtable.tallies[keyspace]
        if tally.is_unknown:
            return None, unsure
        keys += tally.keys
        volatile += tally.volatile
        unsure += tally.unsure_count
        if tally.cleared:
            return (keys, volatile), unsure
    known = table_counts[keyspace]
    return (None if known is None else (keys + known[0], volatile + known[1])), unsure


def estimate(
    tree: Tree, table_counts: Sequence[Counts], keyspace: int, tables: TableRows
) -> tuple[int, int]:
    """Estimate (keys, keys with a deadline). The first is 0 only if the keyspace has no keys."""
    found, _ = provisional(tree.memtables, table_counts, keyspace)
    if found is not None:
        return max(0, found[0]), max(0, found[1])
    keys = volatile = 0
    for memtable in tree.memtables:
        space, tally = memtable.spaces[keyspace], memtable.tallies[keyspace]
        keys += len(space.map) - tally.tombstones
        volatile += space.volatile
        if tally.cleared:
            return keys, volatile
    for table, share in shares(tree.version, table_counts, keyspace, tables):
        keys += ceil(share * (table.rows - table.tombstones))
        volatile += ceil(share * table.expirable_rows)
    return keys, volatile


def shares(
    version: Version, table_counts: Sequence[Counts], keyspace: int, tables: TableRows
) -> Iterator[tuple[TableMeta, float]]:
    """Yield (table, estimated fraction of its rows) for the tables that overlap a keyspace.

    A table can span keyspaces, and only the file says how many rows each keyspace has. The index of
    an open table accounts for all rows but those of the blocks at the keyspaces' borders. The rows
    that it does not account for are shared by _weights().
    """
    for level in version.occupied:
        for table in level.overlapping(bytes([keyspace]), bytes([keyspace + 1])):
            spanned = range(table.start[0], min(table.stop[0] + 1, KEYSPACES))
            if len(spanned) == 1:
                yield table, 1.0
                continue
            least, at = tables.least_rows(table, spanned), keyspace - spanned.start
            weights = _weights(table, table_counts, spanned)
            rest = max(1, table.rows - sum(least))
            rows = least[at] + rest * weights[at] / (sum(weights) or 1)
            yield table, rows / (sum(least) + rest)


def _weights(table: TableMeta, table_counts: Sequence[Counts], spanned: range) -> list[float]:
    """Weight each spanned keyspace by its known count. The others share the remaining rows.

    The databases share them evenly. The internal keyspace has few keys, so it gets only one row.
    """
    known = {n: max(0, count[0]) for n in spanned if (count := table_counts[n]) is not None}
    databases = [n for n in spanned if n not in known and n != OWN_KEYSPACE]
    rest = max(1, table.rows - sum(known.values()))
    return [rest / len(databases) if n in databases else known.get(n, 1) for n in spanned]


def exact_or_none(
    memtables: Sequence[Memtable], table_counts: Sequence[Counts], keyspace: int
) -> Counts:
    """Return the count if no key is unsure and the numbers are plausible, else None."""
    counts, unsure = provisional(memtables, table_counts, keyspace)
    return None if unsure else plausible(counts)


def plausible(counts: Counts) -> Counts:
    """Return the counts, or None if they are impossible."""
    return counts if counts is not None and 0 <= counts[1] <= counts[0] else None


def resolve(
    memtables: Sequence[Memtable],
    table_counts: list[Counts],
    keyspace: int,
    get_older: GetOlder,
    count_from: CountFrom,
) -> tuple[int, int]:
    """Return the exact count: look up every unsure key, and scan where the count is unknown.

    Raises what get_older() and count_from() raise. The corrections made until then are kept.
    """
    deepest = len(visible(memtables, keyspace)) - 1
    keys = volatile = 0
    if not memtables[deepest].tallies[keyspace].cleared:
        known = table_counts[keyspace]
        if known is None:
            known = table_counts[keyspace] = count_from(len(memtables))
        keys, volatile = known
    for number in range(deepest, -1, -1):
        tally = memtables[number].tallies[keyspace]
        if tally.is_unknown:
            found = count_from(number)
            tally.correct(found[0] - keys - tally.keys, found[1] - volatile - tally.volatile)
            tally.make_all_sure()
            tally.is_unknown = False
        else:
            for key in tally.unsure():
                resolve_key(memtables[number], keyspace, key, get_older(number, key))
        keys += tally.keys
        volatile += tally.volatile
    return keys, volatile


def resolve_key(memtable: Memtable, keyspace: int, key: bytes, entry: Stored | None) -> None:
    """Correct the tally for an unsure key, given its entry in what is older than the memtable."""
    tally = memtable.tallies[keyspace]
    if tally.is_unsure(key):
        tally.make_sure(key)
        # A key that one of the memtable's range deletions hides was subtracted with the range.
        hidden = bool(memtable.ranges) and memtable.ranges.cover(keyspace, key)
        if entry is not None and entry is not DELETED and not hidden:
            tally.correct(-1, -1 if deadline_of(entry) else 0)


def forget(memtables: Sequence[Memtable], table_counts: list[Counts], keyspace: int) -> None:
    """Mark a keyspace's counts as unknown, after tables were dropped unread.

    A tally becomes unknown too if it may have subtracted keys of those tables.
    """
    table_counts[keyspace] = None
    for memtable in memtables:
        tally = memtable.tallies[keyspace]
        has_looked = memtable.ranges or tally.unsure_count < len(memtable.spaces[keyspace].map)
        if has_looked and not tally.cleared:
            tally.is_unknown = True


def take_expired(memtables: Sequence[Memtable], table_counts: list[Counts], row: bytes) -> None:
    """Account for a key whose newest row in the tables expired and was removed by a compaction.

    row: its stored key. The tables have one key less. If a memtable has subtracted that key
    already, its tally is corrected, so that the key is not subtracted twice.
    """
    keyspace, key = row[0], row[1:]
    known = table_counts[keyspace]
    if known is not None:
        table_counts[keyspace] = (known[0] - 1, known[1] - 1)
    for memtable in reversed(memtables):
        tally = memtable.tallies[keyspace]
        if tally.cleared:
            return
        hides = bool(memtable.ranges) and memtable.ranges.cover(keyspace, key)
        if hides or key in memtable.spaces[keyspace].map:
            # If the tally has already subtracted the row, undo that. Otherwise the row would be
            # subtracted twice, here and from `table_counts`.
            if hides or not tally.is_unsure(key):
                tally.correct(1, 1)
            return
