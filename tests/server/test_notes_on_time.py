"""What `cluster status` and `doctor` say of clocks that differ, and of writes without a backup."""

from __future__ import annotations

import json
from typing import Any

import pytest

from marram.server.node.settings import Settings
from marram.storage.bucket import archive
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.uploader import upload_once
from tests.cli.running import Cli
from tests.server.node.harness import World
from tests.server.node.replicas import Net
from tests.server.test_problems import Shard, cli, shard  # noqa: F401 - fixtures
from tests.storage.bucket.unreliable import Unreliable

URL = "file:///bucket"


def test_clocks_that_differ_are_a_note(shard: Shard, cli: Cli) -> None:  # noqa: F811
    shard.begin()
    assert "Note" not in cli.ok("cluster", "status", "--connect", "b:7379")
    machine = shard.worlds["c"].machine
    machine.set_wall_ms(shard.worlds["a"].machine.wall_ms() + 7200_000)
    shown = cli.ok("cluster", "status", "--connect", "b:7379")
    assert f"Note: the clock of node {shard.id_of('c')} at c:7379 is 7200 s ahead of node" in shown
    findings = json.loads(cli("doctor", "--connect", "b:7379", "--json").out)
    assert [each["name"] for each in findings if each["level"] == "note"] == ["clocks differ"]


@pytest.fixture
def net(monkeypatch: pytest.MonkeyPatch) -> Net:
    """Its servers have a bucket, and no thread that uploads to it or looks at it."""
    objects = Unreliable()
    monkeypatch.setattr(archive, "open_objects", lambda env, url: objects)
    monkeypatch.setattr(ContinuousBackup, "start", lambda self, **how: None)
    monkeypatch.setattr("marram.storage.bucket.continuous._LATE_S", 10**6)
    monkeypatch.setattr("marram.server.node.maintenance.backups._LATE_S", 1)
    return Net()


def with_bucket(net: Net, name: str, **how: Any) -> World:
    world = net.world(name, settings=Settings(backup_to=URL), **how)
    world.node.upkeep.backups.open(world.node.replication)
    return world


def findings(world: World) -> tuple[list[str], list[str]]:
    problems = world.node.replication.problems
    return [each.reason for each in problems.present()], [each.reason for each in problems.notes()]


def test_writes_without_a_backup_are_a_primarys_problem_and_a_replicas_note(net: Net) -> None:
    primary, replica = with_bucket(net, "a"), with_bucket(net, "b", of="a")
    net.advance(6000)
    assert findings(primary) == ([], []), "there is nothing to back up"
    primary.client()("SET", "k", "v")
    net.advance(2000)
    assert findings(primary) == findings(replica) == ([], [])
    net.advance(5000)
    assert findings(primary) == (["backup_fails"], [])
    assert findings(replica) == ([], ["not_backed_up"])

    upload_once(primary.store, archive.Archive.open(primary.machine, URL))
    replica.node.upkeep.backups.continuous._uploader.watch()
    net.advance(2000)
    assert findings(replica) == ([], [])


def test_a_shards_follower_does_not_report_writes_without_a_backup(net: Net) -> None:
    leader = with_bucket(net, "a", cluster="new")
    follower = with_bucket(net, "b", cluster="a")
    net.advance(10_000)
    assert "backup_fails" in findings(leader)[0]
    assert not follower.node.upkeep.backups.figures()["last_error"]
    assert not findings(follower)[1]
