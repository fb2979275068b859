"""CHANGES on a node: each event comes once, also after an error or to a slow reader."""

from __future__ import annotations

from typing import Any

import pytest

from marram.foundation.coding.event import from_fields
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.features import feed_tail
from tests.server.node.harness import PENDING, Client, World
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move
from tests.simulated.faulty import Fault


def keys_of(reply: Any) -> list[bytes]:
    return [event.key for event in from_fields(reply[1]) if event.kind == "put"]


def following(world: World, *options: Any) -> Client:
    """A reader that has caught up, and waits for the next change."""
    reader = world.client()
    assert reader("CHANGES", reader("CHANGES", "$")[0], "BLOCK", 0, *options) is PENDING
    return reader


def commit(world: World) -> None:
    world.settle()
    world.node.tick()
    world.settle()


def read_on(reader: Client, reply: Any, *options: Any) -> list[bytes]:
    """The keys of a reply and of all later ones."""
    found = []
    while keys := keys_of(reply):
        found += keys
        reply = reader("CHANGES", reply[0], *options)
    return found


@pytest.mark.parametrize("recent_bytes", [1, 1000, 1 << 20])
def test_a_reader_gets_each_event_once_however_far_it_falls_behind(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch, recent_bytes: int
) -> None:
    monkeypatch.setattr(feed_tail, "RECENT_BYTES", recent_bytes)
    reader = following(world, "COUNT", 3)
    keys = [b"%02d" % number for number in range(20)]
    for first, second in zip(keys[::2], keys[1::2], strict=True):
        client("MSET", first, "v", second, "v")
        commit(world)
    assert read_on(reader, reader.result(), "COUNT", 3) == keys


def test_a_waiting_reader_gets_log_gone_or_a_copy_at_swapdb(world: World, client: Client) -> None:
    client("SELECT", 1)
    client("SET", "k", "v")
    commit(world)
    plain, copying = following(world), following(world, "SNAPSHOT")
    client("SWAPDB", 0, 1)
    commit(world)
    assert "SWAPDB" in plain.result().text
    assert keys_of(copying.result()) == [b"k"]


def test_only_a_request_with_snapshot_begins_another_copy(world: World, client: Client) -> None:
    client("SET", "k", "v")
    commit(world)
    reader = world.client()
    cursor = reader("CHANGES", "", "SNAPSHOT")[0]
    client("SWAPDB", 0, 1)
    commit(world)
    assert reader("CHANGES", cursor).text.startswith("LOGGONE")


def test_a_copy_does_not_start_over_in_the_middle_of_a_reply(world: World, client: Client) -> None:
    client("MSET", "a", "v", "b", "v")
    commit(world)
    reader = world.client()
    cursor = reader("CHANGES", "", "SNAPSHOT", "COUNT", 1)[0]
    client("SWAPDB", 0, 1)
    commit(world)
    cursor, fields = reader("CHANGES", cursor, "SNAPSHOT")
    assert [event.kind for event in from_fields(fields)] == ["put", "put"]
    assert reader("CHANGES", cursor).text.startswith("LOGGONE")


def test_an_import_of_slots_learns_at_once_that_its_copy_starts_over(
    world: World, client: Client
) -> None:
    """It would take a short reply for the end of the log, and ask for the slots too early."""
    client("SET", "k", "v")
    commit(world)
    reader, options = world.client(), ("SLOTS", "0-16383", "SNAPSHOT")
    cursor = reader("CHANGES", "", *options, "COUNT", 1)[0]
    client("SWAPDB", 0, 1)
    commit(world)
    fields = reader("CHANGES", cursor, *options)[1]
    assert [event.kind for event in from_fields(fields)] == ["put", "delete_range"]


@pytest.mark.parametrize("position", ["9-1", "1-2.1"])
def test_a_position_from_another_history_is_refused_while_others_follow(
    world: World, client: Client, position: str
) -> None:
    client("SET", "k", "v")
    commit(world)
    following(world)
    assert client.error("CHANGES", position).startswith("LOGGONE")


def test_a_waiting_reader_skips_no_event_if_the_log_cannot_be_read(
    world: World, client: Client
) -> None:
    reader = following(world)
    client("SET", "k", "v")
    world.store.group_commit.flush()
    fault = world.env.add(Fault("read", "*/logfile.*"))
    world.node.tick()
    commit(world)
    assert fault.fired
    assert keys_of(reader.result()) == [b"k"]


def test_a_copy_that_failed_can_begin_again_on_the_same_connection() -> None:
    world = World(engine="lsm", memtable_bytes=1)
    reader = world.client()
    reader("SET", "k", "v")
    world.settle()
    machine = world.machine
    world.close()
    world = World(machine=machine)
    reader = world.client()
    world.env.add(Fault("read", "*.sst", times=None))
    assert isinstance(reader("CHANGES", "", "SNAPSHOT"), ErrorReply)
    world.env.clear()
    assert keys_of(reader("CHANGES", "", "SNAPSHOT")) == [b"k"]
    world.close()


