"""One shard is a whole server, until its first slots move; and no key is hidden by that move."""

from __future__ import annotations

import json
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from marram.cluster.sharding.moves import Arrival
from marram.foundation.coding.slots import ALL_SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import OK, Reply
from marram.server.raft.routing import CROSSSLOT, ONE_KEYSPACE
from marram.server.sharding.shard import KEYSPACES_IN_USE
from marram.server.sharding.shard_leader import ShardLeader
from marram.server.sharding.slot_migration import SlotImporter
from tests.depth import SEED, deep
from tests.machine import needs_lua
from tests.server.node.harness import PENDING, Client
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move, shard

MOVING = str(slot_of(b"moves"))  # a slot that no other key of these tests has


@pytest.fixture
def net(engine: str) -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def in_keyspace(net: Net, name: str, keyspace: int) -> Client:
    client = net.worlds[name].client()
    assert client("SELECT", keyspace) == OK
    return client


def status(client: Client) -> dict[str, Any]:
    own: dict[str, Any] = json.loads(client("CLUSTER", "STATUS"))["groups"][0]
    return own


def hidden_keys(net: Net) -> int:
    worlds = net.worlds.values()
    return sum(len(space) for world in worlds for space in world.store.engine.spaces[1:16])


def grow(net: Net, names: str) -> None:
    """Add nodes to the shard of "a"."""
    for name in names:
        net.world(name, cluster="a")
    net.advance(3000)


def fail_over(net: Net, others: str) -> str:
    """Cut "a" off; return the next leader."""
    for name in net.worlds.keys() - {"a"}:
        net.cut(net.worlds["a"], net.worlds[name])
    net.advance(5000)
    (leader,) = (name for name in others if net.worlds[name].node.replication.is_leading)
    return leader


# -- one shard -------------------------------------------------------------------------------------


@pytest.mark.parametrize("names", ["a", "ab"], ids=["alone", "beside a shard without slots"])
def test_any_keys_go_together_in_any_keyspace(net: Net, names: str) -> None:
    client = begin(net, names)["a"]
    assert client("MSET", "x", 1, "y", 2) == OK
    for command in ["MULTI"], ["RPUSH", "list", "y", "x"], ["MOVE", "x", 1]:
        client(*command)
    assert client("EXEC") == [2, 1]
    assert client("SORT", "list", "BY", "nosort", "GET", "*") == [b"2", None]
    assert client("COPY", "y", "z", "DB", 1) == 1
    assert client("SWAPDB", 1, 2) == client("SELECT", 2) == OK
    assert client("MGET", "x", "z") == [b"1", b"2"]
    client("SSUBSCRIBE", "x", "y")
    assert len(client.messages) == 2


def test_a_shard_without_slots_redirects_all_that_and_swaps_nothing(net: Net) -> None:
    begin(net, "ab")
    client = in_keyspace(net, "b", 1)
    assert client.error("MSET", "x", 1, "y", 2).endswith(" a:7379")
    assert "not allowed" in client.error("SWAPDB", 0, 1)


def test_a_server_becomes_a_cluster_with_all_keyspaces_and_they_fail_over(net: Net) -> None:
    net.world("a")
    in_keyspace(net, "a", 1)("SET", "old", "v")
    net.restart("a", cluster="new")
    grow(net, "bc")
    client = in_keyspace(net, "a", 1)
    client("SET", "new", "v")
    client("SWAPDB", 1, 5)
    net.advance(100)
    leader = fail_over(net, "bc")
    assert in_keyspace(net, leader, 5)("MGET", "old", "new") == [b"v", b"v"]


def test_a_former_leader_disconnects_blocked_pops_but_answers_marrams_own(net: Net) -> None:
    """A worker of rq reconnects, but an error reply would end it."""
    operator = begin(net, "a")["a"]
    grow(net, "bc")
    worker, own = in_keyspace(net, "a", 1), in_keyspace(net, "a", 1)
    own("CLIENT", "SETINFO", "LIB-NAME", "marram")
    assert worker("BLPOP", "jobs", 0) is own("BLPOP", "jobs", 0) is PENDING
    assert operator("CLUSTER", "HANDOVER") is PENDING
    net.advance(1000)
    assert (worker.result(), worker.closed, own.result().code) == (PENDING, True, "UNBLOCKED")


