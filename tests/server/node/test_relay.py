"""Pub/sub messages reach the subscribers at replicas (replication/relay.py)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.server.replication import unsent
from marram.storage.bucket.restore import Purpose, restore
from marram.storage.bucket.uploader import Uploader
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net, state
from tests.server.node.test_renewed_keys import URL, bucket_for

pytestmark = pytest.mark.slow

EVENTS = "__keyevent@0__:set"


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def subscriber(world: World, *words: str) -> Client:
    client = world.client()
    client(*words)
    client.messages.clear()
    return client


def texts(client: Client) -> list[bytes]:
    return [message.items[-1] for message in client.messages]


def chain(net: Net) -> tuple[World, World, World]:
    primary, middle = net.world("a"), net.world("b", of="a")
    net.advance(1000)
    last = net.world("c", of="b")
    primary.client()("SET", "first", "v")
    primary.client()("CONFIG", "SET", "notify-keyspace-events", "EA")
    net.advance(2000)
    return primary, middle, last


@pytest.mark.parametrize(
    ("subscribe", "publish"),
    [("SUBSCRIBE", "PUBLISH"), ("PSUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")],
)
def test_each_server_of_a_chain_gets_each_message_once(
    net: Net, subscribe: str, publish: str
) -> None:
    worlds = chain(net)
    clients = [subscriber(world, subscribe, "c") for world in worlds]
    for text in "12":
        assert worlds[0].client()(publish, "c", text) == 1
    net.advance(10)
    assert [texts(client) for client in clients] == [[b"1", b"2"]] * 3


def test_a_message_follows_the_writes_of_its_publisher(net: Net) -> None:
    primary, _, last = chain(net)
    publisher, client = primary.client(), subscriber(last, "SUBSCRIBE", "c", EVENTS)
    net.unsynced.add(primary)
    publisher("SET", "k", "v")
    publisher("PUBLISH", "c", "written")
    net.advance(200)
    assert texts(client) == []
    net.unsynced.clear()
    net.advance(200)
    assert (texts(client), client.positions[-2:]) == ([b"k", b"written"], [primary.store.last] * 2)


@pytest.mark.parametrize("trouble", ["cut off", "not reading", "promoted"])
def test_a_subscriber_that_may_have_missed_a_notification_is_disconnected(
    net: Net, trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, middle, last = chain(net)
    clients = [subscriber(w, "SUBSCRIBE", name) for w in (middle, last) for name in (EVENTS, "c")]
    net.advance(2000)
    assert not any(client.closed for client in clients)
    if trouble == "cut off":
        net.cut(primary, middle)
    elif trouble == "not reading":
        monkeypatch.setattr(unsent, "UNSENT_BYTES_MAX", 0)
    else:
        middle.client()("REPLICAOF", "NO", "ONE")
    primary.client()("SET", "k", "v")
    net.advance(16_000 if trouble == "cut off" else 1000)
    assert [client.closed for client in clients] == [True, trouble == "not reading"] * 2


@pytest.mark.parametrize("prefix", ["", "S"])
def test_a_subscriber_is_disconnected_if_its_message_is_dropped(
    net: Net, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unsent, "UNSENT_BYTES_MAX", 1)
    worlds = chain(net)
    clients = [subscriber(world, f"{prefix}SUBSCRIBE", "c") for world in worlds]
    for text in "123":
        worlds[0].client()(f"{prefix}PUBLISH", "c", text)
    net.advance(100)
    assert [client.closed for client in clients] == [False, True, True]


def test_a_dropped_message_is_still_reported_after_a_lesser_loss() -> None:
    waiting = unsent.Unsent()
    for position, message in enumerate((unsent.MISSED, unsent.DROPPED, unsent.MISSED)):
        waiting.put(message, position)
    assert (waiting.is_due(1), waiting.take(), waiting.is_due(2)) == (False, unsent.DROPPED, False)


def test_a_client_that_has_subscribed_during_an_outage_is_disconnected_at_its_end(net: Net) -> None:
    primary, middle, _ = chain(net)
    net.cut(primary, middle)
    net.advance(16_000)
    client = subscriber(middle, "SUBSCRIBE", EVENTS)
    net.heal()
    net.advance(2000)
    assert (state(middle), client.closed) == ("STREAMING", True)


@pytest.mark.parametrize("trouble", ["outage", "overflow"])
def test_a_subscriber_is_disconnected_once_the_replica_has_the_write_that_it_has_missed(
    net: Net, trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the client could subscribe again, read the old value, and never learn the new."""
    primary, middle, last = chain(net)
    if trouble == "outage":
        net.cut(primary, middle)
        net.advance(16_000)
    else:
        monkeypatch.setattr(unsent, "UNSENT_BYTES_MAX", 0)
    net.unsynced.add(primary)
    primary.client()("SET", "k", "v")
    net.heal()
    net.advance(2000)
    clients = [subscriber(world, "SUBSCRIBE", EVENTS) for world in (middle, last)]
    assert (state(middle), middle.client()("GET", "k")) == ("STREAMING", None)
    net.unsynced.clear()
    net.advance(200)
    assert [client.closed for client in clients] == [True, True]


