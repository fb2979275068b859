"""A cluster stores its mode (rule mode-is-stored); and what holds in both modes.

tests/server/test_cluster_mode.py has what clients see on their connections.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from marram.cli.cluster.rebalance import moves_of, warnings_for
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.replies import OK
from marram.server.replication.shard_copy import read_row
from tests.server.node.harness import World
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move, shard

SLOT = str(slot_of(b"k"))


class Defaults(Net):
    """Nodes that have the option's own default."""

    def world(self, name: str, of: str = "", **how: Any) -> World:
        return super().world(name, of, **{"cluster_mode": "auto", **how})


@pytest.fixture
def net() -> Iterator[Net]:
    made = Defaults()
    yield made
    for world in made.worlds.values():
        world.store.close()


def three_nodes(net: Net, **settings: str) -> None:
    for name, cluster in ("a", "new"), ("b", "a"), ("c", "a"):
        net.world(name, cluster=cluster, **settings)
    net.advance(3000)


def modes(net: Net, names: str) -> set[str]:
    """The modes of these nodes. Each must show its mode alike in every way."""
    found = set()
    for name in names:
        client = net.worlds[name].client()
        (mode,) = client("CONFIG", "GET", "cluster-mode").values()
        is_shown = isinstance(client("CLUSTER", "SLOTS"), list)
        is_enabled = "cluster_enabled:1" in str(client("INFO", "cluster"))
        assert is_shown == is_enabled == (mode == b"compatible")
        found.add(mode.decode())
    return found


def restart(net: Net, names: str, **settings: str) -> None:
    for name in names:
        net.restart(name, **settings)
        net.advance(4000)


def test_a_new_cluster_is_disabled_and_the_log_names_the_option(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    three_nodes(net)
    for _ in range(2):
        error = net.worlds["b"].client().error("CLUSTER", "SLOTS")
        assert error == "ERR This instance has cluster support disabled"
    assert sum("--cluster-mode compatible" in line for line in caplog.messages) == 1
    assert modes(net, "abc") == {"disabled"}


def test_the_option_is_needed_only_once(net: Net) -> None:
    net.world("a", cluster="new")
    net.world("b", cluster="a")
    net.advance(3000)
    for mode in "compatible", "disabled":
        restart(net, "a", cluster_mode=mode)
        restart(net, "a")
        assert modes(net, "ab") == {mode}


@pytest.mark.parametrize("mode", ["compatible", "disabled"])
def test_a_cluster_that_is_founded_on_a_clusters_data_keeps_its_mode(net: Net, mode: str) -> None:
    """A compatible cluster has no row, like one of 0.10.0."""
    old = net.world("a", cluster="new", cluster_mode=mode)
    net.advance(2000)
    assert (read_row(old.store, b"mode") is None) == (mode == "compatible")
    former = shard(net, "a").shard_id
    net.stop("a")
    old.machine.remove("/data/member")
    net.world("a", cluster="new", machine=old.machine)
    net.advance(2000)
    assert shard(net, "a").shard_id != former and modes(net, "a") == {mode}


def test_a_single_server_that_becomes_a_cluster_is_disabled(net: Net) -> None:
    net.world("a").client()("SET", "k", "v")
    restart(net, "a", cluster="new")
    assert modes(net, "a") == {"disabled"}


def test_the_first_move_makes_a_cluster_compatible_as_the_plan_has_said(net: Net) -> None:
    def is_announced() -> bool:
        status = json.loads(a("CLUSTER", "STATUS"))
        return "from disabled to compatible" in str([*warnings_for(status, moves_of(status, {}))])

    a, b = begin(net, "ab").values()
    assert modes(net, "a") == {"disabled"} and is_announced()
    move(net, b, SLOT)
    assert modes(net, "ab") == {"compatible"} and not is_announced()
    net.advance(1000)
    move(net, a, SLOT)
    restart(net, "a")
    assert modes(net, "ab") == {"compatible"}


def test_a_shard_that_lacks_slots_ignores_the_option(net: Net) -> None:
    _, b = begin(net, "ab").values()
    restart(net, "a", cluster_mode="disabled")
    move(net, b, SLOT)
    assert modes(net, "ab") == {"compatible"}


@pytest.mark.parametrize("mode", ["compatible", "disabled"])
def test_sentinels_events_reach_a_wildcard_only_if_disabled(net: Net, mode: str) -> None:
    three_nodes(net, cluster_mode=mode)
    client = net.worlds["b"].client()
    client("PSUBSCRIBE", "*")
    net.worlds["a"].client()("CLUSTER", "HANDOVER")
    net.advance(1000)
    assert ("+switch-master" in str(client.messages)) == (mode == "disabled")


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
