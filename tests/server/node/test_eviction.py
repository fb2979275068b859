"""A server that is a cache: CONFIG, and who hears of evictions."""

from __future__ import annotations

import pytest

from marram.foundation.protocol.replies import NULL_ARRAY, OK, Push
from tests.machine import needs_lua
from tests.server.node.harness import Client, World


def info(client: Client, name: str) -> str:
    text = client("INFO").data.decode()
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)[name]


def test_a_lower_bound_is_reached_without_writes_and_counted() -> None:
    world = World()
    client = world.client()
    for number in range(500):
        client("SET", number, b"x" * 100)
    client("CONFIG", "SET", "maxmemory", "50kb", "maxmemory-policy", "allkeys-lru")
    for _ in range(3):
        world.advance(100)
        world.node.tick()
    assert world.store.engine.memory_bytes() <= 50 << 10
    assert int(info(client, "evicted_keys")) == 500 - client("DBSIZE")
    assert int(info(client, "total_eviction_exceeded_time")) > 0
    assert info(client, "current_eviction_exceeded_time") == "0"
    assert info(client, "maxmemory_policy") == "allkeys-lru"
    client("CONFIG", "RESETSTAT")
    assert info(client, "evicted_keys") == info(client, "total_eviction_exceeded_time") == "0"
    world.close()


def test_the_oldest_keys_go_however_often_the_server_has_looked_for_one() -> None:
    world = World(max_bytes=100_000, eviction="lru")
    client = world.client()
    for number in range(8):
        client("SET", number, b"x" * 1000)
    client("CONFIG", "SET", "maxmemory", world.store.engine.memory_bytes() - 1500)
    client("SET", 8, "small")
    world.advance(100)
    world.node.tick()
    assert sorted(map(int, client("KEYS", "*"))) == [2, 3, 4, 5, 6, 7, 8]
    world.close()


def test_who_watches_caches_or_listens_hears_of_an_eviction() -> None:
    world = World(max_bytes=2000, eviction="lru")
    writer, watcher, cacher, listener = (world.client() for _ in range(4))
    writer("SET", "old", b"x" * 1000)
    writer("CONFIG", "SET", "notify-keyspace-events", "Ee")
    listener("SUBSCRIBE", "__keyevent@0__:evicted")
    listener.messages.clear()
    cacher("HELLO", "3")
    cacher("CLIENT", "TRACKING", "on")
    cacher("GET", "old")
    watcher("WATCH", "old")
    watcher("MULTI")
    watcher("GET", "old")
    assert writer("SET", "new", b"x" * 1000) is OK
    assert watcher("EXEC") is NULL_ARRAY
    world.settle()
    assert writer("KEYS", "*") == [b"new"]
    assert cacher.messages == [Push([b"invalidate", [b"old"]])]
    assert [message.items[-1] for message in listener.messages] == [b"old"]
    world.close()


@needs_lua
def test_a_transaction_and_a_script_find_what_they_began_with() -> None:
    world = World(max_bytes=3000, eviction="lru")
    client = world.client()
    client("SET", "a", b"x" * 1000)
    script = "redis.call('set', 'b', string.rep('x', 2900)) return redis.call('strlen', 'a')"
    assert client("EVAL", script, 0) == 1000
    assert client("KEYS", "*") == [b"a"], "used last"
    world.close()


def test_idle_time_is_known_from_when_it_is_asked_for() -> None:
    world = World()
    client = world.client()
    client("SET", "k", "v")
    assert client("OBJECT", "IDLETIME", "k") == 0
    world.advance(5000)
    for words in (["TTL", "k"], ["EXISTS", "k"], ["TYPE", "k"], ["OBJECT", "ENCODING", "k"]):
        client(*words)
        assert client("OBJECT", "IDLETIME", "k") == 5, words
    client("GET", "k")
    assert client("OBJECT", "IDLETIME", "k") == 0
    world.close()


@pytest.mark.parametrize(
    ("policy", "option", "kept", "evicted"),
    [("allkeys-lru", "IDLETIME", 5, 1000), ("allkeys-lfu", "FREQ", 100, 1)],
)
def test_restored_keys_are_evicted_by_the_use_that_they_bring_along(
    policy: str, option: str, kept: int, evicted: int
) -> None:
    world = World()
    client = world.client()
    client("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", 3500)
    client("SET", "unused", b"x" * 1000)
    payload = client("DUMP", "unused")
    client("RESTORE", "kept", 0, payload, option, kept)
    client("RESTORE", "evicted", 0, payload, option, evicted)
    assert [client("OBJECT", option, key) for key in ("kept", "evicted")] == [kept, evicted]
    client("SET", "new", b"x" * 1000)
    assert client("EXISTS", "evicted") == 0
    assert client("EXISTS", "kept", "unused", "new") == 3
    assert client("RESTORE", "new", 0, payload, "REPLACE", "IDLETIME", 2**63 - 1) is OK
    assert client.error("RESTORE", "k", 0, payload, "IDLETIME", 1, "FREQ", 1) == "ERR syntax error"
    world.close()
