"""Divides the memory limit among the memtables and the caches.

There can be two full memtables: one is flushed while the next fills, and writers are held back only
when that one is full too. What the shares leave over is for memory that no cache accounts for: the
rows in flight in flushes and scans, and the helper process that compacts.

Not here: keeping to a share, which each part does itself.

Threading: frozen values.
"""

from __future__ import annotations

from typing import NamedTuple, Self

from marram.foundation.options import MIB, Options

DEFAULT_BYTES = 512 * MIB
"""The budget if options.memory_limit is 0."""

_MEMTABLE_MAX = 64 * MIB
_MEMTABLE_MIN = 1 * MIB


class Budget(NamedTuple):
    """The shares, in bytes. memtable_bytes: the size at which the active memtable is flushed."""

    total_bytes: int
    memtable_bytes: int
    block_cache_bytes: int
    table_cache_bytes: int

    @classmethod
    def of(cls, options: Options) -> Self:
        """Compute the shares from a store's options."""
        total = options.memory_limit or DEFAULT_BYTES
        memtable = options.memtable_bytes
        if not memtable:
            memtable = max(_MEMTABLE_MIN, min(total // 8, _MEMTABLE_MAX))
        return cls(total, memtable, total * 3 // 8, total // 4)
