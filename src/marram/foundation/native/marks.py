"""Which keys are marked, known by their hashes alone.

M1  has() is true of each key that was added. It is true of another one as rarely as two hashes of
    64 bits are the same, and nobody can send keys for which they are: whoever asks may only ever do
    more than is needed.

Plain, it is a set of the keys. Compiled, it is one table of their hashes: a set compares the keys'
bytes, and keeps them.

Threading: has() from any thread; all else by one at a time.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

_SIZES = struct.Struct("<II")
_HAS_DEADLINE = 1 << 63


class Marks(set[bytes]):
    """Marked keys; len() of it says how many."""

    __slots__ = ()

    has = set.__contains__
    add_all = join = set.update

    def add_rows(self, data: Any, places: Sequence[int], count: int) -> None:
        """Add the keys of PUTs that still lie in a log's frames; see coding/batch.py FramedPuts."""
        for place in places[:count]:
            at = (place & ~_HAS_DEADLINE) + _SIZES.size
            size, _ = _SIZES.unpack_from(data, at - _SIZES.size)
            at += 8 * (place >= _HAS_DEADLINE)
            self.add(bytes(data[at : at + size]))

    def numbers(self) -> list[int]:
        """The hashes, in any order."""
        return list(map(hash, self))
