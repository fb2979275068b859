"""Expired hash fields: when they are removed, and which clients are notified."""

from __future__ import annotations

from marram.foundation.protocol.replies import NULL_ARRAY
from marram.server.node.maintenance.upkeep import EXPIRY_KEYS
from tests.server.node.harness import World


def fields(count: int) -> list[str]:
    return [f"f{number}" for number in range(count)]


def test_unread_fields_expire_and_the_last_one_deletes_the_key() -> None:
    world = World()
    client = world.client()
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    client("HPEXPIRE", "h", 10, "FIELDS", 1, "a")
    client("HPEXPIRE", "h", 5000, "FIELDS", 2, "b", "c")
    world.settle()
    last = world.store.last
    world.advance(1000)
    world.node.tick()
    assert world.store.last == last + 1, "by one batch in the log"
    assert client("HLEN", "h") == 2
    assert client("HTTL", "h", "FIELDS", 2, "a", "b") == [-2, 4]
    world.advance(5000)
    world.node.tick()
    assert client("EXISTS", "h") == 0
    assert "expired_subkeys:3" in str(client("INFO", "stats"))
    world.close()


def test_many_fields_expire_in_steps() -> None:
    world = World()
    client = world.client()
    count = 2 * EXPIRY_KEYS + 10
    client("HSET", "h", "stays", 1, *[half for name in fields(count) for half in (name, "v")])
    client("HPEXPIRE", "h", 10, "FIELDS", count, *fields(count))
    world.settle()
    last = world.store.last
    world.advance(1000)
    world.node.tick()
    assert world.store.last == last + 3
    assert client("HGETALL", "h").items == [b"stays", b"1"]
    world.close()


def test_a_field_that_was_watched_and_expired_aborts_the_transaction() -> None:
    world = World()
    world.node.upkeep.active_expiry = False
    client = world.client()
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    for field, ms in (("a", 10), ("b", 500)):
        client("HPEXPIRE", "h", ms, "FIELDS", 1, field)
    world.advance(20)
    for pause_ms, reply in ((100, [1]), (500, NULL_ARRAY)):
        client("WATCH", "h")
        world.advance(pause_ms)
        client("MULTI")
        client("EXISTS", "h")
        assert client("EXEC") == reply
    world.close()


def test_subscribers_watchers_and_caches_are_notified_of_fields_that_expire() -> None:
    world = World()
    client, other, cache = world.client(), world.client(), world.client(3)
    client("CONFIG", "SET", "notify-keyspace-events", "Eghx")
    listener = world.client()
    listener("PSUBSCRIBE", "*")
    cache("CLIENT", "TRACKING", "ON")
    client("HSET", "h", "a", 1, "b", 2)
    client("HPEXPIRE", "h", 10, "FIELDS", 1, "a")
    client("HEXPIRE", "h", 9, "FIELDS", 1, "b")
    client("HPERSIST", "h", "FIELDS", 1, "b")
    client("HPEXPIRE", "h", 900, "FIELDS", 1, "b")
    client("HSETEX", "i", "EX", 9, "FIELDS", 1, "a", 1)
    client("HGETEX", "i", "PERSIST", "FIELDS", 1, "a")
    client("HEXPIRE", "i", 0, "FIELDS", 1, "a")
    cache("HGET", "h", "b")
    other("WATCH", "h")
    world.settle()
    for _ in range(2):
        world.advance(600)
        world.node.tick()
        world.settle()
    channels = [message.items[2] for message in listener.messages if len(message.items) == 4]
    assert b" ".join(channels).replace(b"__keyevent@0__:", b"").decode().split() == [
        "hset",
        "hexpire",
        "hexpire",
        "hpersist",
        "hexpire",
        "hset",
        "hexpire",
        "hpersist",
        "hdel",
        "del",
        "hexpired",
        "hexpired",
        "del",
    ]
    other("MULTI")
    assert other("EXEC") is NULL_ARRAY
    assert [message.items[1] for message in cache.messages] == [[b"h"]]
    world.close()


def test_a_count_after_a_restart_has_the_expired_hashes_deleted() -> None:
    world = World(engine="lsm")
    client = world.client()
    client("HSET", "h", "a", 1)
    client("HPEXPIRE", "h", 5000, "FIELDS", 1, "a")
    world.store.checkpoint()
    world.close()
    world = World(machine=world.machine, engine="lsm")
    world.advance(6000)
    world.client()("DBSIZE")
    world.settle()
    world.node.tick()
    assert world.stored_keys() == 0
    world.close()
