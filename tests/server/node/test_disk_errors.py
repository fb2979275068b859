"""One file operation of one node fails, at any point of a sync, a failover or a move of slots.

The node goes on by itself unless its store has failed, and then a restart is enough. Either way,
all nodes end with the same data.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.replication.record import read_record
from marram.server.sharding.shard import Shard
from tests.depth import some
from tests.server.node import harness
from tests.server.node.harness import World
from tests.server.node.replicas import TICK_MS, Net, state, told
from tests.simulated.faulty import Fault

pytestmark = pytest.mark.slow

KEYS = {f"k{number}": b"%03d" % number * 40 for number in range(40)}
ERRORS = [("*", errno.EIO), ("open", errno.EMFILE), ("allocate", errno.ENOSPC)]
RETRY_MS = 20_000  # more than the longest pause between two attempts


@pytest.fixture(autouse=True)
def _rare_flushes(engine: str) -> None:
    if engine == "lsm":
        harness.defaults["memtable_bytes"] = 4096


def check_each_fault(scenario: Callable[[Net, Fault], None]) -> None:
    """Run a scenario without an error, to count its calls, and then with one at each of them."""

    def faults() -> Iterator[Fault]:
        for operation, error in ERRORS:
            counting = Fault(operation, nth=10**9)
            yield counting
            for nth in some(range(1, counting.seen + 1)):
                yield Fault(operation, nth=nth, error=error)

    for fault in faults():
        net = Net()
        try:
            scenario(net, fault)
        except BaseException as error:
            error.add_note(repr(fault))
            raise
        finally:
            for world in net.worlds.values():
                world.env.clear()
                world.store.close()


def heal(net: Net, name: str) -> World:
    """End a node's faults, restart it if its store has failed."""
    world = net.worlds[name]
    world.env.clear()
    if world.store.failure is not None:
        world = net.crash(name, 1.0, 1)
    return world


