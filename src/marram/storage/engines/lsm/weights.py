"""The size of the live keys and values, which `max_bytes` limits. Garbage does not count.

Each physical keyspace has a running total. The keys of a batch are *weighed*, that is, their sizes
are looked up, before and after the batch is applied. The difference is added to the total. A
compaction changes the total only by the expired rows that it removes. A value in a blob is not
read, because its pointer records its size. These lookups also correct the count of keys
(counts.py).

The total is not saved, so a keyspace is scanned after the store was opened, and after the deletion
of a large range. A small keyspace is scanned at once. In a large one, each call of live_bytes()
scans one slice, and advance() scans more. The total is an estimate until the scan's cursor reaches
the end:

    keys below the cursor    were scanned, and later changes of them are added to the scan's sum
    the other keys           will be scanned as they are then, so their changes are not added

A value in a blob counts with its stored size, so a flush lowers the total by what compression has
saved. All other data counts uncompressed, and shrinkage.py estimates its stored size in the tables.

After the option `compression` was changed, a value's size changes unnoticed when a compaction moves
it to another blob. If the total is then more than the blobs have, the scans begin again.

Not here: what happens at the limit (store/room/).
Threading: under the store's lock, unless a method says otherwise.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.coding.entry import Stored, deadline_of, entry_of
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS
from marram.storage.engines.lsm import counts
from marram.storage.engines.lsm.files.blob import is_pointed, pointer_of
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.memtable.memtable import DELETED, Memtable
from marram.storage.engines.lsm.read.snapshot import newest_rows
from marram.storage.engines.lsm.shrinkage import UNREADABLE, Shrinkage

_logger = logging.getLogger("marram.lsm")

_AT_ONCE: Final = knob("lsm.weights.at_once", 25_000)
"""A keyspace or a range of up to this many keys is weighed in one step."""

Weight = tuple[int, int]
"""(the size of a key and its value, the part of that size which is in a blob)."""


class Flushed(NamedTuple):
    """A value that a flush has written to a blob."""

    memtable: Memtable
    physical: int
    key: bytes
    pointer: bytes


class Account:
    """The live bytes of one keyspace.

    cursor: the key at which the scan resumes; None once the scan has ended. Until then
        `total_bytes` is an estimate.
    blob_bytes: how much of the total is in blobs.
    scanned_bytes, scanned_blob_bytes: the same two sizes, of the keys below the cursor.
    """

    __slots__ = ("blob_bytes", "cursor", "scanned_blob_bytes", "scanned_bytes", "total_bytes")

    def __init__(self, total_bytes: int, blob_bytes: int) -> None:
        """Start with estimated sizes, which the scan will replace."""
        self.total_bytes: int = total_bytes
        self.blob_bytes: int = blob_bytes
        self.cursor: bytes | None = b""
        self.scanned_bytes: int = 0
        self.scanned_blob_bytes: int = 0

    def add(self, key: bytes, size_bytes: int, blob_bytes: int) -> None:
        """Record that a key has grown by `size_bytes`, of which `blob_bytes` are in a blob."""
        self.total_bytes += size_bytes
        self.blob_bytes += blob_bytes
        if self.cursor is not None and key < self.cursor:
            self.scanned_bytes += size_bytes
            self.scanned_blob_bytes += blob_bytes


class Weights:
    """The live bytes of an LsmMap.

    accounts: by physical keyspace. The list is empty until the first call of live_bytes(), and
        changes are not tracked while it is empty.
    is_applied: the batches whose keys were passed to note() have been applied.
    """

    __slots__ = (
        "_before",
        "_doubted_bytes",
        "_map",
        "_older",
        "_shrinkage",
        "accounts",
        "is_applied",
        "limit_bytes",
    )

    def __init__(self, map_: LsmMap) -> None:
        self.accounts: list[Account] = []
        self.is_applied: bool = False
        self._map = map_
        self.limit_bytes: int = 0
        # The weights of the keys that were passed to note(), before their change.
        self._before: dict[tuple[int, bytes], Weight] = {}
        # For each noted key that is not in the active memtable: its deadline in the older data, or
        # -1 if the key is missing there.
        self._older: dict[tuple[int, bytes], int] = {}
        self._shrinkage = Shrinkage(map_)
        # Shrinkage.blob_bytes at the time when live_bytes() last restarted the scans.
        self._doubted_bytes = -1

    def follow_limit(self, limit_bytes: int) -> None:
        """Note the store's limit. With 0, stop keeping the totals."""
        self.limit_bytes = limit_bytes
        if not limit_bytes:
            self.forget()

    def forget(self) -> None:
        """Drop the totals, as when all data was replaced."""
        self.accounts, self._before, self._older = [], {}, {}
        self._shrinkage = Shrinkage(self._map)

    # -- asking ----------------------------------------------------------------------------------

    def is_exact(self) -> bool:
        """Whether all keyspaces have been scanned."""
        for account in self.accounts:
            if account.cursor is not None:
                return False
        return bool(self.accounts)

    def live_bytes(self) -> int:
        """Return the size of the live data, and advance the scans. Raises OSError."""
        shrinkage = self._shrinkage
        shrinkage.follow()
        if not self.accounts:
            self.accounts = self._estimates()
        self._settle()
        # Eviction needs the counts of keys, so make flushes keep them exact (counts.py).
        self._map.count_asked = True
        active = self._map.tree.active
        total_bytes = active_bytes = blob_bytes = 0
        for physical in range(KEYSPACES):
            account = self.accounts[physical]
            if account.cursor is not None:
                self._scan(physical, account)
            if account.total_bytes > 0:
                total_bytes += account.total_bytes
                blob_bytes += account.blob_bytes
                active_bytes += active.spaces[physical].data_bytes
                active_bytes -= active.tallies[physical].tombstone_bytes
                self._keep_count(physical)
        older_bytes = max(0, total_bytes - active_bytes - blob_bytes)
        if shrinkage.is_sampling and self.is_exact():
            shrinkage.end_scan(older_bytes)
        if blob_bytes > shrinkage.blob_bytes != self._doubted_bytes and self.is_exact():
            # The totals exceed the blobs' size, so scan again. Do that only once for each size,
            # because a scan cannot correct the estimate if a table is damaged.
            self._doubted_bytes = shrinkage.blob_bytes
            self._scan_again(range(KEYSPACES))
        return active_bytes + min(blob_bytes, shrinkage.blob_bytes) + shrinkage.shrunk(older_bytes)

    def advance(self, size_bytes: int) -> None:
        """Scan about `size_bytes` more, or until the scans have ended. Raises OSError."""
        # live_bytes() starts the scans, and accounts for the last batch.
        self.live_bytes()
        raw_bytes = size_bytes / self._shrinkage.ratio
        for physical, account in enumerate(self.accounts):
            while account.cursor is not None and raw_bytes > 0:
                raw_bytes -= self._scan(physical, account)

    def weigh(self, physical: int, key: bytes) -> tuple[int, int] | None:
        """See contract.Space.weigh()."""
        entry = self._map.get_pointer(physical, key)
        if entry is None:
            return None
        size_bytes, blob_bytes = _weight(key, entry)
        is_shrunk = self._shrinkage.ratio < 1.0 and not blob_bytes
        if is_shrunk and self._map.tree.active.get(physical, key) is None:
            size_bytes = int(size_bytes * self._shrinkage.ratio_of(physical, key))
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
            except UNREADABLE:
                pass
        self._note_row(physical, key, entry)

    def note_range(self, physical: int, start: bytes, stop: bytes | None) -> None:
        """Like note(), for all keys of a range. A large range restarts the keyspace's scan."""
        if self.is_applied:
            self._settle()
        map_ = self._map
        if start or stop is not None:
            with suppress(*UNREADABLE):
                rows = newest_rows(
                    map_.tables, map_.tree, physical, start, stop, _AT_ONCE, False, True
                )
                if len(rows) < _AT_ONCE:
                    for key, entry in rows:
                        if (physical, key) not in self._before:
                            self._note_row(physical, key, entry)
                    return
        # With compression, rescan all keyspaces: the stored size of the deleted range can only be
        # derived from a sample of all remaining rows.
        self._scan_again(range(KEYSPACES) if self._shrinkage.ratio < 1.0 else [physical])

    def take_flushed(self, pointers: Sequence[Flushed]) -> None:
        """Count live values with their size in the blob, just before their flush is installed."""
        memtables = self._map.tree.memtables
        for flushed, physical, key, pointer in pointers if self.accounts else ():
            newer = memtables[: memtables.index(flushed)]
            is_hidden = any(memtable.get(physical, key) is not None for memtable in newer)
            # Skip a key that a batch is changing, because _settle() will look up its new size.
            if not is_hidden and (physical, key) not in self._before:
                blob_bytes, raw_bytes = _in_blob(pointer), pointer_of(pointer).value_bytes
                self.accounts[physical].add(key, blob_bytes - raw_bytes, blob_bytes)

    def weigh_expired(self, rows: Sequence[bytes]) -> list[Weight]:
        """Return the weights of the tables' newest rows of these stored keys. Needs no lock.

        Raises Corruption, OSError.
        """
        tables, version = self._map.tables, self._map.tree.version
        if not self.accounts:
            return []
        return [_weight(row[1:], tables.find(version, row[0], row[1:], False)) for row in rows]

    def take_expired(self, rows: Sequence[bytes], weights: list[Weight]) -> None:
        """Subtract the rows that a compaction removes. weights: from weigh_expired()."""
        # The lookups in _older are stale if note() found a row that is removed now.
        if rows:
            self._older = {}
        # `weights` is incomplete if the accounts were created after weigh_expired(). Start over
        # then.
        if not self.accounts or len(weights) < len(rows):
            self.forget()
            return
        memtables = self._map.tree.memtables
        for row, (size_bytes, blob_bytes) in zip(rows, weights, strict=True):
            physical, key = row[0], row[1:]
            is_hidden = any(memtable.get(physical, key) is not None for memtable in memtables)
            # Skip a key that a batch is changing, because _settle() will look up its new size.
            if not is_hidden and (physical, key) not in self._before:
                self.accounts[physical].add(key, -size_bytes, -blob_bytes)

    # -- private ---------------------------------------------------------------------------------

    def _note_row(self, physical: int, key: bytes, entry: Stored | None) -> None:
        """Record the weight of a key's newest entry, which is about to be replaced."""
        size_bytes, blob_bytes = self._before[physical, key] = _weight(key, entry)
        if size_bytes and not blob_bytes and self._shrinkage.ratio < 1.0:
            self._shrinkage.note_garbage(physical, key, size_bytes)

    def _scan_again(self, physicals: Iterable[int]) -> None:
        for physical in physicals:
            before = self.accounts[physical]
            self.accounts[physical] = Account(before.total_bytes, before.blob_bytes)

    def _settle(self) -> None:
        """Add the noted keys' change in size to the totals, once their batches are applied."""
        if not self.is_applied:
            return
        for place in list(self._before):
            physical, key = place
            account = self.accounts[physical]
            now, before = self._weight_now(physical, key), self._before.pop(place)
            account.add(key, now[0] - before[0], now[1] - before[1])
        if self._older:
            self._correct_counts()
        self.is_applied = False

    def _correct_counts(self) -> None:
        """Use the lookups of note() for the count of keys too, so that no flush repeats them."""
        older, self._older = self._older, {}
        # Don't wait for the lock: this may be a signal handler that has interrupted its holder.
        if self._map.counting.locked():
            return
        with self._map.counting:
            for (physical, key), deadline_ms in older.items():
                tally = self._map.tree.active.tallies[physical]
                # Skip a tally that a range deletion has made unknown: its recount (recount.py)
                # relies on the new keys staying unsure.
                if not tally.is_unknown and tally.is_unsure(key):
                    tally.make_sure(key)
                    if deadline_ms >= 0:
                        tally.correct(-1, -1 if deadline_ms else 0)

    def _keep_count(self, physical: int) -> None:
        """Keep the count of a small keyspace exact, so that eviction can compare all its keys."""
        map_ = self._map
        found, unsure = counts.provisional(map_.tree.memtables, map_.table_counts, physical)
        if unsure and found is not None and found[0] < _AT_ONCE:
            with suppress(*UNREADABLE):
                map_.count(physical)

    def _weight_now(self, physical: int, key: bytes) -> Weight:
        try:
            return _weight(key, self._map.get_pointer(physical, key))
        except UNREADABLE:
            return 0, 0

    def _scan(self, physical: int, account: Account) -> int:
        """Weigh the next slice of a keyspace, or the rest of a small one; return its weight."""
        map_ = self._map
        limit = _AT_ONCE if map_.about(physical)[0] < _AT_ONCE else SLICE_KEYS
        assert account.cursor is not None
        try:
            rows = newest_rows(
                map_.tables, map_.tree, physical, account.cursor, None, limit, False, True
            )
        except UNREADABLE as error:
            _logger.warning(
                "a table is unreadable, so max_bytes limits an estimate of the data's size: %s",
                error,
            )
            account.cursor = None
            return 0
        before_bytes, is_shrunk = account.scanned_bytes, self._shrinkage.ratio < 1.0
        for key, entry in rows:
            size_bytes, blob_bytes = _weight(key, entry)
            account.scanned_bytes += size_bytes
            account.scanned_blob_bytes += blob_bytes
            if is_shrunk:
                self._shrinkage.note_scanned(physical, key, size_bytes - blob_bytes)
        if len(rows) < limit:
            account.total_bytes, account.cursor = account.scanned_bytes, None
            account.blob_bytes = account.scanned_blob_bytes
        else:
            account.cursor = rows[-1][0] + b"\0"
        return account.scanned_bytes - before_bytes

    def _estimates(self) -> list[Account]:
        """Return accounts in which each key has the average size of a row.

        The average includes garbage, so it may be far too high.
        """
        tree, blob_bytes = self._map.tree, self._shrinkage.blob_bytes
        rows = tree.version.rows - sum([level.tombstones for level in tree.version.occupied])
        size_bytes = self._shrinkage.raw_bytes + blob_bytes
        for memtable in tree.memtables:
            for space, tally in zip(memtable.spaces, memtable.tallies, strict=True):
                rows += len(space.map) - tally.tombstones
                size_bytes += space.data_bytes
        keys = [self._map.about(n)[0] for n in range(KEYSPACES)]
        rows = max(1, rows)
        return [Account(count * size_bytes // rows, count * blob_bytes // rows) for count in keys]


def _weight(key: bytes, entry: Stored | None) -> Weight:
    """Return the weight of a key and its value; zeros if it is missing."""
    if type(entry) is bytes:
        return len(key) + len(entry), 0
    if entry is None or entry is DELETED:
        return 0, 0
    value = entry_of(entry).value
    if not is_pointed(entry):
        return len(key) + len(value), 0
    blob_bytes = _in_blob(value)
    return len(key) + blob_bytes, blob_bytes


def _in_blob(pointer: bytes) -> int:
    """Return a value's stored size in its blob, capped at its uncompressed size."""
    found = pointer_of(pointer)
    return min(found.stored_bytes, found.value_bytes)
