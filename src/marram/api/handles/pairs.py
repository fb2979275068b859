"""items() and values() of stores and typed views, read by one scan and therefore consistent.

Python's default views look up one key after the other, and a key may have been deleted by then.

Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, ValuesView
from typing import Any, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class ScannedItems(ItemsView[K, V]):
    """The pairs, in the order of their keys."""

    __slots__ = ()

    _mapping: Any

    def __init__(self, mapping: Any) -> None:
        """Use items(). mapping: an object with a scan() method."""
        super().__init__(mapping)

    def __iter__(self) -> Iterator[tuple[K, V]]:
        found: Iterator[tuple[K, V]] = self._mapping.scan()
        return found


class ScannedValues(ValuesView[V]):
    """The values, in the order of their keys."""

    __slots__ = ()

    _mapping: Any

    def __init__(self, mapping: Any) -> None:
        """Use values(). mapping: an object with a scan() method."""
        super().__init__(mapping)

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping.scan())

    def __contains__(self, value: object) -> bool:
        return any(found == value for found in self)
