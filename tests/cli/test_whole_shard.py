"""A cluster of one shard, through handles, HTTP and the command line."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.cli.cluster.local_cluster import LocalCluster
from marram.cli.cluster.status import status_of
from marram.server.sharding.shard_leader import ShardLeader
from marram.server.sharding.slot_migration import SlotImporter
from tests.api.client.spread import address_of, await_groups, await_rest, group
from tests.cli.running import Cli
from tests.cli.test_lost_shards import id_of
from tests.ports import free_ports
from tests.server.serving import Running, serving
from tests.server.test_http import Web
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


def test_keyspaces_work_until_a_rebalance_which_says_so_beforehand(
    cli: Cli, tmp_path: Path
) -> None:
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_rest(first, second)
        at = "--connect", address_of(first)
        with marram.connect(f"marram://{address_of(second)}/1") as db:
            db.put(b"in-one", b"v")
            assert b"in-one" in [event.key for event in db.watch(snapshot=True, timeout=0)]
            assert "in-one" in cli.ok("dump", *at)

            plan = cli.ok("cluster", "rebalance", *at)
            assert "only keyspace 0" in plan
            assert "outside keyspace 0, in 1:" in plan
            assert f"Shard {id_of(second)[:8]} has only one voter" in plan
            assert "no slots were moved" in cli("cluster", "rebalance", *at, "--yes").error

            db.clear()
            assert cli("cluster", "rebalance", *at, "--yes").code == 0
            with pytest.raises(marram.Error, match="only keyspace 0"):
                db.put(b"in-one", b"v")
        assert "keyspace" not in cli.ok(
            "cluster", "rebalance", *at, "--weight", f"{id_of(first)}=2"
        )


def test_a_shard_without_slots_moves_no_key_of_a_dump_to_another_keyspace(
    cli: Cli, tmp_path: Path
) -> None:
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_rest(first, second)
        # Each keyspace takes several replies, and the other shard's copy comes between them.
        rows = [(keyspace, f"{number:04}") for keyspace in (0, 3) for number in range(2500)]
        with marram.connect(f"marram://{address_of(first)}") as db:
            for keyspace in (0, 3):
                db.keyspace(keyspace).put_many({b"%04d" % number: b"" for number in range(2500)})
        dumped = map(json.loads, cli.ok("dump", "--connect", address_of(first)).splitlines())
        assert [(row.get("keyspace", 0), row["key"]) for row in dumped] == rows


def test_rebalance_says_that_it_knows_only_one_shard(cli: Cli, tmp_path: Path) -> None:
    with group(tmp_path) as only:
        await_groups(only, 1)
        said = cli.ok("cluster", "rebalance", "--connect", address_of(only), "--yes")
        assert said.startswith("only one shard is known")


def test_cancel_names_a_move_that_goes_on(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SlotImporter, "_ask", lambda *_: None)
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_rest(first, second)
        cancel = "cluster", "rebalance", "--connect", address_of(first), "--cancel"
        assert cli.ok(*cancel) == "OK\n"
        with second.connect() as client:
            client.ask(b"CLUSTER", b"TAKE", b"0-99")
        shard = second.server.node.member.membership.shard
        until(lambda: shard.moves.promised, "the promise")
        cancels, method = [], ShardLeader.cancel
        monkeypatch.setattr(ShardLeader, "cancel", lambda it: cancels.append(it) or method(it))
        assert cli.ok(*cancel).startswith(f"Shard {id_of(second)[:8]} still gets 100 slots")
        assert len(cancels) == 2, "a second request makes a leader of 0.9 abandon promised slots"


@pytest.mark.parametrize("removed", [0, 1])
def test_processes_start_again_after_one_of_their_shards_was_removed(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, removed: int
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    port = free_ports(3, apart=10)[0]
    cluster = LocalCluster(tmp_path, port, 2, nodes=1, closed=("http", "grpc"))
    kept = cluster.addresses[1 - removed]
    with cluster.run():
        assert cluster.await_ready() == ""
        cli.ok("put", "--connect", kept, "key", "value")
        shard = status_of(replace(cluster.first, port=port + 10 * removed))["groups"][0]["id"]
        cli.ok("cluster", "rebalance", "--connect", kept, "--weight", f"{shard}=0", "--yes")
        until(lambda: not cli("cluster", "remove", "--connect", kept, shard).code, "the removal")
    cluster = LocalCluster(tmp_path, port, 3, nodes=1, closed=("http", "grpc"))
    with cluster.run():
        assert cluster.await_ready() == ""
        assert cluster.nodes == f"{kept},{cluster.addresses[2]}"
        assert cli.ok("get", "--connect", cluster.addresses[2], "key") == "value"
        assert "each of 2 shards serves its" in cli.ok("cluster", "rebalance", "--connect", kept)


def test_http_writes_to_any_keyspace_and_a_backup_has_it(cli: Cli, tmp_path: Path) -> None:
    options = {"http_port": 0, "frame_port": 0, "durability": "sync"}
    options["backup_dir"] = str(tmp_path / "backups")
    with serving(tmp_path / "a", cluster="new", **options) as leader, Web(leader) as web:
        await_groups(leader, 1)
        body = json.dumps({"command": ["MSET", "x", "1", "y", "2"], "database": 1}).encode()
        headers = {"Content-Type": "application/json"}
        assert web.ask("POST", "/v1/command", body, headers=headers).status == 200
        cli.ok("backup", "--connect", address_of(leader), "copy")
    with marram.open(tmp_path / "backups" / "copy", read_only=True) as db:
        assert db.keyspace(1).get(b"y") == b"2"


def test_readyz_finds_the_leader_also_when_it_is_full(tmp_path: Path) -> None:
    def answers(node: Running, query: str) -> int:
        with Web(node) as web:
            return web.ask("GET", f"/readyz?{query}").status

    options = {"http_port": 0, "frame_port": 0, "durability": "sync"}
    with serving(tmp_path / "a", cluster="new", **options) as leader:
        await_groups(leader, 1)
        contact = leader.server.addresses["frame"]
        with serving(tmp_path / "b", cluster=contact, **options) as follower:
            until(lambda: answers(follower, "") == 200, "the follower to be ready")
            assert (answers(leader, "leader=true"), answers(follower, "leader=true")) == (200, 503)

            with leader.connect() as client:
                client.ask(b"SET", b"k", b"v" * 10_000)
                client.ask(b"CONFIG", b"SET", b"maxmemory", b"1000")
            until(lambda: answers(leader, "leader=true") == 503, "the leader to be full")
            assert answers(leader, "leader=true&reads=true") == 200
            assert answers(follower, "leader=true&reads=true") == 503
