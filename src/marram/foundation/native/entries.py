"""Entries with ids, which come behind all others: what a stream is made of.

Owns how they lie in memory; what a step means to a stream is coding/streams.py's. An id is 16 bytes
that sort as ids do (digits.py); an entry's items are its id, then fields and values in turn.

Compiled, neighbours share pieces of up to 4 kB: there an id is what it adds to the piece's first
one, and fields have names only if they are not called as the first entry's are. Plain, they are in
a dict, in order.

Threading: under the store's lock.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks
from marram.foundation.native.digits import id_text
from marram.foundation.native.elements import Collection, step

_STEP_BYTES: Final = 5
_SIZE_BYTES: Final = 4


def _weight(items: list[bytes]) -> int:
    return _STEP_BYTES + _SIZE_BYTES * len(items) + sum(map(len, items))


class Entries(Collection):
    """Ranges are [start, stop], and have at most `count` entries, the first or last ones; any
    number if it is below 0.
    """

    __slots__ = ("_ids", "_items", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._items: dict[bytes, list[bytes]] = {}
        self._ids: list[bytes] = []
        self._weight = 0

    def count(self) -> int:
        """Entries."""
        return len(self._ids)

    def weight(self) -> int:
        """How long the steps are that add them all, one for each, bytes."""
        return self._weight

    def steps(self, kind: int) -> bytes:
        """These steps."""
        return b"".join([step(kind, self._items[id_]) for id_ in self._ids])

    def get(self, id_: bytes) -> list[bytes] | None:
        """An entry's fields and values in turn, or None."""
        items = self._items.get(id_)
        return None if items is None else items[1:]

    def below(self, id_: bytes) -> int:
        """How many entries have a lesser id."""
        return bisect_left(self._ids, id_)

    def ids(self, start: bytes, stop: bytes, count: int = -1, reverse: bool = False) -> list[bytes]:
        """The ids of a range; the last one first if reverse."""
        first, end = self.below(start), self.below(stop + b"\0")
        found = self._ids[first:end]
        if reverse:
            found.reverse()
        return found if count < 0 else found[:count]

    def bulks(self, start: bytes, stop: bytes, count: int = -1, reverse: bool = False) -> Bulks:
        """The entries of ids(), as a reply: each is its id as text, and its fields and values."""
        ids = self.ids(start, stop, count, reverse)
        return Bulks(ARRAY, [[id_text(id_), self._items[id_][1:]] for id_ in ids])

    def add(self, items: list[bytes]) -> None:
        """Add an entry. Its id is greater than all that are there."""
        self._ids.append(items[0])
        self._items[items[0]] = items
        self._weight += _weight(items)

    def remove(self, id_: bytes) -> bool:
        """Remove an entry; False: it is not there."""
        items = self._items.pop(id_, None)
        if items is None:
            return False
        del self._ids[self.below(id_)]
        self._weight -= _weight(items)
        return True

    def trim(self, count: int) -> None:
        """Remove so many from the start, or all there are."""
        for id_ in self._ids[:count]:
            self._weight -= _weight(self._items.pop(id_))
        del self._ids[:count]

    def copy(self, since: int) -> Self:
        """Another one that is equal."""
        made = type(self)(since)
        made._items, made._ids = self._items.copy(), self._ids.copy()
        made._weight = self._weight
        return made
