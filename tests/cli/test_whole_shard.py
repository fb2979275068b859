"""A cluster of one shard, through handles, HTTP and the command line."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import marram
from tests.api.client.spread import address_of, await_groups, await_rest, group
from tests.cli.running import Cli
from tests.cli.test_lost_shards import id_of
from tests.e2e.cluster import until
from tests.server.serving import Running, serving
from tests.server.test_http import Web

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
            assert "no slots were moved" in cli("cluster", "rebalance", *at, "--yes").error

            db.clear()
            assert cli("cluster", "rebalance", *at, "--yes").code == 0
            with pytest.raises(marram.Error, match="only keyspace 0"):
                db.put(b"in-one", b"v")
        assert "keyspace" not in cli.ok(
            "cluster", "rebalance", *at, "--weight", f"{id_of(first)}=2"
        )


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