def test_an_abandoned_copy_releases_its_snapshot(world: World, client: Client) -> None:
    client("MSET", "a", "v", "b", "v", "c", "v")
    commit(world)
    cursor, _ = client("CHANGES", "", "SNAPSHOT", "COUNT", 1)
    assert world.store.engine.pinned >= 0
    world.advance(1000 * world.settings.snapshot_age_s + 1)
    commit(world)
    assert world.store.engine.pinned == -1
    assert "was not read" in client("CHANGES", cursor, "SNAPSHOT").text
    assert keys_of(client("CHANGES", "", "SNAPSHOT")) == [b"a", b"b", b"c"]


def test_a_copy_that_is_read_may_take_any_time(world: World, client: Client) -> None:
    client("MSET", "a", "v", "b", "v", "c", "v")
    commit(world)
    reply = client("CHANGES", "", "SNAPSHOT", "COUNT", 1)
    for key in (b"a", b"b", b"c"):
        world.advance(1000 * world.settings.snapshot_age_s - 1)
        commit(world)
        reply = client("CHANGES", reply[0], "SNAPSHOT", "COUNT", 1)
        assert keys_of(reply) == [key]


def test_a_replica_lets_a_reader_wait_for_a_position_that_it_lacks() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    writer, reader = primary.client(), replica.client()
    writer("SET", "first", "v")
    net.settle()
    net.delay_ms = lambda: 200
    writer("SET", "seen on the primary", "v")
    position = writer("CHANGES", "$")[0]
    writer("SET", "next", "v")
    assert reader("CHANGES", position) is PENDING
    net.advance(50)
    assert reader.result() == [position, []]
    assert reader("CHANGES", position, "BLOCK", 0) is PENDING
    net.advance(2000)
    assert keys_of(reader.result()) == [b"next"]
    primary.close()
    replica.close()


@pytest.mark.parametrize("start", [("0-0",), ("", "SNAPSHOT")])
def test_the_acl_checks_the_prefix_that_the_feed_reads(
    world: World, client: Client, start: tuple[str, ...]
) -> None:
    following(world)  # the log is kept only for connected readers
    client("MSET", "mine:1", "v", "theirs:1", "v")
    client("ACL", "SETUSER", "ann", "on", "nopass", "~mine:*", "+changes")
    client("AUTH", "ann", "x")
    commit(world)
    assert client.error("CHANGES", *start, "PREFIX", "mine:", "PREFIX", "").startswith("NOPERM")
    assert keys_of(client("CHANGES", *start, "PREFIX", "", "PREFIX", "mine:")) == [b"mine:1"]
    assert client.error("CHANGES", *start, "PREFIX", "mine:", "PREFIX") == "ERR syntax error"


@pytest.mark.parametrize("cause", ["revoked", "stopping"])
def test_a_wait_for_a_position_ends_like_a_wait_for_changes(cause: str) -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    writer, reader = primary.client(), replica.client()
    writer("ACL", "SETUSER", "ann", "on", "nopass", "~*", "+changes")
    net.advance(500)
    assert reader("AUTH", "ann", "any").text == "OK"
    net.delay_ms = lambda: 500
    if cause == "revoked":
        writer("ACL", "SETUSER", "ann", "resetkeys")
        net.advance(300)  # the replica gets this while the reader waits, and before its position
    writer("SET", "seen on the primary", "v")
    position = writer("CHANGES", "$")[0]
    assert reader("CHANGES", position, "BLOCK", 0) is PENDING
    if cause == "stopping":
        replica.node.feeds.stop()
        assert reader.result() == [position, []]
        assert reader("CHANGES", position, "BLOCK", 0) == [position, []]
    else:
        writer("SET", "secret", "v")
        net.advance(2000)
        assert reader.result() == [position, []]
        assert reader("CHANGES", position).code == "NOPERM"
    primary.close()
    replica.close()


def test_a_feed_that_would_miss_the_keys_of_another_shard_is_refused() -> None:
    net = Net()
    clients = begin(net, "ab")
    replica = net.world("c", of="a")
    net.advance(1000)
    readers = [following(world) for world in (net.worlds["a"], replica)]
    aware = following(net.worlds["a"], "SLOTS", "100-200")
    move(net, clients["b"], "0-99")
    net.advance(200)
    assert aware.result() is PENDING
    for reader in readers:
        cursor, events = reader.result()
        assert events == []
        for options in (), ("SNAPSHOT",), ("SLOTS", "99-100"):
            assert "CHANGES with MOVES" in reader.error("CHANGES", cursor, *options)
        for options in ("MOVES",), ("SLOTS", "100-200"):
            assert reader("CHANGES", cursor, *options)[1] == []
    for world in net.worlds.values():
        world.store.close()
