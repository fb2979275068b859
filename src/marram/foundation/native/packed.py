"""An ordered map from bytes to values, for the memory engine and for memtables.

Compiled, a key and its value are packed into one allocation, which a hash table, a B+ tree and a
heap of deadlines point to (packed.pyx). The fallback is a dict and two sorted lists.

A value is bytes, or a tuple (value, deadline in ms, type below 16) of the class given to the
constructor. Any other object with a length may stand in place of the bytes. What a read returns is
equal to what was stored. It is the same object only if that is not bytes, or is long.

Two special states of a key serve readers of older states:

* A key whose value is None is *gone*: a tombstone that only keeps its place in the order. It does
  not count in `count`, `volatile` (keys with a deadline) or `data_bytes` (keys and values).
* A new key may be *hidden*: a reader of an earlier position does not see it. So a checkpoint needs
  no other bookkeeping to leave out the keys that were added after it began.

Threading: one thread at a time changes the map. get() needs no lock, because it sees each change
as atomic: it finds the value either before the change or after it. All other calls need the lock,
except that the only writer may read without it while another thread removes tombstones.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import accumulate, islice, pairwise
from typing import Any, Final
from weakref import finalize

from marram.foundation.native.freeing import BACKLOG

KEY_BYTES: Final = 160
"""Roughly the memory that a key needs beyond its own bytes and its value's.

