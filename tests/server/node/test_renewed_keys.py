"""The lsm engine drops expired rows outside the log. No replica may lose a key by that."""

from __future__ import annotations

import pytest

import marram
from marram.cluster.replication.effects import FollowTime
from marram.storage.bucket import archive
from marram.storage.bucket.restore import Purpose, restore
from marram.storage.bucket.uploader import Uploader
from tests.server.node import harness
from tests.server.node.replicas import Net, port_of, state
from tests.simulated.disk import MemoryEnv
from tests.storage.bucket.unreliable import Unreliable

LSM = {"engine": "lsm"}


def write_list_that_expires(net: Net, primary: harness.World) -> None:
    client = primary.client()
    client("RPUSH", "list", "a", "b")
    client("EXPIRE", "list", 20)
    net.advance(1000)
    for world in net.worlds.values():
        world.store.checkpoint()


def full_syncs(world: harness.World) -> int:
    return world.node.replication.upstream_connection.follower.full_syncs


def close(net: Net) -> None:
    for name in net.worlds:
        net.stop(name)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("change", [("PERSIST", "list"), ("RPUSH", "list", "c"), ("SET", "k", "v")])
def test_a_former_primary_takes_a_copy_if_it_has_dropped_a_key_that_was_changed(
    change: tuple[str, ...], crashes: bool
) -> None:
    net = Net()
    old, new = net.world("a", options=LSM), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, old)
    net.cut(old, new)
    new.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    new.client()(*change)
    net.advance(30_000)
    assert not old.store.stats()["lsm"]["tables"]
    net.heal()
    if crashes:
        old = net.crash("a", 1.0, 1, of="b")
    else:
        old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(2000)
    assert state(old) == "STREAMING"
    assert old.client()("LLEN", "list") == (2 if "PERSIST" in change else 0)
    assert full_syncs(old) == ("list" in change)
    close(net)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_former_primary_checks_its_whole_backlog(restarts: bool) -> None:
    """The change arrives in one frame with a recent write, or after a restart in the new epoch."""
    net = Net()
    old, new = net.world("a", options=LSM), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, old)
    net.cut(old, new)
    new.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    if restarts:
        old.machine.advance(30_000)
        old.node.tick()
        old.store.engine.compactor.poke()
        old.machine.run_background()
        old = net.crash("a", 1.0, 1, of="b")
        net.advance(1000)
        assert old.store.positions.newest_epoch == new.store.epoch
        net.cut(old, new)
    new.client()("RPUSH", "list", "c")
    new.client()("PERSIST", "list")
    net.advance(30_000)
    assert not old.store.stats()["lsm"]["tables"]
    if restarts:
        old = net.crash("a", 1.0, 1)
    else:
        old.client()("REPLICAOF", "b", port_of("b"))
        net.advance(1000)
        new.client()("SET", "k", "v")
    net.heal()
    net.advance(30_000)
    assert (old.client()("LLEN", "list"), full_syncs(old)) == (3, 1)
    close(net)


@pytest.mark.parametrize("is_a_copy", [False, True])
def test_a_directory_that_is_compacted_before_it_follows_loses_no_key(is_a_copy: bool) -> None:
    """A replica's directory keeps its expired keys. A backup's copy does not know its future."""
    net = Net()
    primary, replica = net.world("a", options=LSM), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, primary)
    net.stop("b")
    primary.client()("RPUSH", "list", "c")
    primary.client()("PERSIST", "list")
    replica.machine.advance(30_000)
    if is_a_copy:
        replica.machine.remove("/data/role")
    with marram.open("/data", env=replica.machine) as db:
        db.compact()
    net.advance(31_000)
    primary.client()("SET", "k", "v")
    replica = net.world("b", of="a", machine=replica.machine)
    net.advance(2000)
    assert (replica.client()("LLEN", "list"), full_syncs(replica)) == (3, is_a_copy)
    close(net)


def test_a_replica_that_lags_keeps_the_keys_that_its_backlog_renews() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, primary)
    primary.client()("PERSIST", "list")
    link = replica.node.replication.upstream_connection
    link.follower.upstream_newest = primary.store.last  # a heartbeat that overtakes the backlog
    link.do([FollowTime(primary.store.now_ms() + 30_000)])
    replica.node.tick()
    replica.store.compact()
    assert replica.client()("LLEN", "list") == 2
    close(net)


@pytest.mark.parametrize(("engine", "copies"), [("lsm", 0), ("memory", 1)])
def test_new_collections_cause_one_copy_at_most(engine: str, copies: int) -> None:
    """In the memory engine's log, a new collection looks like a change of one that was dropped."""
    net = Net()
    primary = net.world("a", options={"engine": engine})
    replica = net.world("b", of="a", options=LSM)
    write_list_that_expires(net, primary)
    net.stop("b")
    primary.client()("RPUSH", "new", "a")
    net.advance(1000)
    replica = net.world("b", machine=replica.machine)
    net.advance(2000)
    primary.client()("RPUSH", "newer", "a")
    net.advance(2000)
    assert (replica.client()("EXISTS", "new", "newer"), full_syncs(replica)) == (2, copies)
    close(net)


def test_a_buckets_replica_keeps_a_key_whose_renewal_is_committed_after_its_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net, machine, objects, url = Net(), MemoryEnv(), Unreliable(), "file:///bucket"
    monkeypatch.setattr(archive, "open_objects", lambda env, url: objects)
    primary, backups = net.world("a"), archive.Archive.open(machine, url)
    uploader = Uploader(primary.store, backups)
    uploader.upload()
    restore(backups, "/data", purpose=Purpose.FOLLOW, engine="lsm")
    replica = net.world("b", of=url, machine=machine)
    for key in "k", "not renewed":
        primary.client()("SET", key, "v", "PX", 200)
    net.advance(100)
    net.unsynced.add(primary)
    primary.client()("PERSIST", "k")
    net.advance(200)
    uploader.upload()
    net.unsynced.clear()
    net.advance(2000)
    replica.store.compact()
    uploader.upload()
    net.advance(2000)
    assert replica.store.last == primary.store.last
    assert replica.client()("MGET", "k", "not renewed") == [b"v", None]

    replica.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    replica.client()("PEXPIRE", "k", 200)
    replica.store.checkpoint()
    net.advance(30_000)
    assert not replica.store.stats()["lsm"]["tables"]
    close(net)
