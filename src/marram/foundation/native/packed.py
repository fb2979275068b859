"""A map from bytes to values, in order: where the memory engine keeps its keys.

Compiled, a key and its value are packed into one allocation; a hash table, a B+ tree, and a heap of
deadlines lead there (packed.pyx). Plain, it is a dict and two sorted lists.

M1  a value is bytes, or a tuple (value, deadline in ms, type below 16) of the class the map was
    given; its value may be any object with a length. What comes back is equal: the same object only
    where that is no bytes, or long.
M2  a key that holds None is *gone*: it keeps its place in the order, and that is all there is of
    it. `count`, `volatile` (keys with a deadline) and `data_bytes` (keys and values) leave it out.
M3  a key that is new may be *hidden*: who reads the map as it was before that does not see it. So
    a checkpoint needs nothing else to leave out what came after it began.
M4  a call runs from its beginning to its end beside other threads: who reads without a lock finds
    the value before a change or the one after it.

Threading: one changes the map at a time; `get` needs no lock (M4), all else does.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Sequence
from itertools import pairwise
from typing import Any, Final

KEY_BYTES: Final = 160
"""About what a key takes beyond its own bytes and its value's: slots, objects, its place in order.

Compiled 40: 35 where a million keys have 16 bytes, and their values 100."""

_SIZES = struct.Struct("<II")
_TYPES = 16
_INLINE = 1024  # as compiled: longer values are objects of their own


class Packed:
    """One map."""

    __slots__ = (
        "_due", "_held", "_hidden", "_kind", "_order", "_since", "count", "data_bytes",
    )  # fmt: skip

    count: int
    data_bytes: int

    def __init__(self, kind: type[Any]) -> None:
        """kind: the class of values that have a deadline or a type (M1)."""
        self._kind = kind
        self._held: dict[bytes, Any] = {}
        self._order: list[bytes] = []
        self._due: list[tuple[int, bytes]] = []  # deadlines, and whose they are
        self._hidden: set[bytes] = set()
        self._since = 0
        self.count = self.data_bytes = 0

    def __len__(self) -> int:
        return self.count

    @property
    def volatile(self) -> int:
        """Keys with a deadline."""
        return len(self._due)

    def __contains__(self, key: bytes) -> bool:
        return self._held.get(key) is not None

    # -- points ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Any:
        """What a key holds, or None."""
        return self._held.get(key)

    def live(self, key: bytes, type_: int, now_ms: int) -> Any:
        """The object that a key holds, without a tuple around it.

        None: it holds none of that type, or one whose deadline has come; get() tells which.
        """
        held: Any = self._held.get(key)
        if type(held) is not self._kind or held[2] != type_ or type(held[0]) is bytes:
            return None
        return None if 0 < held[1] <= now_ms else held[0]

    def text(self, key: bytes, now_ms: int) -> Any:
        """The string that a key holds, or None, without a tuple around it.

        Ellipsis: it holds another type, or what it held has expired; get() tells which.
        """
        held: Any = self._held.get(key)
        if type(held) is not self._kind:
            return held
        return ... if held[2] or 0 < held[1] <= now_ms else held[0]

    def expect(self, requests: list[list[bytes]], at: int) -> int:
        """Have what leads to requests[at][1], and to the next ones', on its way from memory.

        Returns the first request it did not look at. Most of a look-up is waiting for memory, and
        one can wait for several at once. Plain, that gives nothing.
        """
        return len(requests)

    def deadline(self, key: bytes) -> int:
        """Its deadline, ms, 0 for none; -1: it holds nothing."""
        held = self._held.get(key)
        return -1 if held is None else self._parts(held)[1]

    def weigh(self, key: bytes) -> tuple[int, int] | None:
        """(bytes of its value, its deadline); None: it holds nothing."""
        held = self._held.get(key)
        return None if held is None else self._parts(held)

    def put(self, key: bytes, held: Any, deadline_ms: int = 0) -> None:
        """Have a key hold something, or None (M2).

        deadline_ms: of bytes, which need no tuple for it.
        """
        if deadline_ms:
            held = self._kind(held, deadline_ms, 0)
        if type(held) is self._kind and not 0 <= held[2] < _TYPES:
            raise ValueError(f"unknown value type {held[2]}")
        if key not in self._held:
            insort(self._order, key)
        self._count(key, -1)
        self._held[key] = held
        self._count(key, 1)

    def put_many(self, keys: list[bytes], values: list[Any], at: int) -> int:
        """put() of keys[at:] up to one whose value is no bytes.

        Returns its place. Hot: new keys come into the order sorted, so that neighbours come
        together.
        """
        while at < len(keys) and type(values[at]) is bytes:
            self.put(keys[at], values[at])
            at += 1
        return at

    def put_rows(self, data: Any, places: Sequence[int], at: int, stop: int) -> None:
        """put() of the rows places[at:stop] out of `data`.

        places: where the sizes of a key and its value are, u32 each; both come right behind them,
        or behind a deadline, u64, where a place's highest bit is set. Compiled, these are pointers,
        no object is made of any row, and new keys come into the order by end_loading(), or when
        somebody needs it.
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
        """Take a key out, if it is there."""
        self._count(key, -1)
        if key in self._held:
            del self._held[key], self._order[bisect_left(self._order, key)]
            self._hidden.discard(key)

    def grow(self, key: bytes, size: int) -> None:
        """The object that a key holds has become longer by `size`, or shorter; it is no bytes."""
        self.data_bytes += size

    def overwrites(self, key: bytes, stop: int) -> bool:
        """Whether overwrite() of bytes that end there would do it."""
        return False

    def overwrite(self, key: bytes, offset: int, data: bytes) -> bool:
        """Write `data` into a string from `offset` on, if it is long, and nobody else has it.

        It stays as long as it was. False: nothing changed, put() another one. Plain, that is so
        always, for bytes do not change.
        """
        return False

    def append_many(self, keys: list[bytes], values: Sequence[Any]) -> None:
        """put() of keys that ascend beyond those held. Raises ValueError: they do not."""
        if len(values) != len(keys):
            raise ValueError(f"{len(values)} values of {len(keys)} keys")
        for key, value in zip(keys, values, strict=True):
            if self._order and key <= self._order[-1]:
                raise ValueError("keys do not ascend")
            self._order.append(key)
            self._held[key] = value
            self._count(key, 1)

    def begin_loading(self, count: int) -> None:
        """About `count` keys come, and perhaps more: all takes more room until end_loading()."""

    def end_loading(self) -> None:
        """Do what was left for later, and take no more room than is needed."""

    def append_rows(
        self,
        keys: bytes,
        key_ends: Sequence[int],
        values: bytes,
        value_ends: Sequence[int],
        deadlines: Sequence[int],
        have_deadlines: bool,
        start: int,
        stop: int,
    ) -> None:
        """append_many() of the rows [start, stop), start < stop, out of a block's columns.

        keys, values: of all rows, one after the other; key_ends, value_ends: where each ends.
        deadlines: of all rows, if have_deadlines.
        Compiled, these are pointers, and no object is made of any row.
        """
        columns: list[list[Any]] = []
        for data, ends in ((keys, key_ends), (values, value_ends)):
            bounds = (ends[start - 1] if start else 0, *ends[start:stop])
            columns.append([data[begin:end] for begin, end in pairwise(bounds)])
        for at in range(start, stop) if have_deadlines else ():
            if deadlines[at]:
                columns[1][at - start] = self._kind(columns[1][at - start], deadlines[at], 0)
        self.append_many(*columns)

    # -- ranges ----------------------------------------------------------------------------------

    def keys(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool, gone: bool = False
    ) -> list[bytes]:
        """Up to `limit` keys of [start, stop), the last ones first if reverse.

        gone: those that hold None as well.
        """
        first = bisect_left(self._order, start)
        last = len(self._order) if stop is None else bisect_left(self._order, stop)
        found: list[bytes] = []
        for at in range(last - 1, first - 1, -1) if reverse else range(first, last):
            if len(found) >= limit:
                break
            if gone or self._held[self._order[at]] is not None:
                found.append(self._order[at])
        return found

    def rows(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, Any]]:
        """keys(), with what they hold."""
        return [(key, self._held[key]) for key in self.keys(start, stop, limit, reverse)]

    def columns(
        self, start: bytes, limit: int, position: int, gone: bool = False
    ) -> tuple[list[bytes], list[Any], bytes | None]:
        """Keys from `start` on, what they hold, and where to go on, or None at the end.

        It looks at `limit` keys, and leaves out those hidden from `position`. gone: as keys() has
        it.
        """
        keys = self.keys(start, None, limit, False, gone)
        onward = keys[-1] + b"\0" if len(keys) == limit else None
        if self.hides(position):
            keys = [key for key in keys if key not in self._hidden]
        return keys, [self._held[key] for key in keys], onward

    def copies(
        self, start: bytes, limit: int, position: int, changed: Collection[bytes]
    ) -> tuple[Any, int, list[int], list[bytes], bytes | None]:
        """Copies of rows from `start` on: (strings, how many rows, places, keys, where to go on).

        strings: a key, its value, the next key and so on, each with a number: a value's is its
        deadline. Compiled, they are in one piece of memory, for sstable/frozen.py, and good until
        the next call. It looks at `limit` rows, and ends before one that holds no short string, and
        after some megabytes; with None at the end. Those hidden from `position` are left out.
        changed: keys that may have held something else then, each told by keep() since it was
        copied last; places and keys tell which of the rows are among them. Only those may be gone.
        """
        made: list[tuple[bytes, int]] = []
        rows, places, keys = 0, list[int](), list[bytes]()
        for key in self._order[bisect_left(self._order, start) :]:
            held = self._held[key]
            value, deadline_ms, type_ = held if type(held) is self._kind else (held or b"", 0, 0)
            if limit <= 0 or type_ or len(value) >= _INLINE:
                return made, rows, places, keys, key
            limit -= 1
            if self.hides(position) and key in self._hidden:
                continue
            if key in changed:
                places.append(rows)
                keys.append(key)
            elif held is None:
                continue
            made += (key, 0), (value, deadline_ms)
            rows += 1
        return made, rows, places, keys, None

    def near(self, part: float) -> bytes:
        """A key that holds something, with about such a part of the others before it, in [0, 1).

        Raises IndexError: there is none.
        """
        at = int(part * len(self._order))
        while at < len(self._order) and self._held[self._order[at]] is None:
            at += 1
        found = self._order[at : at + 1] or self.keys(b"", None, 1, True)
        return found[0]

    def drawn(self, random_below: Callable[[int], int]) -> bytes:
        """A key by chance, each about as likely. random_below(n): a number in [0, n), n < 2**31.

        Raises IndexError: there is none.
        """
        return self.near(random_below(1 << 30) / (1 << 30))

    # -- deadlines -------------------------------------------------------------------------------

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Up to `limit` keys whose deadlines have come, in no order; takes nothing out."""
        return [key for _, key in self._due[: min(limit, self.due_count(now_ms))]]

    def due_count(self, now_ms: int) -> int:
        """How many keys' deadlines have come."""
        return bisect_left(self._due, (now_ms + 1, b""))

    def volatile_at(self, at: int) -> tuple[bytes, int]:
        """One of the keys that have a deadline, and its deadline; at: in [0, volatile).

        No key at 4 * at + 1, ..., 4 * at + 4 is due before this one.
        """
        deadline_ms, key = self._due[at]
        return key, deadline_ms

    # -- hidden keys (M3) ------------------------------------------------------------------------

    def hide_from(self, since: int) -> None:
        """Have put_hidden() hide keys from who reads positions before `since`.

        Nothing changes while keys are hidden from others.
        """
        if not self._hidden:
            self._since = since

    def put_hidden(self, key: bytes, held: Any, pinned: int) -> bool:
        """put() of a key that is new, or hidden; else False, and nothing changes.

        pinned: the newest position that is read. False as well if hidden keys are to be seen there.
        """
        if pinned >= self._since or (key in self._held and key not in self._hidden):
            return False
        self._hidden.add(key)
        self.put(key, held)
        return True

    def keep(self, key: bytes) -> None:
        """What a key held before is kept elsewhere: its next copies() say so. It has a place."""

    def hidden_since(self, key: bytes) -> int:
        """The first position where a hidden key is seen; 0: it is not hidden."""
        return self._since if key in self._hidden else 0

    def hides(self, position: int) -> bool:
        """Whether any key is hidden from that position."""
        return bool(self._hidden) and position < self._since

    def show(self, start: bytes, limit: int, oldest: int) -> bytes | None:
        """Hide none of `limit` keys from `start` on any more; where to go on, or None at the end.

        oldest: the oldest position that is still read, or -1. Nothing changes if keys are hidden
        from it.
        """
        if 0 <= oldest < self._since:
            return None
        self._since = 0
        keys = self.keys(start, None, limit + 1, False, True)
        self._hidden.difference_update(keys[:limit])
        return keys[limit] if self._hidden and len(keys) > limit else None

    # -- private ---------------------------------------------------------------------------------

    def _parts(self, held: Any) -> tuple[int, int]:
        """(bytes of a value, its deadline)."""
        return (len(held[0]), held[1]) if type(held) is self._kind else (len(held), 0)

    def _count(self, key: bytes, sign: int) -> None:
        """Count what a key holds, or held: -1."""
        held = self._held.get(key)
        if held is None:
            return
        size, deadline_ms = self._parts(held)
        self.count += sign
        self.data_bytes += sign * (len(key) + size)
        if deadline_ms and sign > 0:
            insort(self._due, (deadline_ms, key))
        elif deadline_ms:
            del self._due[bisect_left(self._due, (deadline_ms, key))]
