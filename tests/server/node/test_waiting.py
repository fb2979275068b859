"""Commands that wait, beside what tests/system/differential/test_waiting.py compares with Redis."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from marram.foundation.protocol.replies import NULL_ARRAY, ErrorReply
from marram.server.node.features.blocked import NO_MORE_WRITES
from tests.server.node.harness import PENDING, World


def test_a_blocked_clients_reply_waits_for_the_write_that_served_it(world: World) -> None:
    taker, reader, writer = world.client(), world.client(), world.client()
    assert taker("BLPOP", "k", 0) is PENDING
    assert reader("XREAD", "BLOCK", 0, "STREAMS", "s", "0") is PENDING
    for command in (("RPUSH", "k", "x"), ("XADD", "s", "1-1", "f", "v")):
        writer(*command)
    assert taker.deferred is not None and reader.deferred is not None
    assert taker.deferred.reply_position == 2, "the batch that took it"
    assert reader.deferred.reply_position == 3, "the entry's"
    assert world.store.committed == 0


def test_a_disconnected_or_timed_out_client_pops_nothing(world: World) -> None:
    gone, late, writer = world.client(), world.client(), world.client()
    assert gone("BLPOP", "k", "j", 0) is PENDING
    assert late("BLPOP", "k", 0.5) is PENDING
    gone.close()
    world.advance(499)
    assert late.result() is PENDING
    world.advance(1)
    assert late.result() is NULL_ARRAY
    writer("RPUSH", "k", "x")
    assert writer("LLEN", "k") == 1
    assert not world.node.waiting.by_key


def test_a_client_whose_disconnect_is_not_reported_yet_pops_nothing(world: World) -> None:
    ended, held, next_one, writer = (world.client() for _ in range(4))
    assert ended("BLPOP", "k", 0) is PENDING
    assert next_one("BLPOP", "k", 0) is PENDING
    ended.session.is_connected = held.session.is_connected = lambda: False
    writer("RPUSH", "k", "x", "y")
    assert next_one.result() == [b"k", b"x"]
    writer("CLIENT", "PAUSE", 1000)
    assert held("LPOP", "k") is PENDING
    world.advance(1000)
    assert writer("LLEN", "k") == 1


@pytest.mark.parametrize("command", ["WAITPOS 1-99 0", "WAIT 1 0"])
def test_nothing_waits_for_a_client_that_has_left(world: World, command: str) -> None:
    # Once: it was looked after, every 10 ms and for ever.
    client = world.client()
    client("SET", "k", "v")
    assert client(*command.split()) is PENDING
    waiting = client.deferred
    client.close()
    world.loop.run()
    assert waiting is not None and waiting.done


@pytest.mark.parametrize("before, after", [(500, 0), (0, 500), (200, 500), (9000, 500)])
def test_a_stream_that_expires_wakes_its_consumers(engine: str, before: int, after: int) -> None:
    """before, after: the time to live that the stream gets before and after the clients block."""
    with closing(World(engine=engine)) as world:
        writer, reader, *consumers = (world.client() for _ in range(5))
        for group in "gh":
            writer("XGROUP", "CREATE", "s", group, "$", "MKSTREAM")
        assert not before or writer("PEXPIRE", "s", before) == 1
        for consumer, group in zip(consumers, "ggh", strict=True):
            consumer("XREADGROUP", "GROUP", group, "c", "BLOCK", 0, "STREAMS", "s", ">")
        reader("XREAD", "BLOCK", 0, "STREAMS", "s", "$")
        assert not after or writer("PEXPIRE", "s", after) == 1
        world.store.checkpoint()
        world.advance(499)
        assert all(each.result() is PENDING for each in consumers)
        world.advance(2)
        assert [each.result().code for each in consumers] == ["UNBLOCKED"] * 3
        assert reader.result() is PENDING


def test_the_deadline_of_a_stream_ends_no_plain_read_after_a_consumer_has_left(
    world: World,
) -> None:
    writer, reader, consumer = (world.client() for _ in range(3))
    writer("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    writer("PEXPIRE", "s", 500)
    reader("XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    consumer("XREADGROUP", "GROUP", "g", "c", "BLOCK", 100, "STREAMS", "s", ">")
    world.advance(1000)
    assert (consumer.result(), reader.result()) == (NULL_ARRAY, PENDING)


def test_each_group_serves_its_connected_consumers_in_order(world: World) -> None:
    writer, reader = world.client(), world.client()
    groups = {name: [world.client() for _ in range(9)] for name in "gh"}
    for name, consumers in groups.items():
        writer("XGROUP", "CREATE", "s", name, "$", "MKSTREAM")
        for consumer in consumers:
            consumer("XREADGROUP", "GROUP", name, "c", "BLOCK", 0, "STREAMS", "s", ">")
    assert reader("XREAD", "BLOCK", 0, "STREAMS", "s", "1-1") is PENDING
    for consumer in groups["g"][:5]:
        consumer.session.is_connected = lambda: False

    def answered(name: str) -> list[int]:
        return [at for at, each in enumerate(groups[name]) if each.result() is not PENDING]

    writer("XADD", "s", "1-1", "f", "v")
    assert (answered("g"), answered("h"), reader.result()) == ([5], [0], PENDING)
    writer("XGROUP", "SETID", "s", "h", "0")
    assert (answered("g"), answered("h")) == ([5], [0, 1])
    writer("XGROUP", "DESTROY", "s", "h")
    assert all(each.result().text.startswith("NOGROUP") for each in groups["h"][2:])
    writer("DEL", "s")
    assert all(each.result().text.startswith("UNBLOCKED") for each in groups["g"][6:])
    assert reader.result() is PENDING
    writer("XADD", "s", "2-1", "f", "v")
    assert reader.result() is not PENDING
    assert not world.node.waiting.by_key


def test_a_group_that_is_destroyed_after_an_xack_in_one_exec_fails_its_consumers(
    world: World,
) -> None:
    writer, consumer = world.client(), world.client()
    writer("XADD", "s", "1-1", "f", "v")
    writer("XGROUP", "CREATE", "s", "g", "0")
    for _ in range(2):
        consumer("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">")
    for command in "MULTI", "XACK s g 1-1", "XGROUP DESTROY s g", "EXEC":
        assert consumer.result() is PENDING
        writer(*command.split())
    assert consumer.result().text.startswith("NOGROUP")


def test_waiters_are_served_behind_those_of_another_type_and_behind_a_rotation(
    world: World,
) -> None:
    rotating, popping, ranking, writer = (world.client() for _ in range(4))
    assert rotating("BLMOVE", "k", "k", "LEFT", "RIGHT", 0) is PENDING
    assert popping("BLPOP", "k", 0) is PENDING
    assert ranking("BZPOPMIN", "k", 0) is PENDING
    writer("ZINCRBY", "k", 2, "m")
    assert ranking.result() == [b"k", b"m", 2]
    writer("RPUSH", "k", "x", "y")
    assert (rotating.result(), popping.result()) == (b"x", [b"k", b"y"])


def test_each_waiter_that_stays_in_the_queue_is_tried_once(world: World) -> None:
    *departed, last, idle, writer = (world.client() for _ in range(33))
    tried: list[int] = []

    def is_connected(number: int) -> bool:
        tried.append(number)
        return False

    for client in (*departed, last, idle):
        assert client("BLPOP", "k", 0) is PENDING
    for number, client in enumerate([*departed, idle]):
        client.session.is_connected = partial(is_connected, number)
    writer("RPUSH", "k", "x")
    assert (last.result(), tried) == ([b"k", b"x"], list(range(30)))


def test_client_unblock_in_exec_keeps_the_position_that_the_reply_waits_for(world: World) -> None:
    writer, waiter, killer = world.client(), world.client(), world.client()
    assert waiter("BLPOP", "q", 0) is PENDING
    writer("SET", "k", "v")
    killer("MULTI")
    killer("GET", "k")
    killer("CLIENT", "UNBLOCK", waiter.session.id)
    assert killer("EXEC") == [b"v", 1]
    assert killer.reply_position == 1, "the write that it was shown"


@pytest.mark.parametrize("timeout", ["-1", "x", "nan", "1e300"])
def test_an_invalid_timeout_is_refused(world: World, timeout: str) -> None:
    assert world.client().error("BLPOP", "k", timeout).startswith("ERR timeout is")


def test_becoming_a_replica_ends_blocked_pops_and_keeps_blocked_reads(world: World) -> None:
    taker, reader = world.client(), world.client()
    assert taker("BLPOP", "k", 0) is PENDING
    assert reader("XREAD", "BLOCK", 0, "STREAMS", "s", "0") is PENDING
    world.client()("REPLICAOF", "127.0.0.1", 1)
    assert taker.result() == ErrorReply(NO_MORE_WRITES)
    assert reader.result() is PENDING
