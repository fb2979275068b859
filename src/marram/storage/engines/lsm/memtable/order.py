"""A sorted set of keys: the index that gives a memtable's dict its order.

It is a sorted list of short sorted lists, the *blocks*. Adding or removing a key costs a binary
search over the blocks and one short memmove. No such step is longer than a block, so the time for
which the interpreter lock is held doesn't grow with the set.

The keys of a bulk load are only noted, in `_late`, and are sorted in by the next call that needs
the order. A flush sorts for itself, so a memtable that is not scanned never pays for its index.

The blocks hold each key once, ascending, and no block is empty. _lasts.keys[i] is the last key of
_blocks[i].

Compiled, a block also has an array of *heads*. All keys of the block begin with `_common`, and
_heads[i] is the next eight bytes of keys[i], as a number. For the keys b"user:0017:name" and
b"user:0042:name", `_common` is b"user:0", and the heads are b"017:name" and b"042:name". Heads
ascend like the keys, so a search compares whole keys only if their heads are equal.

Threading: the caller serializes everything (store/store.py's lock).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

from marram.foundation.knobs import knob
from marram.storage.engines.sstable.sorting import sort_keys

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import (
        close_gap,
        free_numbers,
        head,
        insert_into,
        open_gap,
        order,
        resized,
    )

# Swept 128..4096 with 1 M random 16-byte keys: flat from 512 to 1500.
BLOCK_KEYS = knob("lsm.order.block_keys", 512)

# No more keys than these wait for their places; sorting them in takes about 50 ms. Interpreted none
# wait, because a signal handler could raise in the middle of a reader's sort_in().
_LATE_MAX = 2**18 if cython.compiled else 0

# If the blocks have this many keys for each new one, adding them one by one is faster than merging.
# Compiled, adding a key compares only heads, while a merge reads every key.
_ONE_BY_ONE = 1 if cython.compiled else 16

# A binary search compares twenty keys that are scattered in memory: twenty cache misses. Heads lie
# side by side. Eight bytes nearly always differ; four would be only four decimal digits.
# Interpreted, the loops over the heads would cost more than the misses.
_HAS_HEADS = cython.compiled


class KeyBlock:
    """Keys in ascending order, few enough to be shifted at every change."""

    __slots__ = ("_common", "_heads", "_room", "keys")

    def __init__(self, keys: list[bytes]) -> None:
        """keys: distinct and ascending. The block takes the list over."""
        self.keys: list[bytes] = keys
        if _HAS_HEADS:
            self._index()

    def __dealloc__(self) -> None:
        """Free the heads. Only compiled code calls a method of this name."""
        free_numbers(self._heads)

    def find(self, key: bytes) -> int:
        """How many keys are less than `key`."""
        keys = self.keys
        if not _HAS_HEADS:
            return bisect_left(keys, key)
        low, high = 0, len(keys)
        beside = _compare(key, self._common)
        if beside:
            return low if beside < 0 else high
        heads = self._heads
        mine = head(key, len(key), len(self._common))
        while low < high:
            middle = (low + high) >> 1
            if heads[middle] < mine:
                low = middle + 1
            else:
                high = middle
        # Usually no key has this head. Otherwise, compare the keys that have it.
        high = len(keys)
        if low == high or heads[low] != mine:
            return low
        while low < high:
            middle = (low + high) >> 1
            if heads[middle] > mine:
                high = middle
                continue
            other = keys[middle]
            if order(other, len(other), key, len(key)) < 0:
                low = middle + 1
            else:
                high = middle
        return low

    def insert(self, at: int, key: bytes) -> None:
        """Put a key in its place, at = find(key)."""
        if not _HAS_HEADS:
            self.keys.insert(at, key)
            return
        size = len(self.keys)
        insert_into(self.keys, at, key)
        if _compare(key, self._common):
            self._index()
            return
        if size == self._room:
            self._make_room(size)
        open_gap(self._heads, at, size)
        self._heads[at] = head(key, len(key), len(self._common))

    def extend(self, keys: list[bytes]) -> None:
        """Add keys that are greater than all others."""
        self.keys += keys
        if _HAS_HEADS:
            self._index()

    def remove(self, at: int) -> None:
        """Remove a key. The common prefix is not made longer."""
        del self.keys[at]
        if _HAS_HEADS:
            close_gap(self._heads, at, len(self.keys))

    def replace(self, at: int, key: bytes) -> None:
        """Replace a key by one that sorts into the same place."""
        self.keys[at] = key
        if _HAS_HEADS:
            if _compare(key, self._common):
                self._index()
            else:
                self._heads[at] = head(key, len(key), len(self._common))

    def split(self, at: int) -> KeyBlock:
        """Remove the keys from `at` on, and return them as a new block."""
        rest = KeyBlock(self.keys[at:])
        self.keys = self.keys[:at]  # `del` would not give the memory back
        if _HAS_HEADS:
            self._index()
        return rest

    def _index(self) -> None:
        """Compute the common prefix and the heads."""
        keys = self.keys
        size = len(keys)
        self._common = common = _shared(keys[0], keys[size - 1]) if size else b""
        self._make_room(0 if size < 4 else size)
        heads = self._heads  # type: ignore[has-type]
        for at in range(size):
            key = keys[at]
            heads[at] = head(key, len(key), len(common))

    def _make_room(self, size: int) -> None:
        """Resize the heads to hold more than `size`, and at least four. Existing heads stay."""
        room = size + size // 4 + 4
        self._heads = resized(self._heads, room)  # type: ignore[has-type]
        self._room = room

    def _check(self) -> None:
        """Verify the common prefix and the heads."""
        if _HAS_HEADS:
            skip = len(self._common)
            assert all(key.startswith(self._common) for key in self.keys), "common prefix"
            assert len(self.keys) <= self._room, "room for the heads"
            for at, key in enumerate(self.keys):
                mine = int.from_bytes(key[skip:][:8].ljust(8, b"\0"), "big")
                assert self._heads[at] == mine, "heads"


def _compare(key: bytes, common: bytes) -> int:
    """Return 0 if `key` begins with `common`; else < 0 or > 0 as it sorts before or after that.

    Only compiled code calls it: see _HAS_HEADS.
    """
    return order(key, min(len(key), len(common)), common, len(common))


def _shared(first: bytes, last: bytes) -> bytes:
    """Return the common prefix of two keys and all between them, leaving eight bytes for a head."""
    size = min(len(first), len(last)) - 8
    at = 0
    while at < size and first[at] == last[at]:
        at += 1
    return first[:at]


class KeyOrder:
    """The keys of a map, in order.

    >>> order = KeyOrder([b"a", b"c", b"d"])
    >>> order.add(b"b")
    >>> order.chunk(b"b", None, 2)
    [b'b', b'c']
    >>> order.chunk(b"", b"d", 2, reverse=True)
    [b'c', b'b']
    """

    __slots__ = ("_block_keys", "_blocks", "_lasts", "_late", "_size")

    def __init__(self, ascending: Iterable[bytes] = (), block_keys: int = BLOCK_KEYS) -> None:
        """Take keys that are already distinct and ascending; O(n).

        block_keys: the most keys in a block. Tests lower it, to get many blocks from few keys.
        """
        self._block_keys = block_keys
        self._blocks: list[KeyBlock] = []
        self._lasts = KeyBlock([])
        self._late: list[bytes] = []
        self._size = 0  # of the blocks
        self.append_many(list(ascending))

    def __len__(self) -> int:
        return self._size + len(self._late)

    def append_many(self, ascending: list[bytes]) -> None:
        """Add keys that are all greater than every key in the blocks; O(len(ascending))."""
        if not ascending:
            return
        # Room is left for keys that come in between.
        part = max(1, self._block_keys * 3 // 4)
        blocks, lasts = self._blocks, self._lasts
        at = 0
        if blocks:
            block = blocks[len(blocks) - 1]
            at = max(0, min(part - len(block.keys), len(ascending)))
            if at:
                block.extend(ascending[:at])
                lasts.replace(len(blocks) - 1, ascending[at - 1])
                self._size += at
        while at < len(ascending):
            block = KeyBlock(ascending[at : at + part])
            blocks.append(block)
            at += len(block.keys)
            lasts.insert(len(blocks) - 1, ascending[at - 1])
            self._size += len(block.keys)

    def add_late(self, keys: list[bytes]) -> None:
        """Add distinct keys that are not there yet, in any order. sort_in() is put off."""
        self._late += keys
        if len(self._late) > _LATE_MAX:
            self.sort_in()

    def sort_in(self) -> None:
        """Move the late keys into the blocks. After a MemoryError the rest are still late."""
        late = self._late
        if not late:
            return
        sort_keys(late)
        size = self._size
        follow = not size or self._lasts.keys[-1] < late[0]
        if not follow and len(late) >= size // _ONE_BY_ONE:
            merged = self.forward(b"", None, size) + late
            merged.sort()  # of two sorted runs, so this is a merge
            made = KeyOrder(merged, self._block_keys)
            self._blocks, self._lasts, self._size = made._blocks, made._lasts, made._size
            self._late = []
            return
        try:
            if follow:
                self.append_many(late)
            else:
                for key in late:
                    self.add(key)
        finally:
            del late[: self._size - size]

    def add(self, key: bytes) -> None:
        """Add a key that is not there yet; O(log n)."""
        lasts = self._lasts
        blocks = self._blocks
        self._size += 1
        at = lasts.find(key)
        if at == len(blocks):
            self._add_last(key)
            return
        block = blocks[at]
        block.insert(block.find(key), key)
        size = len(block.keys)
        if size > self._block_keys:
            half = size // 2
            blocks.insert(at + 1, block.split(half))
            lasts.insert(at, block.keys[half - 1])

    def _add_last(self, key: bytes) -> None:
        """Add a key that is greater than all others. So ascending keys fill their blocks."""
        at = len(self._blocks) - 1
        if at < 0 or len(self._blocks[at].keys) >= self._block_keys:
            self._blocks.append(KeyBlock([key]))
            self._lasts.insert(at + 1, key)
            return
        block = self._blocks[at]
        block.insert(len(block.keys), key)
        self._lasts.replace(at, key)

    def remove(self, key: bytes) -> None:
        """Remove a key that is there; O(log n)."""
        self.sort_in()
        at = self._lasts.find(key)
        block = self._blocks[at]
        index = block.find(key)
        assert block.keys[index] == key
        block.remove(index)
        self._size -= 1
        size = len(block.keys)
        if not size:
            del self._blocks[at]
            self._lasts.remove(at)
        elif index == size:
            self._lasts.replace(at, block.keys[size - 1])

    def chunk(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool = False
    ) -> list[bytes]:
        """Up to `limit` keys of [start, stop), ascending from start, or descending from stop.

        stop None means no upper bound. O(log n + limit).
        """
        if limit <= 0:
            return []
        self.sort_in()
        return self.backward(start, stop, limit) if reverse else self.forward(start, stop, limit)

    def forward(self, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """chunk() of the blocks, ascending; limit > 0."""
        found: list[bytes] = []
        for block, first, last in self._spans(start, stop, limit):
            found += block.keys[first:last]
        return found

    def backward(self, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """chunk() of the blocks, descending; limit > 0."""
        found: list[bytes] = []
        for block, first, last in self._spans_back(start, stop, limit):
            found += block.keys[first:last][::-1]
        return found

    def _spans(
        self, start: bytes, stop: bytes | None, limit: int
    ) -> list[tuple[KeyBlock, int, int]]:
        """Locate up to `limit` keys of [start, stop), from start on: (block, first, end) each.

        limit > 0.
        """
        spans: list[tuple[KeyBlock, int, int]] = []
        blocks = self._blocks
        at = self._lasts.find(start)
        if at == len(blocks):
            return spans
        block = blocks[at]
        first = block.find(start)
        while True:
            last = min(first + limit, len(block.keys))
            if stop is not None and self._lasts.keys[at] >= stop:
                last = min(last, block.find(stop))
                limit = 0
            if last > first:
                spans.append((block, first, last))
            limit -= last - first
            at += 1
            if at == len(blocks) or limit <= 0:
                return spans
            block = blocks[at]
            first = 0

    def _spans_back(
        self, start: bytes, stop: bytes | None, limit: int
    ) -> list[tuple[KeyBlock, int, int]]:
        """_spans(), from stop on downwards."""
        spans: list[tuple[KeyBlock, int, int]] = []
        blocks = self._blocks
        at = len(blocks) - 1 if stop is None else self._lasts.find(stop)
        if at == len(blocks):
            at, stop = at - 1, None
        while at >= 0 and limit > 0:
            block = blocks[at]
            end = len(block.keys) if stop is None else block.find(stop)
            stop = None
            begin = max(0, end - limit, min(end, block.find(start)))
            if end > begin:
                spans.append((block, begin, end))
            limit -= end - begin
            if begin > 0 or block.keys[0] <= start:
                break
            at -= 1
        return spans

    def at(self, index: int) -> bytes:
        """The key at `index` in [0, len); O(number of blocks)."""
        self.sort_in()
        for block in self._blocks:
            size = len(block.keys)
            if index < size:
                return block.keys[index]
            index -= size
        raise IndexError(index)

    def _check(self) -> None:
        """Verify the blocks and their index; tests call it after every step."""
        flat = [key for block in self._blocks for key in block.keys]
        assert flat == sorted(set(flat)), "order"
        assert all(block.keys for block in self._blocks), "no empty block"
        assert self._lasts.keys == [block.keys[-1] for block in self._blocks], "last keys"
        assert self._size == len(flat)
        for run in (self._lasts, *self._blocks):
            run._check()
