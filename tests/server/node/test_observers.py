"""What pauses, MONITOR, the slow log, statistics and tracking see of scripts and transactions."""

from __future__ import annotations

from typing import Any

import pytest

from marram.foundation.protocol.replies import OK, QUEUED
from tests.machine import needs_lua
from tests.server.node.harness import PENDING, Client, World

READER = "#!lua flags=no-writes\nreturn 12"
LIBRARY = """#!lua name=lib
local register = redis.register_function
register{function_name='reader', callback=function() return 12 end, flags={'no-writes'}}
register('writer', function() return 13 end)
register('late', function() register('more', function() end) end)
"""


def invalidated(client: Client) -> list[Any]:
    """The keys of each invalidation since the last call."""
    client.world.settle()
    found = [message.items[1] for message in client.messages]
    client.messages.clear()
    return found


@needs_lua
def test_a_write_pause_lets_scripts_without_writes_run(world: World, client: Client) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    name = client("SCRIPT", "LOAD", READER)
    client("CLIENT", "PAUSE", 60_000, "WRITE")
    calls = [("EVAL", READER, 0), ("EVALSHA", name, 0), ("FCALL", "reader", 0)]
    assert [client(*call) for call in calls] == [12] * 3
    client("MULTI")
    assert [client(*call) for call in calls] == [QUEUED] * 3
    assert client("EXEC") == [12] * 3
    for call in (
        ("EVAL", "return 1"),
        ("EVAL", "#!nonsense"),
        ("EVALSHA", "0"),
        ("FCALL", "writer"),
    ):
        assert world.client()(*call, 0) is PENDING


@needs_lua
def test_a_function_cannot_register_another(client: Client) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    assert "can only be called on FUNCTION LOAD" in client.error("FCALL", "late", 0)


@needs_lua
def test_a_blocking_command_in_a_script_returns_at_once(client: Client) -> None:
    client("RPUSH", "list", "a")
    script = "return redis.call('blpop', 'list', 0)"
    assert [client("EVAL", script, 0) for _ in range(2)] == [[b"list", b"a"], None]


@needs_lua
def test_monitor_shows_a_script_before_what_it_calls(world: World, client: Client) -> None:
    monitor = world.client()
    monitor("MONITOR")
    client("EVAL", "redis.call('get', 'k')", 0)
    first, second = (message.text.split(" ", 1)[1] for message in monitor.messages)
    assert first == f"""[0 {client.session.address}] "EVAL" "redis.call('get', 'k')" "0\""""
    assert second == '[0 lua] "get" "k"'


@needs_lua
def test_the_slow_log_has_scripts_calls_and_blocked_commands(world: World, client: Client) -> None:
    client("CONFIG", "SET", "slowlog-log-slower-than", 0)
    assert world.client()("BLPOP", "list", 0) is PENDING
    world.advance(5000)
    client("EVAL", "redis.call('rpush', 'list', 'a')", 0)
    entries = client("SLOWLOG", "GET", 3)
    assert [entry[3][0] for entry in entries] == [b"BLPOP", b"EVAL", b"rpush"]
    assert entries[0][2] < 5_000_000, "the wait is not counted"


@needs_lua
def test_each_error_of_a_script_is_counted_once(world: World, client: Client) -> None:
    client("SET", "k", "v")
    for script in (
        "return redis.error_reply('MINE no')",
        "return redis.call('incr', 'k')",
        "return redis.pcall('incr', 'k')",
        "return redis.call('get')",
        "error('no')",
    ):
        client.error("EVAL", script, 0)
    assert world.node.errors == {"MINE": 1, "ERR": 4}
    commands = {
        entry.name: (entry.failed, entry.rejected) for entry in world.node.commands.statistics()
    }
    assert [commands[name] for name in ("eval", "incr", "get")] == [(5, 0), (2, 0), (0, 1)]


@needs_lua
def test_a_scripts_reads_and_writes_are_its_callers(world: World, client: Client) -> None:
    caching = world.client(3)
    caching("CLIENT", "TRACKING", "ON", "NOLOOP")
    caching("EVAL", "redis.call('mget', 'own', 'read')", 1, "declared")
    caching("EVAL", "redis.call('set', 'own', 1)", 0)
    client("MSET", "declared", 1, "read", 1)
    assert invalidated(caching) == [[b"read"]]


def test_a_transaction_is_one_broadcast_for_each_prefix(world: World, client: Client) -> None:
    caching, other = world.client(3), world.client(3)
    other("CLIENT", "TRACKING", "ON")
    caching("CLIENT", "TRACKING", "ON")
    caching("GET", "a1")
    caching("CLIENT", "TRACKING", "OFF")
    caching("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a", "PREFIX", "b")
    client("MULTI")
    for key in ("a1", "b1", "a2", "c"):
        client("SET", key, 1)
    client("EXEC")
    assert invalidated(caching) == [[b"a1", b"a2"], [b"b1"]]
    assert caching.positions == [world.store.last] * 2


