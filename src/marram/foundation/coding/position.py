"""Positions: a batch's place in the commit order, and its text form.

Not here: which position a store, a replica or a shard has reached.

Threading: immutable values.
"""

from __future__ import annotations

from typing import NamedTuple, Self


class _Numbers(NamedTuple):
    epoch: int
    sequence: int


class Position(_Numbers):
    """A place in the commit order: (epoch, sequence). Positions compare in that order.

    db.position also has a checksum of the store's history, so another store's watch() refuses it.
    str() and pickle keep that checksum.
    """

    # The checksum is no field and needs no subclass, because programs unpack a position, and store
    # it with Position as its declared type.
    _suffix = ""

    def __str__(self) -> str:
        return f"{self.epoch}-{self.sequence}{self._suffix}"


class PartPosition(Position):
    """A position in one shard of a cluster. watch() needs a position of all shards instead."""

    __slots__ = ()


class NamedPosition(Position):
    """A position in a cluster that has had several shards, of which one now owns all slots.

    Epoch and sequence are those of that shard. `text` has an entry for every shard, as
    watch(after=...) requires.
    """

    text: str

    def __new__(cls, text: str, epoch: int = 0, sequence: int = 0) -> Self:
        made = super().__new__(cls, epoch, sequence)
        made.text = text
        return made

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.text!r})"

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.text, *self)


class Positions(NamedPosition):
    """A position in each shard of a cluster, as text. Its only use is watch(after=...).

    Its epoch and sequence mean nothing. Two of them are equal if their texts are.
    """

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Positions) and self.text == other.text

    def __ne__(self, other: object) -> bool:
        """The method of tuple would compare the epoch and the sequence."""
        return not self == other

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
