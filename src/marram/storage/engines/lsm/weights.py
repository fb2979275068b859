"""The size of the live keys and values, which `max_bytes` limits. Garbage does not count.

Each physical keyspace has a running total. Before a batch is applied, its keys are weighed as they
are; afterwards they are weighed again, and the difference is added. Flushes and compactions leave
the total as it is, except for the expired rows that a compaction removes. A value in a blob is not
read, because its pointer has its size. These lookups also correct the count of keys (counts.py).

No file has the total, so a keyspace is scanned after the store was opened, and after the deletion
of a large range. A small keyspace is scanned at once. A large one is scanned a slice for each call
of live_bytes(), and by advance(). It has an estimate until the scan's cursor reaches the end:

    keys below the cursor    were scanned, and later changes of them are added to the scan's sum
    the other keys           will be scanned as they are then, so their changes are not added

The totals are of uncompressed bytes. What is not in the active memtable counts as much less as the
files are smaller than their contents.

Not here: what happens at the limit (store/room/).
Threading: under the store's lock, unless a method says otherwise.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final
from weakref import ref

from marram.errors import Corruption, UnsupportedFormat
from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.coding.entry import Stored, deadline_of, entry_of
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS
from marram.storage.engines.lsm import counts
from marram.storage.engines.lsm.files.blob import is_pointed, pointer_of
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.memtable.memtable import DELETED
from marram.storage.engines.lsm.read.snapshot import newest_rows
from marram.storage.engines.lsm.versions.version import Version

_logger = logging.getLogger("marram.lsm")

_AT_ONCE: Final = knob("lsm.weights.at_once", 25_000)
"""A keyspace or a range of up to this many keys is weighed in one step."""

_UNREADABLE: Final = (Corruption, UnsupportedFormat)  # a read of such a row reports it


class Account:
    """The live bytes of one keyspace.

    cursor: where the scan goes on; None once it has ended. Until then `total_bytes` is an estimate.
    scanned_bytes: the size of the keys below the cursor.
    """

    __slots__ = ("cursor", "scanned_bytes", "total_bytes")

    def __init__(self, estimate_bytes: int) -> None:
        self.total_bytes: int = estimate_bytes
        self.cursor: bytes | None = b""
        self.scanned_bytes: int = 0

    def add(self, key: bytes, size_bytes: int) -> None:
        """Note that a key has grown by this much."""
        self.total_bytes += size_bytes
        if self.cursor is not None and key < self.cursor:
            self.scanned_bytes += size_bytes


class Weights:
    """The live bytes of an LsmMap.

    accounts: by physical keyspace; empty until live_bytes() is asked, and then nothing is noted.
    is_applied: the batches whose keys were noted have been applied.
    """

    __slots__ = (
        "_before",
        "_map",
        "_older",
        "_ratio",
        "_ratio_of",
        "_raw_bytes",
        "accounts",
        "is_applied",
        "limit_bytes",
    )

    def __init__(self, map_: LsmMap) -> None:
        self.accounts: list[Account] = []
        self.is_applied: bool = False
        self._map = map_
        self.limit_bytes: int = 0
        self._before: dict[tuple[int, bytes], int] = {}  # the weights of the noted keys
        # For those that are new to the active memtable: their deadlines; -1 if they are missing.
        self._older: dict[tuple[int, bytes], int] = {}
        self._ratio = 1.0
        self._ratio_of: ref[Version] | None = None  # weakly: rule files-outlive-versions
        self._raw_bytes: dict[int, int] = {}  # the uncompressed size of each file, by its number

    def follow_limit(self, limit_bytes: int) -> None:
        """Note the store's limit. With 0, stop keeping the totals."""
        self.limit_bytes = limit_bytes
        if not limit_bytes:
            self.forget()

    def forget(self) -> None:
        """Drop the totals, as when all data was replaced."""
        self.accounts, self._before, self._older = [], {}, {}
        self._ratio_of, self._raw_bytes = None, {}

    # -- asking ----------------------------------------------------------------------------------

    def is_exact(self) -> bool:
        """Whether all keyspaces have been scanned."""
        for account in self.accounts:
            if account.cursor is not None:
                return False
        return bool(self.accounts)

    def live_bytes(self) -> int:
        """Return the size of the live data, and advance the scans. Raises OSError."""
        if not self.accounts:
            self.accounts = self._estimates()
        self._settle()
        self._map.count_asked = True  # so that flushes keep the counts known, for eviction
        active = self._map.tree.active
        total_bytes = active_bytes = 0
        for physical in range(KEYSPACES):
            account = self.accounts[physical]
            if account.cursor is not None:
                self._scan(physical, account)
            if account.total_bytes > 0:
                total_bytes += account.total_bytes
                active_bytes += active.spaces[physical].data_bytes
                active_bytes -= active.tallies[physical].tombstone_bytes
                self._keep_count(physical)
        return active_bytes + round(max(0, total_bytes - active_bytes) * self._compression())

    def advance(self, size_bytes: int) -> None:
        """Scan until this much more is weighed, or the scans have ended. Raises OSError."""
        self.live_bytes()  # which begins the scans, and settles the last batch
        raw_bytes = size_bytes / self._compression()
        for physical, account in enumerate(self.accounts):
            while account.cursor is not None and raw_bytes > 0:
                raw_bytes -= self._scan(physical, account)

    def weigh(self, physical: int, key: bytes) -> tuple[int, int] | None:
        """See contract.Space.weigh()."""
        entry = self._map.get_pointer(physical, key)
        if entry is None:
            return None
        size_bytes = _weight(key, entry)
        if self._map.tree.active.get(physical, key) is None:
            size_bytes = int(size_bytes * self._compression())
        return size_bytes, deadline_of(entry)

    # -- changes ---------------------------------------------------------------------------------

    def note(self, physical: int, key: bytes) -> None:
        """Weigh a key that a batch may be about to change. Raises OSError."""
        if self.is_applied:
            self._settle()
        place = (physical, key)
        if place in self._before:
            return
        tree = self._map.tree
        entry = tree.active.get(physical, key)
        if entry is None:
            try:
                entry = self._map.get_older(tree, 0, physical, key, False)
                self._older[place] = -1 if entry is None or entry is DELETED else deadline_of(entry)
            except _UNREADABLE:
                pass
        self._before[place] = _weight(key, entry)

    def note_range(self, physical: int, start: bytes, stop: bytes | None) -> None:
        """note() the keys of a range. If they are many, the keyspace is scanned again instead."""
        if self.is_applied:
            self._settle()
        map_ = self._map
        if start or stop is not None:
            with suppress(*_UNREADABLE):
                rows = newest_rows(
                    map_.tables, map_.tree, physical, start, stop, _AT_ONCE, False, True
                )
                if len(rows) < _AT_ONCE:
                    for key, entry in rows:
                        self._before.setdefault((physical, key), _weight(key, entry))
                    return
        self.accounts[physical] = Account(self.accounts[physical].total_bytes)

    def weigh_expired(self, rows: Sequence[bytes]) -> list[int]:
        """Return the weights of the tables' newest rows of these stored keys. Needs no lock.

        Raises Corruption, OSError.
        """
        tables, version = self._map.tables, self._map.tree.version
        if not self.accounts:
            return []
        return [_weight(row[1:], tables.find(version, row[0], row[1:], False)) for row in rows]

    def take_expired(self, rows: Sequence[bytes], weights: list[int]) -> None:
        """Subtract the rows that a compaction removes. weights: from weigh_expired()."""
        if rows:  # note() may have found one of them
            self._older = {}
        if not self.accounts or len(weights) < len(rows):  # the totals were begun since
            self.forget()
            return
        memtables = self._map.tree.memtables
        for row, size_bytes in zip(rows, weights, strict=True):
            physical, key = row[0], row[1:]
            is_hidden = any(memtable.get(physical, key) is not None for memtable in memtables)
            if not is_hidden and (physical, key) not in self._before:  # else _settle() sees it
                self.accounts[physical].add(key, -size_bytes)

    # -- private ---------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Add what the noted keys have gained, once their batches are applied."""
        if not self.is_applied:
            return
        for place in list(self._before):
            physical, key = place
            account = self.accounts[physical]
            account.add(key, self._weight_now(physical, key) - self._before.pop(place))
        if self._older:
            self._correct_counts()
        self.is_applied = False

    def _correct_counts(self) -> None:
        """Use the lookups of note() for the count of keys too, so that no flush repeats them."""
        older, self._older = self._older, {}
        if self._map.counting.locked():  # perhaps by a count that a signal handler has interrupted
            return
        with self._map.counting:
            for (physical, key), deadline_ms in older.items():
                tally = self._map.tree.active.tallies[physical]
                # After a range deletion a recount relies on the new keys staying unsure.
                if not tally.is_unknown and tally.is_unsure(key):
                    tally.make_sure(key)
                    if deadline_ms >= 0:
                        tally.correct(-1, -1 if deadline_ms else 0)

    def _keep_count(self, physical: int) -> None:
        """Keep the count of a small keyspace exact: eviction compares all keys of such a one."""
        map_ = self._map
        found, unsure = counts.provisional(map_.tree.memtables, map_.table_counts, physical)
        if unsure and found is not None and found[0] < _AT_ONCE:
            with suppress(*_UNREADABLE):
                map_.count(physical)

    def _weight_now(self, physical: int, key: bytes) -> int:
        try:
            return _weight(key, self._map.get_pointer(physical, key))
        except _UNREADABLE:
            return 0

    def _scan(self, physical: int, account: Account) -> int:
        """Weigh the next slice of a keyspace, or the rest of a small one; return its weight."""
        map_ = self._map
        limit = _AT_ONCE if map_.about(physical)[0] < _AT_ONCE else SLICE_KEYS
        assert account.cursor is not None
        try:
            rows = newest_rows(
                map_.tables, map_.tree, physical, account.cursor, None, limit, False, True
            )
        except _UNREADABLE as error:
            _logger.warning("max_bytes limits an estimate of the data's size: %s", error)
            account.cursor = None
            return 0
        size_bytes = sum([_weight(key, entry) for key, entry in rows])
        account.scanned_bytes += size_bytes
        if len(rows) < limit:
            account.total_bytes, account.cursor = account.scanned_bytes, None
        else:
            account.cursor = rows[-1][0] + b"\0"
        return size_bytes

    def _estimates(self) -> list[Account]:
        """Return accounts in which each key has the average size of a row.

        The average includes garbage, so it may be far too high.
        """
        tree = self._map.tree
        self._compression()  # which reads the files' uncompressed sizes
        rows = tree.version.rows - sum([level.tombstones for level in tree.version.occupied])
        size_bytes = sum(self._raw_bytes.values())
        for memtable in tree.memtables:
            for space, tally in zip(memtable.spaces, memtable.tallies, strict=True):
                rows += len(space.map) - tally.tombstones
                size_bytes += space.data_bytes
        keys = [counts.estimate(tree, self._map.table_counts, n)[0] for n in range(KEYSPACES)]
        return [Account(count * size_bytes // max(1, rows)) for count in keys]

    def _compression(self) -> float:
        """Return the size of the files as a share of that of their contents; 1.0 at most."""
        version = self._map.tree.version
        if self._ratio_of is None or self._ratio_of() is not version:
            self._ratio, self._ratio_of = self._compression_of(version), ref(version)
        return self._ratio

    def _compression_of(self, version: Version) -> float:
        tables, known = self._map.tables, self._raw_bytes
        found: dict[int, int] = {}
        stored_bytes = 0
        for level in version.occupied:
            for meta in level.tables:
                with suppress(*_UNREADABLE):
                    found[meta.number] = known.get(meta.number) or tables.raw_bytes(meta)
                    stored_bytes += meta.size_bytes
        raw_bytes = sum(found.values())
        for number, blob in version.blobs.items():
            with suppress(*_UNREADABLE):
                found[number] = known.get(number) or tables.raw_blob_bytes(blob)
                stored_bytes += blob.live_bytes
                raw_bytes += found[number] * blob.live_bytes // blob.data_bytes
        self._raw_bytes = found
        return stored_bytes / raw_bytes if stored_bytes < raw_bytes else 1.0


def _weight(key: bytes, entry: Stored | None) -> int:
    """Return the uncompressed size of a key and its value; 0 if it is missing."""
    if type(entry) is bytes:
        return len(key) + len(entry)
    if entry is None or entry is DELETED:
        return 0
    value = entry_of(entry).value
    return len(key) + (pointer_of(value).value_bytes if is_pointed(entry) else len(value))
