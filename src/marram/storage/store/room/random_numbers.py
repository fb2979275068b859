"""Fast pseudo-random numbers. They are predictable, so they must not be used for secrets.

Source: Steele, Lea, Flood, Fast Splittable Pseudorandom Number Generators (SplitMix64).

Threading: any; two draws at once may give the same number.
"""

from __future__ import annotations

from typing import Final

_WORD: Final = 2**64 - 1
_STEP, _FIRST_FACTOR, _SECOND_FACTOR = 0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9, 0x94D049BB133111EB


class Random:
    """A deterministic pseudo-random number generator with a 64-bit seed."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        self._state = seed

    def below(self, limit: int) -> int:
        """Return a uniformly distributed number in [0, limit)."""
        self._state = (self._state + _STEP) & _WORD
        number = self._state
        number = ((number ^ (number >> 30)) * _FIRST_FACTOR) & _WORD
        number = ((number ^ (number >> 27)) * _SECOND_FACTOR) & _WORD
        return (number ^ (number >> 31)) % limit
