"""Shards of real nodes keep Raft's rules and their clients' writes, whatever a seed draws."""

from __future__ import annotations

from collections import Counter

import pytest

from marram.cluster.raft.election import RequestVote, SendMessage, VoteReply
from marram.foundation.protocol.replies import OK
from tests.depth import SEED, deep
from tests.lab.prove.planted import planted
from tests.server.node.simulation.events import isolate
from tests.server.node.simulation.history import check_history
from tests.server.node.simulation.planted import BUGS
from tests.server.node.simulation.shard import Shard

HISTORIES = deep(400)
PARTS = 4


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", range(PARTS))
def test_a_shard_keeps_the_rules_and_its_writes_under_any_faults(part: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEED + part, SEED + HISTORIES, PARTS):
        counts += check_history(seed)
    if HISTORIES >= 20 * PARTS:
        for what in ("elected", "rolled back", "full copies", "removed", "INCR OUTCOMEUNKNOWN"):
            assert counts[what] >= 3, f"{what}: {counts[what]} times"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [5895, 6587, 6746, 6921, 6971, 10484])
def test_a_history_that_once_failed(seed: int) -> None:
    check_history(seed)


@pytest.mark.slow
def test_a_seed_gives_the_same_history_again() -> None:
    assert check_history(SEED) == check_history(SEED)


def test_a_node_is_elected_before_it_has_synced_a_committed_batch() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        leader, slow, _ = shard.hosts.values()
        assert leader.server is not None and slow.server is not None
        shard.time.advance(300)
        slow.sync_ms = lambda: 500
        assert shard.ask(leader, "SET", "k", "v") == OK
        shard.time.advance(5)
        slow.sync_ms = shard.sync_ms
        assert slow.server.store.positions.durable < slow.server.store.last
        membership = leader.server.membership
        timeout_now = membership.election.transfer_leadership(shard.node_id(slow))
        leader.server.run(lambda: membership._step(timeout_now))
        assert shard.time.until(lambda: shard.leader is slow, 1000)


def test_a_node_that_restarts_gives_no_second_vote_in_an_epoch() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        former, winner, voter = shard.hosts.values()
        assert shard.ask(former, "CLUSTER", "HANDOVER", shard.node_id(winner).hex()) == OK
        shard.time.advance(500)
        voter.kill()
        voter.start()
        assert shard.leader is winner and voter.server is not None
        election, now_ns = voter.server.membership.election, voter.machine.monotonic_ns()
        tip = (election.epoch, voter.server.store.last)
        request = RequestVote(election.epoch, tip, is_pre_vote=False, is_transfer=True)
        (reply,) = election.receive(shard.node_id(former), request, tip, now_ns)
        assert isinstance(reply, SendMessage), "persist-vote-before-reply: it stores a second vote"
        assert reply.message == VoteReply(election.epoch, is_granted=False, is_pre_vote=False)


def test_followers_that_reconnect_keep_what_their_leader_has_yet_to_sync() -> None:
    with Shard(1, election_timeout_ms=3000) as shard:
        shard.found(3)
        leader, *followers = shard.hosts.values()
        assert leader.server is not None
        shard.time.advance(300)
        leader.sync_ms = lambda: 1000
        answers = shard.tell(leader, "SET", "k", "v")
        shard.time.advance(50)
        leader.sync_ms = shard.sync_ms  # only that sync is slow, and not the comparison
        store = leader.server.store
        for host in followers:
            assert host.server is not None
            assert host.server.store.positions.durable > store.positions.durable
        for link in list(leader.server.replication.replica_connections):
            leader.server.run(link._transport.close)
        shard.time.advance(2000)
        assert answers == [OK] and not shard.rules.counts["rolled back"]


def test_a_repeated_removal_waits_until_the_first_one_is_committed() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(4)
        leader, (learner,) = shard.leader, shard.roster.learners
        assert leader is not None
        shard.network.delay_ms = lambda: 20
        answers = [shard.tell(leader, "CLUSTER", "REMOVE", learner.hex()) for _ in range(2)]
        assert shard.time.until(lambda: learner not in shard.roster.all_nodes, 1000)
        shard.time.advance(100)
        assert answers == [[OK], [OK]]


def test_a_node_whose_admission_a_failover_has_undone_reports_its_removal() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        former = shard.leader
        assert shard.ask(former, "SET", "k", "v") == OK
        isolate(shard, [former])
        new = shard.add_host()
        new.start()
        assert shard.time.until(lambda: shard.leader not in (former, None), 5000)
        shard.network.delay_ms = lambda: 60  # the former leader ticks right after its rollback
        shard.network.heal()
        assert new.server is not None and not new.server.membership.is_joining
        assert shard.time.until(lambda: new.server.membership.is_removed, 10_000)


def test_each_planted_mistake_still_fits_the_code() -> None:
    for bug in BUGS.values():
        assert bug.wrong in planted(bug)