def test_a_node_without_data_redirects_reads_and_is_not_offered_for_them(net: Net) -> None:
    world = net.world("a", cluster="new", sync_rate=1000, options={"replica_log_bytes": 0})
    net.advance(3000)
    leader = world.client()
    value = Random(0).randbytes(5000)
    leader("SET", "k", value)
    world.store.checkpoint()
    reader = net.world("b", cluster="a").client()
    reader("READONLY")
    net.advance(1000)
    assert len(status(leader)["members"]) == 2
    assert reader.error("GET", "k").endswith(" a:7379")
    assert [node[0] for node in leader("CLUSTER", "SLOTS")[0][2:]] == [b"a"]
    assert leader("CLUSTER", "SHARDS")[0][b"nodes"][1][b"health"] == b"loading"
    net.advance(10_000)
    assert reader("GET", "k") == value
    assert [node[0] for node in leader("CLUSTER", "SLOTS")[0][2:]] == [b"a", b"b"]


def test_a_node_that_knows_no_leader_gives_redis_clients_no_slot_map(net: Net) -> None:
    """node-redis would keep an empty map for ever. After an error it asks another node."""
    begin(net, "a")
    grow(net, "bc")
    for name in "ab":
        net.cut(net.worlds[name], net.worlds["c"])
    net.world("d", cluster="e")  # which does not run
    net.advance(5000)
    for name in "cd":
        client = net.worlds[name].client()
        assert client.error("CLUSTER", "SLOTS").startswith("CLUSTERDOWN")
        assert client.error("CLUSTER", "SHARDS").startswith("CLUSTERDOWN")
        client("CLIENT", "SETINFO", "LIB-NAME", "marram")
        assert client("CLUSTER", "SLOTS") == []


def test_a_follower_that_is_down_is_not_offered_for_reads(net: Net) -> None:
    """With `useReplicas`, node-redis waits until it has connected to every node in the map."""
    begin(net, "a")
    grow(net, "bc")
    net.stop("c")
    net.advance(1000)
    for name in "ab":
        (run,) = net.worlds[name].client()("CLUSTER", "SLOTS")
        assert [node[0] for node in run[2:]] == [b"a", b"b"]


# -- the first move --------------------------------------------------------------------------------


def test_the_move_waits_until_the_other_keyspaces_are_empty(net: Net) -> None:
    a, b = begin(net, "ab").values()
    other = in_keyspace(net, "a", 3)
    other("SET", "moves", "v")
    b("CLUSTER", "TAKE", MOVING)
    net.advance(1000)
    assert (status(a)["keyspaces"], status(b)["trouble"]) == ([3], KEYSPACES_IN_USE)
    assert other("MOVE", "moves", 0) == 1
    net.advance(1000)
    assert b("GET", "moves") == b"v"


