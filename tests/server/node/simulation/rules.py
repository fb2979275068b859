"""Raft's safety rules (docs/internals/raft.md), checked while real nodes run.

Most mistakes lose data only after several further faults. So each rule is checked where it acts,
on what a node sends and what its disk has, and a failure begins with the rule's name.

A batch is known by its epoch and sequence number, and so is the whole log up to it: an epoch has
one leader, which never replaces a batch of its own. So all logs form one tree, and it is enough to
know where each epoch branches off.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

from marram.cluster.raft.election import (
    HeartbeatReply,
    LeaderHeartbeat,
    RequestVote,
    TimeoutNow,
    Tip,
    VoteReply,
)
from marram.cluster.raft.members import Members, decode
from marram.cluster.replication.messages import Ack
from marram.foundation.protocol.replies import ErrorReply
from marram.server.replication.record import Ballot, read_ballot
from marram.server.replication.shard_copy import MEMBERS_KEY, read_row
from tests.server.node.simulation.hosts import Host, Server
from tests.server.node.simulation.network import Wire

_EMPTY: Tip = (0, 0)


class Logs:
    """The tree of all logs, and what each epoch has committed."""

    def __init__(self) -> None:
        self.parents: dict[int, Tip] = {1: _EMPTY}
        """By epoch, the batch before its first one. The founder writes epoch 1 as it starts."""
        self.commits: dict[int, Tip] = {}
        """By epoch, the newest batch that its leader has committed."""

    def at(self, tip: Tip, sequence: int) -> Tip:
        """The batch with this number in the log that ends at `tip`, or `tip` if that is shorter."""
        while tip[0] and sequence <= self.parents[tip[0]][1]:
            tip = self.parents[tip[0]]
        return tip[0], min(tip[1], sequence)

    def has(self, tip: Tip, batch: Tip) -> bool:
        return self.at(tip, batch[1]) == batch

    def shared(self, one: Tip, other: Tip) -> Tip:
        """The newest batch that two logs both have."""
        while one[0] != other[0]:
            one, other = min(one, other), self.parents[max(one, other)[0]]
        return min(one, other)

    def committed(self, until_epoch: float = float("inf")) -> Tip:
        """The newest batch that was committed in that epoch or an earlier one."""
        commits = (tip for epoch, tip in self.commits.items() if epoch <= until_epoch)
        return max(commits, default=_EMPTY)


@dataclass
class _Seen:
    """What was last seen of a host."""

    state: object = None
    node_id: bytes = b""
    durable: Tip = _EMPTY
    acked: Tip = _EMPTY
    last: int = 0
    voted_in: int = 0
    recorded: Ballot | None = None
    """What the node last tried to write to the file `member`."""
    ballot: Ballot | None = None
    """What its disk had after that."""
    was_removed: bool = False
    row: bytes | None = None
    members: list[tuple[int, Members]] = field(default_factory=list)
    """As a leader: its members, each with a position from which on they surely count."""


class Rules:
    """Raises AssertionError when a node breaks a rule. counts: how often things have happened."""

    def __init__(self) -> None:
        self.logs = Logs()
        self.counts: Counter[str] = Counter()
        self.leaders: dict[int, Server] = {}
        self._seen: defaultdict[Host, _Seen] = defaultdict(_Seen)
        self._chains: dict[Tip, int] = {}
        self._votes: dict[tuple[bytes, int], bytes] = {}  # by (voter, epoch)
        self._requests: dict[tuple[bytes, int], Tip] = {}  # by (candidate, epoch)
        self._left_out: set[bytes] = set()  # by some leader's log
        self._all_members: list[Members] = []  # that any leader has had, in order
        self._moments = count()
        # By leader and follower: the moment of its last acknowledgement, or reply to a heartbeat.
        self._followed: defaultdict[Server, dict[bytes, int]] = defaultdict(dict)
        self._removals: set[Server] = set()  # those that were found on disk

    def forget(self, host: Host) -> None:
        """Call it when an operator has changed a host's disk: it no longer has what it had."""
        self._seen.pop(host, None)

    # -- after each step of a node -----------------------------------------------------------------

    def check(self, server: Server) -> None:
        if not server.takes_part:
            return
        self._check_gate(server)
        self._check_removal(server)
        self._check_ballot(server)
        seen, positions, replication = (
            self._seen[server.host],
            server.store.positions,
            server.replication,
        )
        link = replication.upstream_connection
        known = 0 if link is None else link.follower.committed
        state = (
            *(server, positions.point, positions.last, positions.committed, known),
            *(server.store.read_only, replication.read_refusal, server.membership.is_removed),
        )
        if state == seen.state:
            return
        seen.state, seen.node_id = state, server.membership.node_id
        tip = _tip(server)
        if not server.store.read_only:
            self._check_leader(server, seen, tip)
        seen.last = positions.last
        self._check_log(server, seen)
        if not server.store.read_only and not replication.read_refusal:
            self._check_commit(server, seen, self.logs.at(tip, positions.committed))
        committed = self.logs.committed()
        assert known <= committed[1], f"commit index: {server} takes {known} for committed"
        # After a full copy or a rollback, all reads wait for the newest batch.
        do_reads_wait = replication.read_refusal or positions.committed_at(b"never written")
        shown = _EMPTY if do_reads_wait else self.logs.at(tip, positions.committed)
        assert self.logs.has(committed, shown), f"read-committed: {server} would show {shown}"
        is_removed = server.membership.is_removed
        if is_removed and seen.node_id not in self._left_out:  # its admission may have been undone
            members = self.leaders[max(self.leaders)].membership.roster.members
            assert seen.node_id not in members.all_nodes, f"{server} was not removed"
        seen.was_removed = is_removed

    def _check_gate(self, server: Server) -> None:
        gate, membership = server.replication.hooks.gate, server.membership
        lease_ns = server.node.settings.replication.read_lease_ms * 10**6
        assert gate.leased_until_ns <= server.store.env.monotonic_ns() + lease_ns, (
            f"leader-lease: {server} has a longer one than its followers keep to"
        )
        if membership.leadership is None:
            held = [each for each in server.clients.connections if each.unsent_bytes()]
            assert all(each.waits_for_heartbeat <= gate.confirmed for each in held), (
                f"leadership-ends-whole: {server} keeps a reply that a later epoch would confirm"
            )
        elif gate.next_heartbeat and not membership.is_seeking:
            assert gate.next_heartbeat > membership.election.last_heartbeat, (
                f"confirm-reads-by-heartbeat: reads at {server} wait for one that was sent before"
            )

    def _check_removal(self, server: Server) -> None:
        is_due = server.membership.is_removed and not server.world.machine.tasks
        if is_due and server not in self._removals:
            self._removals.add(server)
            assert _durable_ballot(server).removed_by, (
                f"removed-node-stays-out: the disk of {server} does not say that it was removed"
            )

    def _check_ballot(self, server: Server) -> None:
        """No write of the file `member`, for whatever reason, takes an epoch or a vote back."""
        seen, recorded = self._seen[server.host], server.membership._ballot
        if recorded is seen.recorded or server.world.machine.tasks:
            return
        before, ballot = seen.ballot, _durable_ballot(server)
        seen.recorded, seen.ballot = recorded, ballot
        if before is not None and before.node_id == ballot.node_id:
            is_kept = ballot.epoch == before.epoch and before.vote in (b"", ballot.vote)
            assert is_kept or ballot.epoch > before.epoch, (
                f"persist-vote-before-reply: {server} replaces {before} by {ballot}"
            )

    def _check_log(self, server: Server, seen: _Seen) -> None:
        epoch, sequence, chain = server.store.history.newest()
        before, seen.durable = seen.durable, (epoch, sequence)
        assert self._chains.setdefault(seen.durable, chain) == chain, (
            f"log-matching: {server} has another batch {seen.durable} than some node had"
        )
        if self.logs.has(seen.durable, before):
            return
        self.counts["rolled back"] += 1
        epoch = server.membership.epoch
        due = self.logs.shared(before, self.logs.committed(epoch))
        assert self.logs.has(seen.durable, due), f"keep-committed-batches: {server} has lost {due}"
        assert before[0] < epoch, f"compare-after-sync: {server} drops {before}, of its own leader"

    def _check_leader(self, server: Server, seen: _Seen, tip: Tip) -> None:
        epoch = server.store.epoch
        assert epoch == server.membership.epoch, (
            f"step-down-first: {server} accepts writes in epoch {epoch}, and knows a later one"
        )
        self._note_leader(server, epoch)
        if epoch not in self.logs.parents:
            durable = server.store.history.newest()[:2]  # it may have grown in this very step
            self.logs.parents[epoch] = durable if durable[0] < epoch else seen.durable
            seen.row, seen.members = None, []
            self.counts["elected"] += 1
            assert tip[0] == epoch, f"commit-own-epoch-first: {server} has appended no batch"
            due = self.logs.committed(epoch)
            assert self.logs.has(tip, due), f"up-to-date-log: {server} leads without {due}"
        if (row := read_row(server.store, MEMBERS_KEY)) != seen.row:
            assert row is not None
            self._check_members(server, seen, decode(row).members)
            seen.row = row

    def _note_leader(self, server: Server, epoch: int) -> None:
        other = self.leaders.setdefault(epoch, server)
        assert other is server, f"two leaders: {other} and {server} lead in epoch {epoch}"
        for earlier, former in self.leaders.items():
            is_past = former.membership.epoch > epoch  # it may have won again, with a new lease
            if earlier < epoch and former.is_running and former is not server and not is_past:
                former.host.advance_clocks()
                leased_until_ns = former.replication.hooks.gate.leased_until_ns
                assert leased_until_ns <= former.store.env.monotonic_ns(), (
                    f"leader-lease: {server} leads in epoch {epoch}, and {former} has a lease"
                )

    def _check_members(self, server: Server, seen: _Seen, members: Members) -> None:
        if seen.members and members != seen.members[-1][1]:
            self.counts["members changed"] += 1
            at, before = seen.members[-1]
            is_committed = server.store.committed >= at
            assert set(before.sets) & set(members.sets), f"joint-consensus: {before}, {members}"
            assert is_committed or not before.old or members.old, (
                f"joint-consensus: {server} leaves one that is not committed"
            )
            gone = before.all_nodes - members.all_nodes
            assert not gone or (is_committed and gone <= before.leaving), (
                f"removed-for-good: {server} leaves a node out that is not known to be leaving"
            )
            self._left_out |= gone
            self.counts["removed"] += len(gone)
        if not seen.members or members != seen.members[-1][1]:
            # Clients' batches may have followed the row in this step.
            leadership, at = server.membership.leadership, server.store.last
            is_in_step = leadership is not None and seen.last < leadership.row_at <= at
            seen.members.append((leadership.row_at if is_in_step else at, members))
            self._all_members.append(members)

    def _check_commit(self, server: Server, seen: _Seen, batch: Tip) -> None:
        logs, epoch = self.logs, server.store.epoch
        committed = logs.committed()
        if logs.has(committed, batch):
            assert batch[1] >= logs.committed(epoch)[1], f"{server} serves before it has committed"
            return
        is_alone = seen.members[0][1].voting == {seen.node_id}  # so no other log can be elected
        assert batch[0] == epoch or is_alone, f"commit-own-epoch-first: {server} commits {batch}"
        assert logs.has(batch, committed), f"{server} commits {batch}, which undoes {committed}"
        holders = {each.node_id for each in self._seen.values() if logs.has(each.durable, batch)}
        while len(seen.members) > 1 and seen.members[1][0] <= batch[1]:
            del seen.members[0]
        assert any(_is_majority(holders, members) for _, members in seen.members), (
            f"commit-by-majority: {server} commits {batch}, which {len(holders)} disks have"
        )
        logs.commits[epoch] = batch

    # -- for each read -----------------------------------------------------------------------------

    def watch_read(self, server: Server, then: Callable[[Any], None]) -> Callable[[Any], None]:
        """A client sends a read that must be fresh. Returns what checks its reply, before then().

        Without a lease, a majority must have followed this server at some time since then.
        """
        began, at = next(self._moments), len(self._all_members)
        first = server.membership.roster.members

        def answered(reply: Any) -> None:
            if not isinstance(reply, ErrorReply) and not server.host.replication.get(
                "read_lease_ms"
            ):
                nodes = {node for node, moment in self._followed[server].items() if moment > began}
                nodes.add(server.membership.node_id)
                assert any(
                    _is_majority(nodes, each) for each in (first, *self._all_members[at:])
                ), f"confirm-reads-by-heartbeat: {server} answers, and {len(nodes)} nodes follow"
            then(reply)

        return answered

    # -- for each message --------------------------------------------------------------------------

    def watch_member(self, wire: Wire) -> None:
        """Check what this end of a connection between members sends."""
        wire.on_message = partial(self._member_sends, wire.process, wire.peer.process)

    def watch_follower(self, wire: Wire) -> None:
        """Check what this end, a follower's, sends to its leader."""
        wire.on_message = partial(self._follower_sends, wire.process, wire.peer.process, [])

    def _member_sends(self, server: Any, other: Any, message: Any) -> None:
        if not server.takes_part:
            return
        if isinstance(message, LeaderHeartbeat):
            self._note_leader(server, message.epoch)
        elif isinstance(message, HeartbeatReply) and self.leaders.get(message.epoch) is other:
            self._followed[other][server.membership.node_id] = next(self._moments)
        elif isinstance(message, RequestVote) and not message.is_pre_vote:
            assert message.tip <= _tip(server), f"up-to-date-log: {server} claims {message.tip}"
            self._requests[server.membership.node_id, message.epoch] = message.tip
            self._check_vote(server, server, message.epoch)
        elif isinstance(message, VoteReply) and message.is_granted and not message.is_pre_vote:
            seen = self._seen[server.host]
            theirs = self._requests[other.membership.node_id, message.epoch]
            assert theirs >= self.logs.shared(seen.acked, seen.durable), (
                f"up-to-date-log: {server} has acknowledged {seen.acked}, and votes for {theirs}"
            )
            self._check_vote(server, other, message.epoch)
        elif isinstance(message, TimeoutNow) and server.membership.leadership:
            # A leader that gives way has stepped down before it asks for the election.
            self._check_quiet(server)

    def _check_quiet(self, server: Server) -> None:
        confirmed, committed = server.replication.hooks.gate.confirmed, server.store.committed
        held = [each for each in server.clients.connections if each.unsent_bytes()]
        assert all(
            each.waits_for_heartbeat <= confirmed and each.waits_for_position <= committed
            for each in held
        ), f"transfer-when-quiet: {server} asks its successor to campaign while a reply waits"

    def _check_vote(self, server: Server, candidate: Server, epoch: int) -> None:
        seen, vote = self._seen[server.host], candidate.membership.node_id
        assert not seen.was_removed, f"removed-node-stays-out: {server} votes"
        assert self._votes.setdefault((seen.node_id, epoch), vote) == vote, (
            f"persist-vote-before-reply: {server} votes twice in epoch {epoch}"
        )
        ballot = _durable_ballot(server)
        assert ballot.epoch > epoch or (ballot.epoch, ballot.vote) == (epoch, vote), (
            f"persist-vote-before-reply: {server} votes in epoch {epoch}, and its disk has {ballot}"
        )
        seen.voted_in = max(seen.voted_in, epoch)

    def _follower_sends(self, server: Any, leader: Any, epochs: list[int], message: Any) -> None:
        """epochs: that of the link, from its first Ack on."""
        if not isinstance(message, Ack) or not server.takes_part:
            return
        seen, store = self._seen[server.host], server.store
        if not epochs:
            epochs.append(server.membership.epoch)
            persisted = max(_durable_ballot(server).epoch, store.epoch)
            assert persisted >= epochs[0], f"persist-epoch-before-ack: {server} has {persisted}"
        assert epochs[0] == server.membership.epoch >= seen.voted_in, (
            f"step-down-first: {server} acknowledges in epoch {epochs[0]}, and knows a later one"
        )
        assert message.durable <= store.positions.durable, f"ack-only-durable: {server}, {message}"
        self._followed[leader][server.membership.node_id] = next(self._moments)
        seen.acked = self.logs.at(_tip(server), message.durable)


def _tip(server: Server) -> Tip:
    positions = server.store.positions
    return (positions.newest_epoch, positions.last) if positions.last else _EMPTY


def _durable_ballot(server: Server) -> Ballot:
    """The file `member`, as a power cut would leave it at worst."""
    return read_ballot(server.world.machine.crash_clone(0.0, 0), "/data") or Ballot(b"")


def _is_majority(nodes: set[bytes], members: Members) -> bool:
    sets = filter(None, (members.voters, members.old))
    return all(2 * len(nodes & voters) > len(voters) for voters in sets)
