"""The keys of groups that are durable here, but not yet on as many replicas as were asked for.

Not here: when a group is committed (positions.py).
Threading: add() and forget() under the store's lock, committed_at() without it.
"""

from __future__ import annotations

from collections import deque

from marram.foundation.native.marks import Marks


class ReplicatingKeys:
    """Maps each key that awaits replication to the position that commits its newest value."""

    __slots__ = ("_everything", "_groups", "_positions")

    def __init__(self) -> None:
        self._positions: dict[int, int] = {}  # hash(key) -> position
        # Each entry has a group's last position and the hashes of its keys. The oldest group is
        # first.
        self._groups: deque[tuple[int, list[int]]] = deque()
        # This is the newest position that changed a range or a whole keyspace.
        self._everything = 0

    def add(self, last: int, keys: Marks, everything: bool) -> None:
        """Add the newest group, which ends at position `last`."""
        numbers = keys.numbers()
        self._positions.update(dict.fromkeys(numbers, last))
        if everything:
            self._everything = last
        self._groups.append((last, numbers))

    def committed_at(self, key: bytes) -> int:
        """Return the end of the newest group that may have changed the key; 0 if there is none."""
        return max(self._positions.get(hash(key), 0), self._everything)

    def forget(self, committed: int) -> bool:
        """Forget the groups up to this position; return whether none is left."""
        groups, positions = self._groups, self._positions
        while groups and groups[0][0] <= committed:
            last, numbers = groups.popleft()
            for number in numbers:
                if positions[number] == last:
                    del positions[number]
        if self._everything <= committed:
            self._everything = 0
        return not groups
