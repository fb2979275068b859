"""A set of keys that may store only their hashes.

has() is true for every key that was added. For another key it is true only if two 64-bit hashes
collide, which a client cannot provoke. Callers must use it so that a false positive costs only
extra work.

The compiled form is a table of hashes, because a set would keep the keys alive and compare their
bytes. The fallback is a set of the keys.

Threading: has() from any thread; everything else from one thread at a time.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

_SIZES = struct.Struct("<II")
_HAS_DEADLINE = 1 << 63


class KeyHashes(set[bytes]):
    """The keys that were added; len() is their number."""

    __slots__ = ()

    has = set.__contains__
    add_all = join = set.update

    def add_rows(self, data: Any, places: Sequence[int], count: int) -> None:
        """Add the keys of PUTs that are still in a log's frames (FramedPuts in coding/batch.py)."""
        for place in places[:count]:
            at = (place & ~_HAS_DEADLINE) + _SIZES.size
            size, _ = _SIZES.unpack_from(data, at - _SIZES.size)
            at += 8 * (place >= _HAS_DEADLINE)
            self.add(bytes(data[at : at + size]))

    def numbers(self) -> list[int]:
        """The hashes, in any order."""
        return list(map(hash, self))
