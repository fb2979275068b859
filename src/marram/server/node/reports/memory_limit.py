"""How much memory new data may take, under a limit at which the kernel kills the server.

New data must leave a *reserve* free, for clients' buffers, checkpoints and deletions. The reserve
is a fifth of the limit up to 64 MiB, but at least a tenth of the limit.

The kernel counts memory that malloc() holds free as used. So while memory is scarce, the heap is
trimmed before it is measured. A trim returns only whole pages, and small deleted keys leave gaps
that only new keys can use. So the reserve also shrinks by as much as the store has shrunk. New
values may not fit those gaps, so a part of the reserve always stays: from a half down to a quarter,
as the store gets empty. Deleting more therefore always makes more room.

A cache that is well below the limit is never refused. Only its writes evict keys, so after one
refusal nothing would ever free memory again.

Not here: reading the limit (env/control_group.py), and refusing a write (replication/room.py).
Threading: the node's thread, or any thread that has the store's lock.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

from marram.foundation.env.heap import trim_heap
from marram.storage.engines.contract import ANY
from marram.storage.store.room.eviction import POLICIES
from marram.storage.store.store import Store

_RESERVE_BYTES: Final = 64 << 20

# Less spare memory than this counts as none. Otherwise each small write would measure again.
_LEAST_BYTES: Final = 64 << 10

# A trim visits every free block of the heap, and blocks clients meanwhile. So trims may take at
# most 1/_URGENT_SHARE of the time while memory is running out, and 1/_STEADY_SHARE otherwise.
_URGENT_SHARE: Final = 20
_STEADY_SHARE: Final = 1000


class MemoryLimit:
    """The memory of one server, as of the last measure().

    read: returns (free bytes, limit) of each control group, as ControlGroups.memory() does. It is
        set only if the server has a process to itself.
    trim: gives the allocator's free memory back to the kernel.
    spare_bytes: what new data may take; unlimited for a cache that is well below the limit.
    utmost_bytes: what data may take if it also uses most of the reserve.
    fill_ratio: the share of the limit that is used or reserved; 0 without a limit.
    """

    def __init__(self, store: Store) -> None:
        self.read: Callable[[], list[tuple[int, int]]] = list
        self.trim: Callable[[], None] = trim_heap
        self.limit_bytes: int = 0
        self.spare_bytes: int = sys.maxsize
        self.utmost_bytes: int = sys.maxsize
        self.fill_ratio: float = 0
        self._store = store
        self._trimmed_at_ns = self._trim_took_ns = self._free_after_trim_bytes = 0
        # This is the store's largest size since memory has become scarce.
        self._peak_bytes = 1

    def measure(self) -> None:
        """Read the free memory, and update limit_bytes, spare_bytes, utmost_bytes, fill_ratio."""
        free_bytes, self.limit_bytes = min(self.read(), default=(sys.maxsize, 0))
        whole = max(self.limit_bytes // 10, min(self.limit_bytes // 5, _RESERVE_BYTES))
        runs_out = free_bytes < max(whole + whole // 8, self._free_after_trim_bytes - whole // 8)
        share = _URGENT_SHARE if runs_out else _STEADY_SHARE
        if free_bytes < 2 * whole and self._trim_if_due(share):
            free_bytes, self.limit_bytes = min(self.read(), default=(sys.maxsize, 0))
            self._free_after_trim_bytes = free_bytes
        is_scarce = free_bytes < 2 * whole
        held = self._store.engine.memory_bytes() if is_scarce else 1
        peak = self._peak_bytes = max(self._peak_bytes, held) if is_scarce else 1
        reserve_bytes = max(whole - (peak - held), whole * (peak + held) // (4 * peak))
        spare_bytes = free_bytes - reserve_bytes
        self.spare_bytes = spare_bytes if spare_bytes >= _LEAST_BYTES else 0
        self.utmost_bytes = free_bytes - whole // 8
        self.fill_ratio = max(0, 1 - self.spare_bytes / max(1, self.limit_bytes))
        if self._is_bounded_cache():
            self.spare_bytes = sys.maxsize

    def _trim_if_due(self, share: int) -> bool:
        """Trim the heap, unless trims have had their share of the time. Return whether it did."""
        clock_ns = self._store.env.monotonic_ns
        began_ns = clock_ns()
        if began_ns < self._trimmed_at_ns + share * self._trim_took_ns:
            return False
        self.trim()
        self._trimmed_at_ns, self._trim_took_ns = began_ns, clock_ns() - began_ns
        return True

    def _is_bounded_cache(self) -> bool:
        """Whether the store may evict any key, and max_bytes keeps it well below the limit."""
        rules = self._store.room.rules
        policy = POLICIES[rules.eviction]
        most_bytes = self.limit_bytes - max(self.limit_bytes // 3, _RESERVE_BYTES)
        if policy is None or policy.among != ANY or not 0 < rules.max_bytes <= most_bytes:
            return False
        # A replica stores all that its primary has, even beyond its own max_bytes. And with lsm,
        # max_bytes limits the compressed data on disk, and not the caches.
        return self._store.engine.memory_bytes() <= most_bytes
