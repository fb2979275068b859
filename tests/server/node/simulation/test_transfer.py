"""A transfer of leadership fails no request, whatever has begun it (raft/transfer.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from marram.cluster.sharding.moves import Moves
from marram.foundation.coding.slots import Slots, slot_of
from marram.foundation.protocol.replies import OK
from marram.server.sharding import slot_migration
from tests.server.node.simulation.hosts import Host
from tests.server.node.simulation.shard import Shard


@pytest.fixture
def shard() -> Iterator[Shard]:
    """Three voters and a spare node, with a round trip of 10 ms."""
    with Shard(1, election_timeout_ms=1000) as made:
        made.network.delay_ms = lambda: 5
        made.found(4)
        yield made


def other(shard: Shard, *, votes: bool = True) -> Host:
    ids = shard.roster.voters if votes else shard.roster.learners
    return next(h for h in shard.members if h is not shard.leader and shard.node_id(h) in ids)


def id_of(host: Host) -> str:
    """A node's id as CLUSTER MYID prints it, with Redis's 40 digits."""
    return host.shard.ask(host, "CLUSTER", "MYID").decode()


def hand_over(shard: Shard, leader: Host) -> None:
    assert shard.ask(leader, "CLUSTER", "HANDOVER") == OK


def hand_over_to_one(shard: Shard, leader: Host) -> None:
    assert shard.ask(leader, "CLUSTER", "HANDOVER", id_of(other(shard))) == OK


def remove(shard: Shard, leader: Host) -> None:
    assert shard.ask(leader, "CLUSTER", "REMOVE", id_of(leader)) == OK


def replace(shard: Shard, leader: Host) -> None:
    old, new = id_of(leader), id_of(other(shard, votes=False))
    assert shard.ask(leader, "CLUSTER", "REPLACE", old, new) == OK


def run_short_of_space(shard: Shard, leader: Host) -> None:
    leader.machine.free = 6 << 20


def check_no_request_fails(shard: Shard, begin: Callable[[Shard, Host], None]) -> None:
    leader, epoch = shard.leader, max(shard.rules.leaders)
    assert leader is not None
    shard.add_writers(10, pause_ms=40)
    shard.add_readers(leader, pause_ms=10)
    shard.time.advance(200)
    begin(shard, leader)
    assert shard.time.until(lambda: shard.leader not in (leader, None), 8000)
    shard.time.advance(300)
    assert max(shard.rules.leaders) == epoch + 1
    outcomes = shard.counters.outcomes
    assert not outcomes["INCR", "OUTCOMEUNKNOWN"] + outcomes["GET", "OUTCOMEUNKNOWN"], outcomes
    assert outcomes["INCR", "OK"] > 5


@pytest.mark.parametrize(
    "begin", [hand_over, hand_over_to_one, remove, replace, run_short_of_space]
)
def test_a_busy_leader_is_succeeded_in_one_election_and_no_request_fails(
    shard: Shard, begin: Callable[[Shard, Host], None]
) -> None:
    check_no_request_fails(shard, begin)


def test_a_leader_commits_what_it_has_sent_ahead_before_it_hands_over(shard: Shard) -> None:
    assert shard.leader is not None
    shard.leader.sync_ms = lambda: 100
    check_no_request_fails(shard, hand_over)


def test_commands_stay_held_while_the_successor_syncs_its_vote(shard: Shard) -> None:
    other(shard).sync_ms = lambda: 100
    check_no_request_fails(shard, hand_over_to_one)


def test_a_transfer_may_take_as_long_as_the_election_timeout() -> None:
    with Shard(1, election_timeout_ms=10_000) as shard:
        shard.found(3)
        shard.network.delay_ms = lambda: 700
        assert shard.ask(shard.leader, "CLUSTER", "HANDOVER") == OK


def test_a_removed_leader_serves_between_transfers_that_fail(shard: Shard) -> None:
    leader = shard.leader
    assert leader is not None and leader.server is not None
    election = leader.server.membership.election
    election.transfer_leadership = lambda member: []  # TimeoutNow is lost
    remove(shard, leader)
    shard.add_writers(1, pause_ms=100)
    shard.time.advance(10_000)
    assert shard.leader is leader
    assert shard.counters.outcomes["INCR", "OK"] > 50
    del election.transfer_leadership
    assert shard.time.until(lambda: leader not in shard.members, 10_000)


def test_a_second_handover_to_another_node_is_refused(shard: Shard) -> None:
    leader = shard.leader
    assert leader is not None
    one, two = (each.hex() for each in shard.roster.voters - {shard.node_id(leader)})
    first = shard.tell(leader, "CLUSTER", "HANDOVER", one)
    assert shard.ask(leader, "CLUSTER", "HANDOVER", two).code == "TRYAGAIN"
    shard.time.advance(500)
    assert first == [OK]
    assert shard.leader is not None and shard.node_id(shard.leader).hex() == one


def test_a_voter_that_is_briefly_down_across_a_handover_keeps_its_vote(shard: Shard) -> None:
    """The successor last heard it in an earlier epoch, long ago."""
    voters, first, successor = shard.roster.voters, shard.leader, other(shard)
    assert first is not None
    for old, new in ((first, successor), (successor, first)):
        assert shard.ask(old, "CLUSTER", "HANDOVER", shard.node_id(new).hex()) == OK
        shard.time.advance(1000)
    shard.time.advance(11_000)
    (down,) = (
        h for h in shard.members if shard.node_id(h) in voters and h not in (first, successor)
    )
    down.kill()
    assert shard.ask(first, "CLUSTER", "HANDOVER", shard.node_id(successor).hex()) == OK
    shard.time.advance(1500)
    assert shard.roster.voters == voters
    assert shard.time.until(lambda: shard.node_id(down) not in shard.roster.voting, 11_000)


@pytest.mark.parametrize("is_answered", [True, False])
def test_deleting_the_keys_of_moved_slots_pauses_for_a_transfer_and_then_goes_on(
    shard: Shard, monkeypatch: pytest.MonkeyPatch, is_answered: bool
) -> None:
    monkeypatch.setattr(slot_migration, "_SLICE_KEYS", 1)
    leader = shard.leader
    assert leader is not None and leader.server is not None
    assert shard.ask(leader, "MSET", *(f"{{moved}}{n // 2}" for n in range(400))) == OK
    slots = leader.server.membership.shard
    moves = Moves(orphaned=Slots.read(str(slot_of(b"moved"))))
    leader.server.run(lambda: slots.write(moves=moves))
    shard.time.advance(100)
    if not is_answered:
        leader.server.membership.election.transfer_leadership = lambda member: []
    assert (shard.ask(leader, "CLUSTER", "HANDOVER") == OK) == is_answered
    assert slots.moves.orphaned
    assert shard.time.until(lambda: not slots.moves.orphaned, 5000)


def test_a_ping_is_answered_during_a_transfer(shard: Shard) -> None:
    leader = shard.leader
    assert leader is not None
    other(shard).sync_ms = lambda: 50
    done = shard.tell(leader, "CLUSTER", "HANDOVER", shard.node_id(other(shard)).hex())
    pings = []
    while not done:
        pings.append(shard.tell(leader, "PING"))
        shard.time.advance(2)
    shard.time.advance(300)
    assert {reply.text for (reply,) in pings} == {"PONG"}
