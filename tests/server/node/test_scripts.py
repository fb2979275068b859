"""What scripts may do, and how it is logged (server/node/units/scripts.py)."""

from __future__ import annotations

from hashlib import sha1

import pytest

from marram.foundation.protocol.replies import OK, Push
from marram.server.node.settings import Settings
from tests.server.node.harness import Client, World

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")

TWICE = """
redis.call('set', KEYS[1], ARGV[1])
redis.call('incr', KEYS[2])
return redis.call('get', KEYS[1])
"""


def test_a_script_is_one_batch_and_sees_its_own_writes(world: World, client: Client) -> None:
    before = world.store.last
    assert client("EVAL", TWICE, 2, "a", "n", "x") == b"x"
    assert client.reply_position == world.store.last == before + 1
    for words in (["MULTI"], ["SET", "b", 1], ["EVAL", TWICE, 2, "a", "n", "y"], ["INCR", "b"]):
        client(*words)
    assert client("EXEC") == [OK, b"y", 2]
    assert world.store.last == before + 2
    client("MULTI")
    client("EVAL", TWICE, 2, "a", "n", "z")
    client("EVAL", TWICE, 2, "a", "n", "z")
    assert client("EXEC") == [b"z", b"z"]
    assert world.store.last == before + 3


def test_a_scripts_writes_before_its_error_are_kept_and_published(
    world: World, client: Client
) -> None:
    listener = world.client()
    listener("SUBSCRIBE", "c")
    assert "late" in client.error(
        "EVAL", "redis.call('set', 'a', 1) redis.call('publish', 'c', 'm') error('late')", 0
    )
    assert client("GET", "a") == b"1"
    assert listener.messages[-1] == Push([b"message", b"c", b"m"])
    assert listener.positions[-1] == world.store.last


def test_a_script_has_its_callers_permissions(world: World, client: Client) -> None:
    client("ACL", "SETUSER", "ann", "on", "nopass", "~a*", "+eval", "+get", "+set")
    ann = world.client()
    ann("AUTH", "ann", "")
    assert ann("EVAL", "return redis.call('set', 'a1', 1)", 0) == OK
    assert "can't access at least one of the keys" in ann.error("EVAL", "redis.call('get','b')", 0)
    assert "can't run this command" in ann.error("EVAL", "redis.call('del','a1')", 0)
    assert client("ACL", "LOG")[0][b"context"] == b"lua"
    client("SELECT", 3)
    client("EVAL", "redis.call('set', 'here', 1) redis.call('select', 5)", 0)
    assert client("GET", "here") == b"1"


def test_a_forbidden_call_in_a_script_is_refused_each_time(world: World, client: Client) -> None:
    bob = world.client()
    client("ACL", "SETUSER", "bob", "on", "nopass", "~a*", "+eval", "+get")
    bob("AUTH", "bob", "")
    for _ in range(2):  # the second time the command's name is known, and who came before was free
        assert "not allowed from script" in client.error("EVAL", "return redis.call('Multi')", 0)
        assert "Wrong number of args" in client.error("EVAL", "return redis.call('Get')", 0)
        assert client("EVAL", "return redis.call('Get', 'b')", 0) is None
        assert "can't access" in bob.error("EVAL", "return redis.call('Get', 'b')", 0)
        assert "Write commands" in client.error("EVAL_RO", "return redis.call('Set', 'a', 1)", 0)
        assert client("EVAL", "return redis.call('Set', 'a', 1)", 0) == OK


def test_scripts_cached_by_eval_are_evicted_and_loaded_ones_stay(client: Client) -> None:
    loaded = [client("SCRIPT", "LOAD", f"return -{i}") for i in range(600)]
    for i in range(600):
        assert client("EVAL", f"return {i}", 0) == i
    assert client("EVALSHA", loaded[0], 0) == 0
    given = [sha1(b"return %d" % i).hexdigest() for i in (0, 99, 100, 599)]
    assert client("SCRIPT", "EXISTS", *given) == [0, 0, 1, 1]


def test_a_busy_script_can_be_ended_until_it_writes() -> None:
    world = World(settings=Settings(busy_script_ms=0))
    client, other = world.client(), world.client()
    said: list[str] = []

    class Bystander:
        """Asks while the script runs."""

        def serve(self) -> None:
            said.append(other.error("GET", "a"))
            killed = other("SCRIPT", "KILL")
            said.append("OK" if killed == OK else killed.text)

        def end(self) -> None:
            said.append("over")

    world.node.scripts.shell = Bystander()
    assert "killed by user" in client.error("EVAL", "while true do end", 0)
    assert said[0].startswith("BUSY ") and said[1:] == ["OK", "over"]
    said.clear()
    text = "redis.call('set','a',1) for i = 1, 1000000 do end return redis.call('incr','a')"
    assert client("EVAL", text, 0) == 2
    assert said[1].startswith("UNKILLABLE ") and said[-1] == "over"
    assert other("GET", "a") == b"2"
    world.close()


def test_read_only_scripts_run_on_a_store_that_refuses_writes() -> None:
    world = World()
    client = world.client()
    client("SET", "a", 1)
    world.store.writer.refuse("it is a replica")
    assert client("EVAL", "return redis.call('get','a')", 0) == b"1"
    assert "READONLY" in client.error("EVAL", "return redis.call('incr','a')", 0)
    assert client("GET", "a") == b"1"
    world.store.writer.refuse("")
    world.close()


def test_a_script_may_return_a_long_status_line(client: Client) -> None:
    # Once: an error, though what the script wrote was written.
    assert client("EVAL", "return {ok=string.rep('x', 70000)}", "0").text == "x" * 70_000
