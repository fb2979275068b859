"""Raft's leader election, for one member of a shard. An epoch is what Raft calls a term.

The leader sends heartbeats. A follower that gets none for an election timeout becomes a
pre-candidate, and asks the voters whether they would vote for it. If a majority would, it becomes a
candidate: it raises its epoch, votes for itself and requests their votes. With the votes of a
majority it is the leader. A member that learns of a higher epoch becomes a follower again.

    FOLLOWER --timeout--> PRE_CANDIDATE --majority--> CANDIDATE --majority--> LEADER

Rule persist-vote-before-reply: a member votes once in an epoch, and the vote is durable before it
is sent or counted. So an epoch has at most one leader.

A member follows a leader only when that leader's epoch is durable here. That keeps rule
persist-epoch-before-ack (replication/replica.py). If the write fails, it is repeated once per
election timeout.

Rule up-to-date-log: a member votes only for a candidate whose log is at least as new as its own, by
the epoch and then the sequence number of the newest batch. So a leader has every batch that a
majority had on disk. A member with an empty store does not campaign. It may have lost its log, so
it votes only if it is known never to have had one, like the first voters of a new shard.

Rule pre-vote: after a timeout, a member raises its epoch only if a majority says that it could win.
Asking changes no epoch and no vote, so a member that returns from a partition disturbs nothing.

Rule leader-stickiness: a member that has had a heartbeat within the election timeout neither votes
nor campaigns, unless the leader asks for the election (TimeoutNow) or its connection has broken.

Rule check-quorum: a leader steps down if no majority has answered it for an election timeout.

Rule confirm-reads-by-heartbeat: once a majority has answered a heartbeat, no later leader existed
when it was sent. So the reply to a read waits for a heartbeat that was sent after the read began
(ReadIndex). Heartbeats are numbered for this, because two equal times would prove no order.

Rule step-down-first: a member that adopts a higher epoch stops leading or following before anything
else. So it acknowledges nothing more in the old epoch once another leader may be elected.

Rule learners-may-campaign: a learner campaigns too, after a longer timeout. Say that leader A
appends the membership row that makes it a learner, and crashes before B gets that row. B still
needs A's vote, but A refuses it, because A's log is newer. Only A can be elected (thesis, 4.2.2).

Rule leader-lease: with leases, a leader answers reads without a new heartbeat until `lease_ns`
after it sent one that a majority answered. No other leader may be elected in that time. So with
leases a follower keeps its leader when the connection breaks, a member does not vote right after it
started, and a leader gives up its lease before it transfers leadership. A lease assumes that clocks
run at about the same rate. Without a lease, safety depends on no clock.

Not here: the log, whose newest batch is passed in as `tip`; the set of voters (members.py); the
links that carry batches. The shell, which is the code that carries out the effects, opens those.
Threading: one thread. Methods return effects, to be carried out in order. Times are in ns, of one
monotonic clock.
Source: Raft, sections 5.2 and 5.4.1; thesis, sections 3.10, 6.4 and 9.6.
See docs/internals/raft.md.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from marram.cluster.quorum import reached
from marram.cluster.raft.members import Members

NO_NODE: Final = b""
UNKNOWN_VOTE: Final = b"?"
"""This member may have voted in this epoch, but not for a known candidate. It cannot vote again."""

Tip = tuple[int, int]
"""(epoch, sequence) of the newest batch in the log."""
_NO_HISTORY: Final[Tip] = (0, 0)
# A learner's election timeout is this many times as long as a voter's.
_LEARNER_TIMEOUTS: Final = 4
# After give_way(), a member waits this many extra election timeouts before it campaigns.
_ASIDE_TIMEOUTS: Final = 4
# This many campaigns are made without backoff, which is enough to get past split votes.
_QUICK_TRIES: Final = 3
# The backoff doubles at most this often, which gives a wait of one to three election timeouts.
_DOUBLINGS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class ElectionOptions:
    """timeout_ns: the election timeout. lease_ns: see rule leader-lease; 0 for no lease."""

    timeout_ns: int = 1_000_000_000
    lease_ns: int = 0


# -- messages between members ----------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RequestVote:
    """A candidate asks for a vote.

    is_pre_vote: only ask whether the vote would be granted. is_transfer: the leader asked for this
    election, so rule leader-stickiness does not apply.
    """

    epoch: int
    tip: Tip
    is_pre_vote: bool
    is_transfer: bool = False


@dataclass(frozen=True, slots=True)
class VoteReply:
    """Answers RequestVote. epoch: the requested one if the vote is granted, else the voter's."""

    epoch: int
    is_granted: bool
    is_pre_vote: bool


