"""How long the log has been waiting for the disk. A disk that hangs reports no error.

The log's positions are sampled at each tick, so a write pays nothing for this.

Not here: what follows from a long wait (problems.py, raft/health.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.storage.store.commit.positions import LogPositions

# Count at most this much time per tick. A longer gap means that this process was paused.
_TICK_MAX_NS: Final = 500_000_000
# The time allowed per byte of a commit group, which corresponds to 10 MB/s.
_BYTE_NS: Final = 100
_SLOW_NS: Final = 10**9
_REMEMBER_NS: Final = 8 * 10**9


class SyncWatch:
    """Detects a slow or hanging disk.

    waited_ns: how long batches have been waiting while `durable` has not advanced.
    """

    def __init__(self, positions: LogPositions) -> None:
        self.waited_ns: int = 0
        self._positions = positions
        # `durable` at the last tick; -1 if no batch was waiting for the disk then.
        self._durable = -1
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
