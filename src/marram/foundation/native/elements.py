"""The storage of hashes, sets and sorted sets, and the encoding of ops.

A Table maps names to values, a Names is a Table without values, and a Ranking is a Table that also
keeps its members in the order of their scores.

* names() of a Table are in insertion order. When a name is removed, the later ones move up; but if
  there are more than ORDERED names, the last one takes its place instead.
* names(), values() and halves() have the same order.
* A Ranking's members ascend by score, and members with equal scores by their bytes.

Compiled, up to 128 elements share one piece of memory, about as large as Redis's listpack. Beyond
that each element has its own allocation. An open-addressing hash table with 8-byte slots finds it,
and a Ranking's order takes another 16 bytes per member. The fallback uses a dict and lists.

Compiled, copy() of a large collection copies no element. Afterwards, len(), count() and encoded()
of the original cost what they did; its first other use takes O(N). The fallback copies its lists.

Not here: what an op means to a hash or a set (coding/collections.py).
Threading: under the store's lock.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from itertools import chain
from math import inf, nextafter
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks

ORDERED: Final = 512
NAMES, VALUES = 1, 2
"""Flags for Table.bulks(): which halves of the elements to return."""

_OP: Final = struct.Struct("<BI")
_SIZE: Final = struct.Struct("<I")
_SCORE: Final = struct.Struct(">d")
_CHUNK: Final = 512  # a Ranking's order is kept in chunks, which split at twice this length

Pair = tuple[float, bytes]
"""(score, member)."""
Op = tuple[int, list[bytes]]
"""A decoded op: (kind, items)."""


def op(kind: int, items: Sequence[bytes], first: int = 0) -> bytes:
    """An op's bytes: kind u8, count u32, then each item from `first` on: size u32, its bytes."""
    parts = [_OP.pack(kind, len(items) - first)]
    for item in items[first:]:
        parts += (_SIZE.pack(len(item)), item)
    return b"".join(parts)


def read_ops(ops: bytes) -> list[Op]:
    """Decode ops. Raises ValueError if they are cut short."""
    return read_some_ops(ops, 0, len(ops))[0]


def read_some_ops(ops: bytes, at: int, item_count: int) -> tuple[list[Op], int]:
    """Decode the ops at offset `at` until they have `item_count` items; return them and their end.

    Raises ValueError if they are cut short.
    """
    found = []
    end = len(ops)
    while at < end and item_count > 0:
        if end - at < _OP.size:
            raise ValueError("an op is cut short")
        kind, count = _OP.unpack_from(ops, at)
        at += _OP.size
        items, at = read_items(ops, at, count)
        found.append((kind, items))
        item_count -= count
    return found, at


def read_items(ops: bytes, at: int, count: int) -> tuple[list[bytes], int]:
    """Decode `count` items at offset `at`; return them and their end. Raises ValueError."""
    end = len(ops)
    if count > (end - at) // _SIZE.size:
        raise ValueError(f"{count} items cannot fit")
    items: list[bytes] = []
    for _ in range(count):
        if end - at < _SIZE.size:
            raise ValueError("an item is cut short")
        (size,) = _SIZE.unpack_from(ops, at)
        at += _SIZE.size
        if size > end - at:
            raise ValueError("an item passes the end")
        items.append(ops[at : at + size])
        at += size
    return items, at


def defer_freeing(is_deferred: bool) -> None:
    """Register (True) or unregister (False) a caller that runs free_some() when unfreed() > 0.

    While any caller is registered, a large collection that loses its last reference is queued for
    free_some() instead of being freed. This affects the whole process, so only a dedicated server
    process may register. The fallback always frees at once.
    """


def discard_blocks(addresses: list[int]) -> None:
    """Free the blocks of a large list or stream, or leave that to free_some(). Only compiled."""


def unfreed() -> int:
    """About how much work waits for free_some(), in elements; 0 only if there is none."""
    return 0


def free_some() -> bool:
    """Free a slice of the queued collections; return False if there were none.

    Any thread may call this. It holds the GIL only briefly.
    """
    return False


