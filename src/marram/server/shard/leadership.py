"""Leadership: all that a node knows and does as the leader of one epoch.

Rule leadership-ends-whole: Membership makes one when the store begins to lead, and drops it when
the node steps down. Nothing is cleared one by one, and the next leadership begins from the log
alone. A callback that a leadership has left behind is not called (MemberState.while_leading()).

Not here: beginning and ending it (membership.py); what the followers have acknowledged, which a
primary without elections tracks too (replication/ack_levels.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from marram.server.shard.transfer import Transfer


class _Vetting(Protocol):
    @property
    def is_asking(self) -> bool: ...

    @property
    def strangers(self) -> list[bytes]: ...


class _Importer(Protocol):
    rows: int

    def restart(self) -> None: ...


class SlotLeader(Protocol):
    """ShardLeader (shard_leader.py), as far as the modules that it imports use it."""

    @property
    def vetting(self) -> _Vetting:
        """Whether this shard, and each other one, has a place."""

    @property
    def importer(self) -> _Importer:
        """The import of slots."""

    def tick(self, now_ns: int) -> None:
        """Called every 100 ms."""


@dataclass(slots=True, eq=False)
class Leadership:
    """The state of a leader. Times are of the monotonic clock."""

    row_at: int
    """The position of its last row of members or slots, or else of its first batch."""
    progress_ns: int
    """When a majority was last known to keep up, or to receive the log (health.py)."""
    committed: int = 0
    """What was committed at its last tick."""
    untouched_at: int = -1
    """The newest batch, while no key or slot has changed since the shard was recovered."""
    is_heartbeat_wanted: bool = False
    """Whether reads wait for a heartbeat that will be sent once the one in flight is answered."""
    heard_ns: dict[bytes, int] = field(default_factory=dict)
    """When each member last sent a message of the election, or else was first missed."""
    unlinked_at: dict[bytes, int] = field(default_factory=dict)
    """Each member's position when its link ended."""
    forgetful: dict[bytes, int] = field(default_factory=dict)
    """The members that have returned without batches that they had acknowledged, and how many."""
    shard_leader: SlotLeader | None = None
    """Its work among other shards. None until its first batch is committed, and it serves."""
    transfer: Transfer | None = None
    """The transfer of leadership that is running."""
    next_transfer_ns: int = 0
    """After a transfer has failed, only an operator begins another before this time."""

    def silent_ns(self, member: bytes, now_ns: int) -> int:
        """For how long a member has not answered this leader."""
        return now_ns - self.heard_ns.setdefault(member, now_ns)
