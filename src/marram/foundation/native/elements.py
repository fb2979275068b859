"""What live collections are made of: steps, names with values, members in the order of scores.

Owns how elements lie in memory; what a step means to a hash or a set is coding/collections.py's.

X1  names() of a Table are in the order in which they came. If more than ORDERED are there, the last
    one takes the place of one that is removed; else those behind it move up.
X2  names(), values() and halves() are in the same order.
X3  a Ranking's members ascend by score, those with the same score as bytes do.

Compiled, up to 128 elements are one piece of bytes, about as large as Redis's listpack. More have a
piece each, which an open hash table finds by 8 bytes, and a Ranking's order by 16. Plain, they are
Python's own dict and lists.

Threading: under the store's lock.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Sequence
from itertools import chain
from math import inf, nextafter
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks

ORDERED: Final = 512
NAMES, VALUES = 1, 2
"""What of a Table's elements bulks() gives."""

_STEP: Final = struct.Struct("<BI")
_SIZE: Final = struct.Struct("<I")
_SCORE: Final = struct.Struct(">d")
_CHUNK: Final = 512  # members that are in one list

Pair = tuple[float, bytes]
"""(score, member)."""


def step(kind: int, items: Sequence[bytes], first: int = 0) -> bytes:
    """A step's bytes: kind u8, count u32, then each item from `first` on: size u32, its bytes."""
    parts = [_STEP.pack(kind, len(items) - first)]
    for item in items[first:]:
        parts += (_SIZE.pack(len(item)), item)
    return b"".join(parts)


def read_steps(steps: bytes) -> list[tuple[int, list[bytes]]]:
    """(kind, items) of each. Raises ValueError: they are cut short."""
    found = []
    at, end = 0, len(steps)
    while at < end:
        if end - at < _STEP.size:
            raise ValueError("a step is cut short")
        kind, count = _STEP.unpack_from(steps, at)
        at += _STEP.size
        if count > (end - at) // _SIZE.size:
            raise ValueError(f"{count} items cannot fit")
        items: list[bytes] = []
        for _ in range(count):
            if end - at < _SIZE.size:
                raise ValueError("an item is cut short")
            (size,) = _SIZE.unpack_from(steps, at)
            at += _SIZE.size
            if size > end - at:
                raise ValueError("an item passes the end")
            items.append(steps[at : at + size])
            at += size
        found.append((kind, items))
    return found


def score_bytes(score: float) -> bytes:
    """A score as 8 bytes."""
    return _SCORE.pack(score)


def score_of(item: bytes) -> float:
    """What score_bytes() made. Raises ValueError: it has another length."""
    if len(item) != _SCORE.size:
        raise ValueError("a score has eight bytes")
    return float(_SCORE.unpack(item)[0])


class Collection:
    """A live value. since: the batch that made the object (coding/live.py L1)."""

    __slots__ = ("since",)

    def __init__(self, since: int) -> None:
        self.since: int = since

    def count(self) -> int:
        """How many elements it has."""
        raise AssertionError("every type has its own")

    def apply(self, steps: bytes) -> None:
        """Change it."""
        for kind, items in read_steps(steps):
            self.take(kind, items)

    def take(self, kind: int, items: list[bytes]) -> None:
        """Apply one step."""
        raise AssertionError("every type has its own")

    def copy(self, since: int) -> Self:
        """Another one that is equal."""
        raise AssertionError("every type has its own")


class Table(Collection):
    """Names, each once, with values."""

    __slots__ = ("_names", "_places", "_values", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._names: list[bytes] = []
        self._values: list[bytes] = []
        self._places: dict[bytes, int] = {}
        self._weight = 0

    def __len__(self) -> int:
        """How long the step is that adds them all, bytes; 0 for none. count() has the elements."""
        return self.count() and _STEP.size + 2 * _SIZE.size * self.count() + self._weight

    def count(self) -> int:
        """Names."""
        return len(self._names)

    def weight(self) -> int:
        """The bytes of all names and values together."""
        return self._weight

    def has(self, name: bytes) -> bool:
        """Whether it is there."""
        return name in self._places

    def get(self, name: bytes) -> bytes | None:
        """Its value."""
        place = self._places.get(name)
        return None if place is None else self._values[place]

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """get() of each."""
        return list(map(self.get, names))

    def put(self, name: bytes, value: bytes) -> bool:
        """Add a name, or change its value; whether it is new."""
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
        """Remove a name; whether it was there (X1)."""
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
        """Those at the places [start, stop), start >= 0."""
        return self._names[start:stop]

    def values(self) -> list[bytes]:
        """All of them."""
        return self._values.copy()

    def halves(self) -> list[bytes]:
        """Each name with its value behind it."""
        return list(chain.from_iterable(zip(self._names, self._values, strict=True)))

    def bulks(self, halves: int, kind: int) -> Bulks:
        """names(), values() or halves(), as a reply; halves: NAMES, VALUES or both."""
        if halves == NAMES | VALUES:
            return Bulks(kind, self.halves())
        return Bulks(kind, self.names() if halves == NAMES else self.values())

    def copy(self, since: int) -> Self:
        """Another one that is equal."""
        made = type(self)(since)
        made._names, made._values = self._names.copy(), self._values.copy()
        made._places, made._weight = self._places.copy(), self._weight
        return made


class Names(Table):
    """A Table without values; so is the step that adds them."""

    __slots__ = ()

    def __len__(self) -> int:
        return self.count() and _STEP.size + _SIZE.size * self.count() + self.weight()


class Ranking(Table):
    """Members by their scores, which are no NaN. Its values are score_bytes()."""

    __slots__ = ("_chunks", "_lasts")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._chunks: list[list[Pair]] = []
        self._lasts: list[Pair] = []  # of each chunk

    def score(self, member: bytes) -> float | None:
        """Its score."""
        value = self.get(member)
        return None if value is None else score_of(value)

    def rate(self, member: bytes, score: float) -> bool:
        """Add a member, or change its score; whether it is new."""
        before = self.score(member)
        if before == score:
            return False
        if before is not None:
            self._take_out((before, member))
        self._enter((score, member))
        return self.put(member, score_bytes(score))

    def remove(self, name: bytes) -> bool:
        """Remove a member; whether it was there."""
        before = self.score(name)
        if before is not None:
            self._take_out((before, name))
        return super().remove(name)

    def below(self, score: float, inclusive: bool = False) -> int:
        """How many members have a lower score; inclusive: or that one."""
        if inclusive:
            if score == inf:
                return self.count()
            score = nextafter(score, inf)
        return self._before((score, b""))

    def rank(self, member: bytes) -> int | None:
        """How many members are before this one."""
        score = self.score(member)
        return None if score is None else self._before((score, member))

    def members(self, start: int, stop: int) -> list[bytes]:
        """Those with the ranks [start, stop), start >= 0."""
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
        """Another one that is equal."""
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
