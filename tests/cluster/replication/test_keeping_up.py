"""replication/keeping_up.py: how long a probation lasts."""

from __future__ import annotations

from marram.cluster.replication.keeping_up import (
    FORGIVEN_TICKS,
    PATIENCE_TICKS,
    PROBATION_MAX_TICKS,
    PROBATION_TICKS,
    KeepingUp,
)


class Primary:
    """A primary that makes one write in each tick, and its replica b"r"."""

    def __init__(self) -> None:
        self.keeping_up = KeepingUp(0)
        self.durable = 0
        self.keeping_up.acked(b"r", 0)

    def tick(self, position: int) -> None:
        self.durable += 1
        self.keeping_up.tick(self.durable, {b"r": position})

    def stall(self) -> None:
        position = self.durable
        for _ in range(PATIENCE_TICKS + 1):
            assert self.keeping_up.replicas
            self.tick(position)
        assert not self.keeping_up.replicas

    def probation_ticks(self) -> int:
        self.stall()
        began = self.durable
        while not self.keeping_up.replicas:
            self.tick(self.durable + 1)
        return self.durable - began


def test_probations_grow_up_to_their_limit_and_are_forgiven() -> None:
    primary = Primary()
    lengths = [primary.probation_ticks() for _ in range(5)]
    assert lengths == [PROBATION_TICKS, 200, 800, PROBATION_MAX_TICKS, PROBATION_MAX_TICKS]
    for _ in range(FORGIVEN_TICKS):
        primary.tick(primary.durable + 1)
    assert primary.probation_ticks() == PROBATION_TICKS


def test_another_replica_does_not_share_the_probation() -> None:
    primary = Primary()
    primary.stall()
    for replica in (b"r", b"other"):
        primary.keeping_up.acked(replica, primary.durable)
    assert primary.keeping_up.replicas == {b"other"}
