"""With `--cluster-mode disabled` a cluster keeps to one shard; and what holds in both modes.

tests/server/test_cluster_mode.py has what clients see on their connections.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from marram.foundation.coding.slots import ALL_SLOTS, slot_of
from marram.foundation.protocol.replies import OK
from marram.server.shard.shard import HOW_TO_ALLOW_SHARDS, ONE_SHARD_ONLY
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move, shard

SLOT = str(slot_of(b"k"))


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def three_nodes(net: Net, **settings: bool) -> None:
    for name, cluster in ("a", "new"), ("b", "a"), ("c", "a"):
        net.world(name, cluster=cluster, **settings)
    net.advance(3000)


def findings(net: Net, name: str, kind: str) -> list[tuple[str, str]]:
    status = json.loads(net.worlds[name].client()("CLUSTER", "STATUS"))
    return [(found["reason"], found["advice"]) for found in status[kind]]


def test_a_new_shard_joins_only_once_the_mode_is_compatible(net: Net) -> None:
    net.world("a", cluster="new", hides_cluster=True)
    net.world("b", cluster="new", beside="a")
    net.advance(4000)
    assert not shard(net, "a").slot_map.present and shard(net, "b").slot_map.is_blank
    assert findings(net, "b", "details") == [("not_joined", HOW_TO_ALLOW_SHARDS)]

    net.restart("a")
    net.advance(4000)
    assert findings(net, "b", "details") == []
    move(net, net.worlds["b"].client(), SLOT)
    assert net.worlds["b"].client()("SET", "k", "v") == OK


def test_a_shard_that_has_joined_earlier_gets_no_slots(net: Net) -> None:
    _, b = begin(net, "ab").values()
    net.restart("a", hides_cluster=True)
    b("CLUSTER", "TAKE", SLOT)
    net.advance(4000)
    assert (shard(net, "a").own, shard(net, "b").trouble) == (ALL_SLOTS, ONE_SHARD_ONLY)


def test_a_node_among_several_shards_ignores_the_mode_and_says_so(net: Net) -> None:
    _, b = begin(net, "ab").values()
    move(net, b, SLOT)
    client = net.restart("a", hides_cluster=True).client()
    net.advance(4000)
    assert len(client("CLUSTER", "SLOTS")) == 3
    assert ("mode_ignored", HOW_TO_ALLOW_SHARDS) in findings(net, "a", "notes")


@pytest.mark.parametrize("is_disabled", [False, True])
def test_sentinels_events_reach_a_wildcard_only_if_disabled(net: Net, is_disabled: bool) -> None:
    three_nodes(net, hides_cluster=is_disabled)
    client = net.worlds["b"].client()
    client("PSUBSCRIBE", "*")
    net.worlds["a"].client()("CLUSTER", "HANDOVER")
    net.advance(1000)
    assert ("+switch-master" in str(client.messages)) == is_disabled


def test_a_former_leader_runs_no_transaction_that_reads_without_a_key(net: Net) -> None:
    three_nodes(net)
    commands = ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "EVAL return(redis.call('GET','k')) 0"]
    clients = {command: net.worlds["a"].client() for command in [*commands, "ECHO nothing"]}
    for command, client in clients.items():
        client("MULTI")
        client(*command.split())
    net.worlds["a"].client()("CLUSTER", "HANDOVER")
    net.advance(1000)
    for command in commands:
        assert clients[command].error("EXEC").startswith("MOVED "), command
    assert clients["ECHO nothing"]("EXEC") == [b"nothing"]


def test_a_follower_recognizes_marrams_clients_whatever_their_users_rules(net: Net) -> None:
    three_nodes(net)
    net.worlds["a"].client()("ACL", "SETUSER", "app", "on", "nopass", "~*", "+@read", "-client")
    net.advance(300)
    client = net.worlds["b"].client()
    assert client("AUTH", "app", "any") == OK
    assert client("CLIENT", "SETINFO", "LIB-NAME", "marram") == OK
    assert client.error("GET", "k").startswith("MOVED ")
    net.advance(10)
    assert not client.closed


def test_sentinels_replies_have_the_fields_of_redis(net: Net) -> None:
    three_nodes(net)
    client = net.worlds["b"].client()
    of_all = (
        b"name ip port runid flags link-pending-commands link-refcount last-ping-sent "
        b"last-ok-ping-reply last-ping-reply down-after-milliseconds "
    )
    of_servers = of_all + b"info-refresh role-reported role-reported-time "
    of_master = (
        b"config-epoch num-slaves num-other-sentinels quorum failover-timeout parallel-syncs"
    )
    of_replica = (
        b"master-link-down-time master-link-status master-host master-port slave-priority "
        b"slave-repl-offset replica-announced"
    )
    of_sentinel = b"last-hello-message voted-leader voted-leader-epoch"
    replica = client("SENTINEL", "REPLICAS", "mymaster")[0]
    assert list(client("SENTINEL", "MASTER", "mymaster")) == (of_servers + of_master).split()
    assert list(replica) == (of_servers + of_replica).split()
    assert (replica[b"master-host"], replica[b"master-port"]) == (b"a", b"7379")
    assert set(client("SENTINEL", "SENTINELS", "mymaster")[0]) >= {*(of_all + of_sentinel).split()}
