"""How much memory new data may take, under a limit at which the kernel kills the server.

New data must leave a *reserve* free, for clients' buffers, checkpoints and deletions: a tenth of
the limit, or if that is more a fifth, up to 64 MiB.

Allocators keep most of what deleted keys have freed, and the kernel counts that as used. So the
reserve shrinks by as much as the store has shrunk. New values may not fit those gaps, so a part of
the reserve always stays: from a half down to a quarter, as the store gets empty. So deleting more
always makes more room.

Not here: reading the limit (env/control_group.py), and refusing a write (replication/room.py).
Threading: the node's thread, or any thread that has the store's lock.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

from marram.storage.store.store import Store

_RESERVE_BYTES: Final = 64 << 20
_LEAST_BYTES: Final = 64 << 10  # less is no room: each small write would measure again


class MemoryLimit:
    """The memory of one server, as of the last measure().

    read: as ControlGroups.memory(). Only a server that has its own process sets it.
    spare_bytes: what new data may take. utmost_bytes: the same with most of the reserve.
    """

    def __init__(self, store: Store) -> None:
        self.read: Callable[[], list[tuple[int, int]]] = list
        self.limit_bytes: int = 0
        self.spare_bytes: int = sys.maxsize
        self.utmost_bytes: int = sys.maxsize
        self._store = store
        self._peak_bytes = 1  # the store's largest size since memory has become scarce

    def measure(self) -> None:
        """Update the attributes."""
        free_bytes, self.limit_bytes = min(self.read(), default=(sys.maxsize, 0))
        whole = max(self.limit_bytes // 10, min(self.limit_bytes // 5, _RESERVE_BYTES))
        is_scarce = free_bytes < 2 * whole
        held = self._store.engine.memory_bytes() if is_scarce else 1
        peak = self._peak_bytes = max(self._peak_bytes, held) if is_scarce else 1
        reserve_bytes = max(whole - (peak - held), whole * (peak + held) // (4 * peak))
        spare_bytes = free_bytes - reserve_bytes
        self.spare_bytes = spare_bytes if spare_bytes >= _LEAST_BYTES else 0
        self.utmost_bytes = free_bytes - whole // 8
