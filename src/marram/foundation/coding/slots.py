"""Hash slots: which of the 16384 slots a key belongs to, as in Redis Cluster, and sets of slots.

Not here: which shard serves a slot (marram.cluster.sharding).

Threading: pure functions, frozen values.
"""

from __future__ import annotations

import re
from binascii import crc_hqx
from collections.abc import Iterable
from functools import reduce
from operator import or_
from typing import Final

SLOTS: Final = 16384


def slot_of(key: bytes) -> int:
    """A key's slot: CRC-16 of the key, or of what is between the first { and the next }.

    >>> slot_of(b"foo"), slot_of(b"{foo}bar") == slot_of(b"foo")
    (12182, True)
    """
    start = key.find(b"{") + 1
    if start:
        stop = key.find(b"}", start)
        if stop > start:
            key = key[start:stop]
    return crc_hqx(key, 0) % SLOTS


def slot_of_range(prefix: bytes, start: bytes | None, stop: bytes | None) -> int | None:
    """Return the slot of all keys in a range, if they must share a {tag}; else None."""
    shared = start or b""
    if stop is None:
        shared = b""
    else:
        same = 0
        while same < min(len(shared), len(stop)) and shared[same] == stop[same]:
            same += 1
        shared = shared[:same]
    for begin in (prefix, shared):
        opening = begin.find(b"{") + 1
        if opening and begin.find(b"}", opening) > opening:
            return slot_of(begin)
    return None


class Slots:
    """A set of slots, as a bitmap in one integer. A set operation takes less than a microsecond.

    >>> some = Slots.read("1-3,7")
    >>> len(some), 7 in some, str(some - Slots.of(range(2, 5)))
    (4, True, '1,7')
    """

    __slots__ = ("bits",)

    def __init__(self, bits: int = 0) -> None:
        self.bits: Final = bits

    def __eq__(self, other: object) -> bool:
        return type(other) is Slots and self.bits == other.bits

    def __hash__(self) -> int:
        return hash(self.bits)

    @classmethod
    def of(cls, *runs: range) -> Slots:
        """All slots of some ranges."""
        return cls(reduce(or_, ((1 << run.stop) - (1 << run.start) for run in runs), 0))

    @classmethod
    def read(cls, text: str) -> Slots:
        """Parse text such as "0-5460,7000"; "" is the empty set. Raises ValueError."""
        runs = []
        for part in text.split(",") if text else ():
            first, dash, last = part.partition("-")
            start, stop = int(first), int(last if dash else first)
            if not 0 <= start <= stop < SLOTS:
                raise ValueError(f"{part!r} is not a valid range of slots")
            runs.append(range(start, stop + 1))
        return cls.of(*runs)

    def __len__(self) -> int:
        return self.bits.bit_count()

    def __contains__(self, slot: int) -> bool:
        return self.bits >> slot & 1 == 1

    def __or__(self, other: Slots) -> Slots:
        return Slots(self.bits | other.bits)

    def __and__(self, other: Slots) -> Slots:
        return Slots(self.bits & other.bits)

    def __sub__(self, other: Slots) -> Slots:
        return Slots(self.bits & ~other.bits)

    def __le__(self, other: Slots) -> bool:
        return not self.bits & ~other.bits

    @property
    def runs(self) -> list[tuple[int, int]]:
        """First and last slot of each run, in order."""
        return [(run.start(), run.end() - 1) for run in re.finditer("1+", self._digits)]

    def __repr__(self) -> str:
        return f"Slots.read({str(self)!r})"

    def __str__(self) -> str:
        """The text form, such as "0-5460,7000", which read() parses."""
        return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in self.runs)

    @property
    def flags(self) -> bytes:
        """A byte for each slot, 1 where it is in the set."""
        return self._digits.encode().ljust(SLOTS, b"0").translate(_FLAGS)

    @property
    def _digits(self) -> str:
        """The bitmap as "0" and "1", from slot 0 up to the highest slot in the set."""
        return f"{self.bits:b}"[::-1]


NO_SLOTS: Final = Slots()
ALL_SLOTS: Final = Slots.of(range(SLOTS))
_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


def union(parts: Iterable[Slots]) -> Slots:
    """Return the union of several sets of slots."""
    return reduce(or_, parts, NO_SLOTS)
