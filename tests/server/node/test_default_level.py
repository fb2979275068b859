"""Rule wait-while-one-keeps-up, on whole nodes without sockets."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from marram.server.replication.figures import fields
from tests.depth import SEED, deep
from tests.server.node.harness import World
from tests.server.node.replicas import Net, told
from tests.server.node.test_disk_acks import UNSYNCED, on_disk

pytestmark = pytest.mark.slow


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def pair(net: Net, **replication: Any) -> tuple[World, World]:
    primary, replica = net.world("a", **replication), net.world("b", "a")
    primary.client()("SET", "old", "v")
    net.advance(300)
    return primary, replica


def awaited(primary: World) -> int:
    return fields(primary.node.replication)["awaited_replicas"]


def notes(primary: World) -> list[str]:
    assert not primary.node.replication.problems.present()
    return [each.reason for each in primary.node.replication.problems.notes()]


def freeze(net: Net, replica: World, is_frozen: bool = True) -> None:
    for wire in net.wires:
        if wire.host is replica:
            wire.is_paused = is_frozen


def write_ms(net: Net, primary: World) -> int:
    """Make a write, and return how long its reply was held. The write must not fail."""
    began_ms = net.now_ms
    assert isinstance(primary.client()("INCR", "n"), int)
    net.run()
    while primary.store.committed < primary.store.last:
        net.advance(10)
        assert not primary.node.replication.hooks.given_up
    return net.now_ms - began_ms


def delays_ms(net: Net, primary: World, for_ms: int) -> list[int]:
    """Write five times a second, and return how long each write that was held had to wait."""
    until_ms, found = net.now_ms + for_ms, []
    while net.now_ms < until_ms:
        found.append(write_ms(net, primary))
        net.advance(200)
    return [each for each in found if each]


@pytest.mark.parametrize("options", [{}, UNSYNCED])
def test_a_write_is_acknowledged_only_once_a_replicas_disk_has_it(
    net: Net, options: dict[str, str]
) -> None:
    rng = Random(SEED)
    net.delay_ms = lambda: rng.randrange(100)
    primary, replica = net.world("a"), net.world("b", "a", options=options)
    net.advance(1500)
    for _ in range(deep(100)):
        assert awaited(primary) == 1
        write_ms(net, primary)
        assert on_disk(replica) == primary.store.committed
    assert not notes(primary)


def test_a_primary_without_replicas_has_no_bound_and_no_note(net: Net) -> None:
    primary = net.world("a")
    assert not delays_ms(net, primary, 2000)
    assert (primary.store.positions.bound, awaited(primary), notes(primary)) == (None, 0, [])


@pytest.mark.parametrize("how", [{"min_acks": 0}, {"options": UNSYNCED}])
def test_a_primary_that_has_chosen_speed_does_not_wait(net: Net, how: dict[str, Any]) -> None:
    primary, replica = pair(net, **how)
    freeze(net, replica)
    assert not delays_ms(net, primary, 2000)
    assert (awaited(primary), notes(primary)) == (0, [])


@pytest.mark.parametrize("timeout_ms", [5000, 200])
def test_a_silent_replica_delays_one_write_and_fails_none(net: Net, timeout_ms: int) -> None:
    primary, replica = pair(net, ack_timeout_ms=timeout_ms)
    freeze(net, replica)
    (delay,) = delays_ms(net, primary, 3000)
    assert 1000 <= delay <= 1100
    assert (awaited(primary), notes(primary)) == (0, ["no_replica_keeps_up"])
    freeze(net, replica, False)
    assert not delays_ms(net, primary, 5400)
    assert (awaited(primary), notes(primary)) == (1, [])


def test_a_replica_that_disconnects_delays_no_write_and_counts_as_soon_as_it_is_back(
    net: Net,
) -> None:
    primary, replica = pair(net)
    net.stop("b")
    assert not delays_ms(net, primary, 2000)
    assert notes(primary) == ["no_replica_keeps_up"]
    net.world("b", machine=replica.machine)
    net.settle()
    assert awaited(primary) == 1


def test_a_silent_replica_delays_nothing_while_another_keeps_up(net: Net) -> None:
    primary, silent = pair(net)
    other = net.world("c", "a")
    net.advance(300)
    freeze(net, silent)
    assert not delays_ms(net, primary, 2000)
    assert (awaited(primary), on_disk(other)) == (1, primary.store.last)
    net.stop("c")
    assert not delays_ms(net, primary, 400), "the silent one is known to be behind"


@pytest.mark.parametrize(("up_ms", "most"), [(2000, 1), (8000, 2)])
def test_a_replica_that_flaps_does_not_delay_writes_again_and_again(
    net: Net, up_ms: int, most: int
) -> None:
    primary, replica = pair(net)
    delays = []
    for _ in range(4):
        freeze(net, replica)
        delays += delays_ms(net, primary, 1600)
        freeze(net, replica, False)
        delays += delays_ms(net, primary, up_ms)
    assert len(delays) == most


@pytest.mark.parametrize("is_new", [True, False])
def test_a_replica_that_copies_or_catches_up_delays_no_write(net: Net, is_new: bool) -> None:
    primary, replica = pair(net)
    net.stop("b")
    delays_ms(net, primary, 1000)
    net.world("b", "a", machine=None if is_new else replica.machine)
    while not any(link.feed.node_id for link in primary.node.replication.replica_connections):
        net.step()
    while net.worlds["b"].node.replication.upstream_connection.follower.state.name == "LOGIN":
        net.step()
    freeze(net, net.worlds["b"])
    assert not delays_ms(net, primary, 2000)
    freeze(net, net.worlds["b"], False)
    net.settle()
    assert awaited(primary) == 1


def test_the_primarys_own_slow_sync_is_not_blamed_on_the_replica(net: Net) -> None:
    primary, _ = pair(net)
    net.unsynced.add(primary)
    primary.client()("INCR", "n")
    net.advance(2000)
    net.unsynced.clear()
    assert awaited(primary) == 1


def test_a_long_script_at_the_primary_is_not_blamed_on_the_replica(net: Net) -> None:
    primary, _ = pair(net)
    freeze(net, primary)
    primary.client()("INCR", "n")
    net.advance(200)
    # After the script, the overdue tick comes before the replica's acknowledgement is read.
    primary.machine.advance(6000)
    primary.node.tick()
    assert primary.store.committed < primary.store.last
    freeze(net, primary, False)
    net.run()
    assert primary.store.committed == primary.store.last
    assert (awaited(primary), primary.node.replication.hooks.given_up) == (1, [])


def test_a_stopping_primary_acknowledges_nothing_for_closing_its_links(net: Net) -> None:
    primary, replica = pair(net)
    freeze(net, replica)
    primary.client()("INCR", "n")
    net.run()
    primary.node.replication.stop(lambda: None)
    net.advance(300)
    assert primary.store.committed < primary.store.last


def test_replicas_show_their_newest_write_without_the_primary_also_in_a_chain(net: Net) -> None:
    primary, replica = pair(net)
    last = net.world("c", "b")
    net.advance(300)
    freeze(net, primary)
    primary.client()("SET", "k", "v")
    net.settle()
    assert primary.store.committed < primary.store.last
    assert [told(each.client(), "GET", "k") for each in (replica, last)] == [b"v"] * 2
    assert awaited(replica) == 0


def test_a_write_with_its_own_level_stays_hidden_at_the_replicas(net: Net) -> None:
    primary, replica = pair(net)
    silent = net.world("c", "a")
    net.advance(300)
    freeze(net, silent)
    client = primary.client()
    client("ACKS", 2)
    client("SET", "k", "v")
    net.advance(2000)
    assert primary.store.committed == replica.store.committed == replica.store.last - 1
    net.advance(3200)
    assert primary.node.replication.hooks.given_up
    assert (awaited(primary), replica.store.committed) == (1, primary.store.last)


def test_after_a_restart_each_server_serves_without_the_other(net: Net) -> None:
    primary, replica = pair(net)
    net.stop("b")
    primary = net.restart("a")
    assert (told(primary.client(), "GET", "old"), write_ms(net, primary)) == (b"v", 0)
    net.stop("a")
    assert told(net.world("b", machine=replica.machine).client(), "GET", "old") == b"v"


def test_a_promoted_replica_waits_for_its_own_replicas(net: Net) -> None:
    old, new = pair(net)
    new.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    assert (write_ms(net, new), awaited(new), notes(new)) == (0, 0, [])
    old.client()("REPLICAOF", "b", "1001")
    net.advance(300)
    assert (awaited(old), awaited(new), notes(old)) == (0, 1, [])


def test_a_shard_does_not_wait_for_a_plain_replica(net: Net) -> None:
    leader = net.world("a", cluster="new")
    net.advance(2000)
    replica = net.world("b", "a")
    net.advance(500)
    assert replica.store.last == leader.store.last
    freeze(net, replica)
    assert not delays_ms(net, leader, 2000)


@pytest.mark.parametrize(("one_way_ms", "lines"), [(1, 0), (50, 1)])
def test_a_far_replica_is_waited_for_and_its_cost_is_logged_once(
    net: Net, caplog: pytest.LogCaptureFixture, one_way_ms: int, lines: int
) -> None:
    primary, _ = pair(net)
    net.delay_ms = lambda: one_way_ms
    with caplog.at_level(logging.WARNING):
        assert min(delays_ms(net, primary, 4000)) >= 2 * one_way_ms
    assert len(caplog.messages) == lines
    for line in caplog.messages:
        assert "about 100 ms for replica" in line
        assert "--min-acks 0" in line
