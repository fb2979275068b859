"""No position names two writes, and a replica discards none without saving it."""

from __future__ import annotations

from contextlib import closing

import pytest

from marram.foundation.protocol.replies import OK
from marram.storage.log.decoder import LogDecoder, read_header
from tests.server.node.harness import World
from tests.server.node.replicas import Net, state, told
from tests.server.node.test_lost_writes import keys_of, reasons, snapshot_and_later_writes, write

NO_LOG = {"replica_log_bytes": 0}


def promote(net: Net, world: World) -> None:
    client = world.client()
    client("REPLICAOF", "NO", "ONE")
    net.settle()
    assert client.result() == OK


def cut_log(net: Net, world: World, *keys: str) -> None:
    """Write these keys, and delete the log that has them."""
    write(net, world, *keys)
    world.client()("CHECKPOINT")
    net.advance(21_000)
    assert world.store.history.oldest == world.store.last


def saved_keys(world: World) -> set[bytes]:
    keys = set()
    for path in world.node.replication.intake.diverged_files:
        with closing(world.env.open(path)) as file:
            keys |= {each[2] for it in LogDecoder(file, read_header(file)) for each in it.changes}
    return keys


def test_a_second_promotion_from_one_epoch_reuses_no_position() -> None:
    net = Net()
    primary, first, second = net.world("a"), net.world("b", "a"), net.world("c", "a")
    write(net, primary, "common")
    net.stop("a")
    promote(net, first)
    write(net, first, "lost")
    position = "{}-{}".format(*told(first.client(), "POSITION"))
    promote(net, second)
    write(net, second, "new1", "new2")
    reader = second.client()
    reader("WAITPOS", position, "100")
    net.settle()
    assert reader.result().code == "NOPOSITION"
    first.client()("REPLICAOF", "c", "1002")
    net.advance(1000)
    assert keys_of(first) == keys_of(second) == [b"common", b"new1", b"new2"]
    assert b"lost" in saved_keys(first)
    assert reasons(first) == reasons(second) == []


def test_a_replica_saves_its_log_if_a_primary_that_was_put_back_cannot_compare_it() -> None:
    net = Net()
    machine, replica = snapshot_and_later_writes(net, 0), net.worlds["b"]
    primary = net.world("a", machine=machine, options=NO_LOG)
    net.cut(primary, replica)
    net.advance(3000)
    cut_log(net, primary, "new1", "new2")
    net.heal()
    net.advance(11_000)
    assert keys_of(replica) == keys_of(primary)
    assert b"later" in saved_keys(replica)
    assert [each.reason for each in replica.node.replication.problems.notes()] == ["rolled_back"]


def test_a_replica_that_was_only_stopped_for_long_saves_nothing() -> None:
    net = Net()
    primary = net.world("a", options=NO_LOG)
    net.world("b", "a")
    write(net, primary, "early")
    net.stop("b")
    cut_log(net, primary, "new1", "new2")
    replica = net.world("b", machine=net.worlds["b"].machine)
    net.advance(1000)
    assert keys_of(replica) == [b"early", b"new1", b"new2"]
    assert saved_keys(replica) == set() and reasons(replica) == []


@pytest.mark.parametrize("has_new_primary_its_log", [True, False])
def test_a_deposed_primary_saves_the_writes_that_its_log_no_longer_has(
    has_new_primary_its_log: bool, engine: str
) -> None:
    net = Net()
    old, new = net.world("a", options=NO_LOG), net.world("b", "a", options=NO_LOG)
    write(net, old, "common")
    net.cut(old, new)
    promote(net, new)
    cut_log(net, old, "lost1", "lost2")
    (write if has_new_primary_its_log else cut_log)(net, new, "new1", "new2", "new3")
    net.heal()
    old.client()("REPLICAOF", "b", "1001")
    net.advance(1000)
    assert keys_of(old) == keys_of(new)
    assert {b"lost1", b"lost2"} <= saved_keys(old)


def test_a_replica_that_asks_for_a_copy_is_compared_with_a_primary_that_has_restarted() -> None:
    net = Net()
    machine, replica = snapshot_and_later_writes(net, 0), net.worlds["b"]
    replica.node.replication.upstream_connection._needs_copy = True
    net.world("a", machine=machine)
    net.advance(5000)
    assert "lacks writes of its own epoch" in state(replica)
    assert b"later" in keys_of(replica)


@pytest.mark.parametrize("keys", [(), ("k",)])
def test_a_replica_answers_no_read_before_its_first_copy(keys: tuple[str, ...]) -> None:
    net = Net()
    replica = net.world("b", "a")
    for read in ("GET k", "EXISTS k", "DBSIZE", "SCAN 0", "SNAPSHOT OPEN", "EVAL_RO return 0"):
        assert replica.client().error(*read.split()).startswith("MASTERDOWN"), read
    assert replica.client()("PING").text == "PONG"
    write(net, net.world("a"), *keys)
    net.advance(2000)
    assert told(replica.client(), "DBSIZE") == len(keys)


def test_a_replica_that_restarts_serves_reads_without_its_primary() -> None:
    net = Net()
    primary = net.world("a")
    net.world("b", "a")
    write(net, primary, "k")
    net.stop("a")
    assert keys_of(net.restart("b")) == [b"k"]
