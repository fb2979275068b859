"""A wall clock that is wrong, or is set while a store is open (storage/store/clock.py)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

import marram
from marram.cli.sink import StoreSink
from marram.cli.transfer import _store_rows
from marram.foundation.options import Options
from marram.storage.bucket.folder import FolderBackup
from marram.storage.store.opening import open_store
from marram.storage.tools.backup import backup
from marram.storage.tools.restore import RestorePoint, restore
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net, port_of, state, told
from tests.server.node.test_health import begin
from tests.simulated.disk import MemoryEnv
from tests.storage.bucket.folders import extend, restore_from

NOW_S = 1_800_000_000
AHEAD_MS = 2 * 3600_000  # a hardware clock in local time
YEAR_S = 365 * 86_400


def machine_at(time_s: int, seed: int = 0) -> MemoryEnv:
    return MemoryEnv(wall_ms=time_s * 1000, seed=seed)


def set_clock(world: World, time_s: int) -> None:
    world.machine.set_wall_ms(time_s * 1000)
    world.node.tick()


def check_times(client: Client) -> None:
    """What clients say and are told of times is by the machine's clock, which says NOW_S."""
    assert int(client("TIME")[0]) == NOW_S
    ways: dict[str, Callable[[], object]] = {
        "SET": lambda: client("SET", "k", "v", "EXAT", NOW_S + 60),
        "GETEX": lambda: client("GETEX", "k", "PXAT", (NOW_S + 60) * 1000),
        "EXPIREAT": lambda: client("EXPIREAT", "k", NOW_S + 60),
        "COMMITIF": lambda: client("COMMITIF", 0, 1, "PUT", "k", "v", (NOW_S + 60) * 1000),
        "COMMITAT": lambda: client(
            "COMMITAT",
            client("SNAPSHOT", "OPEN")[0],
            "WRITES",
            1,
            "PUT",
            "k",
            "v",
            (NOW_S + 60) * 1000,
        ),
    }
    for name, way in ways.items():
        client("SET", "k", "v")
        way()
        assert client("PTTL", "k") == 60_000, name
        assert client("EXPIRETIME", "k") == NOW_S + 60, name
    client("SET", "relative", "v", "EX", 60)
    assert client("TTL", "relative") == 60
    assert client("EXPIRETIME", "relative") == NOW_S + 60
    assert client("EXPIREAT", "relative", NOW_S - 1) == 1
    assert client("GET", "relative") is None


@pytest.mark.parametrize("offset_s", [-YEAR_S, YEAR_S, -NOW_S + 5, 3])
def test_times_mean_the_wall_clock_s_as_soon_as_that_is_set_right(offset_s: int) -> None:
    world = World(machine=machine_at(NOW_S + offset_s))
    client = world.client()
    client("SET", "old", "v", "EX", 3600)
    set_clock(world, NOW_S)
    check_times(client)
    assert client("TTL", "old") == 3600
    world.close()


@pytest.mark.parametrize("offset_s", [-YEAR_S, YEAR_S])
@pytest.mark.parametrize("is_killed", [False, True])
def test_what_was_set_right_stays_right_over_restarts(offset_s: int, is_killed: bool) -> None:
    world = World(machine=machine_at(NOW_S + offset_s))
    client = world.client()
    client("SET", "old", "v", "EX", 3600)
    set_clock(world, NOW_S - 20)
    client("SET", "absolute", "v", "EXAT", NOW_S + 60)
    world.settle()
    machine = world.machine.crash_clone(0.0, 1) if is_killed else world.machine
    world.close()
    machine.advance(10_000)
    again = World(machine=machine)
    assert again.client()("TTL", "old") == 3590
    assert again.client()("TTL", "absolute") == 70
    machine.advance(10_000)
    again.node.begin_turn()
    check_times(again.client())
    again.close()


def test_a_year_ahead_for_one_evening_leaves_no_trace() -> None:
    machine = machine_at(NOW_S + YEAR_S)
    world = World(machine=machine)
    world.client()("SET", "old", "v", "EX", 3600)
    world.close()
    machine.set_wall_ms((NOW_S - 100) * 1000)
    for left_s in (3600, 3550, 3500):
        world = World(machine=machine)
        assert world.client()("TTL", "old") == left_s
        if left_s > 3500:
            world.close()
            machine.advance(50_000)
    check_times(world.client())
    world.close()