@dataclass(frozen=True, slots=True)
class LeaderHeartbeat:
    """The sender leads in this epoch. number: higher than that of its earlier heartbeats."""

    epoch: int
    number: int


@dataclass(frozen=True, slots=True)
class HeartbeatReply:
    """Answers LeaderHeartbeat: the sender follows, or, if `epoch` is higher, it refuses to.

    has_lease: whether the sender keeps to rule leader-lease.
    """

    epoch: int
    number: int
    has_lease: bool = False


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """The leader tells a member to campaign at once, because it hands over or gives way."""

    epoch: int


ElectionMessage = RequestVote | VoteReply | LeaderHeartbeat | HeartbeatReply | TimeoutNow


# -- effects: what the shell is asked to do --------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SendMessage:
    """Send a message; it may be lost."""

    member: bytes
    message: ElectionMessage


@dataclass(frozen=True, slots=True)
class PersistVote:
    """Make epoch and vote durable, atomically. Then call persisted(), which sends `then`."""

    epoch: int
    vote: bytes
    then: tuple[SendMessage, ...]


@dataclass(frozen=True, slots=True)
class Lead:
    """Become the primary: accept writes, in this epoch."""

    epoch: int


@dataclass(frozen=True, slots=True)
class Follow:
    """Replicate the log of this leader."""

    leader: bytes
    epoch: int


@dataclass(frozen=True, slots=True)
class StepDown:
    """Stop leading or following, at once: no leader is known."""


Effect = SendMessage | PersistVote | Lead | Follow | StepDown


class Role(Enum):
    """Raft's states of a server."""

    FOLLOWER = auto()
    # A pre-candidate asks whether it could win, without raising its epoch.
    PRE_CANDIDATE = auto()
    CANDIDATE = auto()
    LEADER = auto()


