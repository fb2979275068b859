"""A key that expires while its slot moves: only its owner reports that, and exactly once."""

from __future__ import annotations

import pytest

from marram.cluster.sharding.moves import Moves
from tests.server.node.test_shards import begin, move, net, shard
from tests.server.node.watching import Watcher

__all__ = ["net"]


def watching(net):
    watcher = Watcher(net, "a")
    watcher.read()
    return watcher


def kinds_at_rest(net, watcher):
    net.heal()
    net.delay_ms = lambda: 30
    net.advance(10_000)
    assert shard(net, "a").moves == shard(net, "b").moves == Moves()
    watcher.read()
    return [event.kind for event in watcher.events]


def wait_for(net, condition):
    while not condition():
        net.advance(1)
        assert net.now_ms < 60_000


def test_a_key_that_the_source_had_not_deleted_yet_expires_at_the_target(net):
    a, b = begin(net, "ab").values()
    watcher = watching(net)
    a.world.store.expiry.is_active = False  # as if it had a backlog
    a("SET", "k", "v", "PX", 10)
    net.advance(100)
    move(net, b, "0-16383")
    assert kinds_at_rest(net, watcher) == ["put", "delete"]


@pytest.mark.parametrize("is_hash", [False, True])
def test_the_source_does_not_expire_what_the_target_has_renewed(net, is_hash):
    a, b = begin(net, "ab").values()
    if is_hash:
        a("HSET", "k", "f", "v", "g", "v")
        a("HPEXPIRE", "k", 1000, "FIELDS", 1, "f")
    else:
        a("SET", "k", "v", "PX", 1000)
    net.settle()
    watcher, listener = watching(net), a.world.client()
    a("CONFIG", "SET", "notify-keyspace-events", "KA")
    listener("SUBSCRIBE", "__keyspace@0__:k")
    listener.messages.clear()
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "0-16383")
    wait_for(net, lambda: shard(net, "a").moves.leaving)
    net.delay_ms = lambda: 3000 if shard(net, "b").own else 5  # of the confirmation
    wait_for(net, lambda: shard(net, "b").own)
    b("SET", "k", "renewed")
    net.advance(2000)
    assert shard(net, "a").moves.leaving
    assert kinds_at_rest(net, watcher) == ["put"]
    assert not listener.messages


def test_a_cancelled_import_does_not_expire_what_the_source_has_renewed(net):
    a, b = begin(net, "ab").values()
    move(net, b, "0")  # so that the watch follows both shards
    a("SET", "k", "v", "PX", 1000)
    for first in "az":  # the key is neither swept at once, nor copied last
        a("MSET", *[word for number in range(800) for word in (f"{first}{{k}}{number}", "v")])
    net.settle()
    watcher = watching(net)
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "1-16383")
    wait_for(net, lambda: b.world.store.engine.spaces[0].get(b"k"))
    net.cut(a.world, b.world)
    a("PERSIST", "k")
    net.advance(1000)
    b("CLUSTER", "TAKE", "NOTHING")
    assert kinds_at_rest(net, watcher) == ["expire"]
    assert a("GET", "k") == b"v"


def test_each_key_expires_once_whichever_step_of_a_move_its_deadline_meets(net):
    a, b = begin(net, "ab").values()
    watcher = watching(net)
    for ttl_ms in range(1, 1000, 2):
        a("SET", f"k{ttl_ms}", "v", "PX", ttl_ms)
    net.delay_ms = lambda: 30
    b("CLUSTER", "TAKE", "0-8191")
    assert kinds_at_rest(net, watcher) == ["put"] * 500 + ["delete"] * 500
    assert len({event.key for event in watcher.events if event.is_expired}) == 500
