"""Divides the memory limit among the memtables and the caches.

There can be two full memtables: one is flushed while the next fills, and writers are held back only
when that one is full too. What the shares leave over is for memory that no cache accounts for: the
rows in flight in flushes and scans, and the helper process that compacts.

Indexes and filters come before blocks, because a lookup that has to load an index takes as long as
thirty that read a block. So the table cache may take half, and lends the block cache what it does
not need (cache.py).

In a store with a size limit, a memtable is at most a sixteenth of that limit. The log, the tables
and the levels scale with the memtable, so their overhead on disk stays in proportion to the limit.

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
_MEMTABLES_PER_LIMIT = 16
_BLOCK_MIN, _BLOCK_MAX = 4 * 1024, 64 * 1024
# Blocks have the minimum size until the tables reach this multiple of the memory limit.
_SMALL_BLOCKS_UNTIL = 16


class Budget(NamedTuple):
    """The shares, in bytes. memtable_bytes: the size at which the active memtable is flushed.

    limit_bytes: the size of the data that the store is limited to; 0 if it has no limit.
    """

    total_bytes: int
    memtable_bytes: int
    block_cache_bytes: int
    table_cache_bytes: int
    limit_bytes: int

    @classmethod
    def of(cls, options: Options, limit_bytes: int = 0) -> Self:
        """Compute the shares from a store's options and its limit."""
        total = options.memory_limit or DEFAULT_BYTES
        memtable = options.memtable_bytes
        if not memtable:
            most = min(limit_bytes // _MEMTABLES_PER_LIMIT or _MEMTABLE_MAX, _MEMTABLE_MAX)
            memtable = max(_MEMTABLE_MIN, min(total // 8, most))
        return cls(total, memtable, total * 3 // 16, total // 2, limit_bytes)

    def block_bytes(self, table_bytes: int) -> int:
        """Return the size of the blocks of new tables, in a store whose tables have this size.

        A lookup reads one block, so small ones are best. But their indexes must fit in memory. The
        size grows faster than the store, because the older tables keep their small blocks.
        """
        growth = max(1.0, table_bytes / (_SMALL_BLOCKS_UNTIL * self.total_bytes))
        return min(int(_BLOCK_MIN * growth**2), _BLOCK_MAX)
