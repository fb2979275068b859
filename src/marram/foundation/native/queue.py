"""Elements in order, cheap at both ends: what a list is.

Owns how they lie in memory; what a step means to a list is coding/collections.py's.

Compiled, neighbours share pieces of up to 8 kB. Plain, they are in a deque.

Threading: under the store's lock.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, Self

from marram.foundation.native.bulks import ARRAY, Bulks
from marram.foundation.native.elements import Collection

_STEP_BYTES: Final = 5
_SIZE_BYTES: Final = 4


class Queue(Collection):
    """Indexes are of elements that are there, from 0 at the head."""

    __slots__ = ("_items", "_weight")

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._items: deque[bytes] = deque()
        self._weight = 0

    def __len__(self) -> int:
        """How long the step is that adds them all, bytes; 0 for none. count() has the elements."""
        return self.count() and _STEP_BYTES + _SIZE_BYTES * self.count() + self._weight

    def count(self) -> int:
        """Elements."""
        return len(self._items)

    def weight(self) -> int:
        """The bytes of all elements together."""
        return self._weight

    def get(self, index: int) -> bytes:
        """An element."""
        return self._items[index]

    def slice(self, start: int, stop: int) -> list[bytes]:
        """The elements [start, stop), 0 <= start <= stop <= count()."""
        items = self._items
        if start > len(items) // 2:  # from the nearer end
            found = list(islice(reversed(items), len(items) - stop, len(items) - start))
            found.reverse()
            return found
        return list(islice(items, start, stop))

    def bulks(self, start: int, stop: int) -> Bulks:
        """slice(), as a reply."""
        return Bulks(ARRAY, self.slice(start, stop))

    def push(self, item: bytes, at_head: bool) -> None:
        """Add an element at one end."""
        if at_head:
            self._items.appendleft(item)
        else:
            self._items.append(item)
        self._weight += len(item)

    def pop(self, count: int, at_head: bool) -> None:
        """Remove so many at one end, or all there are."""
        items = self._items
        for _ in range(min(count, len(items))):
            self._weight -= len(items.popleft() if at_head else items.pop())

    def insert(self, index: int, item: bytes) -> None:
        """Add an element before the one with that index; count(): behind all."""
        self._items.insert(index, item)
        self._weight += len(item)

    def drop(self, index: int) -> None:
        """Remove an element."""
        self._weight -= len(self._items[index])
        del self._items[index]

    def copy(self, since: int) -> Self:
        """Another one that is equal."""
        made = type(self)(since)
        made._items, made._weight = self._items.copy(), self._weight
        return made
