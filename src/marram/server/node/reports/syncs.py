"""How long the log has been waiting for the disk. A disk that hangs reports no error.

The log's positions are sampled at each tick, so a write pays nothing for this.

Not here: what follows from a long wait (problems.py, shard/health.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.storage.store.commit.positions import LogPositions

_TICK_MAX_NS: Final = 500_000_000  # a longer gap is this process's own pause, not the disk's
_BYTE_NS: Final = 100  # a large commit group may take as long as it would at 10 MB/s
_SLOW_NS: Final = 10**9
_REMEMBER_NS: Final = 8 * 10**9


class SyncWatch:
    """waited_ns: for how long no batch has become durable, although some should have."""

    def __init__(self, positions: LogPositions) -> None:
        self.waited_ns: int = 0
        self._positions = positions
        self._durable = -1  # at the last tick, if any batch waited then
        self._unmoved_ns = self._ticked_ns = self._slow_until_ns = 0

    @property
    def is_slow(self) -> bool:
        """Whether a sync is taking over a second, or has recently."""
        return self._ticked_ns < self._slow_until_ns

    def tick(self, now_ns: int) -> None:
        """Take a sample."""
        durable, group = self._positions.durable, self._positions.in_flight
        if durable == self._durable:
            self._unmoved_ns += min(now_ns - self._ticked_ns, _TICK_MAX_NS)
        else:
            self._unmoved_ns = 0
        self._durable = durable if durable < self._positions.last else -1
        self._ticked_ns = now_ns
        self.waited_ns = self._unmoved_ns - (0 if group is None else group.size_bytes * _BYTE_NS)
        if self.waited_ns > _SLOW_NS:
            self._slow_until_ns = now_ns + _REMEMBER_NS
