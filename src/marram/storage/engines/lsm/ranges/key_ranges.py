"""A set of stored keys, as disjoint ranges: the keys that a scan leaves out without reading them.

A range deletion hides only older memtables and tables. So a scan opens each source just on the gaps
between the range deletions of the newer sources, and needs no sequence numbers. All sources
leave out the ranges that are known to have no keys (emptied.py).

Not here: range deletions with their sequence numbers, which compactions need (coverage.py).
Threading: a KeyRanges does not change.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion

T = TypeVar("T")


class KeyRanges:
    """Half-open ranges that do not overlap. bounds: their starts and stops, ascending.

    A key is in a range if an odd number of bounds are at or below it.

    >>> KeyRanges([b"b", b"d"]).with_range(b"c", b"f").with_range(b"x", b"y").bounds
    [b'b', b'f', b'x', b'y']
    """

    __slots__ = ("bounds",)

    def __init__(self, bounds: list[bytes]) -> None:
        self.bounds: list[bytes] = bounds

    def with_range(self, start: bytes, stop: bytes) -> KeyRanges:
        """Return these ranges and [start, stop), which is not empty."""
        bounds = list(self.bounds)
        _set(bounds, start, stop, True)
        return KeyRanges(bounds)

    def with_deletions(
        self, deletions: Iterable[RangeDeletion], start: bytes, stop: bytes
    ) -> KeyRanges:
        """Return these ranges, and those of the range deletions that overlap [start, stop)."""
        bounds = list(self.bounds)
        for keyspace, first, end, _ in deletions:
            low, high = stored_range(keyspace, first, end)
            if low < stop and start < high:
                _set(bounds, low, high, True)
        return KeyRanges(bounds)

    def union(self, other: KeyRanges) -> KeyRanges:
        """Return these ranges and the other ones."""
        bounds = list(other.bounds)
        for at in range(0, len(self.bounds), 2):
            _set(bounds, self.bounds[at], self.bounds[at + 1], True)
        return KeyRanges(bounds)

    def bounds_over(self, start: bytes, stop: bytes) -> list[bytes]:
        """Return the bounds of the ranges that overlap [start, stop)."""
        first, end = bisect_right(self.bounds, start), bisect_left(self.bounds, stop)
        return self.bounds[first - first % 2 : end + end % 2]

    def without(self, physical: int, key: bytes) -> KeyRanges:
        """Return these ranges without one key of a keyspace."""
        wanted = stored_key(physical, key)
        if bisect_right(self.bounds, wanted) % 2 == 0:
            return self
        bounds = list(self.bounds)
        _set(bounds, wanted, wanted + b"\0", False)
        return KeyRanges(bounds)

    def first_piece(self, start: bytes, stop: bytes, reverse: bool) -> tuple[bytes, bytes, bool]:
        """Split [start, stop) at `bounds`, and return the first piece in the scan's direction.

        A piece is (start, stop, whether it lies inside one of the ranges).
        """
        bounds = self.bounds
        if not bounds:
            return start, stop, False
        if reverse:
            at = bisect_left(bounds, stop)
            return max(start, bounds[at - 1]) if at else start, stop, at % 2 == 1
        at = bisect_right(bounds, start)
        return start, min(stop, bounds[at]) if at < len(bounds) else stop, at % 2 == 1

    def pieces(
        self, start: bytes, stop: bytes, reverse: bool
    ) -> Iterator[tuple[bytes, bytes, bool]]:
        """Yield all pieces of [start, stop), in the form that first_piece() returns."""
        while start < stop:
            low, high, is_inside = self.first_piece(start, stop, reverse)
            yield low, high, is_inside
            start, stop = (start, low) if reverse else (high, stop)

    def read_around(
        self, read: Callable[[bytes, bytes], Iterator[T]], start: bytes, stop: bytes, reverse: bool
    ) -> Iterator[T]:
        """Yield from read(low, high) for each part of [start, stop) that is not in a range."""
        for low, high, is_inside in self.pieces(start, stop, reverse):
            if not is_inside:
                yield from read(low, high)


NO_KEYS = KeyRanges([])


def stored_range(physical: int, start: bytes, stop: bytes | None) -> tuple[bytes, bytes]:
    """Return [start, stop) of a keyspace as stored keys. stop: None for no bound."""
    low = stored_key(physical, start)
    return low, stored_key(physical + 1, b"") if stop is None else stored_key(physical, stop)


def plain_range(start: bytes, stop: bytes) -> tuple[bytes, bytes | None]:
    """The reverse of stored_range()."""
    return start[1:], stop[1:] if stop[0] == start[0] else None


def _set(bounds: list[bytes], start: bytes, stop: bytes, is_inside: bool) -> None:
    """Change the bounds so that all of [start, stop) is in a range, or none of it."""
    first, end = bisect_left(bounds, start), bisect_right(bounds, stop)
    bounds[first:end] = [key for key, at in ((start, first), (stop, end)) if at % 2 != is_inside]
