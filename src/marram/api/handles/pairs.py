"""items() and values() of stores and typed views, read by one scan and therefore consistent.

Python's default views look up one key after the other, and a key may have been deleted by then.

Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from operator import itemgetter
from typing import Protocol, TypeVar

K = TypeVar("K")
V = TypeVar("V")
T_co = TypeVar("T_co", covariant=True)


class _Scannable(Protocol[T_co]):
    def scan(self) -> Iterator[T_co]: ...


class ScannedItems(ItemsView[K, V]):
    """The pairs, in the order of their keys."""

    __slots__ = ()

    _mapping: _Scannable[tuple[K, V]]

    def __init__(self, mapping: Mapping[K, V]) -> None:
        """Use items(). mapping: one with a scan() method."""
        super().__init__(mapping)

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return self._mapping.scan()


class ScannedValues(ValuesView[V]):
    """The values, in the order of their keys."""

    __slots__ = ()

    _mapping: _Scannable[tuple[object, V]]

    def __init__(self, mapping: Mapping[K, V]) -> None:
        """Use values(). mapping: one with a scan() method."""
        super().__init__(mapping)

    def __iter__(self) -> Iterator[V]:
        return map(itemgetter(1), self._mapping.scan())

    def __contains__(self, value: object) -> bool:
        return any(found == value for found in self)
