"""Decides which rows a compaction keeps.

A *source* is one table, or the tables of one ordered level. Sources are given newest first, and
chain.py merges them into the newest row of each key. A range deletion of any source hides the rows
with a lower sequence number. A flush gives everything one number, so its range deletions hide none
of its own rows.

A compaction:

* keeps the newest row of each key, unless a range deletion hides it;
* turns a row that has expired for every reader into a tombstone, so that older rows on deeper
  levels stay hidden. It reports the key, so that the count of keys can be lowered. A row that it
  can't report stays as it is;
* drops a tombstone if no deeper level may have its key;
* keeps the newest range deletion over each key, unless nothing is below it. In that case all the
  rows that it hides have just been dropped.

Deletions that are newer than Retention.kept_after always stay (rule keep-deletions-for-snapshots).
The treatment of range deletions requires that the job takes every table that overlaps one of them:
on its output level and, if it takes from level 0, among the older tables there.

Not here: where the sources come from, and what is done with the rows.
Threading: pure generators; each belongs to one thread.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import compress
from operator import itemgetter

from marram.errors import InvalidArgument
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.compaction.job import EXPIRED_KEYS_LIMIT
from marram.storage.engines.lsm.files.window import CopiedWindow, RowWindow
from marram.storage.engines.lsm.ranges.coverage import Coverage, stored_stop
from marram.storage.engines.lsm.read.chain import Chain, Part
from marram.storage.engines.lsm.versions.version import stop_after
from marram.storage.engines.sstable.block import SEQUENCE_LIMIT, TOMBSTONE, VersionRow, stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion

_KEY = itemgetter(1)
_DEADLINE = itemgetter(3)
_TYPE = itemgetter(4)
_STOP = itemgetter(1)

# How many rows go from the sources to a table before other threads may run.
_CHAIN_ROWS = knob("lsm.merge.chain_rows", 512)


@dataclass(frozen=True, slots=True)
class Retention:
    """What a compaction has to keep. Raises InvalidArgument if `below` is out of order.

    expired_ms: deadlines up to this time have passed for every reader, in ms since 1970; with 0,
        nothing has expired.
    below: the ranges [start, stop) of stored keys that deeper levels may hold, ascending and
        disjoint (Job.below). It is () at the bottom, and None if they may hold any key.
    kept_after: deletions with a higher sequence number stay, whatever is below (Job.kept_after).
    """

    expired_ms: int = 0
    below: tuple[tuple[bytes, bytes], ...] | None = None
    kept_after: int = SEQUENCE_LIMIT

    def __post_init__(self) -> None:
        bounds = [bound for key_range in self.below or () for bound in key_range]
        if bounds != sorted(bounds):
            raise InvalidArgument("the key ranges in `below` must be ascending and disjoint")

    def may_be_below(self, start: bytes, stop: bytes | None) -> bool:
        """Whether stored keys in [start, stop) may be on a deeper level; stop None: no bound.

        O(log len(below)).
        """
        if self.below is None:
            return True
        at = bisect_right(self.below, start, key=_STOP)
        return at < len(self.below) and (stop is None or self.below[at][0] < stop)


def compact(
    sources: Iterable[Iterator[Part]],
    retention: Retention,
    ranges: Iterable[RangeDeletion] = (),
    expired_keys: list[bytes] | None = None,
    expired_limit: int = EXPIRED_KEYS_LIMIT,
) -> Iterator[RowWindow | CopiedWindow]:
    """Yield the rows that a compaction of the sources keeps.

    sources: they yield stretches of blocks (chain.py).
    ranges: the range deletions of all sources. kept_ranges() says which ones the outputs need.
    expired_keys: receives the stored keys of the expired rows as they pass, ascending; None if
        keys are not counted. A key whose newest row here is hidden by a range deletion is not
        reported: it was subtracted when the range was deleted. A table outside the job may have a
        newer row or range deletion for a reported key; the caller has to check that.
    expired_limit: the most keys that expired_keys may hold, >= 1. Further expired rows are kept
        for a later compaction. If they were dropped unreported, they would be counted for ever.
    """
    coverage = Coverage(ranges)
    chain = Chain(list(sources), False, True)
    while (window := chain.window(_CHAIN_ROWS)) is not None:
        if not coverage and window.outlasts(retention.expired_ms):
            yield window
            continue
        rows = _uncovered(window.versions(), coverage)
        rows = _expired_as_tombstones(rows, retention.expired_ms, expired_keys, expired_limit)
        rows = _without_tombstones(rows, retention)
        if rows is window.versions():
            yield window
        elif rows:
            yield RowWindow.of(rows)


def kept_ranges(ranges: Iterable[RangeDeletion], retention: Retention) -> list[RangeDeletion]:
    """Return the range deletions that a compaction's outputs need, ascending and disjoint.

    coverage.clip() cuts them to an output.
    """
    return [
        deletion
        for deletion in Coverage(ranges).segments()
        if deletion.sequence > retention.kept_after
        or retention.may_be_below(
            stored_key(deletion.keyspace, deletion.start), stored_stop(deletion)
        )
    ]


# -- rules ----------------------------------------------------------------------------------------


def _uncovered(rows: list[VersionRow], coverage: Coverage) -> list[VersionRow]:
    """Return the rows that no range deletion hides."""
    if not coverage:
        return rows
    flags: list[bool] = []
    for start, stop, newest in coverage.over(rows[0][0], rows[0][1], rows[-1][1]):
        flags = flags or [True] * len(rows)
        first = bisect_left(rows, start, key=_KEY)
        end = bisect_left(rows, stop, key=_KEY) if stop is not None else len(rows)
        flags[first:end] = [row[5] >= newest for row in rows[first:end]]
    return _compress(rows, flags) if flags else rows


def _expired_as_tombstones(
    rows: list[VersionRow], expired_ms: int, expired_keys: list[bytes] | None, expired_limit: int
) -> list[VersionRow]:
    """Replace expired rows by tombstones, as long as their keys can be reported."""
    if not expired_ms or not any(map(_DEADLINE, rows)):
        return rows
    expired = [at for at, row in enumerate(rows) if 0 < row[3] <= expired_ms]
    if not expired:
        return rows
    if expired_keys is not None:
        del expired[max(0, expired_limit - len(expired_keys)) :]
        expired_keys += [stored_key(rows[at][0], rows[at][1]) for at in expired]
    rows = list(rows)
    for at in expired:
        keyspace, key, _, _, _, sequence = rows[at]
        rows[at] = (keyspace, key, b"", 0, TOMBSTONE, sequence)
    return rows


def _without_tombstones(rows: list[VersionRow], retention: Retention) -> list[VersionRow]:
    """Return the rows without the tombstones that have nothing to hide."""
    if retention.below is None or TOMBSTONE not in map(_TYPE, rows):
        return rows
    first, last = (stored_key(rows[end][0], rows[end][1]) for end in (0, -1))
    if not retention.may_be_below(first, stop_after(last)):
        return [row for row in rows if row[4] != TOMBSTONE or row[5] > retention.kept_after]
    return [row for row in rows if row[4] != TOMBSTONE or _hides(row, retention)]


def _hides(row: VersionRow, retention: Retention) -> bool:
    """Whether a tombstone is needed: a deeper level may have its key, or a snapshot asks for it."""
    if row[5] > retention.kept_after:
        return True
    wanted = stored_key(row[0], row[1])
    return retention.may_be_below(wanted, stop_after(wanted))


def _compress(rows: list[VersionRow], flags: list[bool]) -> list[VersionRow]:
    """Return the rows whose flags are set; `rows` itself if all are. Extra flags are ignored."""
    return rows if all(flags) else list(compress(rows, flags))