def test_a_clock_that_is_set_to_and_fro_expires_nothing_and_revives_nothing() -> None:
    world = World(machine=machine_at(NOW_S))
    client = world.client()
    client("SET", "k", "v", "EX", 100)
    client("SET", "short", "v", "PX", 10)
    world.advance(10)
    for time_s in (NOW_S + YEAR_S, NOW_S - YEAR_S, NOW_S):
        set_clock(world, time_s)
        assert client("TTL", "k") == 100
        assert client("GET", "short") is None
    check_times(client)
    world.close()


def test_a_backup_is_as_right_as_the_store() -> None:
    world = World(machine=machine_at(NOW_S - YEAR_S))
    world.client()("SET", "old", "v", "EX", 3600)
    set_clock(world, NOW_S)
    world.settle()
    backup(world.store, "/backup")
    world.close()
    restore(world.machine, "/backup", "/restored")
    for directory in ("/backup", "/restored"):
        with marram.open(directory, env=world.machine) as db:
            assert db.ttl(b"old") == 3600


def test_a_dump_has_the_wall_clock_s_times_and_loads_anywhere() -> None:
    world = World(machine=machine_at(NOW_S + YEAR_S))
    set_clock(world, NOW_S)
    world.client()("SET", "old", "v", "EX", 3600)
    world.settle()
    (rows,) = _store_rows(marram.DB(world.store), None, None, b"")
    assert [row[3] for row in rows] == [(NOW_S + 3600) * 1000]
    for offset_s in (0, -YEAR_S):
        with marram.open("/db", env=machine_at(NOW_S + offset_s)) as db:
            db.store.env.set_wall_ms(NOW_S * 1000)
            db.store.watch_clocks()
            StoreSink(db).apply(rows)
            assert db.ttl(b"old") == 3600
    world.close()


def test_a_replica_tells_what_its_primary_tells_and_goes_on_with_it() -> None:
    net = Net()
    primary = net.world("a", machine=machine_at(NOW_S - YEAR_S, 1))
    replica = net.world("b", "a", machine=machine_at(NOW_S, 2))
    client = primary.client()
    client("SET", "old", "v", "EX", 3600)
    net.settle()
    set_clock(primary, NOW_S)
    client("SET", "k", "v", "EXAT", NOW_S + 600)
    net.advance(2000)
    assert state(replica) == "STREAMING"
    assert told(replica.client(), "EXPIRETIME", "k") == NOW_S + 600
    assert told(replica.client(), "EXPIRETIME", "old") == client("EXPIRETIME", "old")
    net.stop("a")
    replica.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    replica.node.tick()
    client = replica.client()
    assert client("EXPIRETIME", "k") == NOW_S + 600
    assert 3590 < client("TTL", "old") <= 3600


@pytest.mark.slow
@pytest.mark.parametrize("offset_s", [-3600, 3600, YEAR_S])
def test_a_replica_whose_wall_clock_is_wrong_leads_and_no_key_goes_early(offset_s: int) -> None:
    net = Net()
    client = net.world("a", machine=machine_at(NOW_S, 1)).client()
    replica = net.world("b", "a", machine=machine_at(NOW_S + offset_s, 2))
    client("SET", "k", "v", "EX", 1800)
    net.advance(2000)
    net.stop("a")
    net.advance(60_000)
    replica.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    assert 1736 <= replica.client()("TTL", "k") <= 1739
    replica.node.tick()
    replica.client()("SET", "absolute", "v", "EXAT", NOW_S + offset_s + 600)
    assert 530 <= replica.client()("TTL", "absolute") <= 540


def shift_clock(machine: MemoryEnv, by_ms: int) -> None:
    machine.set_wall_ms(machine.wall_ms() + by_ms)


def with_a_session(net: Net) -> tuple[World, World]:
    primary, replica = net.world("a"), net.world("b", "a")
    primary.client()("SET", "session", "v", "EX", 3600)
    net.advance(1000)
    return primary, replica


@pytest.mark.parametrize("restarts", [False, True])
def test_a_former_primary_that_has_started_ahead_takes_its_successors_time(restarts: bool) -> None:
    net = Net()
    old, new = with_a_session(net)
    net.stop("a")
    new.client()("REPLICAOF", "NO", "ONE")
    shift_clock(old.machine, AHEAD_MS)
    old = net.world("a", machine=old.machine)
    net.advance(1000)
    assert old.client()("GET", "session") is None
    shift_clock(old.machine, -AHEAD_MS)
    old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(2000)
    assert old.client()("GET", "session") == b"v"
    net.stop("b")
    if restarts:
        old = net.crash("a", 1.0, 1)
    old.client()("REPLICAOF", "NO", "ONE")
    assert 3590 < old.client()("TTL", "session") < 3600


