"""Rare moments in the life of a group, by name. Histories have to come to each of them.

A table for each occasion: a word is heard, the election asks for something, a member crashes, a
link ends. A moment is looked for until it was seen.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from marram.cluster.raft.election import (
    NO_NODE,
    UNKNOWN_VOTE,
    Effect,
    ElectionMessage,
    Follow,
    HeartbeatReply,
    Lead,
    LeaderHeartbeat,
    PersistVote,
    RequestVote,
    Role,
    StepDown,
    TimeoutNow,
    VoteReply,
)
from marram.cluster.replication.messages import Batches, Code, Compare, Plan, Refusal, Rows, Welcome
from marram.cluster.replication.replica import State
from tests.cluster.raft.elected import ElectedWorld, Member

# -- what a member hears (before it does anything) -------------------------------------------------


def real(word: ElectionMessage) -> bool:
    return isinstance(word, RequestVote) and not word.is_pre_vote


def trial(word: ElectionMessage) -> bool:
    return isinstance(word, RequestVote) and word.is_pre_vote


def vote(word: ElectionMessage) -> bool:
    return isinstance(word, VoteReply) and word.is_granted and not word.is_pre_vote


def refusal(word: ElectionMessage) -> bool:
    return isinstance(word, VoteReply) and not word.is_granted


def is_in(member: Member, *roles: Role) -> bool:
    return member.election.role in roles


def is_voter(member: Member, who: bytes) -> bool:
    return who in member.members.voting if member.members else False


Heard = Callable[[Member, bytes, Any], bool]

HEARD: dict[str, Heard] = {
    "asked by an older log": lambda m, _, w: real(w) and w.tip < m.log_tip,
    "asked by a longer log of an older epoch": lambda m, _, w: (
        real(w) and w.tip[0] < m.log_tip[0] and w.tip[1] > m.log_tip[1]
    ),
    "asked by a shorter log of a later epoch": lambda m, _, w: (
        real(w) and w.tip[0] > m.log_tip[0] and w.tip[1] < m.log_tip[1]
    ),
    "asked by the same log": lambda m, _, w: real(w) and w.tip == m.log_tip,
    "asked by a second candidate of the epoch": lambda m, s, w: (
        real(w)
        and w.epoch == m.election.epoch
        and m.election._vote not in (NO_NODE, UNKNOWN_VOTE, s)
    ),
    "asked again by whom the vote was for": lambda m, s, w: (
        real(w) and w.epoch == m.election.epoch and m.election._vote == s
    ),
    "asked for an epoch that is over": lambda m, _, w: real(w) and w.epoch < m.election.epoch,
    "a leader is asked": lambda m, _, w: real(w) and is_in(m, Role.LEADER),
    "a candidate is asked": lambda m, _, w: real(w) and is_in(m, Role.CANDIDATE),
    "a learner is asked": lambda m, _, w: real(w) and not is_voter(m, m.node_id),
    "asked by whom the leader sent": lambda m, _, w: real(w) and w.is_transfer,
    "asked by whom it takes for a learner": lambda m, s, w: (
        real(w) and m.members and s in m.members.learners
    ),
    "asked while a leader is heard": lambda m, _, w: (
        real(w) and not w.is_transfer and m.election.leader not in (NO_NODE, m.node_id)
    ),
    "asked while voters change": lambda m, _, w: real(w) and m.members and bool(m.members.old),
    "tried by an older log": lambda m, _, w: trial(w) and w.tip < m.log_tip,
    "tried while a leader is heard": lambda m, _, w: (
        trial(w) and m.election.leader not in (NO_NODE, m.node_id)
    ),
    "a leader is tried": lambda m, _, w: trial(w) and is_in(m, Role.LEADER),
    "two try at once": lambda m, _, w: trial(w) and is_in(m, Role.PRE_CANDIDATE),
    "tried by one in an older epoch": lambda m, _, w: trial(w) and w.epoch <= m.election.epoch,
    "a vote comes after the election is won": lambda m, _, w: vote(w) and is_in(m, Role.LEADER),
    "a vote comes for an epoch that is over": lambda m, _, w: (
        vote(w) and w.epoch < m.election.epoch
    ),
    "a vote comes twice": lambda m, s, w: (
        vote(w) and is_in(m, Role.CANDIDATE) and s in m.election._granted
    ),
    "a vote while voters change": lambda m, _, w: vote(w) and m.members and bool(m.members.old),
    "a candidate is refused": lambda m, _, w: refusal(w) and is_in(m, Role.CANDIDATE),
    "a refusal tells of a later epoch": lambda m, _, w: refusal(w) and w.epoch > m.election.epoch,
    "a trial is refused": lambda m, _, w: refusal(w) and is_in(m, Role.PRE_CANDIDATE),
    "a trial ends while it stands already": lambda m, _, w: (
        isinstance(w, VoteReply) and w.is_pre_vote and is_in(m, Role.CANDIDATE)
    ),
    "a leader of an epoch that is over is heard": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and w.epoch < m.election.epoch
    ),
    "a leader is heard by a candidate": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and is_in(m, Role.CANDIDATE) and w.epoch >= m.election.epoch
    ),
    "a leader is heard by one that tries": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and is_in(m, Role.PRE_CANDIDATE)
    ),
    "a leader hears its successor": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and is_in(m, Role.LEADER) and w.epoch > m.election.epoch
    ),
    "a leader is heard first by its pulse": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and w.epoch > m.election.epoch
    ),
    "a learner hears a leader": lambda m, _, w: (
        isinstance(w, LeaderHeartbeat) and not is_voter(m, m.node_id)
    ),
    "an answer to an older pulse": lambda m, _, w: (
        isinstance(w, HeartbeatReply) and is_in(m, Role.LEADER) and w.number < m.election.confirmed
    ),
    "a follower tells its leader of a later epoch": lambda m, _, w: (
        isinstance(w, HeartbeatReply) and is_in(m, Role.LEADER) and w.epoch > m.election.epoch
    ),
    "a pulse is answered when it leads no longer": lambda m, _, w: (
        isinstance(w, HeartbeatReply) and not is_in(m, Role.LEADER)
    ),
    "a pulse is answered for which readers wait": lambda m, _, w: (
        isinstance(w, HeartbeatReply) and bool(m.waiting)
    ),
    "a pulse is answered by a learner": lambda m, s, w: (
        isinstance(w, HeartbeatReply) and not is_voter(m, s)
    ),
    "a pulse is answered by who has no lease": lambda m, _, w: (
        isinstance(w, HeartbeatReply) and m.world.lease_ns > 0 and not w.has_lease
    ),
    "a member is to take over": lambda m, s, w: (
        isinstance(w, TimeoutNow) and s == m.election.leader
    ),
    "a member is to take over from a leader it does not follow": lambda m, s, w: (
        isinstance(w, TimeoutNow) and s != m.election.leader
    ),
    "a member is to take over, and has not all": lambda m, _, w: (
        isinstance(w, TimeoutNow) and m.tip not in m.world.leader_tips()
    ),
}

# -- what an election asks for (before it is done) -------------------------------------------------

Asked = Callable[[Member, Any], bool]

ASKED: dict[str, Asked] = {
    "elected while voters change": lambda m, e: isinstance(e, Lead) and bool(m.members.old),
    "elected by the old voters and not among the new": lambda m, e: (
        isinstance(e, Lead) and m.node_id not in m.members.voters
    ),
    "elected with batches that nobody knows to be committed": lambda m, e: (
        isinstance(e, Lead) and m.store.last > m.known
    ),
    "elected again in the next epoch": lambda m, e: (
        isinstance(e, Lead) and m.world.leaders.get(e.epoch - 1) == m.name
    ),
    "elected after an epoch that nobody led": lambda m, e: (
        isinstance(e, Lead) and e.epoch - 1 not in m.world.leaders
    ),
    "elected while another still leads": lambda m, e: (
        isinstance(e, Lead) and bool(m.world.leader_tips())
    ),
    "elected with one member cut off": lambda m, e: (
        isinstance(e, Lead) and bool(m.world.network.cut)
    ),
    "elected while a member is lost for ever": lambda m, e: (
        isinstance(e, Lead) and m.world.lost is not None
    ),
    "elected as a learner": lambda m, e: isinstance(e, Lead) and not is_voter(m, m.node_id),
    "a leader rests while clients wait": lambda m, e: (
        isinstance(e, StepDown) and m.is_primary and bool(m.replies)
    ),
    "a leader rests while readers wait": lambda m, e: (
        isinstance(e, StepDown) and m.is_primary and bool(m.waiting)
    ),
    "a leader rests before its first batch is committed": lambda m, e: (
        isinstance(e, StepDown) and m.is_primary and not m.rules.is_known
    ),
    "a leader rests while its disk syncs": lambda m, e: (
        isinstance(e, StepDown) and m.is_primary and m.group is not None
    ),
    "a leader rests while voters change": lambda m, e: (
        isinstance(e, StepDown) and m.is_primary and bool(m.members.old)
    ),
    "a follower rests while its disk syncs": lambda m, e: (
        isinstance(e, StepDown) and not m.is_primary and m.group is not None
    ),
    "a follower rests during a full copy": lambda m, e: (
        isinstance(e, StepDown) and state_of(m) is State.SYNCING
    ),
    "a former leader follows": lambda m, e: (
        isinstance(e, Follow) and m.world.leaders.get(m.store.epoch) == m.name
    ),
    "a member follows with a longer log than its leader's": lambda m, e: (
        isinstance(e, Follow)
        and m.tip.sequence > m.world.nodes[m.world.name_of(e.leader)].tip.sequence
    ),
    "a member follows while its disk is full": lambda m, e: isinstance(e, Follow) and m.is_full(),
    "an empty store follows": lambda m, e: isinstance(e, Follow) and m.store.last == 0,
    "a vote is kept while another is being kept": lambda m, e: (
        isinstance(e, PersistVote) and m.ballot[0] < e.epoch - 1
    ),
}


def state_of(member: Member) -> State | None:
    return member.uplink.follower.state if member.uplink else None


# -- how a member ends -----------------------------------------------------------------------------

CRASHED: dict[str, Callable[[Member], bool]] = {
    "a crash before the vote is kept": lambda m: m.ballot[0] < m.election.epoch,
    "a crash of a candidate": lambda m: is_in(m, Role.CANDIDATE),
    "a crash of a leader": lambda m: is_in(m, Role.LEADER),
    "a crash of a leader before its first batch is committed": lambda m: (
        m.is_primary and not m.rules.is_known
    ),
    "a crash of a leader whose clients wait": lambda m: m.is_primary and bool(m.replies),
    "a crash of a leader while voters change": lambda m: m.is_primary and bool(m.members.old),
    "a crash with batches that are on no disk": lambda m: m.store.durable < m.store.last,
    "a crash while the disk syncs": lambda m: m.group is not None,
    "a crash of a learner": lambda m: not is_voter(m, m.node_id),
    "a crash of the last member that is up": lambda m: len(m.world.live()) == 1,
    "a crash during a full copy": lambda m: state_of(m) is State.SYNCING,
    "a crash of the last one of a majority": lambda m: (
        len(m.world.live()) == len(m.world.nodes) // 2 + 1
    ),
    "a crash of a member that was paused": lambda m: m.paused,
}

# -- what is said on a link, and why it ends -------------------------------------------------------

SENT: dict[str, Callable[[Any], bool]] = {
    "a tail is sent": lambda m: isinstance(m, Welcome) and m.plan is Plan.TAIL,
    "a full copy is sent": lambda m: isinstance(m, Welcome) and m.plan is Plan.FULL,
    "a tail is to be taken back": lambda m: isinstance(m, Welcome) and m.plan is Plan.ROLL_BACK,
    "two histories are compared": lambda m: isinstance(m, Compare),
    "many batches at once": lambda m: isinstance(m, Batches) and m.count > 2,
    "rows of a copy": lambda m: isinstance(m, Rows),
} | {
    f"refused: {code.name.lower()}": lambda m, code=code: isinstance(m, Refusal) and m.code is code  # type: ignore[misc]
    for code in (
        Code.BEHIND,
        Code.MALFORMED,
        Code.LOG_GONE,
        Code.RESTART,
        Code.SILENT,
        Code.DISPLACED,
    )
}

ENDED = {
    f"a link ends: {why}": why
    for why in (
        "GAP: batch",
        "GAP: rows",
        "GAP: the rows",
        "the disk is full",
        "the upstream is silent",
        "another role",
        "another epoch",
        "no connection",
        "a replica must send Hello only once",
        "in state login",
        "in state streaming",
        "while the link is tail",
    )
}


# -- looking ---------------------------------------------------------------------------------------


class WatchedMember(Member):
    world: WatchedWorld

    def heard(self, sender: bytes, word: ElectionMessage) -> None:
        self.world.look(HEARD, self, sender, word)
        super().heard(sender, word)

    def elect(self, todo: list[Effect]) -> None:
        for effect in todo:
            self.world.look(ASKED, self, effect)
        super().elect(todo)

    def crash(self, survival: float) -> None:
        if self.alive:
            self.world.look(CRASHED, self)
        super().crash(survival)


class WatchedWorld(ElectedWorld):
    """missing: moments that were not seen yet; taken out as they are."""

    node_class = WatchedMember

    def __init__(self, seed: int, missing: set[str], **options: Any) -> None:
        self.missing = missing
        super().__init__(seed, **options)

    def look(self, table: dict[str, Callable[..., bool]], *occasion: Any) -> None:
        for name in table.keys() & self.missing:
            if table[name](*occasion):
                self.missing.discard(name)

    def leader_tips(self) -> list[Any]:
        return [node.tip for node in self.nodes.values() if node.is_primary]

    def note_sent(self, message: Any) -> None:
        self.look(SENT, message)
        super().note_sent(message)

    def note_end(self, why: str) -> None:
        self.missing -= {name for name in ENDED.keys() & self.missing if ENDED[name] in why}
        super().note_end(why)


MOMENTS = frozenset(HEARD | ASKED | CRASHED | SENT | ENDED)
