"""MemberState: who this node is in its shard, who the other members are, and which one leads.

It is the base class of Membership (membership.py), which keeps it up to date. The parts that
Membership creates are given this class, and the few other parts that they use.

Not here: carrying the election out (membership.py); the connections to other nodes (mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.cluster.replication.acks import AckRules
from marram.cluster.replication.election import (
    UNKNOWN_VOTE,
    Election,
    ElectionOptions,
)
from marram.cluster.replication.member_messages import (
    NO_SHARD,
)
from marram.cluster.replication.members import Members, Roster
from marram.cluster.replication.primary import Phase
from marram.server.replication.record import Ballot
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.role import ServerRole

_MS_NS: Final = 1_000_000
SILENT_NS: Final = 3_000 * _MS_NS  # a member that is silent for so long counts as disconnected


class MemberState:
    """This node's ballot, the roster of its shard, and the state of the election."""

    def __init__(self, replication: ServerRole, ballot: Ballot | None, contact: str) -> None:
        """ballot: the content of the file `member`; None if this node is not a member yet.

        contact: "host:port" of a member of the shard to join; "new" to found one; or "".
        """
        self.replication = replication
        self.contact = contact
        node, env = replication.node, replication.node.env
        self.is_new: bool = ballot is None
        if ballot is None:
            ballot = Ballot(env.random_bytes(16))
        self.node_id: bytes = ballot.node_id
        self.roster: Roster = Roster(NO_SHARD, Members())
        self.trouble: str = ""
        """Why this node has withdrawn, for the operator; "" if it has not."""
        self.heard_ns: dict[bytes, int] = {}  # when each member's last election message arrived
        self._unlinked_at: dict[bytes, int] = {}  # each member's position when its link ended
        self._ballot = ballot
        self._store = node.store
        self._now = env.monotonic_ns
        settings = node.settings.replication
        epoch, vote = ballot.epoch, ballot.vote
        if self._store.epoch > epoch:
            epoch, vote = self._store.epoch, UNKNOWN_VOTE
        options = ElectionOptions(
            settings.election_timeout_ms * _MS_NS, settings.read_lease_ms * _MS_NS
        )

        def random() -> float:
            return int.from_bytes(env.random_bytes(4), "little") / (1 << 32)

        self.election: Election = Election(self.node_id, epoch, vote, options, random, self._now())
        self.row_at: int = 0
        """The position of the last membership row that this leader wrote, or of its first batch."""
        self._is_leader = False

    @property
    def epoch(self) -> int:
        """The newest epoch known here."""
        return self.election.epoch

    @property
    def shard_id(self) -> bytes:
        """The shard's id; NO_SHARD while it joins, even if its store still has another shard's."""
        return NO_SHARD if self.is_joining else self.roster.shard_id

    @property
    def is_joining(self) -> bool:
        """Whether this node asks to become a member."""
        is_member = self.node_id in self.roster.members.all_nodes
        return bool(self.contact) and not is_member and not self.is_removed

    @property
    def is_removed(self) -> bool:
        """Whether this node knows that it was removed (rule removed-node-stays-out)."""
        return bool(self._ballot.removed_by)

    @property
    def removed_from(self) -> bytes:
        """The id of the shard that removed this node; b"" if none did."""
        return self._ballot.removed_by

    @property
    def leads(self) -> bool:
        """Whether this node is the leader, and has committed a batch of its own epoch."""
        return self._is_leader and self.replication.levels.rules.is_known

    @property
    def leader(self) -> bytes:
        """The leader's node id; b"" if none is known."""
        return self.election.leader

    @property
    def is_seeking(self) -> bool:
        """Whether commands are being held back until there is a leader."""
        return bool(self.replication.node.clients.is_leaderless)

    def rules(self, since: int) -> AckRules:
        """The rules that commit writes, for a leadership whose first batch is `since`."""
        return AckRules(since=since, me=self.node_id, voters=self.roster.members.sets)

    # -- how far the other members are -------------------------------------------------------------

    def link_to(self, member: bytes) -> ReplicaConnection | None:
        """The link on which a member replicates this node; None if there is none."""
        links = self.replication.replica_connections
        return next((link for link in links if link.feed.node_id == member), None)

    def is_followed_by(self, member: bytes) -> bool:
        """Whether a member receives this node's log: its link works, and it needs no full copy."""
        link = self.link_to(member)
        if link is None or self._now() - link.feed.heard_ns > 2 * SILENT_NS:
            return False
        return link.feed.phase is Phase.TAIL

    def position_of(self, member: bytes) -> int:
        """At the leader: the newest batch that a member is known to have on disk.

        One that has not followed this leader lacks at least all batches of this leadership.
        """
        link = self.link_to(member)
        if link is not None and link.feed.phase is Phase.TAIL:
            return link.feed.durable
        return self._unlinked_at.get(member, self.replication.levels.rules.since - 1)

    def unlinked(self, link: ReplicaConnection) -> None:
        """A member's link has ended: remember how far it got, so that its lag stays known."""
        if self._is_leader and link.feed.durable and self.link_to(link.feed.node_id) is None:
            self._unlinked_at[link.feed.node_id] = link.feed.durable