def score_bytes(score: float) -> bytes:
    """A score as 8 bytes."""
    return _SCORE.pack(score)


def score_of(item: bytes) -> float:
    """The inverse of score_bytes(). Raises ValueError unless the item has 8 bytes."""
    if len(item) != _SCORE.size:
        raise ValueError("a score must be eight bytes long")
    return float(_SCORE.unpack(item)[0])


class Collection:
    """A live collection. since: the batch that created this object (see coding/live.py)."""

    __slots__ = ("since",)

    def __init__(self, since: int) -> None:
        self.since: int = since

    def __bytes__(self) -> bytes:
        return b"".join(self.parts())

    def parts(self) -> Iterator[bytes]:
        """Yield the encoded collection in slices. The collection must not change meanwhile."""
        raise AssertionError("a subclass of Collection must implement parts()")

    def reserve(self, count: int, may_yield: bool) -> None:
        """Preallocate for `count` elements, so that the collection need not grow in steps.

        may_yield: the call may release the GIL. No other thread may use the collection then.
        """

    def count(self) -> int:
        """How many elements it has."""
        raise AssertionError("a subclass of Collection must implement count()")

    def apply(self, ops: bytes) -> None:
        """Apply encoded ops."""
        for kind, items in read_ops(ops):
            self.take(kind, items)

    def take(self, kind: int, items: list[bytes]) -> None:
        """Apply one op."""
        raise AssertionError("a subclass of Collection must implement take()")

    def copy(self, since: int) -> Self:
        """An independent copy, created by batch `since`."""
        raise AssertionError("a subclass of Collection must implement copy()")


