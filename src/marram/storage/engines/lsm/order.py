"""An ordered set of keys, in blocks: the index that gives a dict its order.

Owns the order of one keyspace's keys, nothing else. A sorted list of short sorted lists: adding
or removing costs one bisection over the blocks and one short memmove, and no step is ever longer
than a block, so nothing holds the interpreter lock for the size of the set.

O1  the blocks hold each key once, ascending, and no block is empty.
O2  _lasts.keys[i] is the last key of _blocks[i].
O3  where a run has heads, _heads[i] is the eight bytes of keys[i] that follow `_common`, which all
    its keys begin with. So heads ascend, and only keys with equal heads have to be compared.

Threading: the caller serializes everything (store/store.py's lock).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import (
        close_gap,
        head,
        insert_into,
        let_go,
        open_gap,
        order,
        resized,
    )

# Swept 128..4096 with 1 M random 16-byte keys: flat from 512 to 1500.
BLOCK_KEYS = 512

# A bisection compares twenty keys, wherever they lie in memory: twenty cache misses. Heads lie side
# by side. With eight bytes they nearly always differ: four are only four decimal digits.
# Interpreted, the loops over them would cost more than the misses.
_HAS_HEADS = cython.compiled


class Run:
    """Keys in ascending order, few enough to be moved at every change."""

    __slots__ = ("_common", "_heads", "_room", "keys")

    def __init__(self, keys: list[bytes]) -> None:
        """keys: distinct and ascending; the list is the run's from now on."""
        self.keys: list[bytes] = keys
        if _HAS_HEADS:
            self._index()

    def __dealloc__(self) -> None:
        """Only ever compiled: the interpreter calls no method of this name."""
        let_go(self._heads)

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
        # Nearly always no key has this head; else those that have it are compared.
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
        """Add keys behind all others."""
        self.keys += keys
        if _HAS_HEADS:
            self._index()

    def remove(self, at: int) -> None:
        """Take a key out. The common beginning stays as short as it is."""
        del self.keys[at]
        if _HAS_HEADS:
            close_gap(self._heads, at, len(self.keys))

    def replace(self, at: int, key: bytes) -> None:
        """Put another key in the place of one; the order stays."""
        self.keys[at] = key
        if _HAS_HEADS:
            if _compare(key, self._common):
                self._index()
            else:
                self._heads[at] = head(key, len(key), len(self._common))

    def split(self, at: int) -> Run:
        """Take out the keys from `at` on, as a run of their own."""
        rest = Run(self.keys[at:])
        self.keys = self.keys[:at]  # del would keep the room
        if _HAS_HEADS:
            self._index()
        return rest

    def _index(self) -> None:
        """Set up the heads (O3)."""
        keys = self.keys
        size = len(keys)
        self._common = common = _shared(keys[0], keys[size - 1]) if size else b""
        self._make_room(0 if size < 4 else size)
        heads = self._heads  # type: ignore[has-type]
        for at in range(size):
            key = keys[at]
            heads[at] = head(key, len(key), len(common))

    def _make_room(self, size: int) -> None:
        """Have room for more heads than `size`, or for four; those that are there stay."""
        room = size + size // 4 + 4
        self._heads = resized(self._heads, room)  # type: ignore[has-type]
        self._room = room

    def _check(self) -> None:
        """Verify O3."""
        if _HAS_HEADS:
            skip = len(self._common)
            assert all(key.startswith(self._common) for key in self.keys), "O3: common"
            assert len(self.keys) <= self._room, "O3: room"
            for at, key in enumerate(self.keys):
                mine = int.from_bytes(key[skip:][:8].ljust(8, b"\0"), "big")
                assert self._heads[at] == mine, "O3: heads"


def _compare(key: bytes, common: bytes) -> int:
    """How `key` sorts beside all that begins with `common`: < 0 before, > 0 after, 0 it does, too.

    Only ever compiled: see _HAS_HEADS.
    """
    return order(key, min(len(key), len(common)), common, len(common))


def _shared(first: bytes, last: bytes) -> bytes:
    """What two keys, and so all between them, begin with, but for the last bytes a head takes."""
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

    __slots__ = ("_block_keys", "_blocks", "_lasts", "_size")

    def __init__(self, ascending: Iterable[bytes] = (), block_keys: int = BLOCK_KEYS) -> None:
        """Take keys that are already distinct and ascending; O(n).

        block_keys: the most a block has.
        """
        self._block_keys = block_keys
        self._blocks: list[Run] = []
        self._lasts = Run([])
        self._size = 0
        self.append_many(list(ascending))

    def __len__(self) -> int:
        return self._size

    def append_many(self, ascending: list[bytes]) -> None:
        """Add keys that are all greater than every key held; O(len(ascending))."""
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
        while at < len(ascending):
            block = Run(ascending[at : at + part])
            blocks.append(block)
            at += len(block.keys)
            lasts.insert(len(blocks) - 1, ascending[at - 1])
        self._size += len(ascending)

    def refill(self, ascending: list[bytes]) -> None:
        """Hold these keys, distinct and ascending, instead of those so far; O(n)."""
        self._blocks = []
        self._lasts = Run([])
        self._size = 0
        self.append_many(ascending)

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
        """Add a key that is greater than all: keys that come in order fill their blocks."""
        at = len(self._blocks) - 1
        if at < 0 or len(self._blocks[at].keys) >= self._block_keys:
            self._blocks.append(Run([key]))
            self._lasts.insert(at + 1, key)
            return
        block = self._blocks[at]
        block.insert(len(block.keys), key)
        self._lasts.replace(at, key)

    def remove(self, key: bytes) -> None:
        """Remove a key that is there; O(log n)."""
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
        return self.backward(start, stop, limit) if reverse else self.forward(start, stop, limit)

    def forward(self, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """chunk(), ascending; limit > 0."""
        found: list[bytes] = []
        for block, first, last in self._spans(start, stop, limit):
            found += block.keys[first:last]
        return found

    def backward(self, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """chunk(), descending; limit > 0."""
        found: list[bytes] = []
        for block, first, last in self._spans_back(start, stop, limit):
            found += block.keys[first:last][::-1]
        return found

    def _spans(self, start: bytes, stop: bytes | None, limit: int) -> list[tuple[Run, int, int]]:
        """Where up to `limit` keys of [start, stop) are, from start on: blocks and places in them.

        limit > 0.
        """
        spans: list[tuple[Run, int, int]] = []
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
    ) -> list[tuple[Run, int, int]]:
        """_spans(), from stop on downwards."""
        spans: list[tuple[Run, int, int]] = []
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
        for block in self._blocks:
            size = len(block.keys)
            if index < size:
                return block.keys[index]
            index -= size
        raise IndexError(index)

    def _check(self) -> None:
        """Verify O1 .. O3; tests call it after every step."""
        flat = [key for block in self._blocks for key in block.keys]
        assert flat == sorted(set(flat)), "O1: order"
        assert all(block.keys for block in self._blocks), "O1: no empty block"
        assert self._lasts.keys == [block.keys[-1] for block in self._blocks], "O2"
        assert self._size == len(flat)
        for run in (self._lasts, *self._blocks):
            run._check()
