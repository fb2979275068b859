"""db.hash(), db.list(), db.set() and db.sorted_set(), for every blocking handle.

Not here: what they return (elements.py), which is imported on first use.
Threading: as the handle.
"""

from __future__ import annotations

from marram.api.handles.element_methods import Run
from marram.api.handles.elements import Hash, List, Set, SortedSet


class Elements:
    """The methods of a handle that return its collections."""

    __slots__ = ()

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        """Return the function that runs calls, and the checked key.

        Raises InvalidType, InvalidArgument.
        """
        raise AssertionError("each kind of handle implements this")

    def hash(self, key: bytes) -> Hash:
        """Return the hash at `key`, a MutableMapping; it is empty if the key is missing."""
        return Hash(*self._runs(key))

    def list(self, key: bytes) -> List:
        """Return the list at `key`, a Sequence that grows at both ends; empty if missing."""
        return List(*self._runs(key))

    def set(self, key: bytes) -> Set:
        """Return the set at `key`: a MutableSet, empty if the key is missing."""
        return Set(*self._runs(key))

    def sorted_set(self, key: bytes) -> SortedSet:
        """Return the sorted set at `key`, a MutableMapping of members to scores."""
        return SortedSet(*self._runs(key))
