"""MemberState: who this node is in its shard, who the other members are, and which one leads.

It is the base class of Membership (membership.py), which keeps it up to date. The parts that
Membership creates are given this class, and the few other parts that they use.

A node *leads* from the commit of its leadership's first batch until it steps down. Commands that
need a leader are held back for the three reasons of why_held(), and for no other. (A founder's
wait comes before it is a member: see replication/expected.py.)

Not here: carrying the election out (membership.py); the connections to other nodes (mesh.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, TypeVarTuple

from marram.cluster.raft.election import (
    UNKNOWN_VOTE,
    Election,
    ElectionOptions,
)
from marram.cluster.raft.member_messages import (
    NO_SHARD,
)
from marram.cluster.raft.members import Members, Roster
from marram.cluster.replication.acks import AckRules
from marram.cluster.replication.primary import Phase
from marram.foundation.coding.batch import Batch, Change
from marram.server.raft.leadership import Leadership, SlotLeader
from marram.server.replication.record import Ballot
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.replication import Replication

_logger = logging.getLogger("marram.server.node")

NEW: Final = "new"
"""The value of `contact` that means: create a new shard, rather than join one."""
_MS_NS: Final = 1_000_000
# A member that has been silent this long counts as disconnected.
SILENT_NS: Final = 3_000 * _MS_NS

Arguments = TypeVarTuple("Arguments")


class MemberState:
    """This node's ballot, the roster of its shard, and the state of the election."""

    def __init__(self, replication: Replication, ballot: Ballot | None, contact: str) -> None:
        """ballot: the content of the file `member`; None if this node is not a member yet.

        contact: "host:port" of a member of the shard to join; several of them with commas between,
            which may also found it (founding.py); "new" to found one alone; or "".
        """
        self.replication = replication
        self.contact = contact
        self.contacts: tuple[str, ...] = () if contact in ("", NEW) else tuple(contact.split(","))
        node, env = replication.node, replication.node.env
        self.is_new: bool = ballot is None
        if ballot is None:
            ballot = Ballot(env.random_bytes(16))
        self.node_id: bytes = ballot.node_id
        self.roster: Roster = Roster(NO_SHARD, Members())
        self.trouble: str = ""
        """Why this node has withdrawn, for the operator; "" if it has not."""
        self.leadership: Leadership | None = None
        self.leader_heard_ns: int = 0
        """At a follower: when the last election message from its leader arrived."""
        # Until this time, commands wait for a leader to be elected instead of being refused.
        self._seeks_until_ns = 0
        self._ballot = ballot
        self._store = node.store
        self._now = env.monotonic_ns
        settings = node.settings.replication
        epoch, vote = ballot.epoch, ballot.vote
        if self._store.epoch > epoch:
            epoch, vote = self._store.epoch, UNKNOWN_VOTE
        self.election_timeout_ns: int = settings.election_timeout_ms * _MS_NS
        options = ElectionOptions(self.election_timeout_ns, settings.read_lease_ms * _MS_NS)

        def random() -> float:
            return int.from_bytes(env.random_bytes(4), "little") / (1 << 32)

        self.election: Election = Election(self.node_id, epoch, vote, options, random, self._now())
        self.election.is_new = not ballot.has_joined

    @property
    def epoch(self) -> int:
        """The newest epoch known here."""
        return self.election.epoch

    @property
    def shard_id(self) -> bytes:
        """The shard's id. NO_SHARD while this node is joining, even if its store has an old id."""
        return NO_SHARD if self.is_joining else self.roster.shard_id

    @property
    def is_joining(self) -> bool:
        """Whether this node is to become a member."""
        is_member = self.node_id in self.roster.members.all_nodes
        return bool(self.contact) and not is_member and not self.is_removed

    @property
    def may_found(self) -> bool:
        """Whether this node was started with `--cluster new`, and has never been in a shard."""
        return self.contact == NEW and not (self._ballot.has_joined or self.is_removed)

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
        return self.leadership is not None and self.leadership.shard_leader is not None

    @property
    def shard_leader(self) -> SlotLeader | None:
        """The object that runs gossip and slot migrations; None unless this node leads."""
        return None if self.leadership is None else self.leadership.shard_leader

    @property
    def leader(self) -> bytes:
        """The leader's node id; b"" if none is known."""
        return self.election.leader

    @property
    def has_caught_up(self) -> bool:
        """Whether this node leads, or has caught up with its leader (rule caught-up-in-time)."""
        link = self.replication.upstream_connection
        return self.leader == self.node_id or (link is not None and link.follower.has_caught_up)

    @property
    def is_seeking(self) -> bool:
        """Whether commands are being held back until there is a leader."""
        return bool(self.replication.node.clients.is_leaderless)

    def set_roster(self, roster: Roster) -> None:
        """Replace the roster. A node that it leaves out may be joining, and must serve no reads."""
        self.roster = roster
        self.replication.node.roles_changed()

    def rules(self, since: int) -> AckRules:
        """The rules that commit writes, for a leadership whose first batch is `since`."""
        return AckRules(since=since, me=self.node_id, voters=self.roster.members.sets)

    # -- holding commands back ---------------------------------------------------------------------

    def why_held(self) -> str:
        """Why the commands that need a leader must wait now; "" if they run or are redirected."""
        leadership = self.leadership
        if leadership is None or leadership.shard_leader is None:
            is_seeking = not self.trouble and self._now() < self._seeks_until_ns
            return "a leader is being elected" if is_seeking else ""
        if leadership.transfer is not None:
            # A handover must leave no reply in doubt (rule transfer-when-quiet).
            return "this leader hands over"
        if leadership.shard_leader.vetting.is_asking:
            # This shard may have been replaced while it was down (rule ask-before-serving).
            return "this leader asks the other shards"
        return ""

    def update_hold(self) -> None:
        """Hold commands back, or let them go. Call it when why_held() may have changed."""
        why = self.why_held()
        if why and not self.is_seeking:
            _logger.debug("commands wait: %s", why)
        self.replication.node.clients.await_leader(bool(why))

    # -- as the leader -----------------------------------------------------------------------------

    def while_leading(self, call: Callable[[*Arguments], None]) -> Callable[[*Arguments], None]:
        """Wrap a callback, so that it does nothing once the present leadership has ended.

        During a transfer it waits for the outcome, because it may write (rule transfer-when-quiet).
        """
        leadership = self.leadership

        def guarded(*arguments: *Arguments) -> None:
            if self.leadership is not leadership:
                return
            if leadership is not None and leadership.transfer is not None:
                leadership.transfer.callers.append(lambda: guarded(*arguments))
            else:
                call(*arguments)

        return guarded

    def append(self, changes: list[Change], *, is_row: bool = True) -> None:
        """Write an internal batch, which no client asked for. Raises as Store.write() does.

        is_row: the batch changes the membership or the slots, so the next such change must wait
            until it is committed.
        """
        position = self._store.write(Batch(None, changes))
        # There is no leadership yet while a node writes the first rows of a new shard.
        if (leadership := self.leadership) is not None:
            if is_row:
                leadership.row_at = position
            if position == leadership.untouched_at + 1:
                leadership.untouched_at = position
        self.replication.hooks.appended()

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

        A member that has never followed this leader is assumed to have the log up to the start of
        this leadership.
        """
        link = self.link_to(member)
        if link is not None and link.feed.phase is Phase.TAIL:
            return link.feed.durable
        unlinked_at = {} if self.leadership is None else self.leadership.unlinked_at
        return unlinked_at.get(member, self.replication.levels.rules.since - 1)

    def linked(self, link: ReplicaConnection) -> None:
        """Check whether a member that has just logged in has lost batches that it acknowledged.

        Call this while the member's earlier links are still open.
        """
        if (leadership := self.leadership) is None:
            return
        member, links = link.feed.node_id, self.replication.replica_connections
        acked = [each.feed.durable for each in links if each.feed.node_id == member]
        if (lost := max(leadership.unlinked_at.get(member, 0), *acked) - link.feed.had) > 0:
            leadership.forgetful.setdefault(member, lost)

    def unlinked(self, link: ReplicaConnection) -> None:
        """A member's link has ended: remember how far it got, so that its lag stays known."""
        if self.leadership and link.feed.durable and self.link_to(link.feed.node_id) is None:
            self.leadership.unlinked_at[link.feed.node_id] = link.feed.durable
