"""Where a batch stands among all that were ever written.

Owns the shapes of a position and their text; who is where is known to the store, and to groups.

Threading: immutable values.
"""

from __future__ import annotations

from typing import Any, NamedTuple, Self


class Position(NamedTuple):
    """A place in the commit order; compares in that order."""

    epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.epoch}-{self.sequence}"


class PartPosition(Position):
    """A place in the commit order of one of several groups; watch() needs one of all."""

    __slots__ = ()


class Positions(Position):
    """A place in the commit order of each of several groups, as text: for watch(after=...) alone.

    It has no numbers of its own; two are equal if their texts are.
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
        """Positions of several groups have no order between them."""
        return NotImplemented

    def __le__(self, other: object) -> bool:
        return NotImplemented

    def __gt__(self, other: object) -> bool:
        return NotImplemented

    def __ge__(self, other: object) -> bool:
        return NotImplemented

    def __reduce__(self) -> Any:
        return Positions, (self.text,)
