"""The storage of a list: elements in order, cheap to add and remove at both ends.

Compiled, adjacent elements share pieces of up to 8 kB, and copies of a list share the pieces that
none of them has changed. The fallback uses a deque.

Not here: what an op means to a list (coding/collections.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks
from marram.foundation.native.elements import Collection, op

_OP_BYTES: Final = 5
_SIZE_BYTES: Final = 4


class Queue(Collection):
    """A list's elements. Indexes count from 0 at the head, and must be in range."""

    __slots__ = ("_items", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._items: deque[bytes] = deque()
        self._weight = 0

    def __len__(self) -> int:
        """The size in bytes of the op that adds all elements; 0 if empty. See also count()."""
        return self.count() and _OP_BYTES + _SIZE_BYTES * self.count() + self._weight

    def count(self) -> int:
        """The number of elements."""
        return len(self._items)

    def weight(self) -> int:
        """The bytes of all elements together."""
        return self._weight

    def get(self, index: int) -> bytes:
        """The element at `index`."""
        return self._items[index]

    def slice(self, start: int, stop: int) -> list[bytes]:
        """The elements [start, stop), 0 <= start <= stop <= count()."""
        items = self._items
        # Walk the deque from the nearer end.
        if start > len(items) // 2:
            found = list(islice(reversed(items), len(items) - stop, len(items) - start))
            found.reverse()
            return found
        return list(islice(items, start, stop))

    def bulks(self, start: int, stop: int) -> Bulks:
        """slice(), as a reply."""
        return Bulks(ARRAY, self.slice(start, stop))

    def encoded(self, start: int, stop: int) -> bytes:
        """slice(), as the items of an op."""
        return op(0, self.slice(start, stop))[_OP_BYTES:]

    def push(self, item: bytes, at_head: bool) -> None:
        """Add an element at one end."""
        if at_head:
            self._items.appendleft(item)
        else:
            self._items.append(item)
        self._weight += len(item)

    def pop(self, count: int, at_head: bool) -> None:
        """Remove up to `count` elements from one end."""
        items = self._items
        for _ in range(min(count, len(items))):
            self._weight -= len(items.popleft() if at_head else items.pop())

    def insert(self, index: int, item: bytes) -> None:
        """Insert an element before the one at `index`; an index of count() appends it."""
        self._items.insert(index, item)
        self._weight += len(item)

    def drop(self, index: int) -> None:
        """Remove an element."""
        self._weight -= len(self._items[index])
        del self._items[index]

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = type(self)(since)
        made._items, made._weight = self._items.copy(), self._weight
        return made