def test_a_heartbeat_alone_takes_a_replicas_clock_back() -> None:
    net = Net()
    _, replica = with_a_session(net)
    net.stop("b")
    shift_clock(replica.machine, AHEAD_MS)
    with marram.open("/data", env=replica.machine) as db:
        db.checkpoint()  # its files have this program's time now
    shift_clock(replica.machine, -AHEAD_MS)
    replica = net.world("b", machine=replica.machine)
    net.advance(2000)
    assert 3590 < replica.client()("TTL", "session") < 3600


@pytest.mark.parametrize("ahead_ms", [0, AHEAD_MS])
def test_a_new_leader_does_not_send_the_time_of_its_start(ahead_ms: int) -> None:
    net = Net()
    begin(net, "abc")
    net.stop("b")
    machine = net.worlds["b"].machine
    shift_clock(machine, ahead_ms)
    old, new = net.worlds["a"], net.world("b", machine=machine)
    net.advance(10_000)
    net.unsynced.add(new)  # so that it has no newer time to send
    old.client()("CLUSTER", "HANDOVER", new.node.replication.node_id.hex())
    net.advance(200)
    assert not new.store.read_only and new.store.positions.durable < new.store.last
    assert abs(new.node.replication.upstream_status().time_ms - new.store.now_ms()) < 1000


@pytest.mark.parametrize("name", ["a", "b"])
def test_a_start_that_fails_leaves_no_time_behind(name: str) -> None:
    net = Net()
    with_a_session(net)
    net.stop("b")
    net.stop("a")
    machine = net.worlds[name].machine
    shift_clock(machine, AHEAD_MS)
    open_store("/data", machine, Options(), may_follow=True).close()
    shift_clock(machine, -AHEAD_MS)
    assert 3590 < net.world(name, "none", machine=machine).client()("TTL", "session") <= 3600


def test_on_a_lone_store_a_key_that_was_seen_to_expire_stays_expired() -> None:
    machine = MemoryEnv()
    with marram.open("/data", env=machine) as db:
        db.put(b"k", b"v", ttl=10)
    with marram.open("/data", env=machine) as db:
        machine.advance(20_000)
        assert (list(db.scan()), db.store.last) == ([], 1)
    shift_clock(machine, -15_000)
    with marram.open("/data", env=machine) as db:
        assert list(db.scan()) == []


@pytest.mark.parametrize("ahead_ms", [AHEAD_MS, YEAR_S * 1000])
def test_a_former_primarys_folder_gives_the_newest_state_after_its_clock_went_back(
    ahead_ms: int,
) -> None:
    net = Net()
    old, new = with_a_session(net)
    machine = old.machine
    FolderBackup(old.store, "/backups", 86_400).run()
    net.stop("a")
    new.client()("REPLICAOF", "NO", "ONE")
    shift_clock(machine, ahead_ms)
    old = net.world("a", machine=machine)
    series = FolderBackup(old.store, "/backups", 86_400)
    series.run()
    shift_clock(machine, -ahead_ms)
    old.client()("REPLICAOF", "b", port_of("b"))
    for number in range(3):
        new.client()("SET", "k", number)
        net.advance(2000)
        series.run()
    assert restore_from(machine, "/backups", "/restored").position.sequence == new.store.last


def test_the_backup_of_a_replica_that_has_caught_up_has_each_write_at_its_time() -> None:
    net = Net()
    primary, replica = with_a_session(net)
    backup(replica.store, "/backup")
    net.stop("b")
    times = []
    for number in range(8):
        primary.client()("SET", "k", number)
        net.run()
        net.advance(50)
        times.append(primary.machine.wall_ms() - 1)
    replica = net.world("b", machine=replica.machine)
    net.advance(2000)
    extend(replica.store, "/backup")
    for number, time_ms in enumerate(times):
        restore(replica.machine, "/backup", f"/restored{number}", to=RestorePoint(time_ms))
        with marram.open(f"/restored{number}", env=replica.machine) as db:
            assert db.get(b"k") == b"%d" % number


def test_a_key_that_expires_within_a_turn_can_be_kept_though_it_is_copied() -> None:
    """The turn's commands still see it: what takes its deadline away must find it when replayed."""
    world = World()
    client = world.client()
    client("SET", "k", "v", "PX", 10)
    world.machine.advance(20)
    world.store.checkpoint()
    backup(world.store, "/backup")
    assert world.node.execute(client.session, [b"PERSIST", b"k"]) == 1
    assert client("GET", "k") == b"v"
    assert world.store.group_commit.flush()
    extend(world.store, "/backup")

    machine = world.machine.crash_clone(0.0, seed=1)
    for directory in ("/data", "/backup"):
        with marram.open(directory, env=machine) as db:
            assert db.get(b"k") == b"v", directory
