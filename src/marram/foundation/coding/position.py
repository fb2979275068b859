"""Positions: a batch's place in the commit order, and its text form.

Not here: which position a store, a replica or a shard has reached.

Threading: immutable values.
"""

from __future__ import annotations

from typing import NamedTuple, Self


class Position(NamedTuple):
    """A place in the commit order. Positions compare in that order."""

    epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.epoch}-{self.sequence}"


class PartPosition(Position):
    """A position in one shard of a cluster. watch() needs a position of all shards instead."""

    __slots__ = ()


class RecentPosition(Position):
    """A position that was just read, from whichever shard owned all slots.

    watch() takes a position without a shard's id for the first shard's. For this one it raises
    LogGone unless that shard owns all slots.
    """

    __slots__ = ()


class Positions(Position):
    """A position in each shard of a cluster, as text. Its only use is watch(after=...).

    Its epoch and sequence mean nothing. Two of them are equal if their texts are.
    """

    text: str

    def __new__(cls, text: str) -> Self:
        made = super().__new__(cls, 0, 0)
        made.text = text
        return made

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return f"Positions({self.text!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Positions) and self.text == other.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __lt__(self, other: object) -> bool:
        """Positions of several shards are not ordered."""
        return NotImplemented

    def __le__(self, other: object) -> bool:
        return NotImplemented

    def __gt__(self, other: object) -> bool:
        return NotImplemented

    def __ge__(self, other: object) -> bool:
        return NotImplemented

    def __reduce__(self) -> tuple[object, ...]:
        return Positions, (self.text,)