class Table(Collection):
    """A map from names to values."""

    __slots__ = ("_names", "_places", "_values", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._names: list[bytes] = []
        self._values: list[bytes] = []
        self._places: dict[bytes, int] = {}
        self._weight = 0

    def __len__(self) -> int:
        """The size in bytes of the op that adds all elements; 0 if empty. See also count()."""
        return self.count() and _OP.size + 2 * _SIZE.size * self.count() + self._weight

    def count(self) -> int:
        """The number of names."""
        return len(self._names)

    def weight(self) -> int:
        """The bytes of all names and values together."""
        return self._weight

    def has(self, name: bytes) -> bool:
        """Whether the name exists."""
        return name in self._places

    def get(self, name: bytes) -> bytes | None:
        """The name's value, or None."""
        place = self._places.get(name)
        return None if place is None else self._values[place]

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return get() of each name."""
        return list(map(self.get, names))

    def put(self, name: bytes, value: bytes) -> bool:
        """Add a name or change its value; return whether the name is new."""
        place = self._places.get(name)
        if place is None:
            self._places[name] = len(self._names)
            self._names.append(name)
            self._values.append(value)
            self._weight += len(name) + len(value)
            return True
        self._weight += len(value) - len(self._values[place])
        self._values[place] = value
        return False

    def remove(self, name: bytes) -> bool:
        """Remove a name; return whether it existed."""
        names, values = self._names, self._values
        place = self._places.pop(name, None)
        if place is None:
            return False
        self._weight -= len(name) + len(values[place])
        if len(names) > ORDERED:
            names[place], values[place] = names[-1], values[-1]
            if names[-1] != name:
                self._places[names[-1]] = place
            del names[-1], values[-1]
        else:
            del names[place], values[place]
            self._places.update(zip(names[place:], range(place, len(names)), strict=True))
        return True

    def names(self, start: int = 0, stop: int = 2**62) -> list[bytes]:
        """The names with the indexes [start, stop); start >= 0."""
        return self._names[start:stop]

    def values(self) -> list[bytes]:
        """All values."""
        return self._values.copy()

    def halves(self) -> list[bytes]:
        """Names and values in turn, as one flat list."""
        return list(chain.from_iterable(zip(self._names, self._values, strict=True)))

    def bulks(self, halves: int, kind: int) -> Bulks:
        """names(), values() or halves(), as a reply; halves: NAMES, VALUES or both."""
        if halves == NAMES | VALUES:
            return Bulks(kind, self.halves())
        return Bulks(kind, self.names() if halves == NAMES else self.values())

    def encoded(self, start: int, stop: int) -> bytes:
        """The elements with the indexes [start, stop), as the items of the op that adds them."""
        names, values = self._names[start:stop], self._values[start:stop]
        columns = (values, names) if isinstance(self, Ranking) else (names, values)
        pairs = chain.from_iterable(zip(*columns, strict=True))
        return op(0, names if isinstance(self, Names) else list(pairs))[_OP.size :]

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = type(self)(since)
        made._names, made._values = self._names.copy(), self._values.copy()
        made._places, made._weight = self._places.copy(), self._weight
        return made


class Names(Table):
    """A Table without values. The op that adds its names has no values either."""

    __slots__ = ()

    def __len__(self) -> int:
        return self.count() and _OP.size + _SIZE.size * self.count() + self.weight()


class Ranking(Table):
    """Members ordered by score. A score is never NaN. The Table's values are score_bytes()."""

    __slots__ = ("_chunks", "_lasts")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._chunks: list[list[Pair]] = []
        self._lasts: list[Pair] = []  # the last pair of each chunk

    def score(self, member: bytes) -> float | None:
        """The member's score, or None."""
        value = self.get(member)
        return None if value is None else score_of(value)

    def rate(self, member: bytes, score: float) -> bool:
        """Add a member or change its score; return whether the member is new."""
        before = self.score(member)
        if before == score:
            return False
        if before is not None:
            self._take_out((before, member))
        self._enter((score, member))
        return self.put(member, score_bytes(score))

    def remove(self, name: bytes) -> bool:
        """Remove a member; return whether it existed."""
        before = self.score(name)
        if before is not None:
            self._take_out((before, name))
        return super().remove(name)

    def below(self, score: float, inclusive: bool = False) -> int:
        """How many members have a lower score or, if `inclusive`, a lower or equal one."""
        if inclusive:
            if score == inf:
                return self.count()
            score = nextafter(score, inf)
        return self._before((score, b""))

    def rank(self, member: bytes) -> int | None:
        """How many members come before this one; None if it does not exist."""
        score = self.score(member)
        return None if score is None else self._before((score, member))

    def members(self, start: int, stop: int) -> list[bytes]:
        """The members with the ranks [start, stop); start >= 0."""
        return [member for _, member in self.pairs(start, stop)]

    def pairs(self, start: int, stop: int) -> list[Pair]:
        """members(), with their scores."""
        found: list[Pair] = []
        for chunk in self._chunks:
            if stop <= 0:
                break
            if start < len(chunk):
                found += chunk[max(0, start) : stop]
            start -= len(chunk)
            stop -= len(chunk)
        return found

    def ranked_bulks(self, start: int, stop: int) -> Bulks:
        """members(), as a reply."""
        return Bulks(ARRAY, self.members(start, stop))

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = super().copy(since)
        made._chunks = [chunk.copy() for chunk in self._chunks]
        made._lasts = self._lasts.copy()
        return made

    def _before(self, pair: Pair) -> int:
        at = bisect_left(self._lasts, pair)
        if at == len(self._chunks):
            return self.count()
        return sum(map(len, self._chunks[:at])) + bisect_left(self._chunks[at], pair)

    def _enter(self, pair: Pair) -> None:
        chunks, lasts = self._chunks, self._lasts
        if not chunks:
            chunks.append([pair])
            lasts.append(pair)
            return
        at = min(bisect_left(lasts, pair), len(chunks) - 1)
        chunk = chunks[at]
        insort(chunk, pair)
        lasts[at] = chunk[-1]
        if len(chunk) > 2 * _CHUNK:
            chunks[at : at + 1] = [chunk[:_CHUNK], chunk[_CHUNK:]]
            lasts[at : at + 1] = [chunk[_CHUNK - 1], chunk[-1]]

    def _take_out(self, pair: Pair) -> None:
        at = bisect_left(self._lasts, pair)
        chunk = self._chunks[at]
        del chunk[bisect_left(chunk, pair)]
        if chunk:
            self._lasts[at] = chunk[-1]
        else:
            del self._chunks[at], self._lasts[at]
