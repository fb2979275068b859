"""How a memtable changes the number of keys in one physical keyspace (counts.py).

Each value in the memtable's map counts as a new key, until a lookup in the older data corrects
that. A key that was not looked up yet is *unsure*. Usually all keys are, and that costs nothing,
because lookups go in key order: all keys from a bound on are unsure, and only those below it are
listed. For example, the memtable has a, c and e, and a and c were looked up:

    bound   listed   unsure
    c\\0              e
    c\\0     b        b e f      after b and f were written

Not here: the lookups (counts.py, recount.py).
Threading: note() and forget() under the store's lock. The other changes also need the lock
`counting`, which is enough for the one thread that writes (map.py).
"""

from __future__ import annotations

from marram.foundation.native.packed import Packed


class Tally:
    """The counts of one keyspace of a memtable.

    cleared: the keyspace was cleared, so the older data counts for nothing, and no key is unsure.
    is_unknown: the tally is unreliable. Either a range deletion hides an unknown number of older
        keys, or a compaction may have dropped keys that the tally has subtracted.
    tombstone_bytes: the size of the keys that are DELETED in the map.
    """

    __slots__ = (
        "_bound",
        "_deleted",
        "_listed",
        "_map",
        "_more_keys",
        "_more_volatile",
        "_sure_count",
        "cleared",
        "is_unknown",
        "tombstone_bytes",
    )

    def __init__(self, entries: Packed, *, cleared: bool = False) -> None:
        """entries: the keyspace's map."""
        self.cleared: bool = cleared
        self.is_unknown: bool = False
        self.tombstone_bytes: int = 0
        self._map = entries
        self._deleted: set[bytes] = set()  # the keys that are DELETED in the map
        # correct() has added this much to the counts of keys and of volatile keys.
        self._more_keys = self._more_volatile = 0
        self._bound: bytes | None = b""  # keys from here on are unsure; None is above all keys
        self._listed: set[bytes] = set()  # the unsure keys below _bound
        self._sure_count = 0

    @property
    def keys(self) -> int:
        """What to add to the older data's count of keys."""
        return self._map.count - len(self._deleted) + self._more_keys

    @property
    def volatile(self) -> int:
        """What to add to the older data's count of keys with a deadline."""
        return self._map.volatile + self._more_volatile

    @property
    def tombstones(self) -> int:
        """How many keys are DELETED in the map."""
        return len(self._deleted)

    @property
    def unsure_count(self) -> int:
        """How many keys are unsure."""
        return 0 if self.cleared else self._map.count - self._sure_count

    # -- writes ------------------------------------------------------------------------------------

    def note(self, key: bytes, is_deletion: bool) -> None:
        """Count a write. Call this before the key gets its value or tombstone in the map."""
        if is_deletion or self._deleted:
            self._set_deleted(key, is_deletion)
        if self._is_below_bound(key) and self._map.deadline(key) < 0:
            self._listed.add(key)

    def forget(self, key: bytes) -> None:
        """Stop counting a key. Call this before a range deletion removes the key from the map."""
        self._set_deleted(key, False)
        if key in self._listed:
            self._listed.remove(key)
        elif self._is_below_bound(key):
            self._sure_count -= 1

    # -- corrections -------------------------------------------------------------------------------

    def correct(self, keys: int, volatile: int) -> None:
        """Add to `keys` and to `volatile`."""
        self._more_keys += keys
        self._more_volatile += volatile

    def is_unsure(self, key: bytes) -> bool:
        """Whether a key is unsure."""
        if self._is_below_bound(key):
            return key in self._listed
        return not self.cleared and key in self._map

    def unsure(self) -> list[bytes]:
        """Return all unsure keys, ascending."""
        if self._bound is not None and not self.cleared:
            self._listed.update(self._map.keys(self._bound, None, self._map.count, False))
            self._bound = None
        return sorted(self._listed)

    def make_sure(self, key: bytes) -> None:
        """Record that an unsure key was looked up in the older data. Fastest in key order."""
        if self._bound is not None and key >= self._bound:
            self._listed.update(self._map.keys(self._bound, key, self._map.count, False))
            self._bound = key + b"\0"
        else:
            self._listed.remove(key)
            if not self._listed:
                # Replace the empty set: a set never shrinks, and unsure() would walk all its slots.
                self._listed = set()
        self._sure_count += 1

    def make_all_sure(self) -> None:
        """Mark all keys as sure, after a full count has corrected the tally."""
        if not self.cleared:
            self._bound, self._listed, self._sure_count = None, set(), self._map.count

    # -- private -----------------------------------------------------------------------------------

    def _is_below_bound(self, key: bytes) -> bool:
        return self._bound is None or (len(self._bound) > 0 and key < self._bound)

    def _set_deleted(self, key: bytes, is_deleted: bool) -> None:
        before = len(self._deleted)
        if is_deleted:
            self._deleted.add(key)
        else:
            self._deleted.discard(key)
        self.tombstone_bytes += (len(self._deleted) - before) * len(key)
