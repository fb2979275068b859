"""Codec: a pair of functions that convert a value to bytes and back.

The class has a module of its own to avoid an import cycle between values.py and plain.py.

Not here: the built-in codecs (values.py).
Threading: frozen values.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

T = TypeVar("T")


# With slots=True, CPython 3.11 would fail on Codec[int](...).
@dataclass(frozen=True)
class Codec(Generic[T]):
    """A pair of functions that convert a value to bytes and back.

    To reject its input, a function raises ValueError, TypeError or ArithmeticError.
    """

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]

    def _decode_to_edit(self, data: bytes) -> tuple[T, Codec[T]]:
        """Return a value, and the codec that stores it with its unknown fields (unknown.py)."""
        return self.decode(data), self
