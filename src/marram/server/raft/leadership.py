"""Leadership: all that a node knows and does as the leader of one epoch.

Rule leadership-ends-whole: Membership creates a Leadership when the store begins to lead, and drops
it when the node steps down. No field is reset individually, and the next leadership starts from the
log alone. The pending callbacks of an ended leadership do nothing (MemberState.while_leading()).

Not here: beginning and ending it (membership.py); what the followers have acknowledged, which a
primary without elections tracks too (replication/ack_levels.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from marram.server.raft.transfer import Transfer


class _Vetting(Protocol):
    @property
    def is_asking(self) -> bool: ...

    @property
    def strangers(self) -> list[bytes]: ...


class _Importer(Protocol):
    rows: int

    @property
    def is_outrun(self) -> bool: ...

    def restart(self, cause: str = "") -> None: ...


class SlotLeader(Protocol):
    """The part of ShardLeader (shard_leader.py) that is used by the modules that it imports."""

    @property
    def vetting(self) -> _Vetting:
        """Checks whether this shard and the others still belong to the cluster (vetting.py)."""

    @property
    def importer(self) -> _Importer:
        """Imports slots from other shards (sharding/slot_migration.py)."""

    def tick(self, now_ns: int) -> None:
        """Called every 100 ms."""


@dataclass(slots=True, eq=False)
class Leadership:
    """The state of a leader. Times are of the monotonic clock."""

    row_at: int
    """The position of this leader's last membership or slot row; at first, of its first batch."""
    progress_ns: int
    """When a majority was last known to keep up, or to receive the log (health.py)."""
    began_at: int = field(init=False)
    """The position of this leader's first batch."""
    committed: int = 0
    """The committed position at the previous tick."""
    untouched_at: int = -1
    """Equals the store's newest position until a key or slot changes after a recovery."""
    is_heartbeat_wanted: bool = False
    """Whether reads wait for a heartbeat that will be sent once the one in flight is answered."""
    heard_ns: dict[bytes, int] = field(default_factory=dict)
    """When each member last sent an election message; if never, when that was first checked."""
    unlinked_at: dict[bytes, int] = field(default_factory=dict)
    """Each member's position when its link ended."""
    forgetful: dict[bytes, int] = field(default_factory=dict)
    """How many acknowledged batches each member had lost when it reconnected, by node id."""
    shard_leader: SlotLeader | None = None
    """Runs gossip and slot migrations. None until this leader's first batch is committed."""
    transfer: Transfer | None = None
    """The transfer of leadership that is running."""
    next_transfer_ns: int = 0
    """After a transfer has failed, only an operator begins another before this time."""

    def __post_init__(self) -> None:
        self.began_at = self.row_at

    def silent_ns(self, member: bytes, now_ns: int) -> int:
        """For how long a member has not answered this leader."""
        return now_ns - self.heard_ns.setdefault(member, now_ns)