def test_reads_are_remembered_up_to_the_limit(world: World, client: Client) -> None:
    caching = world.client(3)
    caching("CLIENT", "TRACKING", "ON")
    caching("MGET", "a", "b", "c")
    caching("CLIENT", "TRACKING", "OFF")
    caching("CLIENT", "TRACKING", "ON")
    assert client("CONFIG", "SET", "tracking-table-max-keys", 2) is OK
    assert invalidated(caching) == [[b"a"]]
    caching("GET", "d")
    assert invalidated(caching) == [[b"b"]]
    assert list(world.node.tracking.figures().values()) == [2, 2, 0]
    caching.close()
    assert list(world.node.tracking.figures().values()) == [0, 0, 0]


def test_client_info_shows_the_tracking_mode(world: World, client: Client) -> None:
    target = world.client()
    client("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", target.session.id)
    words = client("CLIENT", "INFO").data.split()
    assert {b"flags=tB", b"redir=%d" % target.session.id} <= set(words)
    target.close()
    assert b"flags=tRB" in client("CLIENT", "INFO").data.split()


def test_a_trim_that_removes_nothing_is_logged_only_for_observers(
    world: World, client: Client
) -> None:
    client("RPUSH", "list", "a")
    client("LTRIM", "list", 0, -1)
    assert world.store.last == 1
    listener = world.client()
    listener("SUBSCRIBE", "__keyspace@0__:list")
    client("CONFIG", "SET", "notify-keyspace-events", "Kl")
    client("LTRIM", "list", 0, -1)
    assert listener.messages[-1].items[2] == b"ltrim"
    assert client("LLEN", "list") == 1


def test_a_resp2_client_gets_invalidations_on_the_connection_that_it_names(world: World) -> None:
    reader, listener, writer = world.client(), world.client(), world.client()
    reader("CLIENT", "TRACKING", "ON", "REDIRECT", listener.session.id)
    reader("GET", "early")
    writer("SET", "early", "v")
    assert listener.messages == [], "it has not subscribed, and could not parse a push"
    listener("SUBSCRIBE", "__redis__:invalidate")
    reader("GET", "k")
    writer("SET", "k", "v")
    assert listener.messages[-1].items == [b"message", b"__redis__:invalidate", [b"k"]]
    assert reader.messages == []


def test_a_tracking_client_is_notified_that_its_redirect_is_broken(world: World) -> None:
    reader, listener = world.client(3), world.client()
    reader("CLIENT", "TRACKING", "ON", "REDIRECT", listener.session.id)
    reader("GET", "k")
    listener.close()
    world.client()("SET", "k", "v")
    assert [each.items for each in reader.messages] == [
        [b"tracking-redir-broken", listener.session.id]
    ]


def test_a_cached_key_is_invalidated_when_it_expires_unread(world: World, client: Client) -> None:
    reader = world.client(3)
    reader("CLIENT", "TRACKING", "ON")
    client("SET", "k", "v", "PX", 100)
    reader("GET", "k")
    world.machine.advance(200)  # without a flush: lsm does not search its tables for expired keys
    world.node.tick()
    assert invalidated(reader) == [[b"k"]]


@pytest.mark.parametrize("mode", [(), ("BCAST",)])
def test_a_cached_key_is_invalidated_once_when_it_expires_in_a_table(mode: tuple[str, ...]) -> None:
    world = World(engine="lsm")
    writer, reader = world.client(), world.client(3)
    for key in ("k", "kept"):
        writer("SET", key, "v", "PX", 5000)
    world.settle()
    reader("CLIENT", "TRACKING", "ON", *mode)
    reader("MGET", "k", "kept")
    writer("PERSIST", "kept")
    assert invalidated(reader) == [[b"kept"]]
    reader("MGET", "k", "kept")
    world.advance(4000)
    assert invalidated(reader) == []
    world.advance(3000)
    assert invalidated(reader) == [[b"k"]]
    world.store.close()


def test_a_range_deletion_invalidates_the_cached_keys_in_it(world: World, client: Client) -> None:
    reader = world.client(3)
    reader("CLIENT", "TRACKING", "ON")
    client("MSET", "a", 1, "b", 1, "c", 1)
    reader("MGET", "a", "b", "c")
    snapshot, _ = client("SNAPSHOT", "OPEN")
    client("COMMITAT", snapshot, "WRITES", 1, "DELRANGE", "b", "c")
    assert invalidated(reader) == [[b"b"]]


def test_a_range_deletion_flushes_the_caches_whose_prefixes_it_overlaps(
    world: World, client: Client
) -> None:
    readers = {prefix: world.client(3) for prefix in ("", "a", "b", "b1", "b2", "c", "d", "e")}
    for prefix, reader in readers.items():
        reader("CLIENT", "TRACKING", "ON", "BCAST", *(("PREFIX", prefix) if prefix else ()))
    for start, stop, flushed in (("b2", "d", ["", "b", "b2", "c"]), ("d", "", ["", "d", "e"])):
        snapshot, _ = client("SNAPSHOT", "OPEN")
        client("COMMITAT", snapshot, "WRITES", 1, "DELRANGE", start, stop)
        assert [prefix for prefix in readers if invalidated(readers[prefix]) == [None]] == flushed
        assert readers[""].positions[-1] == world.store.last


def test_clients_that_have_left_do_not_stay_in_the_tracking_table(world: World) -> None:
    for _ in range(200):
        reader = world.client(3)
        reader("CLIENT", "TRACKING", "ON")
        reader("GET", "never written")
        reader.close()
    assert world.node.tracking.figures()["tracking_total_items"] < 100
