"""One keyspace of a memtable: a dict for points, an order for ranges, older versions while read.

Owns what a memtable says of each key, the keys' order, and which are due; not older versions
(memory/keyspace.py). The values are the objects that writers gave, in the order in which
their keys came: the tallies (memtable.py) and flushes (sstable/frozen.py) go by both.

S6  `map` holds what the memtable says of every key; a missing key is absent.
S7  `order` holds exactly the keys of `map` and `ghosts`; a ghost is a key that was taken out, and
    that a live snapshot may still see.

Threading: changes under the store's lock; `get` and `get_at` need none (keyspace.py S4).
"""

from __future__ import annotations

from marram.foundation.coding.entry import Entry, Stored, deadline_of
from marram.foundation.native.packed import Packed
from marram.storage.engines.lsm.order import KeyOrder
from marram.storage.engines.memory.keyspace import Keyspace
from marram.storage.engines.sstable.sorting import sort_keys

# So many keys at once are put without their places, and sorted in afterwards.
_MANY = 256

# Where the order has so many keys for each new one, adding them one by one is quicker than merging.
_ONE_BY_ONE = 16


class Recent(Keyspace):
    """One keyspace. data_bytes: keys and values."""

    __slots__ = ("_due", "data_bytes", "map", "order")

    def __init__(self) -> None:
        super().__init__()
        self.map: dict[bytes, Stored] = {}
        self.order: KeyOrder = KeyOrder()
        self.data_bytes: int = 0
        self._due: Packed | None = None  # keys with deadlines, once there was any; they hold b""

    def __len__(self) -> int:
        return len(self.map)

    @property
    def volatile(self) -> int:
        """Keys that have a deadline."""
        return 0 if self._due is None else self._due.count

    def get(self, key: bytes) -> Stored | None:
        """What it says of a key, expired or not."""
        return self.map.get(key)

    def columns(self, keys: list[bytes], position: int | None) -> tuple[list[bytes], list[Stored]]:
        """Keys of the order and what was said of them at a position, None for now; without those
        that it said nothing of.

        Hot: 0.5 us a key, which is waiting for memory: so the loop does nothing else.
        """
        map_ = self.map
        asked = self.kept_at if position is None else position
        is_now = asked >= self.kept_at
        if is_now and not self.ghosts:
            return keys, [map_[key] for key in keys]
        kept, held = [], []
        for key in keys:
            found = map_.get(key) if is_now else self.get_at(key, asked)
            if found is not None:
                kept.append(key)
                held.append(found)
        return kept, held

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """See contract.Space."""
        return [] if self._due is None else self._due.due(now_ms, limit)

    def expired_count(self, now_ms: int) -> int:
        """See contract.Space."""
        return 0 if self._due is None else self._due.due_count(now_ms)

    def put(self, key: bytes, held: Stored, sequence: int, pinned: int) -> Stored | None:
        """Store a value; returns what was held before.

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
        self.map[key] = held
        self._account(key, held)
        return before

    def put_many(
        self, keys: list[bytes], values: list[Stored], sequence: int, pinned: int
    ) -> list[Stored | None]:
        """put() of each key with the value at its place; returns what was held before.

        Hot: many new keys find their places in the order by one sort, all together.
        """
        before: list[Stored | None] = []
        if pinned >= 0 or len(keys) < _MANY:
            for at in range(len(keys)):
                before.append(self.put(keys[at], values[at], sequence, pinned))
            return before
        map_, added = self.map, []
        for at in range(len(keys)):
            key, held = keys[at], values[at]
            size = len(map_)
            old = map_.setdefault(key, held)
            if len(map_) != size:
                added.append(key)
                before.append(None)
                self.data_bytes += len(key)
            else:
                before.append(old)
                map_[key] = held
                self._forget(key, old)
            self._account(key, held)
        self._order(added)
        return before

    def delete(self, key: bytes, sequence: int, pinned: int) -> Stored | None:
        """Take a key out; returns what was held before, or None where it was missing."""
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

    def _order(self, added: list[bytes]) -> None:
        """Bring keys that are new in the map into the order."""
        if not added:
            return
        sort_keys(added)
        order = self.order
        count = len(order)
        if not count or order.chunk(b"", None, 1, reverse=True)[0] < added[0]:
            order.append_many(added)
        elif len(added) < count // _ONE_BY_ONE:
            for key in added:
                order.add(key)
        else:
            merged = order.chunk(b"", None, count)
            merged += added
            merged.sort()  # two runs: it merges them
            order.refill(merged)

    def _vanish(self, ghost: bytes) -> None:
        self.order.remove(ghost)

    def _account(self, key: bytes, held: Stored) -> None:
        """Count a value that comes."""
        if type(held) is bytes:
            self.data_bytes += len(held)
            return
        value, deadline_ms = held[0], held[1]
        self.data_bytes += len(value)  # type: ignore[arg-type]
        if deadline_ms:
            if self._due is None:
                self._due = Packed(Entry)
            self._due.put(key, b"", deadline_ms)

    def _forget(self, key: bytes, held: Stored) -> None:
        """Count a value that goes."""
        if type(held) is bytes:
            self.data_bytes -= len(held)
            return
        value, deadline_ms = held[0], held[1]
        self.data_bytes -= len(value)  # type: ignore[arg-type]
        if deadline_ms and self._due is not None:
            self._due.remove(key)

    def _check(self) -> None:
        """Verify S3, S7 and the counters; tests call it after every step."""
        self.order._check()
        in_order = set(self.order.chunk(b"", None, len(self.order)))
        assert in_order == set(self.map) | self.ghosts, "S7"
        assert not self.ghosts & set(self.map), "S7: a ghost was taken out"
        self._check_history()
        assert self.volatile == sum(deadline_of(held) > 0 for held in self.map.values())
        size = sum(
            len(k) + len(v if isinstance(v, bytes) else v.value) for k, v in self.map.items()
        )
        assert self.data_bytes == size