def advance(net: Net, ms: int) -> None:
    """Let time pass. As in a server, a tick that cannot read a file does not stop the next one."""
    for _ in range(ms // TICK_MS):
        with suppress(OSError):
            net.advance(TICK_MS)


def wait_for(net: Net, is_reached: Callable[[], Any]) -> None:
    for _ in range(RETRY_MS // 500):
        if is_reached():
            return
        net.advance(500)
    raise AssertionError("it did not recover")


def fill(net: Net, world: World) -> None:
    client = world.client()
    for key, value in KEYS.items():
        assert client("SET", key, value) == OK
    net.settle()


def data_of(world: World) -> dict[str, bytes]:
    client = world.client()
    return {key.decode(): told(client, "GET", key) for key in told(client, "KEYS", "*")}


def check_follows(net: Net, replica: World, primary: World, expected: dict[str, bytes]) -> None:
    assert primary.client()("SET", "last", "v") == OK
    wait_for(net, lambda: replica.store.history.newest() == primary.store.history.newest())
    wait_for(net, lambda: state(replica) == "STREAMING")
    net.advance(200)
    assert data_of(replica) == data_of(primary) == {**expected, "last": b"v"}
    assert primary.store.engine.pinned == -1, "a snapshot of an attempt was not released"


@pytest.mark.parametrize("name", "ab")
def test_a_full_sync_is_repeated_after_an_error_at_either_end(name: str) -> None:
    def scenario(net: Net, fault: Fault) -> None:
        fill(net, net.world("a"))
        net.worlds["a"].store.checkpoint()
        net.world("b")
        net.worlds[name].env.add(fault)
        client = net.worlds["b"].client()
        client("REPLICAOF", "a", 1000)
        net.settle()
        heal(net, name)
        net.worlds["b"].client()("REPLICAOF", "a", 1000)  # the first one may have been refused
        check_follows(net, net.worlds["b"], net.worlds["a"], KEYS)

    check_each_fault(scenario)


@pytest.mark.parametrize("name", "ab")
def test_a_deposed_primary_rolls_back_despite_an_error_at_either_end(name: str) -> None:
    def scenario(net: Net, fault: Fault) -> None:
        old, new = net.world("a"), net.world("b", "a")
        fill(net, old)
        net.cut(old, new)
        old.client()("SET", "diverged", "v")
        new.client()("REPLICAOF", "NO", "ONE")
        net.settle()
        new.client()("SET", "new", "v")
        net.settle()
        net.heal()
        net.worlds[name].env.add(fault)
        old.client()("REPLICAOF", "b", 1001)
        net.settle()
        heal(net, name)
        net.worlds["a"].client()("REPLICAOF", "b", 1001)
        check_follows(net, net.worlds["a"], net.worlds["b"], {**KEYS, "new": b"v"})
        disk = net.worlds["a"].machine
        saved = [disk.contents(f"/data/{n}") for n in disk.list_dir("/data") if "diverged" in n]
        has_dropped_log = fault.error == errno.ENOSPC and old.store.history.stats()["dropped_logs"]
        assert has_dropped_log or any(b"diverged" in each for each in saved)

    check_each_fault(scenario)


def test_a_failed_promotion_is_answered_and_can_be_repeated() -> None:
    def scenario(net: Net, fault: Fault) -> None:
        primary, replica = net.world("a"), net.world("b", "a")
        fill(net, primary)
        replica.env.add(fault)
        client = replica.client()
        client("REPLICAOF", "NO", "ONE")
        net.settle()
        if client.result() != OK:
            assert isinstance(client.result(), ErrorReply)
            record = read_record(replica.env, replica.store.directory)
            assert record.upstream, "a restart would make it a primary"
        replica = heal(net, "b")
        replica.client()("REPLICAOF", "NO", "ONE")
        net.settle()
        assert replica.client()("SET", "k0", KEYS["k0"]) == OK
        net.settle()
        assert data_of(replica) == KEYS

    check_each_fault(scenario)


def leaders(net: Net, names: str) -> list[World]:
    worlds = [net.worlds[name] for name in names]
    return [world for world in worlds if world.node.member.membership.leads]


@pytest.mark.parametrize("name", "bc")
def test_a_shard_elects_a_leader_despite_an_error_in_the_election(name: str) -> None:
    def scenario(net: Net, fault: Fault) -> None:
        net.world("a", cluster="new")
        for other in "bc":
            net.world(other, cluster="a")
        net.advance(3000)
        fill(net, net.worlds["a"])
        net.worlds[name].env.add(fault)
        for other in "bc":
            net.cut(net.worlds["a"], net.worlds[other])
        advance(net, 3000)
        heal(net, name)
        wait_for(net, lambda: leaders(net, "bc"))
        net.advance(3000)
        (leader,) = leaders(net, "bc")
        assert leader.client()("SET", "last", "v") == OK
        net.advance(1000)
        assert data_of(leader) == {**KEYS, "last": b"v"}

    check_each_fault(scenario)


@pytest.mark.parametrize("name", "ab")
def test_slots_move_despite_an_error_in_either_shard(name: str) -> None:
    def scenario(net: Net, fault: Fault) -> None:
        net.world("a", cluster="new")
        net.world("b", cluster="new", beside="a")
        net.advance(1500)
        fill(net, net.worlds["a"])
        net.worlds["a"].store.checkpoint()
        net.worlds[name].env.add(fault)
        net.worlds["b"].client()("CLUSTER", "TAKE", "0-16383")
        advance(net, 1000)
        heal(net, name)
        wait_for(net, lambda: len(leaders(net, "ab")) == 2)
        net.worlds["b"].client()("CLUSTER", "TAKE", "0-16383")  # a restart may have lost the first
        wait_for(net, lambda: not len(net.worlds["a"].store.engine.spaces[0]))
        net.advance(1000)
        assert data_of(net.worlds["b"]) == KEYS

    check_each_fault(scenario)


def test_a_full_sync_is_repeated_if_its_connection_breaks_at_any_step() -> None:
    for steps in range(1, 40):
        net = Net()
        primary = net.world("a")
        fill(net, primary)
        replica = net.world("b", "a")
        for _ in range(steps):
            net.step()
        is_over = state(replica) == "STREAMING"
        for wire in net.wires:
            wire.inbox.clear()
            wire.arrives(None)
        check_follows(net, replica, primary, KEYS)
        assert replica.store.installation is None
        primary.close()
        replica.close()
        if is_over:
            return
    raise AssertionError("the full sync takes more steps")


def test_a_leader_counts_new_voters_although_it_could_not_read_its_slots(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net = Net()
    leader = net.world("a", cluster="new")
    net.advance(1000)
    membership = leader.node.member.membership
    load, rosters = Shard.load, [membership.roster]

    def fail_once_for_each_change(shard: Shard) -> None:
        if shard is membership.shard and membership.roster not in rosters:
            rosters.append(membership.roster)
            raise OSError(errno.EMFILE, "Too many open files")
        load(shard)

    monkeypatch.setattr(Shard, "load", fail_once_for_each_change)
    others = [net.world(name, cluster="a") for name in "bc"]
    advance(net, 10_000)
    assert len(membership.roster.members.voters) == 3
    for other in others:
        net.cut(leader, other)
    leader.client()("SET", "k", "v")
    net.settle()
    assert leader.store.committed < leader.store.last
    for world in net.worlds.values():
        world.store.close()


def test_a_read_error_in_a_round_of_gossip_is_reported_and_ends_no_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net = Net()
    net.world("a", cluster="new")
    membership = net.world("b", cluster="new", beside="a").node.member.membership
    net.advance(1500)
    peers = list(membership.mesh.peers)

    def fail(sender: bytes, text: bytes, *, is_reply: bool) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(membership.shard_leader, "_merge_gossip", fail)
    net.advance(2500)
    assert "Too many open files" in membership.shard.trouble
    assert peers and all(peer.is_open for peer in peers)
    for world in net.worlds.values():
        world.store.close()
