"""Groups that share the keys, without sockets: slots move while both serve."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest

from marram.api.client.feeds import Feed
from marram.cluster.sharding.moves import Moves
from marram.cluster.sharding.slot_map import decode
from marram.errors import LogGone
from marram.foundation.coding.batch import OWN_KEYSPACE, Batch, put
from marram.foundation.coding.event import Event
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import NULL_ARRAY, OK, ErrorReply
from marram.server.sharding.broadcast import UNSENT_MAX
from marram.server.sharding.shard_leader import ShardLeader
from marram.server.sharding.slot_migration import SlotImporter
from marram.storage.store.store import ARRIVES_KEY
from tests.depth import SEED, deep
from tests.machine import needs_lua
from tests.server.node import harness
from tests.server.node.harness import PENDING, Client, World
from tests.server.node.replicas import Net
from tests.server.node.watching import Watcher, check
from tests.simulated.disk import MemoryEnv


@pytest.fixture
def net(engine: str) -> Iterator[Net]:
    if engine == "lsm":
        harness.defaults["memtable_bytes"] = 4096  # a flush now and then, not after each batch
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def begin(net: Net, names: str) -> dict[str, Client]:
    """Groups of one member each; the first one has all slots. Returns a client for each."""
    for name in names:
        net.world(name, cluster="new", beside="" if name == names[0] else names[0])
    net.advance(3000)
    return {name: net.worlds[name].client() for name in names}


def shard(net: Net, name: str) -> Any:
    return net.worlds[name].node.member.membership.shard


def shard_leader(net: Net, name: str) -> Any:
    return net.worlds[name].node.member.membership.shard_leader


def is_held(net: Net, name: str) -> bool:
    """Whether a leader holds commands back."""
    return bool(net.worlds[name].node.member.membership.why_held())


def move(net: Net, client: Client, slots: str) -> None:
    """Have the client's group take slots, and wait until it has them."""
    client("CLUSTER", "TAKE", slots)
    for _ in range(100):
        net.advance(100)
        if "arriving" not in json.loads(client("CLUSTER", "STATUS"))["groups"][0]:
            return
    raise AssertionError(client("CLUSTER", "STATUS"))


def test_slots_move_with_their_keys_and_both_shards_record_it(net: Net) -> None:
    clients = begin(net, "ab")
    keys = [f"k{number}" for number in range(200)]
    for key in keys:
        clients["a"]("SET", key, key, "PX", 10**9)
    clients["a"]("HSET", "h", "f", "v")
    move(net, clients["b"], "0-8191")
    net.advance(3000)
    assert shard(net, "a").own | shard(net, "b").own == ALL_SLOTS
    for key in keys:
        at, other = ("b", "a") if slot_of(key.encode()) < 8192 else ("a", "b")
        assert clients[at]("GET", key) == key.encode()
        assert 0 < clients[at]("PTTL", key) <= 10**9
        assert f"MOVED {slot_of(key.encode())} {at}:7379" in clients[other].error("GET", key)
    assert clients["a"]("DBSIZE") + clients["b"]("DBSIZE") == 201
    spaces = [net.worlds[name].store.engine.spaces[0] for name in "ab"]
    assert sum(map(len, spaces)) == 201, "nothing is left where it was"


def test_a_follower_redirects_the_reads_of_a_moved_slot_before_its_keys_are_deleted(
    net: Net,
) -> None:
    a, b = begin(net, "ab").values()
    follower = net.world("f", cluster="a")
    a("SET", "k", "v")
    net.advance(1000)
    reader = follower.client()
    assert (reader("READONLY"), reader("GET", "k")) == (OK, b"v")
    # The deletions arrive before the follower's next tick.
    follower.node.member.membership.tick = lambda now_ns: None
    move(net, b, str(slot_of(b"k")))
    net.advance(200)
    assert not follower.store.engine.spaces[0]
    assert reader.error("GET", "k") == f"MOVED {slot_of(b'k')} b:7379"


@pytest.mark.parametrize("ahead_s", [-3600, 3600])
def test_moved_keys_keep_their_ttl_although_the_wall_clocks_differ(net: Net, ahead_s: int) -> None:
    a, b = begin(net, "ab").values()
    machine = net.worlds["b"].machine
    machine.set_wall_ms(machine.wall_ms() + ahead_s * 1000)
    a("SET", "k", "v", "EX", 1800)
    a("SET", "late", "v", "PXAT", 2**63 - 1)
    a("HSET", "h", "f", "v")
    a("HEXPIRE", "h", 1800, "FIELDS", 1, "f")
    move(net, b, "0-16383")
    assert 1700 < b("TTL", "k") <= 1800
    assert 1700 < b("HTTL", "h", "FIELDS", 1, "f")[0] <= 1800
    assert b("GET", "late") == b"v"


@pytest.mark.slow
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
def test_a_node_that_listens_on_a_wildcard_is_named_by_an_address_that_reaches_it(
    net: Net, wildcard: str
) -> None:
    net.listens_on = wildcard
    clients = begin(net, "abc")
    net.world("d", cluster="b")
    net.advance(3000)
    for name, slots in (("b", "0-99"), ("c", "100-199")):
        move(net, clients[name], slots)
    net.stop("d")
    net.advance(5000)
    assert clients["b"].error("GET", "k") == f"MOVED {slot_of(b'k')} a:7379"
    for name, client in clients.items():
        client("CLIENT", "SETINFO", "LIB-NAME", "marram")  # which is told of all nodes
        hosts = [[node[0] for node in run[2:]] for run in client("CLUSTER", "SLOTS")]
        assert hosts == [[b"b", b"d"], [b"c"], [b"a"]], f"as {name} describes the cluster"


