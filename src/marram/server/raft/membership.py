"""A node as a member of its shard: the shell that carries out the election's effects.

Membership passes messages and ticks to the Election. It persists the votes in the file `member`,
and calls Replication to lead, follow or step down. It also reads the membership row from the log,
and sets the heartbeat that reads wait for. docs/internals/raft.md maps all this to Raft's paper.

* Effects are carried out in order, and StepDown at once: the link is closed, writes are refused and
  `committed` stops advancing before a vote for another node is persisted (rule step-down-first).
* Some steps take time: raising the epoch, or finishing the old link's last job. When they end, only
  the election's newest Lead or Follow is carried out.
* A node that has won sends no heartbeat until its store has raised the epoch and leads, because
  members begin to follow the sender of a heartbeat at once.
* A member treats as committed only what a leader has reported, or it has committed as the leader,
  since it started. The store's own `committed` may cover batches that are on this disk only.

Rule removed-node-stays-out: once a node knows that it was removed, it takes no part under that node
id, whatever options it is started with. It serves no data, and does not vote, lead, found or join.
The file `member` records this durably. The node learns it from the membership row in its own log,
or from any member that it reaches. Until then it cannot be elected: in each majority of the voters
that it knows of, one has a newer log.

Not here: the election's rules (cluster/raft/election.py); what leading and following do to the
store (replication/replication.py); the connections (mesh.py); redirecting clients (routing.py);
changing the members (reconfiguration.py); handing over (transfer.py); becoming a member
(founding.py, joining.py).
Threading: the thread that owns the node. Background threads (Work) persist votes and raise epochs.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from marram.cluster.raft.election import (
    Effect,
    ElectionMessage,
    Follow,
    HeartbeatReply,
    Lead,
    LeaderHeartbeat,
    PersistVote,
    RequestVote,
    SendMessage,
    StepDown,
    TimeoutNow,
    VoteReply,
)
from marram.cluster.raft.member_messages import (
    NO_SHARD,
    Duplicate,
    Expected,
    Health,
    Introduction,
    Located,
    Missed,
    Published,
    Reception,
    Removed,
    Request,
    Response,
    Waiting,
)
from marram.cluster.raft.members import Members, Roster, decode
from marram.cluster.replication.primary import ReplicaFeed
from marram.commands.spec import CommandError
from marram.errors import Error, InvalidArgument, StoreFull
from marram.foundation.coding.batch import OWN_KEYSPACE, put
from marram.foundation.env.host_port import checked_address
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.loop import Timer
from marram.server.node.reports.problems import Problems
from marram.server.node.work import Work
from marram.server.raft.address_book import AddressBook
from marram.server.raft.duplicates import Duplicates
from marram.server.raft.election_log import Cause, ElectionLog
from marram.server.raft.founding import JOIN_OR_RECOVER, Founding
from marram.server.raft.health import HealthReports
from marram.server.raft.joining import Joining
from marram.server.raft.leadership import Leadership
from marram.server.raft.member import NEW, SILENT_NS, MemberState
from marram.server.raft.mesh import Mesh
from marram.server.raft.peers import Peer
from marram.server.raft.reconfiguration import Reconfiguration
from marram.server.raft.recover import stored_contact
from marram.server.raft.transfer import Transfer
from marram.server.replication.record import Ballot, why_removed, write_ballot
from marram.server.replication.replication import Replication
from marram.server.replication.shard_copy import MEMBERS_KEY, read_row
from marram.server.sharding.broadcast import Broadcast
from marram.server.sharding.shard import Shard
from marram.server.sharding.shard_connections import NOT_LEADER
from marram.server.sharding.shard_leader import ShardLeader

_logger = logging.getLogger("marram.server.node")

_MS_NS: Final = 1_000_000
_AWAIT_LEADER_NS: Final = 2_000 * _MS_NS  # how long commands wait for a leader
# The syncs of a whole election take about as long as persisting this many votes.
_VOTES_IN_ELECTION: Final = 4
_STILL_LEADS: Final = ErrorReply("ERR no other node took over in time: this server still leads")


def _log_failure(outcome: Exception | None) -> None:
    if isinstance(outcome, Exception):
        _logger.error("the file `member` could not be written: %s", outcome)


class Membership(MemberState):
    """This node's membership of its shard."""

    def __init__(
        self,
        replication: Replication,
        problems: Problems,
        ballot: Ballot | None,
        contact: str,
        other_shard: str = "",
    ) -> None:
        """ballot, contact: as for MemberState.

        other_shard: for a new shard of an existing cluster, the contact in that cluster.
        """
        super().__init__(replication, ballot, contact)
        node = replication.node
        self.problems: Problems = problems
        self.elections: int = 0
        self.mesh: Mesh = Mesh(self, self, self._asks_at)
        self._row: bytes | None = None
        # This was the (epoch, sequence) of the newest batch when this node first saw the current
        # membership row.
        self._row_tip = (0, 0)
        # This position was known to be committed at the last step-down.
        self._known = 0
        # The election has asked for this role, and the node has not taken it yet.
        self._next_role: Lead | Follow | None = None
        # This counts the steps of a change of role that have not finished.
        self._running_steps = 0
        # True after this node has stepped down, while its clients may still take it for the leader.
        self._was_leading = False
        self._has_withdrawn = False
        self._timer: Timer | None = None
        self._timer_ns = 0
        # The last vote took this long to become durable.
        self._vote_took_ns = 0
        self._votes = Work(node.env, node.loop, "marram-vote")
        self.addresses: AddressBook = AddressBook(self, self.mesh)
        self.duplicates: Duplicates = Duplicates(self, self.mesh)
        self.election_log: ElectionLog = ElectionLog(node, self.node_id, self.name_of)
        self.health: HealthReports = HealthReports(self, self.mesh, problems, self.resign_soon)
        other_shard = other_shard or stored_contact(node.store)
        self.shard: Shard = Shard(self, self.mesh, self.addresses, self.health, other_shard)
        self.broadcast: Broadcast = Broadcast(self, self.mesh, self.shard)
        self._reconfiguration = Reconfiguration(self, self.addresses, self.write, self.resign_soon)
        self.joining: Joining = Joining(
            self, self.mesh, lambda then: self._record(self._ballot, then)
        )
        self.founding: Founding = Founding(
            self, self.mesh, self.shard, self.joining, self._is_following
        )

    # -- starting and stopping ---------------------------------------------------------------------

    def open(self) -> None:
        """Rejoin, join or found this node's shard. It blocks: call it before serving clients.

        Raises InvalidArgument, Error, OSError.
        """
        store, env = self._store, self._store.env
        if store.options.durability != "sync":
            raise InvalidArgument(
                "a cluster node needs durability sync, because its votes depend on the log on its "
                "disk"
            )
        self._load_rows()
        if self.is_removed:
            self._stop_serving()
        is_member = not self.is_new and self.node_id in self.roster.members.all_nodes
        is_founder = self.contact == NEW and not is_member and not self.is_removed
        if (stop := self.replication.expected.stop) is not None:
            self.withdraw(str(stop))
            return
        if is_founder:
            self.founding.found_alone()
            self._load_rows()
            self._ballot = replace(self._ballot, has_joined=True)
            write_ballot(env, store.directory, self._ballot)
        elif self.founding.is_listed and self.roster.shard_id == NO_SHARD:
            self.shard.check_may_found()
        elif not is_member and not self.contact and not self.is_removed:
            raise InvalidArgument(
                f"{store.directory} is a former node's directory, or a copy of a node's: "
                f"{JOIN_OR_RECOVER}. "
                "With --cluster new it begins a separate cluster, without the writes that only "
                "other nodes have"
            )
        self.replication.node.users.are_awaited = self._awaits_users
        self.replication.node.users.are_restored = lambda: self.shard.is_recovering
        self.replication.node.users.are_abandoned = lambda: bool(self.shard.moves.ended_by)
        self.replication.node.channels.tell_others = self.broadcast.publish
        self.replication.node.shard_channels.tell_others = self.broadcast.publish_here
        self.replication.intake.on_moves = self._load_slots
        self._step_down()
        self._load_rows()
        if not self.is_removed:
            self._step(self.election.tick(self._tip, self._now()))

    def close(self) -> None:
        """The server is stopping: close the connections to all other nodes."""
        self._has_withdrawn = True
        if self._timer is not None:
            self._timer.cancel()
        self.mesh.close_all("the server stops")

    # -- handing over ------------------------------------------------------------------------------

    def resign(self, then: Callable[[], None], to: bytes = b"", limit_s: float = math.inf) -> None:
        """Transfer leadership, if this node leads and another voter is connected; then call then().

        to: the only voter that may take over; b"" for the best one.
        limit_s: give up after so long, if the transfer's own limit has not ended it before.
        If no other node takes over in time, this one goes on leading and serving.
        """
        leadership = self.leadership
        if leadership is None or not (leadership.transfer or (self.leads and self._successor(to))):
            then()
            return
        transfer = leadership.transfer or self._begin_transfer(leadership, to)
        transfer.callers.append(then)
        transfer.end_within(limit_s)

    def _begin_transfer(self, leadership: Leadership, to: bytes) -> Transfer:
        def ask(successor: bytes) -> None:
            self.replication.pusher.send_notice()
            self._step(self.election.transfer_leadership(successor))

        def ended() -> None:
            leadership.transfer, leadership.next_transfer_ns = None, self._now() + transfer.pause_ns
            self.update_hold()

        transfer = Transfer(self.replication.node, self.election, to, self._successor, ask)
        transfer.callers.append(ended)
        leadership.transfer = transfer
        self.update_hold()
        # Send the heartbeat whose confirmation the transfer waits for (Transfer.heartbeat).
        self._step(self.election.send_heartbeat(self._now()))
        return transfer

    def resign_soon(self, why: str) -> None:
        """Like resign(), unless a transfer is running or has just failed. why: for the log."""
        leadership = self.leadership
        if leadership is None or leadership.transfer or self._now() < leadership.next_transfer_ns:
            return
        if self.leads and self._successor():
            _logger.warning("this leader hands over %s", why)
            self.resign(lambda: None)

    def _successor(self, only: bytes = b"") -> ReplicaFeed | None:
        """The link of the best other voter that is connected; None if there is none.

        Voters with room for writes precede the others, and then those with the longest log.
        """
        others = self.roster.members.voting - {self.node_id}
        voting = {member for member in others if not self.why_not_dialled(member)}
        feeds = [
            link.feed
            for link in self.replication.replica_connections
            if link.feed.node_id in voting and only in (b"", link.feed.node_id)
        ]
        has_room = self.health.has_room
        return max(feeds, key=lambda f: (has_room(f.node_id), f.durable, f.node_id), default=None)

    # -- queries -----------------------------------------------------------------------------------

    @property
    def shard_leader(self) -> ShardLeader | None:
        """MemberState.shard_leader, narrowed to its concrete type."""
        leader = super().shard_leader
        assert leader is None or isinstance(leader, ShardLeader)
        return leader

    def _awaits_users(self) -> bool:
        """Whether this shard has only just started, and may lack users of the other shards."""
        if self.shard_leader is not None:
            return self.shard.is_new or self.shard_leader.awaits_definitions
        is_about_to_lead = self.is_seeking and self.roster.members.voters == {self.node_id}
        return self.shard.is_new or is_about_to_lead

    def is_connected(self, member: bytes, now_ns: int) -> bool:
        """Whether a member is connected. A leader also requires that it answers heartbeats."""
        if member == self.node_id:
            return True
        return self.mesh.has(member) and (
            self.leadership is None or self.leadership.silent_ns(member, now_ns) < SILENT_NS
        )

    def why_not_dialled(self, member: bytes) -> str:
        """Return why this node cannot connect to a member, and so could not follow it; or ""."""
        failure = self.addresses.failure_of(member)
        is_dialled = any(peer.node_id == member and peer.address for peer in self.mesh.peers)
        return "" if failure is None or is_dialled else failure.why

    def name_of(self, member: bytes) -> str:
        """Return a member's name for log and error messages."""
        return self.addresses.name_of(member)

    def describe(self) -> str:
        """How many members this one has a connection to, for messages."""
        others = self.roster.members.all_nodes - {self.node_id}
        met = {peer.node_id for peer in self.mesh.peers} & others
        return f"{len(met) + 1} of {len(others) + 1} nodes are connected"

    def address_of(self, member: bytes) -> Mapping[str, str]:
        """Where a member is reached, by protocol."""
        return self.addresses.of(member)

    # -- events ------------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Called every 100 ms, and at the election's deadline."""
        if self._has_withdrawn:
            return
        if self._store.failure is not None:
            self.withdraw(f"the store failed: {self._store.failure}")
            # Disconnect the clients, because subscribers would silently get no more messages.
            self.replication.hooks.dismiss()
            # Disconnect the other members too, so that they elect a leader at once.
            self.mesh.close_all("the store failed")
            return
        self._load_rows()
        if self.duplicates.first:
            self._wait_for_own_id(now_ns)
            return
        if self.founding.advance(now_ns):
            self._step_down()
            self._load_rows()
        self.mesh.dial(now_ns, self.addresses.to_try)
        self._step(self.election.tick(self._tip, now_ns))
        if self.leadership and (why := self.health.why_give_way(self.leadership, now_ns)):
            self._give_way(now_ns, why)
        self.shard.tick(now_ns)
        self.broadcast.tick()
        if not self._ballot.has_joined and self._is_committed_member():
            self._record(replace(self._ballot, has_joined=True))
        if self.leadership is not None and self.leads:
            if self.leadership.transfer is None:
                # A full store can be ignored here, because health.py reports it.
                with suppress(StoreFull):
                    self._reconfiguration.advance(self.leadership, now_ns)
        elif self.is_seeking and not self.why_held():
            # No leader was elected in time, so the held commands get CLUSTERDOWN.
            self._redirect_clients()

    def _give_way(self, now_ns: int, why: str) -> None:
        """Step down, and spare the followers their timeout (rule stalled-leader-gives-way)."""
        best = self._successor()
        successor = best.node_id if best and self.health.has_room(best.node_id) else b""
        self._step(self.election.give_way(now_ns, successor), why)

    def _wait_for_own_id(self, now_ns: int) -> None:
        """Step down and redial, while this node id is duplicated (rule one-id-one-process)."""
        self._step(self.election.give_way(now_ns), "another process has this node's id")
        for peer in [each for each in self.mesh.peers if each.node_id]:
            peer.close("another process has this node's id")
        self.mesh.dial(now_ns, self.addresses.to_try)
        self._redirect_clients()

    def acked(self) -> None:
        """Begin to serve clients if an acknowledgement has committed this leader's first batch."""
        leadership = self.leadership
        if leadership is None or self.leads or not self.replication.levels.rules.is_known:
            return
        leadership.shard_leader = shard_leader = ShardLeader(self, leadership, self.shard)
        self._was_leading = False
        self.update_hold()
        self.replication.node.roles_changed()
        self.broadcast.began_to_lead()
        shard_leader.ask_unanswered()

    def ask(self) -> None:
        """A read waits for confirmation: make sure that a heartbeat is sent after it.

        See rule confirm-reads-by-heartbeat. If a heartbeat is in flight, the next heartbeat is sent
        when that is confirmed.
        """
        if self.leadership is None:
            return
        is_in_flight = self.election.confirmed < self.election.last_heartbeat
        # All reads that arrive while a heartbeat is in flight share the next heartbeat.
        self.leadership.is_heartbeat_wanted = is_in_flight
        if not is_in_flight:
            self._step(self.election.send_heartbeat(self._now()))

    def observe_epoch(self, epoch: int) -> None:
        """A replication link has reported a higher epoch."""
        effects = self.election.observe_epoch(epoch, self._now())
        self._step(effects, f"another node is in the newer epoch {epoch}")

    def withdraw(self, trouble: str) -> None:
        """Take no part any more: this node no longer votes, leads or follows."""
        self._has_withdrawn = True
        self.trouble = trouble
        name = self.name_of(self.node_id)
        _logger.error(
            "%s withdraws in epoch %d, and no longer votes, leads or follows: %s",
            name,
            self.epoch,
            trouble,
        )
        # A leader forgets its leadership. A follower remembers its leader, to redirect clients to
        # it.
        if self.leader == self.node_id:
            self.election.retire()
        self._step_down()

    # -- the election's effects --------------------------------------------------------------------

    def _step(self, todo: list[Effect], cause: Cause = None) -> None:
        for effect in todo:
            if isinstance(effect, SendMessage):
                if self.leadership or not isinstance(effect.message, LeaderHeartbeat):
                    self.mesh.send(effect.member, effect.message)
            elif isinstance(effect, PersistVote):
                self._persist_vote(effect)
            elif isinstance(effect, StepDown):
                self.election_log.lost_leader(self.epoch, cause)
                self._step_down()
            else:
                self._next_role = effect
                self._take_next_role()
        if self.leader:
            self.election_log.elected(self.epoch, self.leader)
        self._update_gate()
        self._arm()

    def _persist_vote(self, persist: PersistVote) -> None:
        began_ns = self._now()

        def persisted(outcome: Exception | None) -> None:
            # Use the faster of the last two votes, so that a single hang does not count as a slow
            # disk.
            before_ns, self._vote_took_ns = self._vote_took_ns, self._now() - began_ns
            self.election.slack_ns = _VOTES_IN_ELECTION * min(before_ns, self._vote_took_ns)
            if has_failed := isinstance(outcome, Exception):
                _logger.error("epoch %d could not be written to disk: %s", persist.epoch, outcome)
            if not self._has_withdrawn:
                then = self.election.not_persisted if has_failed else self.election.persisted
                self._step(then(persist, self._now()))
                if has_failed and self.leader not in (b"", self.node_id):
                    # This node cannot follow until the epoch is persisted, which may take long.
                    # Send the waiting clients to the leader now.
                    self._redirect_clients()

        if persist.vote == self.node_id:
            self.election_log.campaigns(persist.epoch)
        self._record(replace(self._ballot, epoch=persist.epoch, vote=persist.vote), persisted)

    def _record(
        self, ballot: Ballot, then: Callable[[Exception | None], None] = _log_failure
    ) -> None:
        """Replace the file `member`, on a worker; then call then(None, or the error)."""
        self._ballot = ballot
        store = self._store
        self._votes.do(lambda: write_ballot(store.env, store.directory, ballot), then)

    def _step_down(self) -> None:
        """Stop leading or following at once, and hold commands back until there is a leader."""
        self._known = self._known_committed()
        self._was_leading = self._was_leading or self.leadership is not None
        # Drop all of the leadership's state at once (rule leadership-ends-whole).
        self.leadership = self._next_role = None
        # Disable the commands' fast path first, because the calls below can resume a client's
        # pipeline.
        self.replication.node.roles_changed()
        self.broadcast.disconnect_subscribers()
        self._seeks_until_ns = self._now() + _AWAIT_LEADER_NS
        self.update_hold()
        self._running_steps += 1

        def over() -> None:
            self._running_steps -= 1
            self._take_next_role()

        self.replication.step_down(over)

    def _asks_at(self, address: str) -> bool:
        return self.joining.asks_at(address)

    def _is_following(self) -> bool:
        return self.replication.upstream_connection is not None or self._running_steps > 0

    def _known_committed(self) -> int:
        """Return the position that a leader, possibly this node, has confirmed as committed."""
        replication = self.replication
        if replication.upstream_connection is not None:
            return replication.upstream_connection.follower.committed
        return replication.upstream_status().committed if self.leads else self._known

    def _take_next_role(self) -> None:
        """Lead or follow as the election last asked, unless an earlier step is still running."""
        role = self._next_role
        if self._running_steps or role is None:
            return
        if isinstance(role, Follow):
            self._next_role = None
            self._follow(role)
            return
        self._running_steps += 1

        def raised(outcome: Exception | None) -> None:
            self._running_steps -= 1
            if self._next_role is not role:
                self._take_next_role()
            elif isinstance(outcome, Exception):
                self._cannot_lead(role, outcome)
            else:
                self._next_role = None
                self._lead(role)

        self.replication.prepare_to_lead(role.epoch, lambda: None, raised)

    def _cannot_lead(self, role: Lead, error: Exception) -> None:
        effects = self.election.observe_epoch(self.epoch + 1, self._now())
        self._step(effects, f"it cannot write the first batch of epoch {role.epoch}: {error}")

    def _follow(self, role: Follow) -> None:
        address = self._log_address(role.leader)
        if address is None:
            _logger.error("%s leads, but its address is not known", self.name_of(role.leader))
            return
        host, port = checked_address(address)
        name = f"{self.name_of(self.leader)} in epoch {self.epoch}"
        _logger.info("%s follows %s", self.name_of(self.node_id), name)
        self.replication.begin_following(host, port, self._known, name)
        self.broadcast.disconnect_subscribers()
        self._redirect_clients()

    def _log_address(self, leader: bytes) -> str | None:
        """Where to fetch a leader's log: if possible, at an address that is known to work.

        A contact's address is the last choice among the working addresses, because it may resolve
        to a different node next time.
        """
        dialled = [each.address for each in self.mesh.peers if each.node_id == leader]
        working = sorted(filter(None, dialled), key=lambda address: address not in self.contacts)
        return working[-1] if working else self.address_of(leader).get("frame")

    def _redirect_clients(self) -> None:
        """Release the held commands, so that they are redirected to the leader or refused."""
        self._seeks_until_ns = 0
        self.update_hold()
        if self._was_leading:
            # Clients of Redis Sentinel ask for the leader again only when their connection closes.
            self._was_leading = False
            self.replication.hooks.dismiss()

    def _lead(self, role: Lead) -> None:
        self.elections += 1
        try:
            self.replication.lead(self.rules)
        except Error as error:
            self._cannot_lead(role, error)
            return
        _logger.warning(
            "%s leads in epoch %d, from position %d on",
            self.name_of(self.node_id),
            role.epoch,
            self._store.last,
        )
        self.leadership = Leadership(row_at=self._store.last, progress_ns=self._now())
        self._step(self.election.send_heartbeat(self._now()))
        # If this node is the only voter, no acknowledgement will arrive, so check now.
        self.acked()

    def update_hold(self) -> None:
        """Also update the ReplyGate: reads that were held for a transfer need a new heartbeat."""
        self._update_gate()
        super().update_hold()

    def _update_gate(self) -> None:
        """Set the heartbeat that reads must wait for, and release those that are confirmed."""
        election, gate = self.election, self.replication.hooks.gate
        needs_others = self.leadership is not None and self.replication.levels.rules.is_bounded
        gate.next_heartbeat = election.last_heartbeat + 1 if needs_others else 0
        if needs_others and self.leadership and self.leadership.transfer:
            # During a transfer, replies wait for the transfer's own heartbeat. A later heartbeat
            # may never be answered, and then even a PING would fail.
            gate.next_heartbeat = self.leadership.transfer.heartbeat
        gate.leased_until_ns = election.leased_until_ns
        if self.leadership is not None:
            # Backups claim no later time than the confirmed heartbeat's (rule backups-vouch).
            sent_ms = self._store.now_ms() - (self._now() - election.confirmed_ns) // _MS_NS
            self._store.confirmed_ms = sent_ms if needs_others else None
        if gate.confirmed != election.confirmed:
            gate.confirmed = election.confirmed
            self.replication.hooks.committed()

    def _arm(self) -> None:
        """Have the timer ring no later than at the election's next deadline."""
        due_ns = self.election.deadline_ns
        if due_ns is None or self._has_withdrawn:
            return
        if self._timer is not None:
            # HOT: each heartbeat postpones the deadline. An early timer stays, and sets the next.
            if self._timer_ns <= due_ns:
                return
            self._timer.cancel()
        left_s, self._timer_ns = max((due_ns - self._now()) / 1e9, 0.001), due_ns
        self._timer = self.replication.node.loop.call_later(left_s, self._ring)

    def _ring(self) -> None:
        self._timer = None
        if self.election.deadline_ns == self._timer_ns:
            self.tick(self._now())
        else:
            self._arm()

    # -- messages from other members ---------------------------------------------------------------

    def introduced(self, peer: Peer, message: Introduction) -> tuple[bool, str]:
        """A node has connected; admit it if it asks to join.

        Returns whether that node was removed from this shard, and the address to ask next: the
        leader's frame address, another member's if this node was removed, or "" if none is known.
        """
        roster = self.roster
        if message.shard_id in roster.replaced and self.shard.moves.is_tentative:
            # The replacement of that node's shard is not agreed yet (rule replace-only-the-silent).
            # Give no answer; the node will reconnect.
            peer.close("its shard may not be lost")
            return False, ""
        is_removed = message.shard_id in roster.replaced or message.node_id in roster.removed
        if message.is_joining and self.leads and not is_removed:
            # If the store is full, the joining node repeats its request later.
            with suppress(StoreFull):
                self._reconfiguration.admit(message)
        at = self.leader
        if self.is_removed:
            # A joining node may still contact this removed node, so refer it to a member.
            at = min(roster.members.all_nodes - {self.node_id}, default=b"")
        return is_removed, self.address_of(at).get("frame", "")

    def received(self, peer: Peer, message: Reception) -> None:
        """This node has connected to another, which answers with `message`."""
        self.mesh.met(peer, self._now())
        if not peer.is_open or not self.duplicates.admits(peer):
            return
        if message.is_removed:
            self._removed_by(peer)
        elif self.is_joining:
            self.founding.met(peer)
            self.joining.met(peer)
            if message.leader not in ("", peer.address) and self.joining.asks_at(peer.address):
                self.mesh.meet(message.leader, self._now())
        link = self.replication.upstream_connection
        if (
            link
            and peer.node_id == self.leader
            and peer.address not in (*self.contacts, link.upstream)
        ):
            link.host, link.port = checked_address(peer.address)
            link.lost(link.link, f"the leader has answered at {peer.address}")
        self.addresses.spread(peer)

    def greeted(self, peer: Peer) -> None:
        """Another node has connected, and the handshake is complete."""
        if self.duplicates.admits(peer):
            self.founding.greeted(peer)
            self.addresses.spread(peer)

    def take(self, peer: Peer, message: object) -> None:
        """Pass a message from an authenticated node to the part that handles it."""
        match message:
            case HeartbeatReply() | LeaderHeartbeat() | RequestVote() | VoteReply() | TimeoutNow():
                self._heard(peer, message)
            case Published():
                self.broadcast.deliver(message)
            case Missed():
                self.broadcast.missed(message)
            case Located():
                self.addresses.hear(peer, message)
            case Health():
                self.health.heard(peer.node_id, message)
            case Duplicate():
                self.duplicates.heard(message)
            case Waiting():
                self.founding.heard(peer, message)
            case Expected():
                self.founding.expected_by(peer, self._now())
                if self.mesh.is_foreign(peer):
                    self.replication.expected.hear(peer.shard_id, message.node_id, peer.place)
            case Removed():
                self._removed_by(peer)
            case Request():
                self.shard.requests.run(peer, message)
            case Response():
                self.shard.connections.answered(message)
            case _:
                peer.close(f"{type(message).__name__} out of place")

    def _removed_by(self, peer: Peer) -> None:
        """Handle a member's report that this node was removed from the shard."""
        if not self._has_withdrawn:
            self._be_removed(peer.shard_id)

    def _be_removed(self, by: bytes) -> None:
        """Record the removal durably, and stop serving (rule removed-node-stays-out)."""
        self._record(replace(self._ballot, removed_by=by))
        self._stop_serving()
        # Disconnect the clients, so that they try other nodes.
        self.replication.hooks.dismiss()
        self.mesh.close_all("this node was removed")

    def _stop_serving(self) -> None:
        self.withdraw(why_removed(self._ballot.removed_by))

    def _heard(self, peer: Peer, message: ElectionMessage) -> None:
        """Pass a member's message to the election."""
        if self._has_withdrawn or self.mesh.is_foreign(peer) or self.duplicates.first:
            return
        if isinstance(message, (RequestVote, VoteReply)) and self.duplicates.abstains:
            return
        now_ns = self._now()
        if self.leadership is not None:
            self.leadership.heard_ns[peer.node_id] = now_ns
        if not (is_routine := self._is_routine(peer, message)):
            self._load_rows()
        if isinstance(message, RequestVote):
            if self._has_removed(peer.node_id, message.tip):
                peer.send(Removed())
                return
            # Don't support a candidate that this node cannot connect to, and so could not follow.
            if message.is_pre_vote and self.why_not_dialled(peer.node_id):
                return
        effects = self.election.receive(peer.node_id, message, self._tip, now_ns)
        if effects or not is_routine:
            self._step(effects, (peer.node_id, message))
        else:
            self._update_gate()
        if peer.node_id == self.leader:
            self.leader_heard_ns = now_ns
        if self.leadership is not None and self.leadership.is_heartbeat_wanted:
            self.ask()

    def _is_routine(self, peer: Peer, message: ElectionMessage) -> bool:
        """Whether a message is a heartbeat of the known leader, or a reply to this leader's own.

        HOT: each round of reads has these, so the rows are not loaded for them. A leader loads each
        row as it writes it. A follower answers its leader whatever the members are, and loads the
        slots as they move.
        """
        if isinstance(message, HeartbeatReply):
            return self.leads
        return isinstance(message, LeaderHeartbeat) and peer.node_id == self.leader

    def left(self, peer: Peer, why: str) -> None:
        """A connection has ended."""
        self.mesh.remove(peer, why)
        _logger.debug("node %s: %s", peer.address or peer.node_id.hex(), why)
        self.shard.connections.left(peer)
        self.shard.requests.left(peer)
        self.broadcast.left(peer)
        if self._has_withdrawn or not peer.node_id:
            return
        if peer.node_id == self.leader:
            self.broadcast.disconnect_subscribers()
        if not self.mesh.has(peer.node_id):
            self.health.left(peer.node_id)
            effects = self.election.lost(peer.node_id, self._now())
            self._step(effects, f"{self.name_of(peer.node_id)} has disconnected: {why}")

    # -- the membership row ------------------------------------------------------------------------

    @property
    def _tip(self) -> tuple[int, int]:
        positions = self._store.positions
        return (positions.newest_epoch, positions.last) if positions.last else (0, 0)

    def _load_rows(self) -> None:
        """Read the membership row, committed or not (rule members-from-log), and the slot rows."""
        value = read_row(self._store, MEMBERS_KEY)
        if value == self._row:
            self.shard.load()
            return
        self._row, self._row_tip = value, self._tip
        self.set_roster(Roster(NO_SHARD, Members()) if value is None else decode(value))
        self.election.set_members(self.roster.members)
        is_member = self.node_id in self.roster.members.all_nodes
        if (
            value is not None
            and not is_member
            and self._ballot.has_joined
            and not self._has_withdrawn
        ):
            self._be_removed(self.roster.shard_id)
        try:
            self.shard.load()
        finally:
            # Apply the new voters even if loading the slots fails: the next call retries the slots,
            # but skips the membership row as unchanged.
            if self.leadership is not None:
                self.replication.levels.change_voters(self.roster.members.sets)
            self._update_gate()

    def _load_slots(self) -> None:
        """At a follower: stop serving the slots that have left, before their keys are deleted."""
        # The slots are loaded by the shard's id, so a new roster must come first, in the next tick.
        if read_row(self._store, MEMBERS_KEY) == self._row:
            self.shard.load()

    def _has_removed(self, member: bytes, tip: tuple[int, int]) -> bool:
        """Whether the removal of `member` is known to be committed. tip: its newest batch."""
        all_nodes, (_, row_at) = self.roster.members.all_nodes, self._row_tip
        is_known = self.node_id in all_nodes and self._known_committed() >= row_at
        # An elected leader also knows that no admission from an earlier epoch can still be
        # committed. A sole voter cannot be sure of that, because its disk may have been restored
        # from a snapshot.
        is_elected = self.leads and len(self.roster.members.voters) > 1
        known_tip = self._tip if is_elected else self._row_tip
        return is_known and member not in all_nodes and tip <= known_tip

    def _is_committed_member(self) -> bool:
        """Whether this node's membership is committed, and so cannot be rolled back."""
        is_member = self.node_id in self.roster.members.all_nodes
        return is_member and self._known_committed() >= self._row_tip[1]

    def write(self, roster: Roster) -> None:
        """As the leader, write a new membership row. Raises StoreFull, StoreFailed."""
        self.append([put(OWN_KEYSPACE, MEMBERS_KEY, roster.encode())])
        self._load_rows()

    # -- for commands ------------------------------------------------------------------------------

    def as_leader(self) -> ShardLeader:
        """Return the ShardLeader. A follower raises CommandError with the leader's address."""
        if self.shard_leader is None:
            raise CommandError(f"{NOT_LEADER} {self.address_of(self.leader).get('frame', '')}")
        return self.shard_leader

    def share(self) -> bytes:
        """The slots of this shard, as text; b"" unless this node leads."""
        return str(self.shard.own).encode() if self.leads else b""

    def remove(self, node: str) -> None:
        """Remove a member, or a whole shard. node: a prefix of its id. Raises CommandError."""
        self._check_leads()
        if self.as_leader().forget(node):
            return
        self._reconfiguration.remove(node)
        self.replication.node.depend_on(self._store.last)

    def give_up(self, shard: str) -> None:
        """Take over the slots of a lost shard. shard: a prefix of its id. Raises CommandError."""
        self._check_leads()
        self.as_leader().give_up(shard, self.write)
        self.replication.node.depend_on(self._store.last)

    def replace(self, old: str, new: str) -> None:
        """Promote the learner `new`, and remove the voter `old`. Raises CommandError.

        old, new: prefixes of the node ids, in hex.
        """
        self._check_leads()
        self._reconfiguration.replace(old, new)
        self.replication.node.depend_on(self._store.last)

    def hand_over(self, node: str = "") -> Answer:
        """Transfer leadership. node: a prefix of the successor's id, or "". Raises CommandError."""
        self._check_leads()
        to = self._reconfiguration.find(node) if node else b""
        if to == self.node_id:
            return OK
        if to and (why := self._why_unfit(to)):
            raise CommandError(f"ERR cannot hand over: {self.name_of(to)} {why}")
        if not self._successor():
            raise CommandError("ERR no other voter is connected")
        running = self.leadership and self.leadership.transfer
        if running and to not in (b"", running.to):
            raise CommandError("TRYAGAIN this leader is handing over already")
        deferred, settle = Deferred(), self.replication.node.settle
        self.resign(lambda: settle(deferred, _STILL_LEADS if self.leads else OK), to)
        return deferred

    def _why_unfit(self, member: bytes) -> str:
        if member not in self.roster.members.voters:
            return "is a learner, and only a voter can lead"
        if self.mesh.has(member) and (why := self.why_not_dialled(member)):
            return f"accepts no connection: {why}"
        return self.health.trouble_of(member) or (
            "" if self.is_followed_by(member) else "does not follow this leader"
        )

    def _check_leads(self) -> None:
        if not self.leads:
            at = self.address_of(self.leader).get("resp", "an address that is not known")
            raise CommandError(f"ERR this command must be sent to the leader, which is at {at}")
