"""Libraries of functions: kept like data, and gone with it (server/node/units/libraries.py)."""

from __future__ import annotations

import pytest

from marram.foundation.coding.batch import OWN_KEYSPACE
from marram.foundation.options import Options
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.node.settings import Settings
from marram.storage.store.opening import open_store
from tests.server.node.harness import World
from tests.server.node.replicas import Net, told

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")

COUNTER = """#!lua name=counter
local n = 0
redis.register_function('next', function() n = n + 1 return n end)
local function store(keys, args) return redis.call('set', keys[1], args[1]) end
redis.register_function('store', store)
redis.register_function{function_name='look', flags={'no-writes'},
  callback=function(keys) return redis.call('get', keys[1]) end}
redis.register_function{function_name='force', flags={'allow-oom'}, callback=store}
"""
OTHER = "#!lua name=other\nredis.register_function('%s', function() return '%s' end)"


def test_libraries_survive_a_power_cut_and_flushall() -> None:
    world = World()
    client = world.client()
    assert client("FUNCTION", "LOAD", COUNTER) == b"counter"
    assert client("FCALL", "store", 1, "k", "v") == OK
    client("FLUSHALL")
    world.settle()
    again = World(machine=world.machine.crash_clone(0.0, 1))
    client = again.client()
    assert client("FUNCTION", "LIST", "WITHCODE")[0][b"library_code"] == COUNTER.encode()
    assert client("FCALL", "STORE", 1, "k", "v") == OK
    client("FUNCTION", "DELETE", "counter")
    again.settle()
    client = World(machine=again.machine.crash_clone(0.0, 1)).client()
    assert client.error("FCALL", "next", 0) == "ERR Function not found"


def test_a_replica_has_the_libraries_and_may_call_read_only_functions() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    client = primary.client()
    client("FUNCTION", "LOAD", COUNTER)
    client("FCALL", "store", 1, "k", "v")
    net.settle()
    there = replica.client()
    assert told(there, "FCALL", "look", 1, "k") == b"v"
    assert there.error("FCALL", "store", 1, "k", "w").startswith("READONLY ")
    assert there.error("FCALL", "next", 0).startswith("READONLY "), "it does not say that it reads"
    assert there.error("FUNCTION", "DELETE", "counter").startswith("READONLY ")
    client("FUNCTION", "FLUSH")
    net.settle()
    assert there.error("FCALL", "look", 1, "k") == "ERR Function not found"


def test_a_reply_waits_for_the_library_that_it_shows() -> None:
    world = World()
    client, other = world.client(), world.client()
    assert client("FUNCTION", "LIST") == []
    client("FUNCTION", "LOAD", COUNTER)
    loaded = world.store.last
    assert client.reply_position == loaded
    for words in (["FCALL", "next", 0], ["FUNCTION", "LIST"], ["FUNCTION", "DUMP"]):
        other(*words)
        assert other.reply_position == loaded
    assert other.error("FCALL", "nosuch", 0)
    assert other.reply_position == loaded
    world.settle()
    assert other("FCALL", "next", 0) == 2
    assert other.reply_position == 0
    world.close()


def test_a_refused_load_changes_nothing() -> None:
    world = World()
    client = world.client()
    client("FUNCTION", "LOAD", COUNTER)
    before = client("FUNCTION", "DUMP")
    position = world.store.last
    both = (OTHER % ("a", "a")).replace("name=other", "name=x")
    for words in (
        ["LOAD", COUNTER],
        ["LOAD", OTHER % ("Next", "x")],
        ["LOAD", "REPLACE", COUNTER + "error('late')"],
        ["RESTORE", before],
        ["RESTORE", b"x" + before, "REPLACE"],
        ["DELETE", "x"],
    ):
        assert isinstance(client("FUNCTION", *words), ErrorReply)
    assert client("FUNCTION", "DUMP") == before
    assert world.store.last == position
    assert client("FCALL", "next", 0) == 1
    client("FUNCTION", "LOAD", both)
    client("FUNCTION", "RESTORE", before, "FLUSH")
    assert client("FUNCTION", "DUMP") == before
    world.close()


