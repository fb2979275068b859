"""Which replicas keep up with their primary, so that by default its writes wait for one of them.

Rule wait-while-one-keeps-up: with `--min-acks auto`, a write is committed once one replica has it,
as long as any replica keeps up. Otherwise the primary goes on alone. No write fails for that.

* A replica begins to keep up when it has all that was durable here half a second ago. So a replica
  that takes a copy, or replays a day's log, delays no write.
* It stops keeping up when it disconnects, or lacks what was durable here a second ago.
* A replica that has delayed writes by that second is on *probation*: it counts again only after it
  has kept up without a break for 5 seconds. Each further delay makes its probation four times as
  long. So a replica that flaps soon delays no more writes.

Time is counted in the node's ticks of 100 ms. So a pause of the primary itself, in which it reads
no acknowledgements, is not blamed on the replicas. Nor is the time that its own syncs take.

Not here: what is committed (acks.py).
Threading: one thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

PATIENCE_TICKS: Final = 10
"""How long a write waits for a replica."""
_CLOSE_TICKS: Final = 5
PROBATION_TICKS: Final = 50
PROBATION_MAX_TICKS: Final = 3200
_PROBATION_GROWTH: Final = 4
FORGIVEN_TICKS: Final = 9000
"""A delay makes the next probation longer only for this long."""


@dataclass(slots=True)
class _Probation:
    """A replica's last probation: the tick of its delay, its length, and the part still to go."""

    began: int
    ticks: int
    left_ticks: int


class KeepingUp:
    """The replicas that keep up with one primary."""

    def __init__(self, durable: int) -> None:
        """durable: the primary's newest durable batch."""
        self.replicas: set[bytes] = set()
        """The node ids of the replicas that keep up."""
        self._now = 0  # in ticks
        # The primary's durable position at each of the last ticks, the oldest first.
        self._durable = deque([durable] * (PATIENCE_TICKS + 1), PATIENCE_TICKS + 1)
        self._probations: dict[bytes, _Probation] = {}

    def acked(self, replica: bytes, position: int) -> None:
        """A replica has acknowledged the batches up to `position`."""
        probation = self._probations.get(replica)
        if position >= self._durable[-1 - _CLOSE_TICKS] and not (
            probation and probation.left_ticks
        ):
            self.replicas.add(replica)

    def left(self, replica: bytes) -> None:
        """A replica has disconnected."""
        self.replicas.discard(replica)

    def tick(self, durable: int, positions: Mapping[bytes, int]) -> None:
        """Let 100 ms pass.

        durable: the primary's newest durable batch.
        positions: by node id, the newest batch that each connected replica has at the ack level.
        """
        self._now += 1
        self._durable.append(durable)
        due = self._durable[0]
        for replica, probation in self._probations.items():
            if probation.left_ticks:
                keeps_up = positions.get(replica, -1) >= due
                probation.left_ticks = probation.left_ticks - 1 if keeps_up else probation.ticks
        late = {replica for replica in self.replicas if positions[replica] < due}
        self.replicas -= late
        # If another replica has kept up, the late ones have delayed no write.
        if late and not self.replicas:
            self._begin_probations(late)
        for replica, position in positions.items():
            self.acked(replica, position)

    def _begin_probations(self, replicas: set[bytes]) -> None:
        recent = {
            replica: probation
            for replica, probation in self._probations.items()
            if self._now - probation.began < FORGIVEN_TICKS
        }
        for replica in replicas:
            ticks = PROBATION_TICKS
            if replica in recent:
                ticks = min(recent[replica].ticks * _PROBATION_GROWTH, PROBATION_MAX_TICKS)
            recent[replica] = _Probation(self._now, ticks, ticks)
        self._probations = recent