class Election:
    """One member's election state. Call set_members() first, and whenever the members change."""

    def __init__(
        self,
        me: bytes,
        epoch: int,
        vote: bytes,
        options: ElectionOptions,
        random: Callable[[], float],
        now_ns: int,
    ) -> None:
        """epoch, vote: as last persisted; UNKNOWN_VOTE if the epoch is known from elsewhere.

        random: returns a random number in [0, 1).
        """
        self.role: Role = Role.FOLLOWER
        self.epoch: int = epoch
        self.leader: bytes = NO_NODE
        self.last_heartbeat: int = 0
        """The number of the newest heartbeat that was sent."""
        self.confirmed: int = 0
        """The number of the newest heartbeat that a majority has answered."""
        self.slack_ns: int = 0
        """How much longer an election may take, because syncs are slow. The shell sets it."""
        self.is_loading: bool = False
        """True while this member's log is being replaced, during which it does not campaign.

        The shell sets this flag.
        """
        self.is_new: bool = False
        """Whether an empty store means that this member never had a log. The shell sets it."""
        self._me = me
        # The sets of voters that each need a majority; see quorum.reached().
        self._sets: tuple[Collection[bytes], ...] = ()
        self._voters: list[bytes] = []  # without this member
        self._others: list[bytes] = []  # the receivers of heartbeats: voters and learners
        self._is_voter = self._may_campaign = self._is_alone = False
        self._vote = vote
        self._durable_epoch = epoch
        # When to retry persisting the epoch; None unless the last attempt has failed.
        self._rewrite_due_ns: int | None = None
        self._options = options
        self._random = random
        # When the leader was last heard. With leases, assume that this was just now, because a
        # lease from before the restart may still be running.
        self._heard_ns = now_ns if options.lease_ns else now_ns - options.timeout_ns
        self._campaign_due_ns = 0
        # After give_way(), the election timeout begins only then, unless a leader is heard.
        self._aside_until_ns = 0
        # How often this member has campaigned, and whether it has voted, since it last knew a
        # leader.
        self._candidacies = 0
        self._has_voted = False
        self._heartbeat_due_ns = 0
        # Each member that has voted for this node has the value 1 here.
        self._granted: dict[bytes, int] = {}
        self._answered: dict[bytes, int] = {}  # by member, the newest heartbeat it answered
        self._sent: deque[tuple[int, int]] = deque()  # unconfirmed heartbeats: (number, when)
        self._confirmed_ns = 0  # when heartbeat `confirmed` was sent
        self._has_lease = False
        self._ticked_ns = self._grace_from_ns = now_ns
        self._reset_election_timer(now_ns)

    def set_members(self, members: Members) -> None:
        """Set the shard's members, as the newest membership row in the log has them."""
        self._sets = members.sets
        self._voters = sorted(members.voting - {self._me})
        self._others = sorted(members.all_nodes - {self._me})
        self._is_voter = self._me in members.voting
        self._may_campaign = self._me in members.all_nodes
        self._is_alone = reached({self._me: 1}, *self._sets) == 1

    # -- time and leadership -----------------------------------------------------------------------

    def tick(self, tip: Tip, now_ns: int) -> list[Effect]:
        """Send heartbeats, step down or campaign if it is time. Call it at deadline_ns or often."""
        timeout_ns = self._options.timeout_ns
        if now_ns - self._ticked_ns > timeout_ns // 2:
            # This process was paused: the replies that it waits for may have arrived, unread.
            self._grace_from_ns = max(self._grace_from_ns, now_ns - timeout_ns // 2)
        self._ticked_ns = now_ns
        if self.role is Role.LEADER:
            effects = self.send_heartbeat(now_ns) if now_ns >= self._heartbeat_due_ns else []
            is_silent = now_ns - max(self._confirmed_ns, self._grace_from_ns) > timeout_ns
            # A leader steps down if no majority has answered it for a timeout (rule check-quorum).
            return self._become_follower(now_ns) if is_silent else effects
        due_ns = self.deadline_ns
        # The only voter needs no timeout, unless a leader that no longer votes may have a lease.
        is_leased = self._options.lease_ns and self._others and now_ns - self._heard_ns < timeout_ns
        is_urgent = self._is_alone and not is_leased
        if due_ns is None or (now_ns < due_ns and not is_urgent) or tip == _NO_HISTORY:
            return []
        if self.is_loading:
            return self._become_follower(now_ns)
        return self._become_pre_candidate(tip, now_ns)

    @property
    def deadline_ns(self) -> int | None:
        """The time at which tick() must next be called; None if no timer is running."""
        if self.role is Role.LEADER:
            return self._heartbeat_due_ns
        if not self._may_campaign or self._awaits_own_vote:
            return None
        return self._campaign_due_ns + (self.slack_ns if self._has_voted else 0)

    @property
    def _awaits_own_vote(self) -> bool:
        """Whether this candidate's vote for itself is still being synced.

        Starting a new campaign during that time would only discard the vote.
        """
        return self.role is Role.CANDIDATE and self._me not in self._granted

    def send_heartbeat(self, now_ns: int) -> list[Effect]:
        """Send a heartbeat to all other members. Reads that wait to be confirmed call this, too."""
        self._heartbeat_due_ns = now_ns + self._options.timeout_ns // 5
        self.last_heartbeat += 1
        self._sent.append((self.last_heartbeat, now_ns))
        if self._is_alone:
            self._count_replies()
        heartbeat = LeaderHeartbeat(self.epoch, self.last_heartbeat)
        return [SendMessage(member, heartbeat) for member in self._others]

    @property
    def confirmed_ns(self) -> int:
        """When the newest heartbeat that a majority has answered was sent."""
        return self._confirmed_ns

    @property
    def leased_until_ns(self) -> int:
        """Until when reads need no heartbeat; 0 if there is no lease."""
        is_leased = self.role is Role.LEADER and self._has_lease
        return self._confirmed_ns + self._options.lease_ns if is_leased else 0

    def transfer_leadership(self, member: bytes) -> list[Effect]:
        """Make a member that has the whole log campaign at once. Stop accepting writes first."""
        self._has_lease = False
        return [SendMessage(member, TimeoutNow(self.epoch))] if self.role is Role.LEADER else []

    def give_way(self, now_ns: int, successor: bytes = NO_NODE) -> list[Effect]:
        """Step down, and delay the next campaign so that another member can win.

        Without the delay this member would be reelected, because it has the newest log.
        successor: a voter that is asked to campaign at once. It may lose, if its log is too old.
        """
        self._aside_until_ns = now_ns + _ASIDE_TIMEOUTS * self._options.timeout_ns
        request = self.transfer_leadership(successor) if successor else []
        return [*self._become_follower(now_ns), *request]

    def retire(self) -> None:
        """Become a follower without a leader, because this member no longer takes part."""
        self.role, self.leader = Role.FOLLOWER, NO_NODE

    def lost(self, member: bytes, now_ns: int) -> list[Effect]:
        """The connection to a member broke. If that was the leader, campaign without a timeout.

        Most likely its process has died. The voters take turns, so that they don't split the vote.
        """
        if member != self.leader or member == self._me or self._options.lease_ns:
            return []
        timeout_ns = self._options.timeout_ns
        self._heard_ns = now_ns - timeout_ns
        effects = self._become_follower(now_ns)
        if self._is_voter:
            left = sorted([self._me, *(each for each in self._voters if each != member)])
            turn = (left.index(self._me) + self.epoch) % len(left)
            self._campaign_due_ns = now_ns + turn * timeout_ns // 40
        return effects

    # -- what the shell reports --------------------------------------------------------------------

    def persisted(self, persist: PersistVote, now_ns: int) -> list[Effect]:
        """Send the messages and change the role that had to wait until `persist` was durable."""
        if persist.epoch != self.epoch:
            # The epoch has moved on, so the messages in `persist.then` are stale.
            return []
        was_durable = self._durable_epoch == self.epoch
        self._durable_epoch = self.epoch
        if persist.vote == self._me and self.role is Role.CANDIDATE:
            self._granted[self._me] = 1
            return [*persist.then, *self._maybe_become_leader(now_ns)]
        if self.leader and not was_durable:
            return [*persist.then, Follow(self.leader, self.epoch)]
        return list(persist.then)

    def not_persisted(self, persist: PersistVote, now_ns: int) -> list[Effect]:
        """A PersistVote has failed: give up the campaign that waited for it."""
        if persist.epoch != self.epoch:
            return []
        self._rewrite_due_ns = now_ns + self._options.timeout_ns
        return self._become_follower(now_ns) if self.role is Role.CANDIDATE else []

    # -- messages from other members ---------------------------------------------------------------

    def receive(
        self, sender: bytes, message: ElectionMessage, tip: Tip, now_ns: int
    ) -> list[Effect]:
        """Handle a message. It may be late, or a duplicate."""
        if isinstance(message, RequestVote):
            return self._handle_request_vote(sender, message, tip, now_ns)
        if isinstance(message, LeaderHeartbeat):
            return self._handle_heartbeat(sender, message, now_ns)
        if isinstance(message, TimeoutNow):
            is_valid = message.epoch == self.epoch and sender == self.leader and self._is_voter
            is_able = is_valid and not self.is_loading
            return self._become_candidate(tip, now_ns, is_transfer=True) if is_able else []
        # A granted pre-vote carries the epoch that we asked for, which no member is in yet.
        if message.epoch > self.epoch and not (
            isinstance(message, VoteReply) and message.is_granted
        ):
            return self.observe_epoch(message.epoch, now_ns)
        if isinstance(message, HeartbeatReply):
            return self._handle_heartbeat_reply(sender, message)
        return self._handle_vote_reply(sender, message, tip, now_ns)

    def observe_epoch(
        self, epoch: int, now_ns: int, then: tuple[SendMessage, ...] = ()
    ) -> list[Effect]:
        """Adopt `epoch` if it is higher than ours. then: messages to send once it is durable."""
        if epoch <= self.epoch:
            return list(then)
        return [*self._advance_epoch(epoch, now_ns), PersistVote(epoch, self._vote, then)]

    def _handle_request_vote(
        self, sender: bytes, request: RequestVote, tip: Tip, now_ns: int
    ) -> list[Effect]:
        has_leader = (
            self.role is Role.LEADER or now_ns - self._heard_ns < self._options.timeout_ns
        ) and not request.is_transfer
        # The candidate's log must be at least as new as ours, and a member that has lost its log
        # never votes (rule up-to-date-log).
        has_lost_log = tip == _NO_HISTORY and not self.is_new
        is_up_to_date = request.tip >= tip and not has_lost_log
        if request.is_pre_vote or has_leader or has_lost_log:
            # In these cases the member only answers, and changes neither its epoch nor its vote.
            is_granted = (
                request.is_pre_vote
                and is_up_to_date
                and not has_leader
                and request.epoch > self.epoch
            )
            epoch = request.epoch if is_granted else self.epoch
            return [SendMessage(sender, VoteReply(epoch, is_granted, request.is_pre_vote))]
        is_later = request.epoch > self.epoch
        effects = self._advance_epoch(request.epoch, now_ns) if is_later else []
        is_granted = (
            is_up_to_date and request.epoch == self.epoch and self._vote in (NO_NODE, sender)
        )
        reply = SendMessage(sender, VoteReply(self.epoch, is_granted, is_pre_vote=False))
        if is_granted:
            self._vote, self._has_voted = sender, True
            self._reset_election_timer(now_ns)
        elif not is_later:
            return [reply]
        return [*effects, PersistVote(self.epoch, self._vote, (reply,))]

    def _handle_heartbeat(
        self, sender: bytes, heartbeat: LeaderHeartbeat, now_ns: int
    ) -> list[Effect]:
        if heartbeat.epoch < self.epoch:
            return [SendMessage(sender, HeartbeatReply(self.epoch, heartbeat.number))]
        if heartbeat.epoch == self.epoch and self.role is Role.LEADER:
            # An epoch has only one leader, so two machines must be sharing a node id. The shell
            # handles that case.
            return []
        has_lease = self._options.lease_ns > 0
        reply = SendMessage(sender, HeartbeatReply(heartbeat.epoch, heartbeat.number, has_lease))
        effects = self.observe_epoch(heartbeat.epoch, now_ns, (reply,))
        self.role = Role.FOLLOWER
        self._heard_ns, self._candidacies, self._has_voted = now_ns, 0, False
        self._aside_until_ns = 0
        self._reset_election_timer(now_ns)
        previous, self.leader = self.leader, sender
        if self._durable_epoch < self.epoch:
            # Don't follow before the epoch is durable. persisted() emits Follow then.
            return [*effects, *self._rewrite_epoch(now_ns)]
        return effects if previous == sender else [*effects, Follow(sender, self.epoch)]

    def _rewrite_epoch(self, now_ns: int) -> list[Effect]:
        """Persist the epoch again, if that has failed and the next attempt is due."""
        if self._rewrite_due_ns is None or now_ns < self._rewrite_due_ns:
            return []
        self._rewrite_due_ns = None
        return [PersistVote(self.epoch, self._vote, ())]

    def _handle_heartbeat_reply(self, sender: bytes, reply: HeartbeatReply) -> list[Effect]:
        if self.role is Role.LEADER and reply.epoch == self.epoch:
            self._has_lease = self._has_lease and reply.has_lease
            self._answered[sender] = max(reply.number, self._answered.get(sender, 0))
            if reply.number > self.confirmed:
                self._count_replies()
        return []

    def _count_replies(self) -> None:
        """Find the newest heartbeat that a majority has answered. The leader answers its own."""
        self._answered[self._me] = self.last_heartbeat
        self.confirmed = max(self.confirmed, reached(self._answered, *self._sets))
        while self._sent and self._sent[0][0] <= self.confirmed:
            self._confirmed_ns = self._sent.popleft()[1]

    def _handle_vote_reply(
        self, sender: bytes, reply: VoteReply, tip: Tip, now_ns: int
    ) -> list[Effect]:
        wanted = Role.PRE_CANDIDATE if reply.is_pre_vote else Role.CANDIDATE
        epoch = self.epoch + 1 if reply.is_pre_vote else self.epoch
        if not reply.is_granted or self.role is not wanted or reply.epoch != epoch:
            return []
        self._granted[sender] = 1
        if not reply.is_pre_vote:
            return self._maybe_become_leader(now_ns)
        return self._become_candidate(tip, now_ns) if self._has_majority else []

    # -- private -----------------------------------------------------------------------------------

    @property
    def _has_majority(self) -> bool:
        """Whether a majority has voted for this member. Without voters there is no majority."""
        return reached(self._granted, *self._sets) == 1

    def _reset_election_timer(self, now_ns: int) -> None:
        """Wait one to two election timeouts for a leader; at random, to avoid split votes."""
        is_learner = self._may_campaign and not self._is_voter
        timeout_ns = self._options.timeout_ns * (_LEARNER_TIMEOUTS if is_learner else 1)
        from_ns = max(now_ns, self._aside_until_ns)
        self._campaign_due_ns = from_ns + timeout_ns + int(timeout_ns * self._random())

    def _shorten_election_timer(self, now_ns: int) -> None:
        """There is no leader: if this campaign fails, begin the next one soon.

        After _QUICK_TRIES, the wait doubles with each candidacy that fails. Votes have to be
        synced, and on slow disks every candidate would otherwise give up before they arrive.
        """
        doublings = min(max(0, self._candidacies + 1 - _QUICK_TRIES), _DOUBLINGS_MAX)
        timeout_ns = self._options.timeout_ns << doublings
        self._campaign_due_ns = now_ns + timeout_ns // 8 + int(timeout_ns * self._random()) // 4

    def _become_pre_candidate(self, tip: Tip, now_ns: int) -> list[Effect]:
        """Ask whether a majority would vote for this member (rule pre-vote)."""
        effects = self._become_follower(now_ns)
        self.role = Role.PRE_CANDIDATE
        self._shorten_election_timer(now_ns)
        self._granted = {self._me: 1}
        if self._has_majority:
            return [*effects, *self._become_candidate(tip, now_ns)]
        request = RequestVote(self.epoch + 1, tip, is_pre_vote=True)
        return [*effects, *(SendMessage(member, request) for member in self._voters)]

    def _become_candidate(
        self, tip: Tip, now_ns: int, *, is_transfer: bool = False
    ) -> list[Effect]:
        """Campaign in the next epoch. The requests are sent once our own vote is durable."""
        effects = self._advance_epoch(self.epoch + 1, now_ns)
        self.role = Role.CANDIDATE
        self._shorten_election_timer(now_ns)
        self._candidacies += 1
        self._vote, self._has_voted = self._me, True
        self._granted = {}
        request = RequestVote(self.epoch, tip, is_pre_vote=False, is_transfer=is_transfer)
        requests = tuple(SendMessage(member, request) for member in self._voters)
        return [*effects, PersistVote(self.epoch, self._me, requests)]

    def _maybe_become_leader(self, now_ns: int) -> list[Effect]:
        if not self._has_majority:
            return []
        self.role = Role.LEADER
        self.leader = self._me
        self._candidacies, self._has_voted = 0, False
        # Start with an expired lease: only answered heartbeats grant a lease, and votes do not.
        self._confirmed_ns = now_ns - self._options.lease_ns
        # Extend the grace period of rule check-quorum, because the shell syncs to disk before it
        # sends the first heartbeats.
        self._grace_from_ns = now_ns + self.slack_ns
        self._has_lease = self._options.lease_ns > 0
        self._answered = {}
        self._sent.clear()
        return [Lead(self.epoch), *self.send_heartbeat(now_ns)]

    def _advance_epoch(self, epoch: int, now_ns: int) -> list[Effect]:
        """Adopt a higher epoch, and stop leading or following (rule step-down-first)."""
        self.epoch = epoch
        self._vote = NO_NODE
        self._rewrite_due_ns = None
        return self._become_follower(now_ns)

    def _become_follower(self, now_ns: int) -> list[Effect]:
        """Be a follower without a leader, in the same epoch."""
        previous, self.leader = self.leader, NO_NODE
        self.role = Role.FOLLOWER
        self._reset_election_timer(now_ns)
        return [StepDown()] if previous else []
