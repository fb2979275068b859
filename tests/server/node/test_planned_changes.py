"""The server's steps of a planned change of the primary: the pause, the roles, and a restart."""

from __future__ import annotations

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.node.deferred import Deferred
from tests.server.node.harness import World
from tests.server.node.replicas import Net, port_of, state
from tests.server.node.test_large_values import begin
from tests.server.node.test_modifiers import Accepting


@pytest.fixture
def net() -> Net:
    return Net()


def pair(net: Net, option: str = "") -> tuple[World, World]:
    """A primary with this --replica-of, and its replica, which has its key."""
    primary = net.world("a", option)
    primary.client()("SET", "k", "v")
    replica = net.world("b", "a")
    net.advance(2000)
    return primary, replica


def test_a_pause_replies_once_the_earlier_writes_are_in_the_history_mark(net: Net) -> None:
    world = net.world("a", options={"engine": "memory"})
    world.client()("SET", "k", "v")
    session = world.client().session
    pause = world.node.execute(session, b"CLIENT PAUSE 60000 WRITE".split())
    net.unsynced.add(world)
    net.settle()
    # Neither the end of the client's requests nor CLIENT UNBLOCK ends the wait.
    assert not world.node.clients.give_up(session)
    assert not world.node.clients.unblock(session, with_error=False)
    assert isinstance(pause, Deferred) and not pause.done
    net.unsynced.clear()
    net.advance(100)
    assert pause.reply == OK and world.store.history.newest().sequence == world.store.last


def test_a_transaction_with_a_pause_replies_after_the_earlier_writes(net: Net) -> None:
    world = net.world("a")
    world.client()("SET", "k", "v")
    client = world.client()
    client("MULTI")
    client("CLIENT", "PAUSE", 60_000, "WRITE")
    assert client("EXEC") == [OK]
    assert client.reply_position == world.store.last > world.store.committed


def test_a_migration_deletes_its_key_only_after_the_pause(net: Net) -> None:
    world = net.world("a")
    world.node.copies.connect = lambda host, port, timeout_s: Accepting()
    operator = world.client()
    operator("SET", "k", "v")
    net.settle()
    migration = begin(world.client(), "MIGRATE", "target", "1", "k", "0", "1000")
    assert operator("CLIENT", "PAUSE", 500, "WRITE") == OK
    net.advance(400)
    assert operator("GET", "k") == b"v"
    net.advance(200)
    assert migration.reply == OK and operator("GET", "k") is None


def test_a_restart_with_the_same_options_undoes_no_change_of_role(net: Net) -> None:
    old, new = pair(net, "none")
    assert new.client()("REPLICAOF", "NO", "ONE") == OK
    old.client()("REPLICAOF", "b", port_of("b"))
    net.settle()
    for _ in range(2):
        new, old = net.restart("b", "a"), net.restart("a", "none")
        net.advance(2000)
        assert not new.node.replication.is_replica and state(old) == "STREAMING"
    # A primary's directory has no file `role`, so that programs can open it.
    assert not new.env.exists("/data/role")


def test_a_restart_does_not_promote_a_deposed_primary(net: Net) -> None:
    old, _ = pair(net, "none")
    old.node.replication.observe_epoch(7)
    net.settle()
    assert "deposed" in net.restart("a", "none").client().error("SET", "k", "w")


def test_the_option_applies_again_once_it_has_changed(net: Net) -> None:
    _, replica = pair(net)
    replica.client()("REPLICAOF", "NO", "ONE")
    assert net.restart("b", "c").node.replication.upstream == f"c:{port_of('c')}"
    assert net.restart("b", "a").node.replication.upstream == f"a:{port_of('a')}"


@pytest.mark.parametrize("text", [b"", b'{"replica_of": "a:1000", "file": -1}'])
def test_the_option_applies_if_the_file_is_torn_or_a_copy(net: Net, text: bytes) -> None:
    _, replica = pair(net)
    replica.client()("REPLICAOF", "NO", "ONE")
    replica.env.remove("/data/overridden")
    file = replica.env.open("/data/overridden", write=True, create=True)
    file.write(text, 0)
    file.close()
    assert net.restart("b", "a").node.replication.is_replica


def test_a_primary_that_becomes_a_replica_closes_its_subscribers(net: Net) -> None:
    old, new = pair(net)
    subscribers = {word: old.client() for word in ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")}
    for word, client in subscribers.items():
        client(word, "news")
    stays, operator = new.client(), old.client()
    stays("SUBSCRIBE", "news")
    new.client()("REPLICAOF", "NO", "ONE")
    operator("REPLICAOF", "b", port_of("b"))
    net.settle()
    assert all(client.closed for client in subscribers.values())
    assert not (stays.closed or operator.closed)


@pytest.mark.parametrize("command", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
def test_a_deposed_primary_refuses_subscribers(net: Net, command: str) -> None:
    old, _ = pair(net)
    old.node.replication.observe_epoch(old.store.epoch + 1)
    net.settle()
    assert "deposed" in old.client().error(command, "news")
    assert "deposed" in net.restart("a").client().error(command, "news")


@pytest.mark.parametrize("command", ["PUBLISH", "SPUBLISH"])
def test_a_former_primary_refuses_publishers_until_it_leads_again(net: Net, command: str) -> None:
    old, new = pair(net)
    publisher = old.client()
    assert new.client()(command, "news", "m") == 0, "as in Redis, a replica accepts them"
    new.client()("REPLICAOF", "NO", "ONE")
    old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(200)
    assert publisher.error(command, "news", "m").startswith("READONLY this is a replica")
    old.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    assert publisher(command, "news", "m") == 0
    old.node.replication.observe_epoch(old.store.epoch + 1)
    net.settle()
    assert "deposed" in publisher.error(command, "news", "m")
    assert "deposed" in net.restart("a").client().error(command, "news", "m")


def test_a_replica_without_its_first_copy_cannot_be_promoted(net: Net) -> None:
    replica = net.world("b", "a")
    assert "--replica-of none" in replica.client().error("REPLICAOF", "NO", "ONE")
    assert replica.node.replication.is_replica and not replica.env.exists("/data/overridden")
    assert not net.restart("b", "none").node.replication.is_replica


def test_the_replica_of_an_empty_primary_can_be_promoted(net: Net) -> None:
    net.world("a")
    replica = net.world("b", "a")
    net.advance(2000)
    assert replica.client()("REPLICAOF", "NO", "ONE") == OK
