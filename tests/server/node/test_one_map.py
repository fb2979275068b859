"""Rule one-map: what a node does while a full copy or a rollback replaces its map."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import Any

import pytest

from marram.cluster.raft.election import Role, TimeoutNow
from marram.errors import Behind
from marram.foundation.coding.slots import slot_of
from marram.foundation.native.freeing import BACKLOG
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import Deferred
from marram.storage.engines.memory import checkpoint
from marram.storage.store.read.counting import Counted, count
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net, port_of, state, told
from tests.simulated.faulty import Fault

OPTIONS = {"engine": "memory", "replica_log_bytes": 0}
Watch = Callable[[Callable[[], object], Callable[[], object]], list[str]]


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Watch:
    """watch(trial, load) has these called before a checkpoint is read; it lists those that end."""

    def begin(trial: Callable[[], object], load: Callable[[], object]) -> list[str]:
        passed, real = list[str](), checkpoint.load_checkpoint

        def watched(*arguments: Any) -> Any:
            name, look = ("trial", trial) if arguments[-1] is None else ("load", load)
            look()
            passed.append(name)
            return real(*arguments)

        monkeypatch.setattr(checkpoint, "load_checkpoint", watched)
        return passed

    return begin


@pytest.fixture(params=["copy", "rollback"])
def replica(net: Net, request: pytest.FixtureRequest) -> World:
    """It has k = "old", and replaces its map by one with k = "new" once the net runs."""
    first, second = net.world("a", options=OPTIONS), net.world("b", "a", options=OPTIONS)
    first.client()("MSET", *range(10_000), "long", bytes(2000))
    net.settle()
    second.client()("REPLICAOF", "NO", "ONE")
    first.client()("SET", "k", "old")
    second.client()("SET", "k", "new")
    if request.param == "copy":
        first.client()("CHECKPOINT")  # which cannot be rolled back
    net.settle()
    first.client()("REPLICAOF", "b", port_of("b"))
    return first


def send(client: Client, *words: bytes) -> Any:
    """Run a command, and nothing else of its node."""
    return client.world.node.execute(client.session, list(words))


def in_multi(world: World) -> Client:
    client = world.client()
    client("MULTI")
    client("GET", "k")
    return client


@pytest.mark.usefixtures("deferred_freeing")
def test_the_old_map_is_freed_and_reads_wait_before_the_new_one_loads(
    net: Net, replica: World, watch: Watch
) -> None:
    value = replica.store.engine.spaces[0].get(b"long")
    references, multi, held = sys.getrefcount(value), in_multi(replica), list[Deferred]()

    def check_trial() -> None:
        assert send(replica.client(), b"GET", b"k") == b"old"

    def check_load() -> None:
        assert sys.getrefcount(value) == references - 1
        assert not BACKLOG
        held.extend([send(replica.client(), b"GET", b"k"), send(multi, b"EXEC")])
        assert "loading:1" in str(send(replica.client(), b"INFO"))
        with pytest.raises(Behind), ThreadPoolExecutor(1) as pool:  # a count that was queued
            pool.submit(count, replica.store, Counted(0)).result()

    passed = watch(check_trial, check_load)
    net.settle()

    assert passed == ["trial"] * net.worlds["b"].node.replication.full_syncs + ["load"]
    assert state(replica) == "STREAMING"
    is_copy = "trial" in passed
    found = b"new" if is_copy else None  # a rollback ends before the new history's batches come
    assert [each.reply for each in held] == [found, [found]]
    assert told(replica.client(), "GET", "k") == b"new"


def test_a_node_whose_load_fails_refuses_reads_and_recovers_at_its_next_start(
    net: Net, replica: World, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    multi, held = in_multi(replica), list[Deferred]()

    def fail() -> None:
        replica.env.add(Fault("read", "*checkpoint*"))
        held.extend([send(replica.client(), b"GET", b"0"), send(multi, b"EXEC")])

    watch(lambda: None, fail)
    net.settle()

    assert replica.store.failure is not None
    for reply in (held[0].reply, held[1].reply, replica.client()("DBSIZE")):
        assert isinstance(reply, ErrorReply)
        assert "could not be loaded" in reply.text
    monkeypatch.undo()
    again = net.crash("a", 0.0, 1, options=OPTIONS)
    replica.store.close()
    net.settle()
    assert told(again.client(), "MGET", "0", "k") == [b"1", b"new"]


def test_reads_go_on_if_the_link_ends_before_the_load_begins(net: Net, replica: World) -> None:
    while not replica.node.clients.is_loading:
        assert net.step()
    held = send(replica.client(), b"GET", b"k")

    send(replica.client(), b"REPLICAOF", b"NO", b"ONE")
    net.settle()

    assert held.reply == b"old"


@pytest.mark.parametrize("replica", ["copy"], indirect=True)
def test_reads_go_on_while_a_copy_waits_for_a_checkpoint_or_a_verification(
    net: Net, replica: World, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    generations, replies = replica.store.generations, []
    held = generations.held

    def wait() -> AbstractContextManager[None]:
        replies.append(send(replica.client(), b"GET", b"k"))
        return held()

    watch(lambda: monkeypatch.setattr(generations, "held", wait), lambda: None)
    net.settle()

    assert replies[0] == b"old"


@pytest.fixture
def late(net: Net) -> World:
    """The third node of a shard, after "a" and "b". It takes a full copy once the net runs."""
    first = net.world("a", cluster="new", options=OPTIONS)
    for name in "bc":
        net.world(name, cluster="a", options=OPTIONS)
    net.advance(5000)
    net.stop("c")
    for _ in range(2):
        first.client()("SET", "k", "new")
        net.advance(100)
        first.client()("CHECKPOINT")
    return net.world("c", machine=net.worlds["c"].machine, options=OPTIONS)


def test_a_member_whose_load_has_failed_shows_no_empty_slot(
    net: Net, late: World, watch: Watch
) -> None:
    held = list[Deferred]()

    def fail_without_a_leader() -> None:
        for name in "ab":
            net.cut(late, net.worlds[name])
        while not late.node.clients.is_leaderless:
            net.advance(100)
        held.append(send(late.client(), b"CLUSTER", b"COUNTKEYSINSLOT", b"%d" % slot_of(b"k")))
        late.env.add(Fault("read", "*checkpoint*"))

    watch(lambda: None, fail_without_a_leader)
    net.advance(5000)
    net.advance(10_000)

    assert late.store.failure is not None
    assert isinstance(held[0].reply, ErrorReply)


def test_a_member_votes_but_does_not_campaign_while_it_loads(
    net: Net, late: World, watch: Watch
) -> None:
    first, other = net.worlds["a"], net.worlds["b"]
    member = late.node.member.membership

    def check_load() -> None:
        told_to, now_ns = TimeoutNow(member.epoch), late.machine.monotonic_ns()
        assert member.election.receive(member.leader, told_to, (1, 1), now_ns) == []
        net.cut(first, late)
        net.cut(first, other)
        net.cut(other, late)
        for _ in range(50):  # the nodes' loops run on, while the load takes its time
            net.advance(100)
            assert member.election.role is Role.FOLLOWER
        net.cuts.discard(frozenset((id(other), id(late))))
        net.advance(10_000)
        assert member.leader == other.node.replication.node_id
        assert len(member.roster.members.voters) == 3

    passed = watch(lambda: None, check_load)
    net.advance(5000)
    net.advance(2000)

    assert passed == ["trial", "load"]
    assert other.node.member.membership.leads
    assert not member.election.is_loading
