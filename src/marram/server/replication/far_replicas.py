"""Tells the operator what the default ack level costs, if the nearest replica is slow to answer.

Not here: when writes wait for a replica (replication/keeping_up.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.lag import Timeline

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection

_logger = logging.getLogger("marram.server.node")

_FAR_S: Final = 0.02
_SAMPLES: Final = 5
_SAMPLE_EVERY_NS: Final = 100_000_000


class WaitWatch:
    """Samples how long writes wait for a replica, and warns once if several in a row wait long."""

    def __init__(self) -> None:
        self._long_waits_s: list[float] = []
        self._due_ns = 0

    def confirmed(
        self, replica: ReplicaConnection, after: int, timeline: Timeline, now_ns: int
    ) -> None:
        """A replica is the first to acknowledge the batch that follows `after`."""
        waits_s = self._long_waits_s
        if now_ns < self._due_ns or len(waits_s) == _SAMPLES:
            return
        self._due_ns = now_ns + _SAMPLE_EVERY_NS
        waits_s.append(timeline.behind(after, now_ns).seconds)
        if waits_s[-1] < _FAR_S:
            waits_s.clear()
        elif len(waits_s) == _SAMPLES:
            _logger.warning(
                "each write waits about %d ms for replica %s, which is far away, busy or has a "
                "slow disk. Add a nearer replica, or start this server with --min-acks 0: writes "
                "then wait for no replica, and a failover can lose the newest ones",
                round(min(waits_s) * 1000),
                replica.name,
            )
