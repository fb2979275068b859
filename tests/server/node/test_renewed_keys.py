"""The lsm engine drops expired rows by a logged time, so no replica loses a key that was renewed.

See rule time-is-in-the-log.
"""

from __future__ import annotations

import pytest

import marram
from marram.cluster.replication.effects import FollowTime
from marram.foundation.coding.batch import Batch, put
from marram.foundation.options import Options
from marram.storage.bucket import archive
from marram.storage.bucket.restore import Purpose, restore
from marram.storage.bucket.uploader import Uploader
from marram.storage.engines.engine import log_time
from marram.storage.store.history import History
from marram.storage.store.opening import open_store
from tests.server.node import harness
from tests.server.node.replicas import Net, port_of, state
from tests.simulated.disk import MemoryEnv
from tests.storage.bucket.unreliable import Unreliable
from tests.storage.engines.lsm.stores import tables_with_keys

pytestmark = pytest.mark.slow

LSM = {"engine": "lsm"}
URL = "file:///bucket"


@pytest.fixture(autouse=True)
def without_deletions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Log no deletions for expired rows, like a primary of 0.10.0 or one without a kept log."""
    monkeypatch.setattr(History, "is_kept", False)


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


def tables(world: harness.World) -> int:
    return tables_with_keys(world.store)


def fail_over(net: Net) -> tuple[harness.World, harness.World]:
    """Return a primary that is cut off, and its successor. Both have a list that expires."""
    old, new = net.world("a", options=LSM), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, old)
    net.cut(old, new)
    new.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    return old, new


def bucket_for(monkeypatch: pytest.MonkeyPatch) -> archive.Archive:
    objects = Unreliable()
    monkeypatch.setattr(archive, "open_objects", lambda env, url: objects)
    return archive.Archive.open(MemoryEnv(), URL)


@pytest.mark.parametrize("crashes", [False, True])
def test_a_former_primary_that_has_dropped_rows_takes_a_copy_and_saves_no_file(
    crashes: bool,
) -> None:
    net = Net()
    old, new = fail_over(net)
    new.client()("PERSIST", "list")
    net.advance(30_000)
    assert not tables(old)
    net.heal()
    if crashes:
        old = net.crash("a", 1.0, 1, of="b")
    else:
        old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(2000)
    assert (state(old), old.client()("LLEN", "list"), full_syncs(old)) == ("STREAMING", 2, 1)
    assert not [name for name in old.machine.list_dir("/data") if "diverged" in name]
    close(net)


def test_a_memory_replica_that_has_copied_a_former_primary_gets_the_renewed_key() -> None:
    net = Net()
    old, new = fail_over(net)
    new.client()("PERSIST", "list")
    net.advance(30_000)
    replica = net.world("c", of="a", options={"engine": "memory"})
    net.advance(1000)
    assert not tables(old) and state(replica) == "STREAMING"
    replica.client()("REPLICAOF", "b", port_of("b"))
    net.advance(2000)
    assert replica.client()("LLEN", "list") == 2
    close(net)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_promoted_memory_copy_makes_a_new_collection_where_its_replica_has_an_expired_one(
    restarts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As in 0.7, whose memory engine ignores a logged time.
    monkeypatch.setattr("marram.storage.engines.memory.engine.logged_time", lambda change: 0)
    net, memory = Net(), {"engine": "memory"}
    primary, early = net.world("a", options=LSM), net.world("b", of="a", options=memory)
    write_list_that_expires(net, primary)
    net.advance(30_000)
    late = net.world("c", of="a", options=memory)
    net.advance(1000)
    assert (early.stored_keys(), late.stored_keys()) == (1, 0)
    late.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    if restarts:
        late = net.restart("c")
    early.client()("REPLICAOF", "c", port_of("c"))
    late.client()("RPUSH", "list", "new")
    net.advance(2000)
    assert (early.client()("LINDEX", "list", 0), full_syncs(early)) == (b"new", 0)
    close(net)


def test_a_former_primary_that_has_dropped_rows_does_not_follow_its_successors_bucket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net = Net()
    old, new = fail_over(net)
    new.client()("PERSIST", "list")
    Uploader(new.store, bucket_for(monkeypatch)).upload()
    net.advance(30_000)
    old = net.restart("a", of=URL)
    net.advance(2000)
    assert old.node.replication.bucket_link.is_lost
    close(net)


@pytest.mark.parametrize("starts_as_primary", [False, True])
@pytest.mark.parametrize("change", [("PERSIST", "list"), ("RPUSH", "list", "c"), ("SET", "k", "v")])
def test_a_former_primary_that_0_7_has_compacted_takes_a_copy_if_it_lacks_a_changed_key(
    change: tuple[str, ...], starts_as_primary: bool
) -> None:
    net = Net()
    old, new = fail_over(net)
    new.client()(*change)
    if "list" in change:
        new.client()("PERSIST", "list")
    net.stop("a")
    net.advance(30_000)
    store = open_store("/data", old.machine, Options())
    store.engine.map.flushed_ms = store.now_ms()  # 0.7 went by its clock, and logged nothing
    store.engine.compact(None, None)
    assert not tables_with_keys(store)
    store.close()
    new.client()("SET", "recent", "v")

    old = net.world("a", of="" if starts_as_primary else "b", machine=old.machine)
    old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(2000)

    assert state(old) == "STREAMING"
    assert old.client()("LLEN", "list") == new.client()("LLEN", "list")
    assert full_syncs(old) == ("list" in change)
    close(net)


def test_a_replica_drops_what_its_idle_primary_drops_and_a_feed_reports_nothing() -> None:
    net = Net()
    primary, replica = net.world("a", options=LSM), net.world("b", of="a", options=LSM)
    write_list_that_expires(net, primary)
    before = primary.store.position
    net.advance(90_000)
    assert (tables(primary), tables(replica), replica.store.last) == (0, 0, before.sequence + 1)
    assert primary.client()("CHANGES", str(before))[1] == []
    close(net)


def test_a_memory_replica_frees_what_its_lsm_primary_drops() -> None:
    net = Net()
    primary = net.world("a", options=LSM)
    replica = net.world("b", of="a", options={"engine": "memory"})
    primary.client()("SET", "later", "v", "EX", 1000)
    write_list_that_expires(net, primary)
    pin = replica.store.snapshot()
    net.advance(30_000)
    primary.store.compact()
    net.advance(1000)
    assert (primary.stored_keys(), replica.stored_keys()) == (1, 1)
    assert b"list" in [row[1] for rows in replica.store.rows(pin, 0) for row in rows]
    replica.store.release(pin)
    again = net.restart("b")
    net.advance(100)
    assert again.stored_keys() == 1
    close(net)


@pytest.mark.parametrize("is_undone", [False, True])
def test_a_memory_replica_frees_expired_keys_in_slices(is_undone: bool) -> None:
    net = Net()
    primary = net.world("a", options=LSM)
    replica = net.world("b", of="a", options={"engine": "memory"})
    for number in range(5):
        primary.client()("SET", number, "v", "EX", 1000)
    net.advance(1000)
    engine, last = replica.store.engine, replica.store.last
    engine.apply(log_time(engine, replica.store.now_ms() + 2_000_000), last)
    if is_undone:
        engine.roll_back_to(type(engine)())
        engine.apply(Batch(None, [put(0, b"k", b"v", 1)]), last)
    counts = [replica.store.drop_expired(3) for _ in range(3)]
    assert counts == ([0, 0, 0] if is_undone else [3, 2, 0])
    close(net)
    assert replica.store.drop_expired(3) == 0


def test_a_primary_whose_writes_are_paused_logs_no_time() -> None:
    net = Net()
    primary = net.world("a", options=LSM)
    write_list_that_expires(net, primary)
    last = primary.store.last
    primary.client()("CLIENT", "PAUSE", 40_000, "WRITE")
    net.advance(30_000)
    primary.store.compact()
    assert (tables(primary), primary.store.last) == (1, last)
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
    net, backups = Net(), bucket_for(monkeypatch)
    primary = net.world("a")
    uploader = Uploader(primary.store, backups)
    uploader.upload()
    restore(backups, "/data", purpose=Purpose.FOLLOW, engine="lsm")
    replica = net.world("b", of=URL, machine=backups.bucket.env)
    second = net.world("c", of="b", options=LSM)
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
    second.store.compact()
    uploader.upload()
    net.advance(2000)
    assert replica.store.last == primary.store.last
    for world in replica, second:
        assert world.client()("MGET", "k", "not renewed") == [b"v", None]

    replica.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    replica.client()("PEXPIRE", "k", 200)
    replica.store.checkpoint()
    net.advance(30_000)
    assert not tables_with_keys(replica.store)
    close(net)