def test_a_library_keeps_its_state_while_other_libraries_change() -> None:
    world = World()
    client = world.client()
    client("FUNCTION", "LOAD", COUNTER)
    assert [client("FCALL", "next", 0) for _ in range(3)] == [1, 2, 3]
    client("FUNCTION", "LOAD", OTHER % ("a", "x"))
    client("FUNCTION", "LOAD", "REPLACE", OTHER % ("b", "y"))
    client("SCRIPT", "FLUSH")
    assert client("FCALL", "next", 0) == 4
    assert client("FCALL", "b", 0) == b"y"
    assert client.error("FCALL", "a", 0) == "ERR Function not found"
    client("FUNCTION", "LOAD", "REPLACE", COUNTER)
    assert client("FCALL", "next", 0) == 1
    world.close()


def test_the_servers_own_keys_cause_no_keyspace_notification() -> None:
    world = World()
    client, listener = world.client(), world.client()
    client("CONFIG", "SET", "notify-keyspace-events", "KEA")
    listener("PSUBSCRIBE", "__key*")
    client("FUNCTION", "LOAD", COUNTER)
    client("ACL", "SETUSER", "ann", "on")
    client("SET", "k", "v")
    assert [message.items[2] for message in listener.messages[1:]] == [
        b"__keyspace@0__:k",
        b"__keyevent@0__:set",
    ]
    world.close()


def test_a_function_is_one_batch_and_a_part_of_execs() -> None:
    world = World()
    client = world.client()
    client("MULTI")
    client("FUNCTION", "LOAD", COUNTER)
    client("FCALL", "store", 1, "k", "v")
    client("GET", "k")
    before = world.store.last
    assert client("EXEC") == [b"counter", OK, b"v"]
    assert world.store.last == before + 1
    world.close()


def test_beyond_the_memory_limit_a_function_runs_if_it_says_so() -> None:
    world = World(engine="memory")
    client = world.client()
    client("FUNCTION", "LOAD", COUNTER)
    client("SET", "a", b"x" * 100_000)
    client("CONFIG", "SET", "maxmemory", "1kb")
    for name in ("store", "next"):
        assert client.error("FCALL", name, 1, "k", "v").startswith("OOM ")
    assert client("FCALL", "look", 1, "k") is None
    assert client("FCALL", "force", 1, "k", "v") == OK
    assert client("FCALL", "look", 1, "k") == b"v"
    assert client.error("EVAL", "#!lua\nreturn 1", 0).startswith("OOM ")
    assert client("EVAL", "#!lua flags=allow-oom\nreturn redis.call('set', 'k', 1)", 0) == OK
    world.close()


def test_a_busy_function_is_ended_by_function_kill() -> None:
    world = World(settings=Settings(busy_script_ms=0))
    client, other = world.client(), world.client()
    said: list[object] = []

    class Bystander:
        """Asks while the function runs."""

        def serve(self) -> None:
            said.append(other("FUNCTION", "STATS")[b"running_script"])
            said.extend((other.error("GET", "a"), other.error("SCRIPT", "KILL")))
            said.append(other("FUNCTION", "KILL"))

        def end(self) -> None:
            """It is over."""

    world.node.scripts.shell = Bystander()
    loop = "#!lua name=l\nredis.register_function('loop', function() while true do end end)"
    client("FUNCTION", "LOAD", loop)
    assert "killed by user" in client.error("FCALL", "LOOP", 0)
    busy = (
        "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
    )
    stats = {b"name": b"loop", b"command": [b"FCALL", b"LOOP", b"0"], b"duration_ms": 0}
    assert said[:4] == [stats, busy, busy, OK]
    world.close()


def test_a_backup_has_the_libraries() -> None:
    world = World(settings=Settings(backup_dir="/backups"))
    client = world.client()
    client("FUNCTION", "LOAD", COUNTER)
    client("BACKUP", "monday")
    copy = open_store("/backups/monday", world.machine, Options(engine=world.store.engine.name))
    assert copy.engine.spaces[OWN_KEYSPACE].get(b"functions") == client("FUNCTION", "DUMP")
    copy.close()
    world.close()


def test_server_is_valkeys_name_for_redis() -> None:
    world = World()
    client = world.client()
    assert client("EVAL", "return server.call('set', 'k', 'v')", 0) == OK
    code = "server.register_function('look', function() return server.call('get', 'k') end)"
    assert client("FUNCTION", "LOAD", f"#!lua name=valkey\n{code}") == b"valkey"
    assert client("FCALL", "look", 0) == b"v"
    assert "readonly" in client.error("EVAL", "server.call = nil", 0)
    world.close()