The compiled form has 40, because a key of 16 bytes with a value of 100 needs 35 there."""

INLINE_BYTES: Final = 1024
"""Compiled, a value of this size or more stays a separate object, at which copies() stops."""

_SIZES = struct.Struct("<II")
_TYPES = 16
# The fallback splits a block above this many keys, which limits the cost of an insert.
_BLOCK_KEYS = 1024


class Packed:
    """The map."""

    __slots__ = (
        "__weakref__",
        "_due",
        "_hidden",
        "_kind",
        "_order",
        "_since",
        "_stored",
        "count",
        "data_bytes",
    )

    count: int
    data_bytes: int

    def __init__(self, kind: type[Any]) -> None:
        """kind: the tuple class for values that have a deadline or a type."""
        self._kind = kind
        self._stored: dict[bytes, Any] = {}
        self._order = _SortedKeys()
        self._due: list[tuple[int, bytes]] = []  # (deadline, key), sorted
        self._hidden: set[bytes] = set()
        self._since = 0
        self.count = self.data_bytes = 0

    def retire(self) -> None:
        """Arrange for a large map to be freed in slices (freeing.py) when it is dropped.

        The compiled map always does that. The fallback needs a finalizer, which would swallow a
        program's KeyboardInterrupt. So it registers the finalizer only in a server.
        """
        if len(self._stored) > _BLOCK_KEYS and BACKLOG.freers:
            slices = _emptying(self._order, self._stored, self._hidden, self._due)
            finalize(self, BACKLOG.free, slices).atexit = False

    def __len__(self) -> int:
        return self.count

    @property
    def volatile(self) -> int:
        """The number of keys with a deadline."""
        return len(self._due)

    def __contains__(self, key: bytes) -> bool:
        return self._stored.get(key) is not None

    # -- single keys -----------------------------------------------------------------------------

    def get(self, key: bytes) -> Any:
        """The key's value, or None."""
        return self._stored.get(key)

    def live(self, key: bytes, type_: int, now_ms: int) -> Any:
        """The key's live collection, without the tuple around it.

        None if the key has no live value of that type, or has expired; get() tells which.
        """
        stored: Any = self._stored.get(key)
        if type(stored) is not self._kind or stored[2] != type_ or type(stored[0]) is bytes:
            return None
        return None if 0 < stored[1] <= now_ms else stored[0]

    def text(self, key: bytes, now_ms: int) -> Any:
        """The key's string without the tuple around it, or None if the key is missing.

        Ellipsis if the key has another type or has expired; get() tells which.
        """
        stored: Any = self._stored.get(key)
        if type(stored) is not self._kind:
            return stored
        return ... if stored[2] or 0 < stored[1] <= now_ms else stored[0]

    def expect(self, requests: list[list[bytes]], at: int) -> int:
        """Prefetch the memory for looking up the key requests[at][1], and the next requests' keys.

        Returns the index of the first request that was not covered. A lookup mostly waits for
        memory, and the processor can wait for several at once. The fallback does nothing.
        """
        return len(requests)

    def deadline(self, key: bytes) -> int:
        """The key's deadline in ms; 0 if it has none, -1 if the key is missing."""
        stored = self._stored.get(key)
        return -1 if stored is None else self._parts(stored)[1]

    def weigh(self, key: bytes) -> tuple[int, int] | None:
        """(the size of the key's value in bytes, its deadline); None if the key is missing."""
        stored = self._stored.get(key)
        return None if stored is None else self._parts(stored)

    def put(self, key: bytes, stored: Any, deadline_ms: int = 0) -> None:
        """Store a value. None makes the key a tombstone.

        deadline_ms: the deadline for a bytes value, which saves the caller building a tuple.
        """
        if deadline_ms:
            stored = self._kind(stored, deadline_ms, 0)
        if type(stored) is self._kind and not 0 <= stored[2] < _TYPES:
            raise ValueError(f"unknown value type {stored[2]}")
        before = self._stored.get(key)
        if before is None and key not in self._stored:
            self._order.add(key)
        # HOT: if the old and the new value are plain bytes, update the totals without _count().
        if type(stored) is bytes and (before is None or type(before) is bytes):
            self._stored[key] = stored
            self.count += before is None
            self.data_bytes += len(stored) + (len(key) if before is None else -len(before))
            return
        self._count(key, -1)
        self._stored[key] = stored
        self._count(key, 1)

    def put_many(self, keys: list[bytes], values: list[Any], at: int) -> int:
        """put() each of keys[at:], stopping at the first value that is not bytes.

        Returns the index at which it stopped. Hot: compiled, new keys are sorted before they enter
        the tree, so that adjacent keys are inserted together. After a large batch, sorting is
        deferred to include the next batches, until a call needs the order.
        """
        while at < len(keys) and type(values[at]) is bytes:
            self.put(keys[at], values[at])
            at += 1
        return at

    def put_rows(self, data: Any, places: Sequence[int], at: int, stop: int) -> None:
        """put() the rows places[at:stop], which are still encoded in `data`.

        places: the offset of each row's key size and value size, a u32 each. Key and value follow.
        If the offset's highest bit is set, a u64 deadline comes before the key.

        Compiled, the arguments are pointers and no object is created for a row. New keys enter the
        tree a few thousand at a time, or earlier if a call needs the order. After begin_loading()
        they wait for end_loading().
        """
        for place in places[at:stop]:
            has_deadline, offset = divmod(place, 1 << 63)
            key_size, value_size = _SIZES.unpack_from(data, offset)
            offset += _SIZES.size
            deadline_ms = int.from_bytes(data[offset : offset + 8 * has_deadline], "little")
            offset += 8 * has_deadline
            value_at = offset + key_size
            self.put(data[offset:value_at], data[value_at : value_at + value_size], deadline_ms)

    def remove(self, key: bytes) -> None:
        """Remove a key, if it exists."""
        self._count(key, -1)
        if key in self._stored:
            # Remove the key from `_order` first. While it is still in `_stored`, a concurrent
            # keys() knows that it must filter out tombstones.
            self._order.remove(key)
            del self._stored[key]
            self._hidden.discard(key)

    def remove_range(self, start: bytes, stop: bytes | None) -> None:
        """Remove the keys of [start, stop). stop: None for no bound."""
        for key in list(self._order.between(start, stop, False)):
            self.remove(key)

    def grow(self, key: bytes, size: int) -> None:
        """Record that the key's live collection has grown by `size` bytes, or shrunk."""
        self.data_bytes += size

    def overwrites(self, key: bytes, stop: int) -> bool:
        """Whether overwrite() would succeed for a range that ends at offset `stop`."""
        return False

    def overwrite(self, key: bytes, offset: int, data: bytes) -> bool:
        """Write `data` into a string in place, if the string is long and only the map refers to it.

        The string may grow up to its capacity, and a gap is filled with zeros. There are eight
        capacities for each doubling of the length, so appending takes amortized constant time.

        False means that nothing was changed, and the caller must put() a new string. The fallback
        always returns False, because bytes are immutable.
        """
        return False

    def begin_loading(self, count: int) -> None:
        """Prepare for about `count` keys or more. The map uses extra memory until end_loading()."""

    def end_loading(self) -> None:
        """Finish the deferred work of loading, and release the extra memory."""

    def _unsorted(self) -> int:
        """Return how many keys still wait to enter the tree; for tests."""
        return 0

    def append_rows(
        self,
        keys: bytes,
        key_ends: Sequence[int],
        values: bytes,
        value_ends: Sequence[int],
        deadlines: Sequence[int],
        have_deadlines: bool,
        types: Sequence[int],
        have_types: bool,
        start: int,
        stop: int,
    ) -> None:
        """put() the rows [start, stop) of a block's columns; start < stop.

        keys, values: those of all rows, concatenated. key_ends, value_ends: where each one ends.
        deadlines, types: those of all rows, if have_deadlines and have_types.
        Compiled, the arguments are pointers and no object is created for a row.
        Raises ValueError unless the keys ascend, and follow all existing keys.
        """
        columns: list[list[bytes]] = []
        for data, ends in ((keys, key_ends), (values, value_ends)):
            bounds = (ends[start - 1] if start else 0, *ends[start:stop])
            columns.append([data[begin:end] for begin, end in pairwise(bounds)])
        for row, key, value in zip(range(start, stop), *columns, strict=True):
            if self._order.lasts and key <= self._order.lasts[-1]:
                raise ValueError("keys do not ascend")
            deadline_ms = deadlines[row] if have_deadlines else 0
            type_ = types[row] if have_types else 0
            self.put(key, self._kind(value, deadline_ms, type_) if deadline_ms or type_ else value)

    # -- ranges ----------------------------------------------------------------------------------

    def keys(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool, gone: bool = False
    ) -> list[bytes]:
        """Up to `limit` keys of [start, stop), the last ones first if reverse.

        gone: include tombstones.
        """
        keys = self._order.between(start, stop, reverse)
        if not gone and self.count != len(self._stored):
            keys = (key for key in keys if self._stored.get(key) is not None)
        return list(islice(keys, max(0, limit)))

    def rows(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, Any]]:
        """Like keys(), but as (key, value) pairs."""
        return [(key, self._stored[key]) for key in self.keys(start, stop, limit, reverse)]

    def count_between(
        self, start: bytes, stop: bytes | None, now_ms: int, type_: int = -1, most: int = -1
    ) -> int:
        """The number of keys in [start, stop) that have not expired.

        type_: count only the keys of this type; -1 for all.
        most: return -1 if the range has more keys than this, of any kind; -1 for no limit.
        """
        keys = [*islice(self._order.between(start, stop, False), None if most < 0 else most + 1)]
        if 0 <= most < len(keys):
            return -1
        values = (each for each in map(self._stored.get, keys) if each is not None)
        parts = (each if type(each) is self._kind else (each, 0, 0) for each in values)
        return sum(type_ in (-1, kind) and not 0 < due_ms <= now_ms for _, due_ms, kind in parts)

    def columns(
        self, start: bytes, limit: int, position: int, gone: bool = False
    ) -> tuple[list[bytes], list[Any], bytes | None]:
        """(keys from `start` on, their values, the key to continue at or None at the end).

        It examines `limit` keys, and leaves out those that are hidden from `position`.
        gone: include tombstones.
        """
        keys = self.keys(start, None, limit, False, gone)
        onward = keys[-1] + b"\0" if len(keys) == limit else None
        if self.hides(position):
            keys = [key for key in keys if key not in self._hidden]
        return keys, [self._stored[key] for key in keys], onward

    def copies(
        self, start: bytes, limit: int, position: int, changed: Collection[bytes]
    ) -> tuple[Any, int, list[int], list[bytes], bytes | None]:
        """Copy rows from `start` on, for a checkpoint (sstable/frozen.py).

        It examines up to `limit` rows, and leaves out those that are hidden from `position`. It
        stops early before a row that is not a short string, and after a few megabytes.

        changed: the keys that may have had another value at `position`. keep() must have been
        called for each since it was last copied. Tombstones are copied only for these keys.

        Returns (strings, rows, places, keys, onward):

            strings       keys and values in turn, each with a number: for a value, its deadline.
                          Compiled, they are one piece of memory, valid until the next call
            rows          the number of rows copied
            places, keys  the indexes and keys of the copied rows that are in `changed`
            onward        the key to continue at, or None at the end
        """
        made: list[tuple[bytes, int]] = []
        rows, places, keys = 0, list[int](), list[bytes]()
        for key in self._order.between(start, None, False):
            stored = self._stored[key]
            value, deadline_ms, type_ = (
                stored if type(stored) is self._kind else (b"" if stored is None else stored, 0, 0)
            )
            if limit <= 0 or type_ or type(value) is not bytes or len(value) >= INLINE_BYTES:
                return made, rows, places, keys, key
            limit -= 1
            if self.hides(position) and key in self._hidden:
                continue
            if key in changed:
                places.append(rows)
                keys.append(key)
            elif stored is None:
                continue
            made += (key, 0), (value, deadline_ms)
            rows += 1
        return made, rows, places, keys, None

    def near(self, part: float) -> bytes:
        """The key at roughly the fraction `part`, in [0, 1), of the order; never a tombstone.

        Raises IndexError if there is no key.
        """
        start = self._order.near(part)
        found = self.keys(start, None, 1, False) or self.keys(b"", None, 1, True)
        return found[0]

    def random_key(self, random_below: Callable[[int], int]) -> bytes:
        """A random key, each about equally likely. Raises IndexError if there is no key.

        random_below(n): returns a number in [0, n), for n < 2**31.
        """
        return self.near(random_below(1 << 30) / (1 << 30))

    # -- deadlines -------------------------------------------------------------------------------

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Up to `limit` expired keys, in any order. They are not removed."""
        return [key for _, key in self._due[: min(limit, self.due_count(now_ms))]]

    def due_count(self, now_ms: int) -> int:
        """The number of expired keys."""
        return bisect_left(self._due, (now_ms + 1, b""))

    def volatile_at(self, at: int) -> tuple[bytes, int]:
        """(key, deadline) of one of the keys with a deadline; `at` is in [0, volatile).

        They are in heap order: no key at 4 * at + 1, ..., 4 * at + 4 expires before this one.
        """
        deadline_ms, key = self._due[at]
        return key, deadline_ms

    # -- hidden keys -----------------------------------------------------------------------------

    def hide_from(self, since: int) -> None:
        """Make put_hidden() hide keys from readers of positions before `since`.

        This does nothing while keys are still hidden under an earlier setting.
        """
        if not self._hidden:
            self._since = since

    def put_hidden(self, key: bytes, stored: Any, pinned: int) -> bool:
        """Store a key so that snapshots of earlier positions don't see it, and return True.

        If those snapshots see the key already, change nothing and return False.

        pinned: the newest position that is being read. The call also returns False if hidden keys
        are visible at that position.
        """
        if pinned >= self._since or (key in self._stored and key not in self._hidden):
            return False
        self._hidden.add(key)
        self.put(key, stored)
        return True

    def add_hidden(self, keys: list[bytes], values: list[Any], pinned: int) -> int:
        """put_hidden() the first keys, as long as they are new and their values are short bytes.

        Returns how many it has added. Hot: like put_many(), for a bulk load during a checkpoint.
        """
        for at, (key, value) in enumerate(zip(keys, values, strict=True)):
            is_short = type(value) is bytes and len(value) < INLINE_BYTES
            if not is_short or key in self._stored or not self.put_hidden(key, value, pinned):
                return at
        return len(keys)

    def keep(self, key: bytes) -> None:
        """Mark an existing key as having an old version, so that the next copies() checks it."""

    def hidden_since(self, key: bytes) -> int:
        """The first position at which a hidden key is visible; 0 if the key is not hidden."""
        return self._since if key in self._hidden else 0

    def hides(self, position: int) -> bool:
        """Whether any key is hidden from that position."""
        return bool(self._hidden) and position < self._since

    def show(self, start: bytes, limit: int, oldest: int) -> bytes | None:
        """Unhide `limit` keys from `start` on; return the key to continue at, or None at the end.

        oldest: the oldest position that is still being read, or -1. If keys are hidden from that
        position, nothing changes.
        """
        if 0 <= oldest < self._since:
            return None
        self._since = 0
        keys = self.keys(start, None, limit + 1, False, True)
        self._hidden.difference_update(keys[:limit])
        return keys[limit] if self._hidden and len(keys) > limit else None

    # -- private ---------------------------------------------------------------------------------

    def _parts(self, stored: Any) -> tuple[int, int]:
        """(the value's size in bytes, its deadline)."""
        return (len(stored[0]), stored[1]) if type(stored) is self._kind else (len(stored), 0)

    def _count(self, key: bytes, sign: int) -> None:
        """Add the key's value to the counters (sign 1), or subtract it (sign -1)."""
        stored = self._stored.get(key)
        if stored is None:
            return
        size, deadline_ms = self._parts(stored)
        self.count += sign
        self.data_bytes += sign * (len(key) + size)
        if deadline_ms and sign > 0:
            insort(self._due, (deadline_ms, key))
        elif deadline_ms:
            del self._due[bisect_left(self._due, (deadline_ms, key))]


def _emptying(
    order: _SortedKeys,
    stored: dict[bytes, object],
    hidden: set[bytes],
    due: list[tuple[int, bytes]],
) -> Iterator[bool]:
    """Empty the containers of the fallback's map, one block of keys at a time."""
    while order.blocks:
        for key in order.blocks.pop():
            del stored[key], due[-1:]
            hidden.discard(key)
        yield True


class _SortedKeys:
    """The fallback's keys in order, in blocks, none of them empty. lasts: each block's last key."""

    __slots__ = ("blocks", "lasts")

    def __init__(self) -> None:
        self.blocks: list[list[bytes]] = []
        self.lasts: list[bytes] = []

    def add(self, key: bytes) -> None:
        """Add a key that is not there."""
        blocks, lasts = self.blocks, self.lasts
        if not blocks:
            blocks.append([])
            lasts.append(key)
        at = bisect_left(lasts, key, 0, len(lasts) - 1)
        block = blocks[at]
        insort(block, key)
        lasts[at] = block[-1]
        if len(block) > _BLOCK_KEYS:
            half = len(block) // 2
            blocks[at : at + 1] = block[:half], block[half:]
            lasts.insert(at, block[half - 1])

    def remove(self, key: bytes) -> None:
        """Remove a key that is there."""
        at = bisect_left(self.lasts, key)
        block = self.blocks[at]
        del block[bisect_left(block, key)]
        if block:
            self.lasts[at] = block[-1]
        else:
            # Build new lists, because between() may be reading the old ones.
            blocks, lasts = self.blocks, self.lasts
            self.blocks, self.lasts = blocks[:at] + blocks[at + 1 :], lasts[:at] + lasts[at + 1 :]

    def between(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[bytes]:
        """Yield the keys of [start, stop). Keys may be removed meanwhile, but not added."""
        blocks, lasts = self.blocks, self.lasts
        end = len(lasts) if stop is None else min(len(lasts), bisect_left(lasts, stop) + 1)
        numbers = range(bisect_left(lasts, start), end)
        for at in reversed(numbers) if reverse else numbers:
            block = blocks[at].copy()
            last = len(block) if stop is None else bisect_left(block, stop)
            places = range(bisect_left(block, start), last)
            yield from map(block.__getitem__, reversed(places) if reverse else places)

    def near(self, part: float) -> bytes:
        """Return the key at the fraction `part` of the order; b"" after a concurrent removal."""
        blocks = self.blocks
        ends = [0, *accumulate(map(len, blocks))]
        index = int(part * ends[-1])
        at = bisect_right(ends, index) - 1
        return next(islice(blocks[at], index - ends[at], None), b"")
