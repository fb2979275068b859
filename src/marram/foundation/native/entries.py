"""The storage of a stream: entries with ascending ids, appended at the end.

An id is 16 bytes that sort in the order of the ids (digits.py). An entry's items are its id,
followed by fields and values in turn.

Compiled, adjacent entries share pieces of up to 4 kB (entry.pxd). There an id is stored relative to
the piece's first id, and field names are left out if they are the same as in the piece's first
entry. Copies of a stream share the pieces that none of them has changed. The fallback keeps the
entries in a dict, and their ids in a list.

Not here: what an op means to a stream (coding/streams.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks
from marram.foundation.native.digits import id_text
from marram.foundation.native.elements import Collection, op

_OP_BYTES: Final = 5
_SIZE_BYTES: Final = 4


def _weight(items: list[bytes]) -> int:
    return _OP_BYTES + _SIZE_BYTES * len(items) + sum(map(len, items))


class Entries(Collection):
    """The entries of a stream.

    A range [start, stop] includes both ends. It is limited to its first `count` entries, or to its
    last ones if `reverse`. A negative count means no limit.
    """

    __slots__ = ("_ids", "_items", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._items: dict[bytes, list[bytes]] = {}
        self._ids: list[bytes] = []
        self._weight = 0

    def count(self) -> int:
        """The number of entries."""
        return len(self._ids)

    def weight(self) -> int:
        """The size in bytes of the ops() of all entries."""
        return self._weight

    def ops(self, kind: int, start: int, stop: int) -> bytes:
        """The ops that add the entries with the ranks [start, stop): one of that kind each."""
        return b"".join([op(kind, self._items[id_]) for id_ in self._ids[start:stop]])

    def get(self, id_: bytes) -> list[bytes] | None:
        """An entry's fields and values in turn, or None."""
        items = self._items.get(id_)
        return None if items is None else items[1:]

    def below(self, id_: bytes) -> int:
        """How many entries have a smaller id."""
        return bisect_left(self._ids, id_)

    def ids(self, start: bytes, stop: bytes, count: int = -1, reverse: bool = False) -> list[bytes]:
        """The ids of a range; the last one first if reverse."""
        first, end = self.below(start), self.below(stop + b"\0")
        if 0 <= count < end - first:
            first, end = (end - count, end) if reverse else (first, first + count)
        found = self._ids[first:end]
        return found[::-1] if reverse else found

    def bulks(self, start: bytes, stop: bytes, count: int = -1, reverse: bool = False) -> Bulks:
        """The entries of ids(), as a reply: each is its id as text, and its fields and values."""
        ids = self.ids(start, stop, count, reverse)
        return Bulks(ARRAY, [[id_text(id_), self._items[id_][1:]] for id_ in ids])

    def add(self, items: list[bytes]) -> None:
        """Append an entry. Its id must be greater than all existing ones."""
        self._ids.append(items[0])
        self._items[items[0]] = items
        self._weight += _weight(items)

    def remove(self, id_: bytes) -> bool:
        """Remove an entry; return whether it existed."""
        items = self._items.pop(id_, None)
        if items is None:
            return False
        del self._ids[self.below(id_)]
        self._weight -= _weight(items)
        return True

    def trim(self, count: int) -> None:
        """Remove up to `count` entries from the start."""
        for id_ in self._ids[:count]:
            self._weight -= _weight(self._items.pop(id_))
        del self._ids[:count]

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = type(self)(since)
        made._items, made._ids = self._items.copy(), self._ids.copy()
        made._weight = self._weight
        return made
