"""The backups of a cluster's nodes: which times they claim, and what a shard's backup holds."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import count

import pytest

import marram
from marram.errors import InvalidArgument
from marram.foundation.options import Options
from marram.storage.bucket.folder import FolderBackup
from marram.storage.store.opening import open_store
from marram.storage.tools.backup import backup
from marram.storage.tools.restore import RestorePoint, restore
from tests.server.node.harness import World
from tests.server.node.replicas import Net
from tests.server.node.test_health import begin, membership
from tests.storage.bucket.folders import restore_from

ROOT = "/backups"
_numbers = count()


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def leader_of_three(net: Net) -> World:
    """Return the leader of a new shard, with one key and one backup."""
    begin(net, "abc")
    leader = net.worlds["a"]
    write(net, leader, "first")
    FolderBackup(leader.store, ROOT, None).run()
    return leader


def write(net: Net, world: World, key: str) -> None:
    world.client()("SET", key, "")
    net.advance(10)
    assert world.store.committed == world.store.last


def restored(world: World, time_ms: int) -> list[bytes]:
    env, to, target = world.machine, RestorePoint(time_ms), f"/restored{next(_numbers)}"
    restore_from(env, ROOT, target, to)
    with marram.open(target, env=env, read_only=True) as db:
        return list(db)


@pytest.mark.parametrize("when", ["still leads", "has stepped down", "has stopped"])
def test_a_leader_that_is_cut_off_claims_no_time_after_the_cut(net: Net, when: str) -> None:
    old = leader_of_three(net)
    net.advance(1000)
    cut_ms = old.machine.wall_ms()
    for name in "bc":
        net.cut(old, net.worlds[name])
    net.advance(500 if when == "still leads" else 5000)
    assert membership(net, "a").leads == (when == "still leads")
    if when == "has stopped":
        net.stop("a")
        with closing(open_store("/data", old.machine, Options())) as store:
            FolderBackup(store, ROOT, None).run()
    else:
        FolderBackup(old.store, ROOT, None).run()

    assert restored(old, cut_ms - 400) == [b"first"]
    with pytest.raises(InvalidArgument, match="no backup in /backups/archive holds"):
        restored(old, cut_ms + 1)


def test_an_idle_node_claims_a_recent_time_also_after_it_was_deposed(net: Net) -> None:
    old = leader_of_three(net)
    for is_deposed in (False, True):
        if is_deposed:
            membership(net, "a").resign(lambda: None)
        net.advance(5000)
        assert membership(net, "a").leads != is_deposed
        FolderBackup(old.store, ROOT, None).run()
        # A follower gets its leader's time less often than a leader gets answers to heartbeats.
        lag_ms = 2000 if is_deposed else 400
        assert restored(old, old.machine.wall_ms() - lag_ms) == [b"first"]


def test_a_leaders_full_copy_has_no_write_from_after_its_start(net: Net) -> None:
    leader = leader_of_three(net)
    net.advance(50)
    before_ms = leader.machine.wall_ms()
    write(net, leader, "second")
    backup(leader.store, "/copy")
    assert restore(leader.machine, "/copy", "/restored").time_ms >= before_ms
