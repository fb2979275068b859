"""One keyspace of a memtable: a dict for lookups, and a sorted index of its keys for ranges.

`map` has the memtable's entry for each key. The entries are the very objects that writers passed,
and the dict keeps the order in which keys first came. The tallies (memtable.py) and the flush
(sstable/frozen.py) rely on both.

`order` has exactly the keys of `map` and `ghosts`. A ghost is a key that was removed from `map`,
but that a live snapshot may still see.

Not here: the older values that snapshots read (memory/old_versions.py).
Threading: changes under the store's lock; get() and get_at() need none (memory/old_versions.py).
"""

from __future__ import annotations

from marram.foundation.coding.entry import Entry, Stored, deadline_of
from marram.foundation.knobs import knob
from marram.foundation.native.packed import Packed
from marram.storage.engines.lsm.memtable.order import KeyOrder
from marram.storage.engines.memory.old_versions import Keyspace

# From this many keys on, put_many() fills the dict first and sorts the new keys in afterwards.
_MANY = knob("lsm.recent.many", 256)

# A batch of this many keys is taken for a part of a bulk load: its keys are sorted in when needed.
_BULK = knob("lsm.recent.bulk", 4096)


class MemtableSpace(Keyspace):
    """One keyspace of a memtable. data_bytes: the size of its keys and values."""

    __slots__ = ("_due", "data_bytes", "map", "order")

    def __init__(self) -> None:
        super().__init__()
        self.map: dict[bytes, Stored] = {}
        self.order: KeyOrder = KeyOrder()
        self.data_bytes: int = 0
        self._due: Packed | None = None  # the keys with deadlines, mapped to b""; made on first use

    def __len__(self) -> int:
        return len(self.map)

    @property
    def volatile(self) -> int:
        """How many keys have a deadline."""
        return 0 if self._due is None else self._due.count

    def get(self, key: bytes) -> Stored | None:
        """Return a key's entry, expired or not; None if the memtable has none."""
        return self.map.get(key)

    def columns(self, keys: list[bytes], position: int | None) -> tuple[list[bytes], list[Stored]]:
        """Return keys from `order` and their entries at a position; None means the newest.

        Keys without an entry at that position are left out.
        Hot: 0.5 us a key, all of it cache misses, so the loop does nothing else.
        """
        map_ = self.map
        asked = self.kept_at if position is None else position
        is_now = asked >= self.kept_at
        if is_now and not self.ghosts:
            return keys, [map_[key] for key in keys]
        kept, entries = [], []
        for key in keys:
            found = map_.get(key) if is_now else self.get_at(key, asked)
            if found is not None:
                kept.append(key)
                entries.append(found)
        return kept, entries

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """See contract.Space."""
        return [] if self._due is None else self._due.due(now_ms, limit)

    def expired_count(self, now_ms: int) -> int:
        """See contract.Space."""
        return 0 if self._due is None else self._due.due_count(now_ms)

    def put(self, key: bytes, entry: Stored, sequence: int, pinned: int) -> Stored | None:
        """Store an entry, and return the previous one.

        sequence: of the batch; pinned: the newest live snapshot's position, or -1.
        """
        before = self.map.get(key)
        if pinned >= 0:
            self._remember(key, sequence, pinned)
        if before is None:
            if self.ghosts and key in self.ghosts:
                self.ghosts.discard(key)
            else:
                self.order.add(key)
            self.data_bytes += len(key)
        else:
            self._forget(key, before)
        self.map[key] = entry
        self._account(key, entry)
        return before

    def put_many(
        self, keys: list[bytes], values: list[Stored], sequence: int, pinned: int
    ) -> list[Stored | None]:
        """put() for each key and the value with the same index; returns the previous entries.

        Hot: many new keys are added to `order` by a single sort.
        """
        before: list[Stored | None] = []
        if pinned >= 0 or len(keys) < _MANY:
            for at in range(len(keys)):
                before.append(self.put(keys[at], values[at], sequence, pinned))
            return before
        map_, added = self.map, []
        for at in range(len(keys)):
            key, entry = keys[at], values[at]
            size = len(map_)
            old = map_.setdefault(key, entry)
            if len(map_) != size:
                added.append(key)
                before.append(None)
                self.data_bytes += len(key)
            else:
                before.append(old)
                map_[key] = entry
                self._forget(key, old)
            self._account(key, entry)
        self.order.add_late(added)
        if len(keys) < _BULK:
            self.order.sort_in()
        return before

    def delete(self, key: bytes, sequence: int, pinned: int) -> Stored | None:
        """Remove a key; return its previous entry, or None if it had none."""
        before = self.map.get(key)
        if before is None:
            return None
        if pinned >= 0:
            self._remember(key, sequence, pinned)
            self.ghosts.add(key)
        else:
            self.order.remove(key)
        self._forget(key, before)
        self.data_bytes -= len(key)
        del self.map[key]
        return before

    # -- private ---------------------------------------------------------------------------------

    def _vanish(self, ghost: bytes) -> None:
        self.order.remove(ghost)

    def _account(self, key: bytes, entry: Stored) -> None:
        """Account for the size and the deadline of an entry that is added."""
        if type(entry) is bytes:
            self.data_bytes += len(entry)
            return
        value, deadline_ms = entry[0], entry[1]
        self.data_bytes += len(value)  # type: ignore[arg-type]
        if deadline_ms:
            if self._due is None:
                self._due = Packed(Entry)
            self._due.put(key, b"", deadline_ms)

    def _forget(self, key: bytes, entry: Stored) -> None:
        """Account for the size and the deadline of an entry that is removed."""
        if type(entry) is bytes:
            self.data_bytes -= len(entry)
            return
        value, deadline_ms = entry[0], entry[1]
        self.data_bytes -= len(value)  # type: ignore[arg-type]
        if deadline_ms and self._due is not None:
            self._due.remove(key)

    def _check(self) -> None:
        """Verify the history, the index and the counters; tests call it after every step."""
        self.order._check()
        in_order = set(self.order.chunk(b"", None, len(self.order)))
        assert in_order == set(self.map) | self.ghosts, "the index has the keys and the ghosts"
        assert not self.ghosts & set(self.map), "a ghost is not in the map"
        self._check_history()
        assert self.volatile == sum(deadline_of(entry) > 0 for entry in self.map.values())
        size = sum(
            len(k) + len(v if isinstance(v, bytes) else v.value) for k, v in self.map.items()
        )
        assert self.data_bytes == size
