"""Reads at nodes that are cut off, on paths that the steady clients rarely or never take."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from marram.errors import OutcomeUnknown
from marram.foundation.protocol.replies import OK, QUEUED, ErrorReply
from marram.server.commit import STILL_REPLICATING
from tests.server.node.simulation.clients import Connection
from tests.server.node.simulation.events import isolate
from tests.server.node.simulation.shard import Shard


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_read_by_http_or_grpc_waits_for_a_majority(is_cut_off: bool) -> None:
    with Shard(1, election_timeout_ms=300) as shard, closing(asyncio.new_event_loop()) as loop:
        shard.found(3)
        assert shard.leader is not None and shard.leader.server is not None
        server = shard.leader.server
        server.world.loop.create_future = loop.create_future
        if is_cut_off:
            isolate(shard, [shard.leader])
        waits = []
        server.run(lambda: waits.append(server.replication.hooks.gate.wait(0)))
        assert not waits[0].done(), "confirm-reads-by-heartbeat: it is answered at once"
        shard.time.advance(1000)
        assert isinstance(waits[0].exception(), OutcomeUnknown if is_cut_off else type(None))


def test_a_read_is_not_confirmed_by_the_heartbeat_of_the_read_before_it() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        leader, *followers = shard.hosts.values()
        assert shard.ask(leader, "SET", "k", "v") == OK
        shard.network.delay_ms = lambda: 10
        replies = []
        reader = Connection(leader)
        reader.send((("GET", "k"), replies.append))
        shard.time.advance(25)  # the answers to its heartbeat are in flight
        for follower in followers:
            shard.network.cut(leader.name, follower.name)
        shard.network.delay_ms = lambda: 1
        reader.send((("GET", "k"), replies.append))
        shard.time.advance(2)
        assert not replies
        shard.time.advance(3000)
        assert replies == [b"v", ErrorReply(f"OUTCOMEUNKNOWN {STILL_REPLICATING}")], (
            "confirm-reads-by-heartbeat: no node has followed since the second read began"
        )


@pytest.mark.parametrize("reads_first", [False, True])
def test_a_pipelined_transaction_needs_a_heartbeat_only_for_a_read_before_it(
    reads_first: bool,
) -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        assert shard.leader is not None and shard.leader.server is not None
        election, replies = shard.leader.server.membership.election, []
        client, before = Connection(shard.leader), election.last_heartbeat
        assert shard.time.until(lambda: election.confirmed > before, 1000, step_ms=1)
        before = election.last_heartbeat
        commands = [("GET", "k")] * reads_first + [("MULTI",), ("SET", "k", "v"), ("EXEC",)]
        client.send(*((words, replies.append) for words in commands))
        assert shard.time.until(lambda: len(replies) == len(commands), 150, step_ms=1)
        assert (replies[-1], election.last_heartbeat - before) == ([OK], reads_first)


def test_the_reads_of_a_pipelined_transaction_are_not_confirmed_by_an_earlier_write() -> None:
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        leader, *followers = shard.hosts.values()
        shard.network.delay_ms = lambda: 20
        written, replies = [], []
        writer, reader = Connection(leader), Connection(leader)
        writer.send((("SET", "k", "v"), written.append))
        shard.time.advance(55)  # the acknowledgements of the write are in flight
        for follower in followers:
            shard.network.cut(leader.name, follower.name)
        shard.network.delay_ms = lambda: 1
        reader.send(*((words, replies.append) for words in [("MULTI",), ("GET", "k"), ("EXEC",)]))
        shard.time.advance(2)
        assert not written
        shard.time.advance(3000)
        assert written == [OK]
        assert replies == [OK, QUEUED, ErrorReply(f"OUTCOMEUNKNOWN {STILL_REPLICATING}")]


def test_a_pipeline_that_resumes_while_its_leader_withdraws_is_not_served() -> None:
    """Giving up a connection's held replies lets the rest of its pipeline run at once."""
    with Shard(1, election_timeout_ms=1000) as shard:
        shard.found(3)
        assert shard.leader is not None and shard.leader.server is not None
        server = shard.leader.server
        assert shard.ask(shard.leader, "SET", "k", "v") == OK
        client, hooks, replies = server.world.client(), server.replication.hooks, []
        hooks.give_up = lambda *_: replies.append(
            server.world.node.execute(client.session, [b"GET", b"k"])
        )
        server.run(lambda: server.membership.withdraw("it was removed"))
        assert replies == [ErrorReply("CLUSTERDOWN it was removed")]


def test_a_restarted_voter_helps_to_elect_no_leader_while_a_lease_runs() -> None:
    with Shard(1, election_timeout_ms=1000, read_lease_ms=500) as shard:
        shard.found(3)
        leader, restarted, candidate = shard.hosts.values()
        assert shard.leader is leader and leader.server is not None
        shard.time.advance(300)
        shard.network.cut(leader.name, candidate.name)
        shard.time.advance(2500)  # only the other follower keeps the lease alive
        gate = leader.server.replication.hooks.gate
        before_ns = gate.leased_until_ns
        assert shard.time.until(lambda: gate.leased_until_ns > before_ns, 1000, step_ms=1)
        isolate(shard, [leader])
        restarted.kill()
        restarted.start()
        assert shard.time.until(lambda: shard.leader in (restarted, candidate), 5000)


@pytest.mark.parametrize("needs_copy", [False, True])
def test_a_follower_never_shows_a_write_that_it_has_undone(needs_copy: bool) -> None:
    with Shard(1, election_timeout_ms=300, ack_timeout_ms=60_000) as shard:
        if needs_copy:
            shard.options = {"replica_log_bytes": 1, "checkpoint_log_bytes": 4096}
        shard.found(5)
        former, follower, *others = shard.hosts.values()
        assert shard.leader is former and follower.server is not None
        isolate(shard, [former, follower])
        shard.tell(former, "SET", "k", "undone")
        shard.time.advance(50)
        replies = []
        reader = Connection(follower)
        reader.send((("READONLY",), lambda _: None), (("GET", "k"), replies.append))
        reader.send((("SNAPSHOT", "OPEN"), lambda _: None))
        assert shard.time.until(lambda: shard.leader in others, 5000)
        for _ in range(20):
            assert shard.ask(shard.leader, "SET", "filler", shard.rng.randbytes(1000).hex()) == OK
        assert not replies
        copies = shard.leader.server.replication.full_syncs
        shard.network.heal()
        assert shard.time.until(shard.is_settled, 10_000)
        assert (shard.leader.server.replication.full_syncs > copies) == needs_copy
        assert replies == [ErrorReply(f"OUTCOMEUNKNOWN {STILL_REPLICATING}")]
        reader.send((("SNAPSHOT", "GET", "1", "k"), replies.append))
        shard.time.advance(50)
        assert replies[1:] == [ErrorReply("ERR no such snapshot")]
