"""The commands that maintain a store, on a cluster of two shards."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import marram
from tests.cli.running import Cli
from tests.server.serving import serving
from tests.server.two_shards import two_shards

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
        dump = cli.ok("dump", "--dir", tmp_path / part)
        cli.ok("load", "--dir", tmp_path / "merged", stdin=dump.encode())
    with marram.open(tmp_path / "merged") as db:
        assert dict(db.items()) == data
