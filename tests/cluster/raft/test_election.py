"""One member's part in an election, in the cases that no script in elections/ shows."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from marram.cluster.raft.election import (
    NO_NODE,
    UNKNOWN_VOTE,
    Effect,
    Election,
    ElectionMessage,
    ElectionOptions,
    Follow,
    HeartbeatReply,
    Lead,
    LeaderHeartbeat,
    PersistVote,
    RequestVote,
    Role,
    SendMessage,
    StepDown,
    TimeoutNow,
    VoteReply,
)
from marram.cluster.raft.members import Members

SECOND = 1_000_000_000
A, B, C = b"a", b"b", b"c"
TIP = (3, 40)
LATE = 10 * SECOND


def member(
    me: bytes = A, epoch: int = 3, vote: bytes = NO_NODE, lease_ns: int = 0, members: bytes = b"abc"
) -> Election:
    options = ElectionOptions(SECOND, lease_ns)
    election = Election(me, epoch, vote, options, lambda: 0.5, 0)
    election.set_members(Members(frozenset(bytes([each]) for each in members)))
    return election


def told(effects: Sequence[Effect]) -> list[tuple[bytes, object]]:
    return [
        (effect.member, effect.message) for effect in effects if isinstance(effect, SendMessage)
    ]


def persisted(election: Election, effects: Sequence[Effect], now_ns: int) -> list[Effect]:
    """What follows once all that is to be kept is."""
    return [
        then
        for e in effects
        if isinstance(e, PersistVote)
        for then in election.persisted(e, now_ns)
    ]


def leader(lease_ns: int = 0) -> Election:
    election = member(lease_ns=lease_ns)
    election.tick(TIP, LATE)
    effects = election.receive(B, VoteReply(4, True, True), TIP, LATE)
    assert told(persisted(election, effects, LATE)) == [
        (B, RequestVote(4, TIP, False)),
        (C, RequestVote(4, TIP, False)),
    ]
    effects = election.receive(B, VoteReply(4, True, False), TIP, LATE)
    assert effects == [
        Lead(4),
        SendMessage(B, LeaderHeartbeat(4, 1)),
        SendMessage(C, LeaderHeartbeat(4, 1)),
    ]
    return election


def test_a_follower_waits_for_one_election_timeout_and_a_random_part_of_another() -> None:
    assert member().deadline_ns == SECOND + SECOND // 2


def test_a_vote_is_durable_before_it_is_sent_and_is_given_once() -> None:
    election = member()
    effects = election.receive(B, RequestVote(4, TIP, False), TIP, LATE)
    assert effects == [PersistVote(4, B, (SendMessage(B, VoteReply(4, True, False)),))]
    assert told(persisted(election, effects, LATE)) == [(B, VoteReply(4, True, False))]
    assert election.receive(C, RequestVote(4, TIP, False), TIP, LATE) == [
        SendMessage(C, VoteReply(4, False, False))
    ]
    again = election.receive(B, RequestVote(4, TIP, False), TIP, LATE)
    assert told(persisted(election, again, LATE)) == [(B, VoteReply(4, True, False))]


def test_a_candidates_own_vote_counts_once_it_is_durable() -> None:
    election = member()
    election.tick(TIP, LATE)
    effects = election.receive(B, VoteReply(4, True, True), TIP, LATE)
    assert election.receive(B, VoteReply(4, True, False), TIP, LATE) == []
    assert Lead(4) in persisted(election, effects, LATE)


def test_no_vote_is_given_in_an_epoch_whose_vote_is_unknown() -> None:
    election = member(vote=UNKNOWN_VOTE)
    assert told(election.receive(B, RequestVote(3, TIP, False), TIP, LATE)) == [
        (B, VoteReply(3, False, False))
    ]


@pytest.mark.parametrize(
    ("theirs", "ours", "is_granted"),
    [
        ((3, 40), (3, 40), True),
        ((4, 1), (3, 40), True),
        ((3, 39), (3, 40), False),
        ((2, 99), (3, 40), False),
        ((3, 40), (0, 0), False),
        ((0, 0), (0, 0), False),
    ],
)
def test_a_vote_goes_only_to_a_candidate_whose_log_is_up_to_date(
    theirs: tuple[int, int], ours: tuple[int, int], is_granted: bool
) -> None:
    for is_pre_vote in (True, False):
        election = member()
        effects = election.receive(B, RequestVote(4, theirs, is_pre_vote), ours, LATE)
        ((_, answer),) = told([*effects, *persisted(election, effects, LATE)])
        assert isinstance(answer, VoteReply)
        assert answer.is_granted is is_granted


def test_a_follower_with_a_leader_votes_only_in_a_transfer() -> None:
    election = member()
    assert election.receive(B, LeaderHeartbeat(3, 1), TIP, LATE) == [
        SendMessage(B, HeartbeatReply(3, 1)),
        Follow(B, 3),
    ]
    for is_pre_vote in (True, False):
        effects = election.receive(C, RequestVote(4, TIP, is_pre_vote), TIP, LATE + SECOND - 1)
        assert told(effects) == [(C, VoteReply(3, False, is_pre_vote))]
    assert election.epoch == 3
    effects = election.receive(C, RequestVote(4, TIP, False, is_transfer=True), TIP, LATE)
    assert effects[0] == StepDown()
    assert told(persisted(election, effects, LATE)) == [(C, VoteReply(4, True, False))]


def follows(effects: Sequence[Effect]) -> list[Follow]:
    return [effect for effect in effects if isinstance(effect, Follow)]


NEWS_OF_AN_EPOCH = [LeaderHeartbeat(4, 1), RequestVote(4, TIP, False), VoteReply(4, False, True)]


@pytest.mark.parametrize("news", NEWS_OF_AN_EPOCH)
def test_a_member_follows_only_in_an_epoch_that_is_on_its_disk(news: ElectionMessage) -> None:
    election = member()
    effects = election.receive(B, news, TIP, LATE)
    effects += election.receive(B, LeaderHeartbeat(4, 2), TIP, LATE)
    effects += election.receive(B, RequestVote(4, TIP, False, is_transfer=True), TIP, LATE)
    assert follows(effects) == []
    assert follows(persisted(election, effects, LATE)) == [Follow(B, 4)]
    assert follows(election.receive(B, LeaderHeartbeat(4, 3), TIP, LATE)) == []


@pytest.mark.parametrize("news", NEWS_OF_AN_EPOCH)
def test_a_follower_writes_its_epoch_again_a_timeout_after_a_failure(news: ElectionMessage) -> None:
    election = member()
    (failed,) = election.receive(B, news, TIP, LATE)
    assert isinstance(failed, PersistVote)
    assert election.not_persisted(failed, LATE) == []
    beat, reply = LeaderHeartbeat(4, 2), SendMessage(B, HeartbeatReply(4, 2))
    assert election.receive(B, beat, TIP, LATE + SECOND - 1) == [reply]
    again = PersistVote(4, failed.vote, ())
    assert election.receive(B, beat, TIP, LATE + SECOND) == [reply, again]
    assert election.receive(B, beat, TIP, LATE + 5 * SECOND) == [reply]
    assert election.persisted(again, LATE + 5 * SECOND) == [Follow(B, 4)]


def test_a_leader_that_is_lost_while_its_epoch_is_written_is_not_followed() -> None:
    election = member()
    effects = election.receive(B, LeaderHeartbeat(4, 1), TIP, LATE)
    election.lost(B, LATE)
    assert follows([*effects, *persisted(election, effects, LATE)]) == []


def test_a_leader_that_was_paused_reads_its_replies_before_it_steps_down() -> None:
    election = leader()
    election.receive(B, HeartbeatReply(4, 1), TIP, LATE)
    assert election.tick(TIP, LATE + 60 * SECOND) != [StepDown()]
    election.receive(B, HeartbeatReply(4, election.last_heartbeat), TIP, LATE + 60 * SECOND)
    assert election.tick(TIP, LATE + 61 * SECOND) != [StepDown()]


def test_a_heartbeat_is_confirmed_by_a_majority_and_not_by_an_older_answer() -> None:
    election = leader()
    election.receive(B, HeartbeatReply(4, 1), TIP, LATE)
    assert election.confirmed == 1
    election.send_heartbeat(LATE)
    election.receive(B, HeartbeatReply(4, 1), TIP, LATE)
    election.receive(C, HeartbeatReply(3, 2), TIP, LATE)
    assert election.confirmed == 1
    election.receive(C, HeartbeatReply(4, 2), TIP, LATE)
    assert election.confirmed == 2


def test_a_node_that_is_no_member_never_campaigns() -> None:
    assert member(C, members=b"ab").tick(TIP, 100 * SECOND) == []


def test_followers_campaign_in_turn_when_the_leaders_connection_breaks() -> None:
    due = []
    for me in (A, C):
        election = member(me)
        election.receive(B, LeaderHeartbeat(3, 1), TIP, LATE)
        assert election.lost(C if me is A else A, LATE) == []
        assert election.lost(B, LATE) == [StepDown()]
        assert election.deadline_ns is not None
        due.append(election.deadline_ns - LATE)
    assert sorted(due) == [0, SECOND // 40]


def test_a_lease_holds_while_all_who_answer_have_one() -> None:
    election = leader(lease_ns=SECOND // 2)
    assert election.leased_until_ns <= LATE, "a voter may vote again at once"
    election.receive(B, HeartbeatReply(4, 1, has_lease=True), TIP, LATE)
    assert election.leased_until_ns == LATE + SECOND // 2
    assert election.lost(B, LATE) == []
    election.transfer_leadership(B)
    assert election.leased_until_ns == 0
    other = leader(lease_ns=SECOND // 2)
    other.receive(B, HeartbeatReply(4, 1), TIP, LATE)
    assert other.leased_until_ns == 0


def test_with_leases_the_only_voter_waits_until_a_leaving_leader_has_none() -> None:
    election = member(lease_ns=SECOND // 2)
    election.receive(B, LeaderHeartbeat(3, 1), TIP, LATE)
    election.set_members(Members(frozenset([A]), learners=frozenset([B])))
    assert election.tick(TIP, LATE + SECOND // 4) == []
    assert PersistVote(4, A, ()) in election.tick(TIP, LATE + SECOND)


def test_timeout_now_is_accepted_only_from_the_current_leader() -> None:
    election = member()
    assert election.receive(B, TimeoutNow(3), TIP, LATE) == []
    election.receive(B, LeaderHeartbeat(3, 1), TIP, LATE)
    assert election.receive(C, TimeoutNow(3), TIP, LATE) == []
    assert election.receive(B, TimeoutNow(2), TIP, LATE) == []
    effects = election.receive(B, TimeoutNow(3), TIP, LATE)
    assert effects[0] == StepDown()
    assert told(persisted(election, effects, LATE))[0] == (
        B,
        RequestVote(4, TIP, False, is_transfer=True),
    )


def test_a_leader_that_gives_way_stays_aside_though_its_successor_loses() -> None:
    election = leader(lease_ns=SECOND // 2)
    assert election.give_way(LATE, B) == [StepDown(), SendMessage(B, TimeoutNow(4))]
    assert election.leased_until_ns == 0
    due_ns = election.deadline_ns
    election.receive(B, RequestVote(5, (3, 39), False, is_transfer=True), TIP, LATE)
    assert (election.epoch, election.deadline_ns) == (5, due_ns)
    election.receive(C, LeaderHeartbeat(6, 1), TIP, LATE)
    assert election.deadline_ns == LATE + 3 * SECOND // 2 < due_ns


def test_one_member_alone_waits_for_its_vote_however_slow_the_disk_is() -> None:
    election = member(members=b"a")
    effects = election.tick(TIP, 1)
    assert election.deadline_ns is None
    assert [election.tick(TIP, tenth * SECOND // 10) for tenth in range(1, 1000)] == [[]] * 999
    assert persisted(election, effects, 100 * SECOND) == [Lead(4)]


def test_one_member_alone_campaigns_again_if_its_vote_could_not_be_written() -> None:
    election = member(members=b"a")
    (persist,) = election.tick(TIP, 1)
    assert isinstance(persist, PersistVote)
    election.not_persisted(persist, 2)
    assert persisted(election, election.tick(TIP, 3), 4) == [Lead(5)]


def test_one_member_alone_leads_at_once_and_confirms_itself() -> None:
    election = member(members=b"a")
    effects = persisted(election, election.tick(TIP, 1), 1)
    assert effects == [Lead(4)]
    assert election.confirmed == election.last_heartbeat == 1
    for second in range(1, 100):
        election.tick(TIP, second * SECOND)
    assert election.role is Role.LEADER
