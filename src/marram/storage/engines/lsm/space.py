"""One keyspace of the lsm engine, as the layers above see it.

An LsmSpace holds only the number of a *physical* keyspace, the one that is stored with the keys.
Its index in Engine.spaces is the *logical* keyspace that clients name. SWAPDB exchanges two
LsmSpaces in that list, and no key has to move.

Threading: get() any thread; the others under the store's lock, or on the one thread that writes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from types import EllipsisType
from typing import Any

from marram.foundation.coding.entry import Entry, Stored
from marram.storage.engines.contract import DueFields, Rows
from marram.storage.engines.lsm.counts import shares
from marram.storage.engines.lsm.deadlines import soonest
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.memtable.memtable import DELETED
from marram.storage.engines.lsm.read.snapshot import fill_from_older, newest_rows
from marram.storage.engines.lsm.sampling import pick_key, sample
from marram.storage.engines.lsm.weights import Weights
from marram.storage.engines.memory.space import Space


class LsmSpace:
    """A keyspace at its newest state; a contract.Space. number: the physical keyspace."""

    __slots__ = ("_map", "_weights", "number")

    def __init__(self, map_: LsmMap, weights: Weights, number: int) -> None:
        self._map = map_
        self._weights = weights
        self.number: int = number

    def __len__(self) -> int:
        """Count the keys exactly, expired ones included. This may read from disk (counts.py)."""
        return self._map.count(self.number)[0]

    def estimate_count(self) -> int:
        """Estimate the number of keys, without reading from disk."""
        return self._map.about(self.number)[0]

    @property
    def volatile(self) -> int:
        """About how many keys have a deadline; 0 only if none has."""
        tree = self._map.tree
        some = any(memtable.spaces[self.number].volatile for memtable in tree.memtables) or any(
            level.expirable_rows for level in tree.version.levels
        )
        return max(1, self._map.about(self.number)[1]) if some else 0

    @property
    def may_expire(self) -> bool:
        """See contract.Space."""
        return self.volatile > 0 or self.number in self._map.hashes

    @property
    def data_bytes(self) -> int:
        """About the size of the keys and values. Tables count with their garbage."""
        tree = self._map.tree
        tables = shares(tree.version, self._map.table_counts, self.number, self._map.tables)
        return sum(memtable.spaces[self.number].data_bytes for memtable in tree.memtables) + sum(
            ceil(share * (table.size_bytes + table.blob_bytes)) for table, share in tables
        )

    def get(self, key: bytes) -> Stored | None:
        """Return a key's newest entry, expired or not. Raises Corruption, OSError."""
        entry = self.get_at_hand(key)
        if entry is not ...:
            return entry
        entry = self._map.get(self.number, key)
        return None if entry is DELETED else entry

    def get_at_hand(self, key: bytes) -> Stored | EllipsisType | None:
        """See contract.Space."""
        map_ = self._map
        tree = map_.tree
        active = tree.active
        own: Space = active.spaces[self.number]
        entry: Stored | EllipsisType | None = own.map.get(key)
        if entry is None:
            if active.ranges.deletions and active.ranges.cover(self.number, key):
                return None
            if tree.frozen:
                entry = map_.get_older(tree, 0, self.number, key, False)
                if entry is not None and type(entry) is not bytes:
                    entry = map_.tables.at_hand(tree.version, entry)
            else:
                # Usually no memtable is frozen, so go straight to the tables.
                entry = map_.tables.newest(tree.version, self.number, key)
        return entry if type(entry) is bytes or entry is not DELETED else None

    def keep_decoded(self, key: bytes, value: bytes, live: Any) -> bool:
        """See contract.Space. `live` is kept in the active memtable or in LargeCollections."""
        entries = self._map.tree.active.spaces[self.number].map
        entry = entries.get(key)
        if type(entry) is Entry and entry.type == live.type and entry.value == value:
            entries.put(key, entry._replace(value=live))
            return True
        return self._map.tables.large.replace(value, live)

    def get_many(self, keys: Sequence[bytes]) -> list[Stored | None]:
        """get() for each key, in their order. Each block of a table is read once."""
        map_ = self._map
        tree = map_.tree
        active = tree.active
        first = list(map(active.spaces[self.number].map.get, keys))
        return fill_from_older(
            map_.tables.newest_many, keys, first, active.ranges, tree, self.number
        )

    def keys(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> list[bytes]:
        """Up to `limit` keys of [start, stop) in order, expired ones included."""
        return [key for key, _ in self.key_rows(start, stop, limit, reverse)]

    def rows(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> Rows:
        """Like keys(), with their entries."""
        map_ = self._map
        return newest_rows(map_.tables, map_.tree, self.number, start, stop, limit, reverse, False)

    def key_rows(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> Rows:
        """See contract.Space. No blob is read."""
        map_ = self._map
        return newest_rows(map_.tables, map_.tree, self.number, start, stop, limit, reverse, True)

    def key_at(self, index: int) -> bytes:
        """Return a key near the rank `index`, which is in [0, len)."""
        near = pick_key(self._map.tree, self._map.tables, self.number, index)
        following = self.keys(near, None, 1, False) or self.keys(b"", None, 1, False)
        return following[0]

    def sample(
        self, count: int, random_below: Callable[[int], int], among: int
    ) -> list[tuple[bytes, int]]:
        """See contract.Space."""
        return sample(self._map, self.number, count, random_below, among)

    def soonest(self, count: int) -> list[tuple[bytes, int]]:
        """See contract.Space."""
        return soonest(self._map, self.number, count)

    def weigh(self, key: bytes) -> tuple[int, int] | None:
        """See contract.Space."""
        return self._weights.weigh(self.number, key)

    def may_have_expired(self, now_ms: int) -> bool:
        """See contract.Space."""
        return self.volatile > 0

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Up to `limit` keys of the active memtable past their deadlines.

        Expired keys in tables are removed by compactions, by a search, or when they are read.
        """
        return self._map.tree.active.spaces[self.number].due(now_ms, limit)

    def due_fields(self, now_ms: int, limit: int) -> list[DueFields]:
        """Return up to `limit` expired fields of the hashes in LsmMap.hashes.

        At first, that index has only the hashes written since the store was opened. The first count
        of keys adds the older hashes. Until then, their fields are deleted only when they are read.
        """
        hashes = self._map.hashes.get(self.number)
        return [] if hashes is None else hashes.due_fields(now_ms, limit)

    def has_expired(self, now_ms: int) -> bool:
        """Whether an expired key may still be stored. With now_ms 0, none has expired."""
        tree = self._map.tree
        return now_ms > 0 and (
            any(memtable.spaces[self.number].expired_count(now_ms) for memtable in tree.memtables)
            or any(
                table.expired_rows(now_ms)
                for level in tree.version.levels
                if level.expirable_rows
                for table in level.tables
            )
        )

    def expired_count(self, now_ms: int) -> int:
        """See contract.Space. Always 0: counts_at_once() is False while expired keys remain."""
        return 0
