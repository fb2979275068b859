"""Rule modifiers-stay-with-the-request: each modifier is tried with each kind of wait."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import pytest

from marram.foundation.protocol.replies import NO_REPLY, OK, ErrorReply, Push, Reply
from marram.server.node.deferred import Deferred
from tests.machine import needs_lua
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net, NetHooks
from tests.server.node.test_large_values import ELEMENTS, begin

End = Callable[[], object]


class Wait(NamedTuple):
    """begin(another client) makes these commands wait, and returns what ends the wait."""

    begin: Callable[[Client], End]
    write: str
    read: str = ""


def background(other: Client) -> End:
    return lambda: None


def pause(other: Client) -> End:
    other("CLIENT", "PAUSE", 60_000)
    return other.world.node.clients.unpause


def stall(other: Client) -> End:
    other.world.node.clients.stall(True)
    return lambda: other.world.node.clients.stall(False)


def no_leader(other: Client) -> End:
    other.world.node.clients.await_leader(True)
    return lambda: other.world.node.clients.await_leader(False)


def slot_move(other: Client) -> End:
    clients = other.world.node.clients
    clients.is_moving = lambda session, row, args: row.has_keys
    clients.stall(True)  # closes the fast path, as a node of a cluster does

    def end() -> None:
        clients.is_moving = None
        clients.stall(False)

    return end


def write_lock(other: Client) -> End:
    held = other("SNAPSHOT", "LOCK")[0]
    return lambda: other("SNAPSHOT", "CLOSE", held)


def rename(other: Client) -> End:
    begin(other, "RENAME", "live", "renamed")
    return lambda: None


def empty_keys(other: Client) -> End:
    def end() -> None:
        other("RPUSH", "list", "v")
        other("XADD", "stream", "*", "f", "v")

    return end


def pause_then_empty_keys(other: Client) -> End:
    unpause = pause(other)

    def end() -> None:
        unpause()
        other.world.loop.run()
        empty_keys(other)()

    return end


WAITS = {
    "first use of a large collection": Wait(background, "RPUSH stored v", "LLEN stored"),
    "copy of a large collection": Wait(background, "RENAME live new", "DUMP live"),
    "another client's rename": Wait(rename, "SET live v"),
    "blocked": Wait(empty_keys, "BLPOP list 0", "XREAD BLOCK 0 STREAMS stream 0"),
    "pause": Wait(pause, "SET k v", "GET k"),
    "pause, script": Wait(pause, "EVAL return(redis.call('set','k','v')) 0"),
    "pause, then blocked": Wait(
        pause_then_empty_keys, "BLPOP list 0", "XREAD BLOCK 0 STREAMS stream 0"
    ),
    "write stall": Wait(stall, "SET k v"),
    "write lock": Wait(write_lock, "SET k v"),
    "no leader": Wait(no_leader, "SET k v", "GET k"),
    "slot move": Wait(slot_move, "SET k v", "GET k"),
}
EACH_WAIT = pytest.mark.parametrize(
    "name", [pytest.param(name, marks=needs_lua if "script" in name else ()) for name in WAITS]
)


@pytest.fixture
def net() -> Net:
    """A primary `a` with two large lists, of which `stored` is not decoded yet."""
    net = Net()
    first = net.world("a").client()
    first("RPUSH", "stored", *ELEMENTS)
    first("SAVE")
    net.restart("a", min_acks=0).client()("RPUSH", "live", *ELEMENTS)
    return net


def cut_off_replica(net: Net) -> World:
    """Give the primary a replica that counts as connected, but receives nothing."""
    replica = net.world("b", "a")
    net.settle()
    net.cut(net.worlds["a"], replica)
    return net.worlds["a"]


def after_wait(net: Net, client: Client, wait: Wait, command: str, *modifier: Any) -> Deferred:
    other = client.world.client()
    client(*modifier)
    end = wait.begin(other)
    waiting = begin(client, *command.split())
    end()
    net.settle()
    assert waiting.done
    assert not isinstance(waiting.reply, ErrorReply)
    return waiting


def check_is_in_doubt(net: Net, position: int) -> None:
    primary = net.worlds["a"]
    hooks = primary.node.replication.hooks
    assert isinstance(hooks, NetHooks)
    assert primary.store.committed < position
    net.advance(300)
    assert hooks.given_up == [(position, position)]


@EACH_WAIT
def test_a_write_keeps_its_ack_level_while_it_waits(net: Net, name: str) -> None:
    primary, wait = cut_off_replica(net), WAITS[name]
    client = primary.client()
    waiting = after_wait(net, client, wait, wait.write, "ACKS", 1, "TIMEOUT", 250)
    check_is_in_doubt(net, waiting.reply_position)
    client("SET", "next", "v")
    net.settle()
    assert primary.store.committed == primary.store.last, "the next write has no level"


@EACH_WAIT
def test_wait_counts_no_replica_that_lacks_a_write_which_had_to_wait(net: Net, name: str) -> None:
    primary, wait = cut_off_replica(net), WAITS[name]
    client = primary.client()
    after_wait(net, client, wait, wait.write, "ACKS", 0)
    assert client("WAIT", 0, 100) == 0
    assert client("WAITAOF", 0, 0, 100)[1] == 0


@pytest.mark.parametrize("change", ["SETUSER app off", "DELUSER app", "DELUSER missing"])
def test_a_change_of_users_has_its_ack_level(change: str) -> None:
    net = Net()
    client = net.world("a").client()
    client("ACL", "SETUSER", "app", "on")
    cut_off_replica(net)
    client("ACKS", 1, "TIMEOUT", 250)
    client("ACL", *change.split())
    net.settle()
    check_is_in_doubt(net, client.reply_position)


def test_a_repeated_removal_of_a_user_waits_for_the_first() -> None:
    net = Net()
    primary, replica = net.world("a", min_acks=1), net.world("b", "a")
    net.settle()
    net.advance(100)
    primary.client()("ACL", "SETUSER", "app", "on")
    net.settle()
    net.cut(primary, replica)
    for removed in 1, 0:
        client = primary.client()
        assert client("ACL", "DELUSER", "app") == removed
        net.settle()
        assert client.reply_position > primary.store.committed


def test_removing_an_absent_user_writes_nothing_while_replicas_are_missing() -> None:
    """That write could not commit, and all scans would wait for it."""
    primary = Net().world("a", min_acks=1)
    last = primary.store.last
    assert primary.client().error("ACL", "DELUSER", "absent").startswith("NOREPLICAS")
    assert primary.store.last == last


@EACH_WAIT
def test_a_reply_is_skipped_however_long_it_waits(net: Net, name: str) -> None:
    client, wait = net.worlds["a"].client(), WAITS[name]
    assert after_wait(net, client, wait, wait.write, "CLIENT", "REPLY", "SKIP").reply is NO_REPLY
    assert client("ECHO", "next") == b"next"


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name, wait in WAITS.items() if wait.read])
@pytest.mark.parametrize(("mode", "caching"), [("OPTIN", "YES"), ("OPTOUT", "NO")])
def test_a_read_keeps_its_caching_while_it_waits(
    net: Net, name: str, mode: str, caching: str
) -> None:
    world, wait = net.worlds["a"], WAITS[name]
    client = world.client(3)
    client("CLIENT", "TRACKING", "ON", mode)
    after_wait(net, client, wait, wait.read, "CLIENT", "CACHING", caching)
    client("GET", "next")
    client.messages.clear()
    world.client()(
        "MSET", *[w for key in ("stored", "live", "stream", "k", "next") for w in (key, 1)]
    )
    net.settle()
    (message,) = client.messages
    assert (message == Push([b"invalidate", [b"next"]])) == (caching == "NO")


def test_a_tracking_client_gets_no_dump_that_is_older_than_its_invalidation(net: Net) -> None:
    client, other = net.worlds["a"].client(3), net.worlds["a"].client()
    client("CLIENT", "TRACKING", "ON")
    waiting = begin(client, "DUMP", "live")
    other("RPUSH", "live", "more")
    net.settle()
    assert waiting.reply == other("DUMP", "live")


def test_client_reply_works_when_it_is_itself_postponed(net: Net) -> None:
    client, wait = net.worlds["a"].client(), WAITS["pause"]
    assert after_wait(net, client, wait, "CLIENT REPLY ON", "CLIENT", "REPLY", "OFF").reply == OK
    assert after_wait(net, client, wait, "CLIENT REPLY SKIP", "PING").reply is NO_REPLY
    assert (client("ECHO", "1"), client("ECHO", "2")) == (NO_REPLY, b"2")


def test_a_blocked_write_takes_nothing_if_its_replicas_have_left(net: Net) -> None:
    primary = cut_off_replica(net)
    client, other = primary.client(), primary.client()
    client("ACKS", 1)
    waiting = begin(client, "BLPOP", "list", "0")
    primary.node.replication.levels.left(net.worlds["b"].node.replication.node_id)
    other("RPUSH", "list", "v")
    assert waiting.reply.text.startswith("NOREPLICAS")
    assert other("LLEN", "list") == 1


class Accepting:
    """A target of MIGRATE that accepts everything."""

    def exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        return [OK] * len(commands)

    def close(self) -> None:
        pass


def test_the_deletion_of_a_migrated_key_has_the_ack_level(net: Net) -> None:
    primary = cut_off_replica(net)
    primary.node.copies.connect = lambda host, port, timeout_s: Accepting()
    wait = Wait(background, "MIGRATE target 1 live 0 1000")
    waiting = after_wait(net, primary.client(), wait, wait.write, "ACKS", 1, "TIMEOUT", 250)
    check_is_in_doubt(net, waiting.reply_position)


@needs_lua
def test_an_ack_level_is_for_scripts_that_may_write_also_inside_a_transaction(net: Net) -> None:
    client = cut_off_replica(net).client()
    client("ACKS", 1, "TIMEOUT", 250)
    assert client("EVAL_RO", "return 1", 0) == 1
    client("MULTI")
    client("EVAL", "return redis.call('set', 'k', 'v')", 0)
    assert client("EXEC") == [OK]
    net.settle()
    check_is_in_doubt(net, client.reply_position)
