"""What the manifest records of a table and of a blob, so that neither has to be opened.

Not here: which tables exist (version.py), and describing a new table (files/table_meta.py).
Threading: frozen values.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import KEYSPACES
from marram.storage.engines.sstable.block import SEQUENCE_LIMIT, U64_LIMIT
from marram.storage.engines.sstable.format import HEADER_SIZE

BLOB_FOOTER_SIZE = 72
"""The size of a blob's footer, in bytes (blob.py)."""


class BlobRef(NamedTuple):
    """A blob, and how much of it is in use by one table, or by all tables of a version.

    number, size_bytes: of the file. stamp: random, like TableMeta.stamp.
    rows: how many rows point into it. live_bytes: the stored size of their values.
    """

    number: int
    size_bytes: int
    stamp: int
    rows: int
    live_bytes: int

    @property
    def data_bytes(self) -> int:
        """The size of all its values, live or not."""
        return self.size_bytes - HEADER_SIZE - BLOB_FOOTER_SIZE

    @property
    def garbage_bytes(self) -> int:
        """The size of the values that no row points to."""
        return self.data_bytes - self.live_bytes


@dataclass(frozen=True, slots=True)
class TableMeta:
    """What is known of a table without opening it. Raises InvalidArgument if that is inconsistent.

    number, size_bytes: of the file.
    start, stop: the range [start, stop) of stored keys that has its rows and range deletions.
    rows: how many, tombstones included. tombstones: how many of the rows are tombstones.
    min_sequence, max_sequence: of the rows and the range deletions.
    expirable_rows, expirable_bytes: rows with a deadline (tombstones have none), and the bytes
        of their keys and values; earliest_deadline_ms, latest_deadline_ms: of those rows. All
        four are 0 where no row has a deadline.
    range_deletions: how many; covered_bytes: about how much of deeper levels they hide
        (Version.enclosed_bytes).
    stamp: a random number that is also in the file. It distinguishes this table from any other
        that was ever written under its number (table_meta.check_table).
    blobs: the blobs that its rows point into, by ascending number.
    """

    number: int
    size_bytes: int
    start: bytes
    stop: bytes
    rows: int
    tombstones: int = 0
    min_sequence: int = 0
    max_sequence: int = 0
    expirable_rows: int = 0
    expirable_bytes: int = 0
    earliest_deadline_ms: int = 0
    latest_deadline_ms: int = 0
    range_deletions: int = 0
    covered_bytes: int = 0
    stamp: int = 0
    blobs: tuple[BlobRef, ...] = ()

    def __post_init__(self) -> None:
        if not (0 <= self.number < U64_LIMIT and 1 <= self.size_bytes < U64_LIMIT):
            raise InvalidArgument(f"invalid table: number {self.number}, {self.size_bytes} bytes")
        if not b"" < self.start < self.stop:
            self._refuse(f"a range from {self.start[:32]!r} to {self.stop[:32]!r}")
        counts = (self.rows, self.tombstones, self.expirable_rows)
        if min(counts) < 0 or max(counts) >= U64_LIMIT:
            self._refuse("counts out of range")
        if self.tombstones + self.expirable_rows > self.rows:
            self._refuse("more rows of a kind than rows")
        if not 0 <= self.min_sequence <= self.max_sequence < SEQUENCE_LIMIT:
            self._refuse(f"sequences from {self.min_sequence} to {self.max_sequence}")
        deadlines = (self.earliest_deadline_ms, self.latest_deadline_ms)
        if self.expirable_rows:
            if not (0 < deadlines[0] <= deadlines[1] < U64_LIMIT) or not (
                0 <= self.expirable_bytes < U64_LIMIT
            ):
                self._refuse("deadlines out of range")
        elif self.expirable_bytes or any(deadlines):
            self._refuse("deadlines of no rows")
        if not 0 <= self.range_deletions < U64_LIMIT or not 0 <= self.covered_bytes < U64_LIMIT:
            self._refuse("range deletions out of range")
        if self.covered_bytes and not self.range_deletions:
            self._refuse("covered bytes without range deletions")
        if not 0 <= self.stamp < U64_LIMIT:
            self._refuse(f"the stamp {self.stamp}")
        if not self.rows and not self.range_deletions:
            self._refuse("zero rows and zero range deletions")
        if self.blobs:
            self._check_blobs()

    def _check_blobs(self) -> None:
        numbers = [ref.number for ref in self.blobs]
        if numbers != sorted(set(numbers)):
            self._refuse("blobs out of order")
        if sum(ref.rows for ref in self.blobs) > self.rows - self.tombstones:
            self._refuse("more pointers than rows")
        for ref in self.blobs:
            if self.number == ref.number or not all(0 <= field < U64_LIMIT for field in ref):
                self._refuse(f"a blob {tuple(ref)}")
            if not (ref.rows > 0 and 0 < ref.live_bytes <= ref.data_bytes):
                self._refuse(f"{ref.rows} pointers, {ref.live_bytes} bytes, into blob {ref.number}")

    def _refuse(self, what: str) -> None:
        raise InvalidArgument(f"table {self.number} cannot have {what}")

    def overlaps(self, start: bytes, stop: bytes | None) -> bool:
        """Whether its range overlaps [start, stop); stop is None for no bound."""
        return start < self.stop and (stop is None or self.start < stop)

    def expired_rows(self, now_ms: int) -> int:
        """Estimate how many rows have expired at now_ms.

        The result is exact if none or all of the expirable rows have. In between, it assumes that
        deadlines are spread evenly, and is at least 1.
        """
        return self._expired(self.expirable_rows, now_ms)

    def expired_bytes(self, now_ms: int) -> int:
        """Estimate the size of the expired rows, like expired_rows()."""
        return self._expired(self.expirable_bytes, now_ms)

    def _expired(self, whole: int, now_ms: int) -> int:
        if not self.expirable_rows or now_ms < self.earliest_deadline_ms:
            return 0
        if now_ms >= self.latest_deadline_ms:
            return whole
        span = self.latest_deadline_ms - self.earliest_deadline_ms
        share = whole * (now_ms - self.earliest_deadline_ms) // span
        return min(whole, max(1, share))

    @property
    def blob_bytes(self) -> int:
        """The size of the values in blobs that its rows point to."""
        return sum(ref.live_bytes for ref in self.blobs) if self.blobs else 0

    def is_dead(self) -> bool:
        """Whether every row is a tombstone."""
        return self.tombstones == self.rows

    def is_expired(self, now_ms: int) -> bool:
        """Whether every row that is not a tombstone has expired at now_ms. This is exact.

        False where all are tombstones.
        """
        is_all = self.tombstones + self.expirable_rows == self.rows
        return is_all and 0 < self.latest_deadline_ms <= now_ms


def keyspaces_of(tables: Sequence[TableMeta]) -> set[int]:
    """Return the physical keyspaces that these tables may have rows of."""
    return {n for table in tables for n in range(table.start[0], min(table.stop[0] + 1, KEYSPACES))}
