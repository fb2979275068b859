"""Reservoir sampling: a uniform sample of a scan, in one pass and without knowing its length.

Source: Kim-Hung Li, "Reservoir-sampling algorithms of time complexity O(n(1 + log(N/n)))", 1994,
Algorithm L. It draws how many rows to skip, so most rows cost nothing.

Threading: each object by one thread or task.
"""

from __future__ import annotations

from math import exp, log, log1p
from typing import Final, Generic, TypeVar

from marram.foundation.env import posix_env

T = TypeVar("T")

_BITS: Final = 48


class Reservoir(Generic[T]):
    """Keeps `size` of the rows that are added, each with the same probability. size: at least 1."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._rows: list[T] = []
        # This is the probability that the next row enters the sample.
        self._chance = 1.0
        # This many rows are skipped before the next one is kept; -1 until the sample is full.
        self._skip = -1

    def add(self, rows: list[T]) -> None:
        """Add the next rows. Each of them may replace a row of the sample."""
        at = self._size - len(self._rows)
        self._rows += rows[:at]
        if len(self._rows) < self._size:
            return
        at += self._next_skip() if self._skip < 0 else self._skip
        while at < len(rows):
            self._rows[int(_uniform() * self._size)] = rows[at]
            at += 1 + self._next_skip()
        self._skip = at - len(rows)

    def shuffled(self) -> list[T]:
        """Return the sample, in random order."""
        return sorted(self._rows, key=lambda _: _uniform())

    def _next_skip(self) -> int:
        self._chance *= exp(log(_uniform()) / self._size)
        return int(log(_uniform()) / log1p(-self._chance)) if self._chance < 1 else 0


def _uniform() -> float:
    """Return a random number between 0 and 1, both excluded."""
    return (int.from_bytes(posix_env().random_bytes(_BITS // 8)) + 0.5) / (1 << _BITS)