@pytest.mark.parametrize("command", ["SWAPDB 0 1", "MOVE moves 1"])
def test_a_key_that_leaves_keyspace_0_during_the_copy_stops_the_move(
    net: Net, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    a, b = begin(net, "ab").values()
    a("SET", "moves", "v")
    ask = SlotImporter._ask

    def write_and_ask(importer: SlotImporter, arrival: Arrival, is_first: bool) -> None:
        monkeypatch.setattr(SlotImporter, "_ask", ask)
        a(*command.split())
        ask(importer, arrival, is_first)

    monkeypatch.setattr(SlotImporter, "_ask", write_and_ask)
    b("CLUSTER", "TAKE", MOVING)
    net.advance(1000)
    assert status(b)["trouble"] == KEYSPACES_IN_USE
    b("CLUSTER", "TAKE", "NOTHING")
    assert in_keyspace(net, "a", 1)("GETDEL", "moves") == b"v"
    net.advance(1000)
    assert shard(net, "a").own == ALL_SLOTS, "it was cancelled"
    move(net, b, MOVING)
    assert b("GET", "moves") is None


@pytest.mark.slow
@pytest.mark.parametrize("number", range(deep(10)))
def test_keys_that_change_keyspaces_during_the_move_all_end_in_keyspace_0(
    net: Net, number: int
) -> None:
    random = Random(f"{SEED}-{number}")
    a, b = begin(net, "ab").values()
    a("MSET", "moves", 0, "stays", 0)
    clients = [in_keyspace(net, "a", keyspace) for keyspace in (0, 1)]
    counts = {"moves": 0, "stays": 0}
    homes = dict.fromkeys(counts, 0)
    net.delay_ms = lambda: random.randrange(8)
    b("CLUSTER", "TAKE", MOVING)
    for _ in range(5000):
        net.advance(random.randrange(8))
        if shard(net, "a").is_divided:
            break
        key = random.choice(list(counts))
        counts[key] = clients[homes[key]]("INCR", key)
        if random.random() < 0.3:
            assert a("SWAPDB", 0, 1) == OK
            homes = {each: 1 - home for each, home in homes.items()}
        else:
            assert clients[homes[key]]("MOVE", key, 1 - homes[key]) == 1
            homes[key] = 1 - homes[key]
    net.advance(2000)
    assert {"moves": int(b("GET", "moves")), "stays": int(a("GET", "stays"))} == counts
    assert (hidden_keys(net), a("DBSIZE"), b("DBSIZE")) == (0, 1, 1)


@needs_lua
def test_nothing_that_began_before_the_move_writes_to_another_keyspace(net: Net) -> None:
    a, b = begin(net, "ab").values()
    selected, blocked, queued, script = (in_keyspace(net, "a", 1) for _ in range(4))
    committing, selecting, copying = (
        in_keyspace(net, "a", 1),
        *(in_keyspace(net, "a", 0) for _ in "12"),
    )
    writes = "redis.call('SET', 'k', 'v')"
    a("SET", "kept", "v")
    assert blocked("BLMOVE", "from", "to", "LEFT", "LEFT", 0) is PENDING
    snapshot = committing("SNAPSHOT", "OPEN")[0]
    committing("SELECT", 0)
    for client, commands in (
        (queued, [("SET", "k", "v")]),
        (script, [("EVAL", writes, 0)]),
        (selecting, [("SELECT", 1), ("SET", "k", "v")]),
        (copying, [("COPY", "kept", "kept", "DB", 1), ("MOVE", "kept", 1), ("SWAPDB", 0, 1)]),
    ):
        for command in ("MULTI",), *commands:
            client(*command)

    move(net, b, MOVING)

    assert selected.error("SET", "k", "v") == selected.error("GET", "k") == ONE_KEYSPACE
    assert selected.error("EVAL", writes, 0) == blocked.result().text == ONE_KEYSPACE
    for client in queued, script, selecting:
        assert client.error("EXEC").startswith("EXECABORT")
    assert all("cluster mode" in reply.text for reply in copying("EXEC"))
    assert "cluster mode" in committing.error("COMMITAT", snapshot, "WRITES", 1, "PUT", "k", "v", 0)
    assert "cluster mode" in a.error("EVAL", f"redis.call('SELECT', 1) {writes}", 0)
    assert (hidden_keys(net), a("KEYS", "*")) == (0, [b"kept"])
    assert selected("SELECT", 0) == selected("SET", "k", "v") == OK


def test_several_shards_are_as_strict_as_redis_cluster_until_one_has_all_again(net: Net) -> None:
    a, b = begin(net, "ab").values()
    move(net, b, MOVING)
    assert a.error("MSET", "x", 1, "y", 2) == a.error("SSUBSCRIBE", "x", "y") == CROSSSLOT
    assert b.error("SELECT", 1) == "ERR SELECT is not allowed in cluster mode"
    for name, *words in ("SELECT", 1), ("MOVE", "x", 1), ("SWAPDB", 0, 1):
        assert a.error(name, *words) == f"ERR {name} is not allowed in cluster mode"
    move(net, a, MOVING)
    assert a("MSET", "x", 1, "y", 2) == OK
    assert a("MOVE", "x", 1) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_replicated", [False, True])
def test_the_next_leader_has_the_move_or_the_keyspaces(
    net: Net, monkeypatch: pytest.MonkeyPatch, is_replicated: bool
) -> None:
    a, b = begin(net, "ab").values()
    grow(net, "cd")
    early = {name: in_keyspace(net, name, 1) for name in "cd"}
    a("SET", "moves", "v")
    give = ShardLeader.give

    def cut_and_give(leader: ShardLeader, slots: Slots, target: bytes) -> Reply:
        monkeypatch.setattr(ShardLeader, "give", give)
        for one, other in ["ba", "bc", "bd"] + ([] if is_replicated else ["ac", "ad"]):
            net.cut(net.worlds[one], net.worlds[other])
        return give(leader, slots, target)

    monkeypatch.setattr(ShardLeader, "give", cut_and_give)
    b("CLUSTER", "TAKE", MOVING)
    net.advance(500)
    assert ShardLeader.give is give
    leader = fail_over(net, "cd")

    reply = early[leader]("SET", "k", "v")
    net.heal()
    net.advance(8000)

    if is_replicated:
        assert (reply.text, hidden_keys(net), b("GET", "moves")) == (ONE_KEYSPACE, 0, b"v")
    else:
        assert (reply, early[leader]("GET", "k")) == (OK, b"v")
        assert shard(net, "a").own == shard(net, leader).own == ALL_SLOTS