def test_unchanged_gossip_is_not_decoded_again(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    clients = begin(net, "abc")
    move(net, clients["b"], "0-99")
    net.advance(8000)
    read: list[bytes] = []
    monkeypatch.setattr("marram.cluster.sharding.slot_map.decode", read.append)
    net.advance(5000)
    assert not read


def test_only_shards_may_send_cluster_give_and_cluster_hear(net: Net) -> None:
    clients = begin(net, "ab")
    other = shard(net, "b").shard_id.hex()
    assert "only another shard" in clients["a"].error("CLUSTER", "GIVE", "0-99", other)
    assert "only another shard" in clients["a"].error("CLUSTER", "HEAR", other, "{}")
    clients["a"]("ACL", "SETUSER", "default", "-cluster")  # which members do not need
    move(net, clients["b"], "0-99")
    assert len(shard(net, "b").own) == 100


def test_many_keys_and_large_values_move(net: Net) -> None:
    clients = begin(net, "ab")
    for number in range(3000):
        clients["a"]("SET", f"k{number}", "v" * 100)
    clients["a"]("SET", "large", "v" * 3_000_000)
    net.settle()
    move(net, clients["b"], "0-16383")
    assert clients["b"]("DBSIZE") == 3001
    assert clients["b"]("STRLEN", "large") == 3_000_000


def test_a_shard_without_room_says_so_and_takes_slots_once_there_is_some(net: Net) -> None:
    a, b = begin(net, "ab").values()
    a("SET", "k", "v" * 10_000)
    b("CONFIG", "SET", "maxmemory", "5000")
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(3000)
    (problem,) = json.loads(b("CLUSTER", "STATUS"))["problems"]
    assert "cannot take its slots: " in problem
    assert "max_bytes is 5000" in problem
    assert a("GET", "k") == b"v" * 10_000
    b("CONFIG", "SET", "maxmemory", "0")
    net.advance(3000)
    assert json.loads(b("CLUSTER", "STATUS"))["problems"] == []
    assert b("GET", "k") == b"v" * 10_000


@pytest.mark.slow
def test_a_shard_with_room_for_only_part_of_a_move_keeps_reporting_it(net: Net) -> None:
    a, b = begin(net, "ab").values()
    for number in range(3000):
        a("SET", f"k{number}", "v" * 100)
    b("CONFIG", "SET", "maxmemory", "300000")
    net.delay_ms = lambda: 50
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(5000)
    for _ in range(40):
        # While the copy is largest, the store may be reported as full, too.
        assert "slots_stuck" in [
            it["reason"] for it in json.loads(b("CLUSTER", "STATUS"))["details"]
        ]
        net.advance(70)


def full_cache(net: Net, moving: int) -> tuple[Client, Client]:
    """Shard b is a full cache of 100 KB with the slot of {own}. Shard a has so many KB."""
    a, b = begin(net, "ab").values()
    move(net, b, str(slot_of(b"own")))
    b("CONFIG", "SET", "maxmemory", "100000", "maxmemory-policy", "allkeys-lru")
    for number in range(120):
        b("SET", f"{{own}}{number}", Random(number).randbytes(1000))
    for number in range(moving):
        a("SET", f"{{moving}}{number}", Random(number).randbytes(1000))
    return a, b


@pytest.mark.parametrize("way_out", ["more room", "fewer keys"])
def test_a_move_that_would_empty_a_cache_stops_before_it_evicts(net: Net, way_out: str) -> None:
    a, b = full_cache(net, 300)
    keys = b("DBSIZE")
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(2000)
    position = b.world.store.last
    net.advance(2000)
    (problem,) = json.loads(b("CLUSTER", "STATUS"))["problems"]
    assert "a move may evict at most half. Raise max_bytes" in problem
    assert (b("DBSIZE"), b.world.store.last) == (keys, position), "and it is not repeated"
    if way_out == "more room":
        b("CONFIG", "SET", "maxmemory", "1000000")
    else:
        a("DEL", *(f"{{moving}}{number}" for number in range(1, 300)))
        b("CLUSTER", "TAKE", "0-16383")
    net.advance(2000)
    assert b("GET", "{moving}0") == Random(0).randbytes(1000)
    assert json.loads(b("CLUSTER", "STATUS"))["problems"] == []


def test_a_smaller_move_into_a_full_cache_evicts_what_it_needs(net: Net) -> None:
    _, b = full_cache(net, 30)
    move(net, b, "0-16383")
    assert len(b("KEYS", "{moving}*")) == 30
    assert 40 < len(b("KEYS", "{own}*")) < 70


@pytest.mark.slow
def test_a_key_deleted_while_the_target_changes_its_leader_stays_deleted(net: Net) -> None:
    clients = begin(net, "ab")
    for name in "cd":
        net.world(name, cluster="b")
    net.advance(5000)
    clients["a"]("MSET", "{k}1", "v", "{k}2", "v")
    net.delay_ms = lambda: 5
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    while not shard_leader(net, "b").importer.rows:
        net.advance(1)
    for name in "bcd":
        net.cut(net.worlds["a"], net.worlds[name])
    clients["b"]("CLUSTER", "HANDOVER")
    net.advance(3000)
    assert clients["a"]("DEL", "{k}1") == 1
    net.heal()
    net.advance(20_000)
    leader = next(name for name in "cd" if net.worlds[name].node.member.membership.leads)
    assert shard(net, leader).own == ALL_SLOTS
    assert net.worlds[leader].client()("KEYS", "*") == [b"{k}2"]


def test_orphaned_keys_are_swept_despite_a_change_of_leader(net: Net) -> None:
    clients = begin(net, "ab")
    clients["a"]("MSET", *[word for n in range(3000) for word in (f"{{k}}{n}", "v")])
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    giver = shard(net, "a")
    while not shard_leader(net, "a")._sweeper._slots:
        net.advance(1)
    membership = net.worlds["a"].node.member.membership
    membership.observe_epoch(membership.epoch + 1)  # it steps down, and is elected again
    net.advance(5000)
    assert not giver.moves.orphaned
    assert len(net.worlds["a"].store.engine.spaces[0]) == 0


def test_slots_that_the_source_may_have_given_arrive_despite_a_cancel(net: Net) -> None:
    clients = begin(net, "ab")
    clients["a"]("SET", "k", "v")
    net.delay_ms = lambda: 5
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    while shard(net, "a").own:
        net.advance(1)
    restart(net, "b")
    again = net.crash("b", 1, 1)
    while not again.node.member.membership.leads:
        net.advance(1)
    assert again.client()("CLUSTER", "TAKE", "NOTHING") == OK
    net.advance(10_000)
    assert shard(net, "b").own == ALL_SLOTS
    assert again.client()("GET", "k") == b"v"


def test_an_import_is_cancelled_although_it_has_only_been_recorded(net: Net) -> None:
    b = begin(net, "ab")["b"]
    b("CLUSTER", "TAKE", "0-99")
    while shard(net, "b").moves.arrival is None:
        net.advance(1)
    assert b("CLUSTER", "TAKE", "NOTHING") == OK
    net.advance(1000)
    assert shard(net, "a").own == ALL_SLOTS


@pytest.mark.slow
def test_slots_do_not_pause_for_a_backlog_of_long_values(net: Net) -> None:
    """A reply with few changes is not the last one if their size has filled it."""
    a, b = begin(net, "ab").values()
    net.delay_ms = lambda: 5
    for number in range(20):  # so that the copy needs a second reply
        a("SET", f"old{number}", bytes(1 << 20))
    b("CLUSTER", "TAKE", "0-16383")
    while not len(a.world.node.feeds):
        net.advance(1)
    for number in range(20):
        a("SET", f"new{number}", bytes(1 << 20))
    while shard(net, "a").own:
        net.advance(1)
    assert len(b.world.store.engine.spaces[0]) == 40


def test_slots_that_come_back_at_once_bring_their_keys(net: Net) -> None:
    clients = begin(net, "ab")
    clients["a"]("SET", "k", "v")
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    while not shard(net, "b").own:
        net.step()
        net._pass_ms(1)
        for world in net.worlds.values():
            world.node.tick()
    net.delay_ms = lambda: 150  # of the message that they arrived
    net.settle()
    net.delay_ms = lambda: 0
    assert shard(net, "a").moves.leaving
    move(net, clients["a"], "0-16383")
    net.advance(3000)
    assert clients["a"]("GET", "k") == b"v"


def test_slots_in_transit_move_on_to_a_third_shard_only_once_they_are_whole(net: Net) -> None:
    clients = begin(net, "abc")
    clients["a"]("SET", "k", "old")
    net.settle()
    net.delay_ms = lambda: 5
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    for may_cancel in (True, False):  # until b has a copy, and asks for the slots
        while shard_leader(net, "b").importer.may_cancel != may_cancel:
            net.advance(1)
    clients["a"]("SET", "k", "new")
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    net.cut(net.worlds["a"], net.worlds["b"])
    clients["c"]("CLUSTER", "TAKE", "0-16383")
    net.advance(5000)
    net.heal()
    net.advance(10_000)
    assert clients["c"]("GET", "k") == b"new"


def test_a_member_that_starts_again_keeps_what_expires_while_slots_arrive() -> None:
    """A PERSIST may be under way; and compactions begin before the member knows its group."""
    world = World()
    now_ms = world.store.now_ms()
    rows = [put(OWN_KEYSPACE, ARRIVES_KEY, b"%d" % now_ms), put(0, b"k", b"v", now_ms + 1000)]
    world.store.write(Batch(None, rows))
    world.settle()
    world.close()
    world.machine.advance(2000)
    world = World(machine=world.machine)
    for number in range(20):
        world.store.write(Batch(None, [put(0, b"%d" % number, b"")]))
        world.settle()
    assert world.store.engine.spaces[0].get(b"k") is not None
    world.close()


def test_a_shard_takes_no_slots_before_it_knows_the_others(net: Net) -> None:
    net.world("a", cluster="new")
    net.advance(3000)
    net.delay_ms = lambda: 3000
    net.world("b", cluster="new", beside="a")
    net.advance(1000)
    net.worlds["b"].client()("CLUSTER", "TAKE", "0-8191")
    net.advance(1000)
    assert not shard(net, "b").own, "slots have two owners"
    net.delay_ms = lambda: 0
    net.advance(10_000)
    assert [len(shard(net, name).own) for name in "ab"] == [8192, 8192]


def test_a_transaction_writes_while_slots_arrive(net: Net) -> None:
    clients = begin(net, "ab")
    move(net, clients["b"], "0-8191")
    net.cut(net.worlds["a"], net.worlds["b"])
    clients["b"]("CLUSTER", "TAKE", "8192-16383")
    net.advance(300)
    assert shard(net, "b").moves.arrival is not None
    clients["b"]("MULTI")
    clients["b"]("SET", "k2", "v")
    assert slot_of(b"k2") < 8192
    assert clients["b"]("EXEC") == [OK]


def test_a_watched_key_that_moved_away_and_back_aborts_the_transaction(net: Net) -> None:
    clients = begin(net, "ab")
    watcher = net.worlds["a"].client()
    watcher("WATCH", "k")
    move(net, clients["b"], "0-16383")
    clients["b"]("SET", "k", "new")
    net.advance(3000)
    move(net, clients["a"], "0-16383")
    watcher("MULTI")
    watcher("SET", "k", "mine")
    assert watcher("EXEC") is NULL_ARRAY
    assert clients["a"]("GET", "k") == b"new"


def test_a_snapshot_shows_keys_that_moved_out_later_and_none_that_were_arriving(net: Net) -> None:
    clients = begin(net, "ab")
    clients["a"]("SET", "k", "old")
    number, _ = clients["a"]("SNAPSHOT", "OPEN")
    net.delay_ms = lambda: 5
    clients["b"]("CLUSTER", "TAKE", "0-16383")
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    other, _ = clients["b"]("SNAPSHOT", "OPEN")
    net.advance(5000)
    assert len(shard(net, "b").own) == SLOTS
    assert clients["a"]("SNAPSHOT", "GET", number, "k") == [b"old"]
    assert clients["b"]("SNAPSHOT", "GET", other, "k") == [None]


@pytest.mark.parametrize(
    "commit",
    [
        ("WRITES", 1, "DELRANGE", "{k1}a", "{k1}z"),
        ("RANGES", 1, "{k1}a", "{k1}z", "WRITES", 1, "PUT", "b", "v", 0),
    ],
    ids=["deleted", "scanned"],
)
def test_a_commit_conflicts_if_the_slot_of_its_range_has_moved(net: Net, commit) -> None:
    """A range names no key, so the command is not redirected."""
    clients = begin(net, "ab")
    number, _ = clients["a"]("SNAPSHOT", "OPEN")
    move(net, clients["b"], str(slot_of(b"k1")))
    clients["b"]("SET", "{k1}m", "v")
    assert "CONFLICT" in str(clients["a"]("COMMITAT", number, *commit))
    assert clients["a"]("GET", "b") is None


def test_a_blocked_client_is_redirected_with_its_key_while_other_slots_are_leaving(
    net: Net,
) -> None:
    clients = begin(net, "abc")
    waiter, cacher = net.worlds["a"].client(), net.worlds["a"].client(3)
    assert waiter("BLPOP", "k2", 0) is PENDING
    assert slot_of(b"k2") < 8192
    net.delay_ms = lambda: 5
    clients["b"]("CLUSTER", "TAKE", "8192-16383")
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    net.cut(net.worlds["a"], net.worlds["b"])
    cacher("CLIENT", "TRACKING", "ON")
    cacher("GET", "k2")
    move(net, clients["c"], "0-8191")
    assert waiter.result().text.startswith("MOVED ")
    assert [message.items[0] for message in cacher.messages] == [b"invalidate"]


@needs_lua
def test_a_script_writes_no_key_of_another_shard(net: Net) -> None:
    clients = begin(net, "ab")
    move(net, clients["b"], "0-8191")
    net.advance(3000)
    script = "return redis.call('SET', 'k2', 'v')"
    assert "access a non local key" in clients["a"].error("EVAL", script, 0)
    second_key = "return redis.call('MSET', 'k1', 'v', 'k2', 'v')"
    assert "access a non local key" in clients["a"].error("EVAL", second_key, 0)
    assert clients["a"]("DBSIZE") == 0
    assert clients["b"]("EVAL", script, 0) == OK


def test_sort_refuses_patterns_whose_keys_may_be_in_another_shard(net: Net) -> None:
    clients = begin(net, "ab")
    client = clients["a"]
    client("RPUSH", "{k}l", "2", "1")
    client("SET", "w1", "one")
    client("SET", "{k}w1", "one")
    assert client("SORT", "{k}l", "GET", "w*") == [b"one", None]
    move(net, clients["b"], f"{slot_of(b'w1')}")
    assert "GET option of SORT denied" in client.error("SORT", "{k}l", "LIMIT", 0, 9, "GET", "w*")
    assert "BY option of SORT denied" in client.error("SORT", "{k}l", "BY", "w*")
    assert client("SORT", "{k}l", "BY", "nosort", "GET", "#", "GET", "{k}w*") == [
        *(b"2", None, b"1", b"one")
    ]


def test_publish_reaches_all_shards_and_spublish_the_one_with_the_slot(net: Net) -> None:
    clients = begin(net, "ab")
    net.world("c", cluster="b")
    move(net, clients["b"], "0-8191")
    net.advance(3000)
    listeners = {name: net.worlds[name].client() for name in "abc"}
    here, there = "c2", "c0"
    assert slot_of(here.encode()) < 8192 <= slot_of(there.encode())
    for name, listener in listeners.items():
        listener("SUBSCRIBE", "news")
        if name == "a":
            assert listener.error("SSUBSCRIBE", here).startswith("MOVED ")
        else:
            listener("SSUBSCRIBE", here)
    large = "1" * 100_000
    clients["a"]("PUBLISH", "news", large)
    net.settle()
    assert clients["a"].error("SPUBLISH", here, "2").startswith("MOVED ")
    clients["b"]("SPUBLISH", here, "2")
    clients["a"]("SPUBLISH", there, "3")
    net.settle()
    for name, listener in listeners.items():
        heard = [message.items for message in listener.messages if b"message" in message.items[0]]
        news = [b"message", b"news", large.encode()]
        assert heard == ([news] if name == "a" else [news, [b"smessage", here.encode(), b"2"]])
    move(net, clients["a"], "0-8191")
    net.settle()
    assert listeners["b"].messages[-1].items == [b"sunsubscribe", here.encode(), 0]


@pytest.mark.slow
def test_publish_misses_no_shard_that_hands_its_leadership_over(net: Net) -> None:
    a, _ = begin(net, "ab").values()
    *_, follower = (net.world(name, cluster=peer) for name, peer in zip("cde", "aab", strict=True))
    net.advance(6000)
    publisher, listener = follower.client(), net.worlds["c"].client()
    listener("SUBSCRIBE", "news")
    net.delay_ms = lambda: 10
    a("CLUSTER", "HANDOVER")
    for number in range(100):
        publisher("PUBLISH", "news", number)
        net.advance(20)
    net.advance(100)
    heard = {each.items[2] for each in listener.messages if each.items[0] == b"message"}
    assert heard == {b"%d" % number for number in range(100)}


def test_a_shard_without_slots_can_be_removed(net: Net) -> None:
    clients = begin(net, "abc")
    move(net, clients["b"], "0-9999")
    left = shard(net, "b").shard_id.hex()
    assert clients["b"]("CLUSTER", "MYSHARDID").decode() == left.ljust(40, "0")
    assert "has slots" in clients["a"].error("CLUSTER", "REMOVE", left[:9])
    move(net, clients["c"], "0-9999")
    net.advance(5000)
    assert clients["a"]("CLUSTER", "REMOVE", left[:9]) == OK
    net.advance(3000)
    for name in "ac":
        assert len(json.loads(clients[name]("CLUSTER", "STATUS"))["groups"]) == 2
        assert left not in clients[name]("CLUSTER", "NODES").decode()


HITCHES: dict[str, Callable[[Net], Any]] = {
    "the giver dies": lambda net: net.crash("a", 0.5, 1),
    "the taker dies": lambda net: net.crash("b", 0.5, 1),
    "it is cancelled": lambda net: net.worlds["b"].client()("CLUSTER", "TAKE", "NOTHING"),
    "the copy restarts": lambda net: restart(net, "b"),
}


@pytest.mark.slow
@pytest.mark.parametrize("hitch", HITCHES)
def test_a_fault_at_any_step_of_a_move_loses_no_key(hitch: str) -> None:
    steps = move_with(HITCHES[hitch], 1 << 30)
    assert steps > 20
    for at in range(SEED % 7, steps, max(1, steps // deep(20))):
        move_with(HITCHES[hitch], at)


def restart(net: Net, name: str) -> None:
    if shard(net, name).moves.arrival is not None:
        shard_leader(net, name).importer.restart()


def move_with(hitch: Callable[[Net], Any], at: int) -> int:
    """Half of the slots move, or all, and something happens at a step of it; returns how many there
    were."""
    net, count = Net(), 0
    clients = begin(net, "ab")
    keys = [f"k{number}" for number in range(20)]
    for key in keys:
        clients["a"]("SET", key, key)
    net.settle()
    net.delay_ms = lambda: 5  # so that each message is a step of its own
    take_step = net.step

    def step() -> bool:
        nonlocal count
        count += 1
        if count == at:
            hitch(net)
        return take_step()

    net.step = step  # type: ignore[method-assign]
    clients["b"]("CLUSTER", "TAKE", "0-8191" if at % 2 else "0-16383")
    while shard(net, "b").moves != Moves() or shard(net, "a").moves != Moves():
        net.advance(100)
        assert net.now_ms < 60_000, "it never ends"
    net.step = take_step  # type: ignore[method-assign]
    net.advance(2000)
    shown = [key for name in "ab" for key in net.worlds[name].client()("KEYS", "*")]
    assert sorted(shown) == sorted(key.encode() for key in keys), f"after step {at}"
    assert shard(net, "a").own | shard(net, "b").own == ALL_SLOTS
    assert not shard(net, "a").own & shard(net, "b").own, f"two owners after step {at}"
    for world in net.worlds.values():
        world.store.close()
    return count


class Story:
    """Groups, their clients, and what each key must hold."""

    def __init__(self, net: Net, rng: random.Random, sizes: dict[str, int]) -> None:
        """sizes: members of each group, by its first member's name."""
        self.net = net
        self.rng = rng
        self.groups: dict[str, str] = {}
        letters = iter("abcdefghi")
        for number, size in enumerate(sizes.values()):
            first = next(letters)
            self.groups[first] = first + "".join(next(letters) for _ in range(size - 1))
            net.world(first, cluster="new", beside="a" if number else "")
            for name in self.groups[first][1:]:
                net.world(name, cluster=first)
        self._clients: dict[str, Client] = {}
        self.kept: dict[str, str] = {}
        self.acknowledged: dict[str, list[str]] = {}
        self.written = 0
        self.watcher = Watcher(net, "a")
        self.copier = Watcher(net, "a", copies=True)

    @property
    def names(self) -> str:
        return "".join(self.groups.values())

    def client(self, name: str) -> Client:
        """Somebody who talks to a member."""
        client = self._clients.get(name)
        if client is None or client.world is not self.net.worlds[name]:
            client = self._clients[name] = self.net.worlds[name].client()
        return client

    def leaders(self) -> list[str]:
        """Who leads, of each group that has a leader."""
        return [name for name in self.names if self.net.worlds[name].node.member.membership.leads]

    def find(self, key: str) -> Client | None:
        """A client of the member that answers for a key, as clients find it; None: nobody does."""
        at = self.rng.choice(self.names)
        for _ in range(8):
            client = self.client(at)
            reply = client("GET", key)
            if not isinstance(reply, ErrorReply):
                return None if reply is PENDING else client
            if not reply.text.startswith("MOVED"):
                return None
            at = reply.text.rpartition(" ")[2][0]
        return None

    def write(self) -> None:
        """Write some keys wherever they are, let time pass, and note which were acknowledged."""
        rng, sent = self.rng, []
        for number in rng.sample(range(40), rng.choice((1, 4, 8))):
            key = f"k{number}"
            client = self.find(key)
            if client is None:
                self.net.advance(100)
                continue
            epoch = client.world.node.member.membership.epoch
            self.written += 1
            value = str(self.written)
            reply = client("SET", key, value)
            if not isinstance(reply, ErrorReply):
                self.kept.pop(key, None)  # in doubt, until it is known to be committed
            if reply == OK:
                sent.append((key, value, client.world, client.reply_position, epoch))
        is_watched = self.watcher.has_begun
        self.net.advance(rng.choice((1, 10, 50, 300)))
        for key, value, world, position, epoch in sent:
            is_there = self.net.worlds.get(world.name) is world
            part = world.node.member.membership
            if is_there and position <= world.store.committed and part.epoch == epoch:
                self.kept[key] = value
                self.acknowledged.setdefault(key, []).extend([value] * is_watched)

    def watch(self) -> None:
        """Somebody reads the changes, and goes on now and then after any of them."""
        rng, told = self.rng, self.watcher.events
        if rng.random() < 0.7:
            self.read()
        elif told and rng.random() < 0.3:
            count = rng.randrange(len(told)) + 1
            at = rng.choice(self.names)
            self.watcher = Watcher(self.net, at, told[count - 1].position)
            self.watcher.events = told[:count]

    def read(self) -> None:
        """Take what there is to tell. A leader that was copied whole has no log from before that:
        whoever was not as far begins anew."""
        self.copier.read()
        try:
            self.watcher.read()
        except LogGone:
            self.watcher = Watcher(self.net, self.rng.choice(self.names))
            self.acknowledged.clear()

    def check_owners(self) -> None:
        """At no time do two groups answer for one slot, or show one key."""
        owned = NO_SLOTS
        for first, names in self.groups.items():
            leading = [name for name in self.leaders() if name in names]
            if leading:
                newest = max(leading, key=lambda n: self.net.worlds[n].node.member.membership.epoch)
                own = shard(self.net, newest).own
                assert not owned & own, f"{len(owned & own)} slots have two owners, {first}"
                owned |= own
        shown: list[bytes] = []
        for name in self.leaders():
            if is_held(self.net, name) or shard(self.net, name).is_idle:  # so it shows no key
                continue
            client = self.client(name)
            keys = client("KEYS", "*")
            number, _ = client("SNAPSHOT", "OPEN")
            _, rows = client("SNAPSHOT", "SCAN", number, "", "", "LIMIT", 1000)
            assert rows[::2] == sorted(keys), "a snapshot shows others than KEYS"
            client("SNAPSHOT", "CLOSE", number)
            shown += keys
        assert len(shown) == len(set(shown)), "a key is shown twice"

    def disturb(self) -> None:
        """Something goes wrong, or is ordered, or is mended."""
        net, rng = self.net, self.rng
        name = rng.choice(self.names)
        what = rng.random()
        if what < 0.15:
            net.crash(name, rng.random(), rng.randrange(1 << 30))
        elif what < 0.3:
            net.cut(net.worlds[name], net.worlds[rng.choice(self.names.replace(name, ""))])
        elif what < 0.5:
            net.heal()
        elif what < 0.8:
            first = rng.randrange(SLOTS)
            slots = f"{first}-{min(SLOTS - 1, first + rng.randrange(8000))}"
            self.client(name)("CLUSTER", "TAKE", slots)
        elif what < 0.85:
            self.client(name)("CLUSTER", "TAKE", "NOTHING")

    def calm(self) -> None:
        """All is well again, and whatever moves arrives."""
        self.net.heal()
        self.net.reset_damaged()
        self.net.delay_ms = lambda: 0
        self.wait(lambda: all(shard(self.net, name).moves == Moves() for name in self.leaders()))
        self.net.advance(2000)

    def wait(self, is_so: Callable[[], bool]) -> None:
        """Until all groups have a leader, and it is so."""
        for _ in range(300):
            self.net.advance(200)
            if len(self.leaders()) == len(self.groups) and is_so():
                return
        raise AssertionError([shard(self.net, name).status() for name in self.names])

    def are_whole(self) -> bool:
        """Whether all groups know each other, and have all their voters."""
        return all(
            len(shard(self.net, name).slot_map.present) == len(self.groups) - 1
            and len(part.roster.members.voting) == len(self.groups[name])
            for name in self.groups
            for part in [self.net.worlds[name].node.member.membership]
        )


def copy_of(events: list[Event]) -> dict[str, str]:
    """What they lead to."""
    copy: dict[bytes, bytes] = {}
    for event in events:
        event.apply(copy)
    return {key.decode(): value.decode() for key, value in copy.items()}


def check_story(net: Net, seed: int) -> None:
    """Moves, crashes, cuts and writes from a seed; then what must hold."""
    rng = random.Random(seed)
    story = Story(net, rng, dict.fromkeys("xyz", 1) if seed % 2 else {"x": 3, "y": 1})
    story.wait(story.are_whole)
    net.delay_ms = lambda: int(rng.choice((0, 0, 10, 200)) * rng.random())
    for _ in range(60):
        if rng.random() < 0.4:
            story.disturb()
        story.write()
        story.watch()
        story.check_owners()
    story.calm()
    story.check_owners()
    found: dict[str, str] = {}
    for name in story.leaders():
        client = story.client(name)
        for key in client("KEYS", "*"):
            assert key.decode() not in found, "a key is shown twice"
            found[key.decode()] = client("GET", key).decode()
        store = net.worlds[name].store
        assert client("DBSIZE") == len(store.engine.spaces[0])
        assert store.served is None, "ranges are still searched for keys of others"
    assert {key: found.get(key) for key in story.kept} == story.kept, "a write is lost"
    assert story.written > 5
    for _ in range(20):  # it takes a few to find all leaders
        if not (story.watcher.has_begun and story.copier.has_begun):
            net.advance(500)  # a member that was cut off looks for its own
        story.read()
    check(story.watcher.events, story.acknowledged)
    assert copy_of(story.copier.events) == found


FOUND = (
    110353,  # slots were copied from a group that did not have all their keys yet
    120245,  # two feeds waited for each other, though nothing stood between
    120579,  # slots that were given already were forgotten by whom they were given to
    151231,  # slots were copied, went elsewhere and came back, and the copy did not know
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(deep(10)), *FOUND])
def test_under_any_fault_each_key_exists_once_in_the_shard_of_its_slot(net: Net, seed: int) -> None:
    check_story(net, seed)


# -- mistakes that the stories must find -----------------------------------------------------------


def keeps_what_it_gives(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two owners: the giver goes on with what it gave."""

    def say_so(leader: ShardLeader, slots: Slots, group: bytes) -> Any:
        shard = leader._shard
        store = shard.store
        position = str(store.position_at(store.last)).encode()
        return [position, shard.slot_map.given(slots, group).encode()]

    monkeypatch.setattr(ShardLeader, "give", say_so)


def takes_without_the_tail(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lost tail: what changed between the last answer and the hand-over never comes."""

    def take_at_once(arriving: Any, arrival: Any, is_first: bool, reply: Any) -> None:
        if isinstance(reply, list):
            arriving._take(arrival, reply[0].decode(), decode(reply[1]))
        else:
            arriving._retry_later(arrival, "no answer")

    monkeypatch.setattr(SlotImporter, "_was_given", take_at_once)


def shows_what_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    """A key shown twice: while it is copied both groups have it."""
    monkeypatch.setattr("marram.foundation.coding.slots.Slots.flags", None)


def reads_on_ahead_of_the_giver(monkeypatch: pytest.MonkeyPatch) -> None:
    """A watcher tells what a slot's new group wrote before the end of what the old one did."""
    monkeypatch.setattr(Feed, "has_delivered", lambda feed, place: True)


PLANTS = {
    keeps_what_it_gives: 0,
    takes_without_the_tail: 5,
    shows_what_arrives: 0,
    reads_on_ahead_of_the_giver: 11,
}
"""Mistakes, and the first story that finds each; later ones do as well."""


@pytest.mark.slow
@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_mistake_is_found(monkeypatch: pytest.MonkeyPatch, plant: Any) -> None:
    plant(monkeypatch)
    for seed in range(PLANTS[plant], 100):
        net = Net()
        try:
            check_story(net, seed)
        except AssertionError:
            return
        finally:
            for world in net.worlds.values():
                world.store.close()
    raise AssertionError("a hundred stories did not find it")


def test_a_foreign_server_at_a_shards_address_gets_no_gossip(net: Net) -> None:
    clients = begin(net, "ab")
    move(net, clients["b"], "0-8191")
    net.stop("b")
    net.world("b", cluster="new", machine=MemoryEnv(seed=7))  # of another cluster
    net.advance(30_000)
    assert shard(net, "b").own == ALL_SLOTS
    assert not shard(net, "b").slot_map.present
    assert len(shard(net, "a").slot_map.present) == 1


def test_a_neighbour_that_fails_before_its_first_gossip_is_asked_again(net: Net) -> None:
    net.world("a", cluster="new")
    net.advance(1000)
    net.delay_ms = lambda: 30
    net.world("b", cluster="new", beside="a")
    net.advance(320)  # they have met
    assert not shard(net, "b").slot_map.present
    net.delay_ms = lambda: 0
    net.stop("a")
    net.advance(1000)
    net.world("a", machine=net.worlds["a"].machine)
    net.advance(9000)
    assert shard(net, "b").slot_map.present


@pytest.mark.slow
@pytest.mark.parametrize("newest", "bcd")
def test_shards_that_all_restart_at_other_addresses_find_each_other(net: Net, newest: str) -> None:
    clients = begin(net, "ab")
    for name in "cd":
        net.world(name, cluster="b")
    move(net, clients["b"], "0-8191")
    net.advance(8000)
    for name in sorted("abcd", key=lambda each: each == newest):  # the last one has the most
        net.stop(name)
        net.advance(3000)
    for name, place in zip("abcd", "efgh", strict=True):
        joins = {"a": ("new", ""), "b": ("new", "e")}.get(name, ("f", ""))
        net.world(place, cluster=joins[0], beside=joins[1], machine=net.worlds[name].machine)
    net.advance(30_000)
    for place in "efgh":
        told = json.loads(net.worlds[place].client()("CLUSTER", "STATUS"))["groups"]
        at = {member["address"].split()[0] for group in told for member in group["members"]}
        assert at == {f"resp={each}:7379" for each in "efgh"}


def begin_slow_move(net: Net) -> tuple[Client, Client]:
    """Shard b has copied the key of slots 8192 and up, and does not own them yet."""
    a, b = begin(net, "ab").values()
    a("SET", "moving", "v")
    a("SET", "b", "stays")
    assert slot_of(b"b") < 8192 <= slot_of(b"moving")
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "8192-16383")
    while not shard_leader(net, "b").importer.rows:
        net.advance(1)
    return a, b


def test_keys_that_are_arriving_are_not_counted_yet(net: Net) -> None:
    a, b = begin_slow_move(net)
    assert (a("DBSIZE"), b("DBSIZE"), b("RANDOMKEY"), b("KEYS", "*")) == (2, 0, None, [])


@pytest.mark.parametrize("at_source", [True, False])
def test_flushall_during_a_move_deletes_the_keys_of_its_own_shard_alone(
    net: Net, at_source: bool
) -> None:
    a, b = begin_slow_move(net)
    assert (a if at_source else b)("FLUSHALL") == OK
    net.advance(5000)
    assert len(shard(net, "b").own) == 8192
    expected = [[], []] if at_source else [[b"b"], [b"moving"]]
    assert [a("KEYS", "*"), b("KEYS", "*")] == expected


def test_no_range_deletion_takes_the_keys_of_slots_that_were_just_given_away(net: Net) -> None:
    """No change feed would report that, because each covers only its shard's own slots."""
    a, b = begin_slow_move(net)
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    a("SET", "{b}m", "v")

    def delete_range(start: str, stop: str) -> Any:
        return a("COMMITAT", a("SNAPSHOT", "OPEN")[0], "WRITES", 1, "DELRANGE", start, stop)

    assert a.error("FLUSHALL").startswith("TRYAGAIN")
    assert delete_range("a", "z").code == delete_range("{moving}a", "{moving}z").code == "TRYAGAIN"
    delete_range("{b}a", "{b}z")
    net.advance(5000)
    assert [a("KEYS", "*"), b("KEYS", "*")] == [[b"b"], [b"moving"]]
    assert a("FLUSHALL") == OK


def test_a_range_deletion_at_a_shard_without_slots_has_no_event(net: Net) -> None:
    """The event would name no slots, which means all of them."""
    a, b = begin(net, "ab").values()
    watcher = Watcher(net, "a")
    watcher.read()
    a("SET", "k", "v")
    b("COMMITAT", b("SNAPSHOT", "OPEN")[0], "WRITES", 1, "DELRANGE", "a", "z")
    net.settle()
    watcher.read()
    assert [event.kind for event in watcher.events] == ["put"]


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["cut off", "in flight", "not relayed", "sender restarted"])
def test_a_notification_of_another_shard_is_lost_only_with_the_subscribers_connection(
    net: Net, trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_connections() -> None:
        net.worlds["a"].node.member.membership.mesh.close_all("it broke")

    writer = begin(net, "ab")["a"]
    for name in "cd":
        net.world(name, cluster="b")
    writer("CONFIG", "SET", "notify-keyspace-events", "E$")
    net.advance(3000)
    subscribers = {name: net.worlds[name].client() for name in "bcd"}
    for client in subscribers.values():
        client("SUBSCRIBE", "__keyevent@0__:set")
    (other := net.worlds["c"].client())("SUBSCRIBE", "news")
    writer("SET", "first", "v")
    net.advance(2000)
    assert [(len(each.messages), each.closed) for each in subscribers.values()] == [(2, False)] * 3
    if trouble == "cut off":
        for name in "bcd":
            net.cut(net.worlds["a"], net.worlds[name])
        break_connections()
    elif trouble == "not relayed":
        for name in "bcd":
            for peer in net.worlds[name].node.member.membership.mesh.reached():
                monkeypatch.setattr(peer, "unsent_bytes", lambda: UNSENT_MAX)
    net.delay_ms = lambda: 50 * (trouble in ("in flight", "sender restarted"))
    writer("SET", "second", "v")
    net.advance(10)
    net.delay_ms = lambda: 0
    if trouble in ("in flight", "sender restarted"):
        for wire in net.wires:
            wire.inbox.clear()
        break_connections()
    if trouble == "sender restarted":
        net.crash("a", 1.0, 1).client()("CONFIG", "SET", "notify-keyspace-events", "E$")
    monkeypatch.undo()
    net.heal()
    net.advance(3000)
    missed = [each for each in subscribers.values() if len(each.messages) < 3]
    assert missed
    assert all(each.closed for each in missed)
    assert not other.closed