@pytest.mark.parametrize("size_bytes", [1, 50_000])
def test_a_write_overtakes_a_flood_of_messages(net: Net, size_bytes: int) -> None:
    """Behind the flood it would reach the replica so late that the primary went on alone."""
    primary, middle, _ = chain(net)
    publisher, client = primary.client(), subscriber(middle, "SUBSCRIBE", "c")
    sent = [b"%*d" % (size_bytes, at) for at in range(1_000_000 // (size_bytes + 200))]
    net.delay_ms = lambda: 20
    for text in sent:
        publisher("PUBLISH", "c", text)
    net.advance(5)
    primary.client()("SET", "k", "v")
    while middle.store.last < primary.store.last:
        net.advance(1)
    assert 0 < len(client.messages) < len(sent) // 2
    net.advance(500)
    assert texts(client) == sent


@pytest.mark.parametrize("upstream", "ab")
def test_the_nodes_of_a_cluster_and_a_replica_get_each_message_once(
    net: Net, upstream: str
) -> None:
    net.world("a", cluster="new")
    net.world("b", cluster="a")
    net.advance(3000)
    net.world("c", of=upstream)
    net.advance(1000)
    clients = [subscriber(world, "SUBSCRIBE", "c") for world in net.worlds.values()]
    for name in "ab":
        net.worlds[name].client()("PUBLISH", "c", name)
        net.advance(10)
    assert [texts(client) for client in clients] == [[b"a", b"b"]] * 3


def test_a_replica_of_the_previous_release_is_sent_no_message(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.cluster.replication.credentials.VERSION", 4)
    primary, middle, _ = chain(net)
    client = subscriber(middle, "SUBSCRIBE", "c")
    primary.client()("PUBLISH", "c", "m")
    net.advance(10)
    assert (texts(client), state(middle)) == ([], "STREAMING")


def test_the_replicas_behind_a_bucket_refuse_subscribers(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, primary = bucket_for(monkeypatch), net.world("a", options={"engine": "memory"})
    primary.client()("SET", "k", "v")
    net.advance(100)
    Uploader(primary.store, backups).upload()
    restore(backups, "/data", purpose=Purpose.FOLLOW)
    first = net.world("b", of=URL, machine=backups.bucket.env, options={"engine": "memory"})
    worlds = [first, net.world("c", of="b"), net.world("d", of="c")]
    early = subscriber(worlds[2], "SUBSCRIBE", "c")
    net.advance(5000)
    assert (state(worlds[2]), early.closed) == ("STREAMING", True)
    for client in [world.client() for world in worlds]:
        for command in "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE":
            assert "subscribe at the primary" in client.error(command, "c")
        client("SUBSCRIBE", "__redis__:invalidate")
        assert client.session.channels
    first.client()("REPLICAOF", "NO", "ONE")
    net.advance(5000)
    client = subscriber(worlds[2], "SUBSCRIBE", "c")
    first.client()("PUBLISH", "c", "m")
    net.advance(100)
    assert texts(client) == [b"m"]
