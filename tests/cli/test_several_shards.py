"""The commands that maintain a store, on a cluster of two shards."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.embedded.db import open_to_inspect
from marram.cli.cluster import each_shard
from marram.cli.imports.redis_source import RedisSource
from marram.cli.transfer import all_rows
from tests.cli.running import Cli
from tests.cli.test_lost_shards import id_of
from tests.polling import until
from tests.server.serving import serving
from tests.server.two_shards import name_on, two_shards

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


def test_checkpoint_and_compact_report_on_each_shard(cli: Cli, tmp_path: Path) -> None:
    with two_shards(tmp_path) as (first, _):
        at = "{}:{}".format(*first.address())
        for command in ("checkpoint", "compact"):
            assert cli.ok(command, "--connect", at).count("OK (") == 2
            shards = json.loads(cli.ok(command, "--connect", at, "--json"))["shards"]
            assert [shard["generation"] > 0 for shard in shards] == [True, True]


def test_a_restored_shard_founds_no_cluster(cli: Cli, tmp_path: Path) -> None:
    with two_shards(tmp_path):
        pass
    restored = cli.ok("restore", tmp_path / "b/data", "--dir", tmp_path / "restored/data", "--json")
    assert json.loads(restored)["slots"] == 8192
    with (
        pytest.raises(marram.InvalidArgument, match="only one of several shards"),
        serving(tmp_path / "restored", cluster="new", frame_port=0, durability="sync"),
    ):
        pass


def test_a_surviving_and_a_restored_shard_merge_into_one_store(cli: Cli, tmp_path: Path) -> None:
    data = {b"key%d" % number: b"%d" % number for number in range(50)}
    with (
        two_shards(tmp_path) as (first, _),
        marram.connect("marram://{}:{}".format(*first.address())) as db,
    ):
        db.put_many(data)
    cli.ok("restore", tmp_path / "b/data", "--dir", tmp_path / "restored")
    for part in ("a/data", "restored"):
        dump = cli("dump", "--dir", tmp_path / part)
        assert dump.code == 0 and "only one of several shards" in dump.error
        cli.ok("load", "--dir", tmp_path / "merged", stdin=dump.out)
    with marram.open(tmp_path / "merged") as db:
        assert dict(db.items()) == data


def test_a_dump_has_no_later_changes_of_the_shard_that_ends_first(tmp_path: Path) -> None:
    with (
        two_shards(tmp_path) as nodes,
        marram.connect("marram://{}:{}".format(*nodes[0].address())) as db,
    ):
        small, large = (b"{%b}" % name_on(node).encode() for node in nodes)
        data = {b"%b%d" % (large, number): b"" for number in range(5000)} | {small + b"old": b""}
        db.put_many(data)
        slices = all_rows(db, 0, None)
        first = next(slices)
        with db.batch() as batch:
            batch.delete(small + b"old")
            batch.put(small + b"new", b"")
        assert sorted(row[1] for rows in (first, *slices) for row in rows) == sorted(data)


def test_an_import_has_all_shards_or_fails(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with two_shards(tmp_path) as (first, second):
        at, data = "{}:{}".format(*first.address()), {b"%d" % n: b"" for n in range(50)}
        with marram.connect(f"marram://{at}") as db:
            db.put_many(data)
        command = partial(cli, "import", "--dir", tmp_path / "copy")
        assert command(f"redis://{at}").text.startswith("OK (50 keys copied")
        with marram.open(tmp_path / "copy") as db:
            assert dict(db) == data

        upstream = first.server.addresses["frame"]
        with serving(tmp_path / "replica", replica_of=upstream, frame_port=0) as replica:
            until(lambda: replica.call(lambda it: it.why_not_ready() is None), "the copy")
            done = command("redis://{}:{}".format(*replica.address()))
            assert done.code == 1 and "only one of several shards" in done.error

        # Move slots to the shard that has been copied, before the other one is.
        info = RedisSource.info

        def move_first(source: RedisSource) -> dict[str, str] | None:
            if source.address == "{}:{}".format(*second.address()):
                weight = f"{id_of(first)}=3"
                cli("cluster", "rebalance", "--connect", at, "--weight", weight, "--yes")
            return info(source)

        monkeypatch.setattr(RedisSource, "info", move_first)
        done = command(f"redis://{at}")
        assert done.code == 1 and "slots have moved" in done.err.decode()


def test_stats_verify_and_doctor_visit_each_shard(cli: Cli, tmp_path: Path) -> None:
    with two_shards(tmp_path) as (first, second):
        at, other = ("{}:{}".format(*node.address()) for node in (first, second))
        with marram.connect(f"marram://{at}") as db:
            db.put_many({b"%d" % number: b"" for number in range(50)})
        shards = json.loads(cli.ok("stats", "--connect", at, "--json"))["shards"]
        assert sum(shard["num_keys"] for shard in shards) == 50
        assert cli.ok("stats", "--connect", at).count("Statistics of shard") == 2
        assert cli.ok("verify", "--connect", at).count("OK (") == 2

        next(tmp_path.glob("b/data/checkpoint.*")).write_bytes(b"damaged")
        done = cli("verify", "--connect", at, "--json")
        assert done.code == 1
        assert sorted(shard["ok"] for shard in json.loads(done.out)["shards"]) == [False, True]

        second.call(lambda server: server.node.upkeep.backups._failed(OSError("no disk")))
        assert "no disk" in cli("cluster", "status", "--connect", at).text
        report = cli("doctor", "--connect", at).text
        assert report.count("no disk") == 1 and f"no backup: at {other}, of shard" in report


def test_a_backup_of_all_shards_has_every_key_or_fails(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with two_shards(tmp_path, backup_dir=str(tmp_path / "backups")) as (first, _):
        at, data = "{}:{}".format(*first.address()), {b"%d" % n: b"" for n in range(50)}
        with marram.connect(f"marram://{at}") as db:
            db.put_many(data)
        found = {}
        for shard in json.loads(cli.ok("backup", "--connect", at, "all", "--json"))["shards"]:
            with open_to_inspect(str(tmp_path / "backups" / shard["target"])) as db:
                found |= dict(db)
        assert found == data

        run, ask_status, weights = each_shard.run_at, each_shard.ask_status, iter([2, 1])

        def move_first(leader, call, leads):
            weight = f"{shard['target'][-8:]}={next(weights)}"
            assert (
                cli("cluster", "rebalance", "--connect", at, "--weight", weight, "--yes").code == 0
            )
            return run(leader, call, leads=leads)

        monkeypatch.setattr(each_shard, "run_at", move_first)
        assert "slots have moved meanwhile" in cli("backup", "--connect", at, "moved").error

        def with_a_move(server, compares):
            status = ask_status(server, compares=compares)
            status["groups"][1]["arriving"] = "7"
            return status

        monkeypatch.setattr(each_shard, "ask_status", with_a_move)
        assert "no backup was made" in cli("backup", "--connect", at, "moving").error
