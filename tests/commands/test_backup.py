"""BACKUP and VERIFY: below the operator's directory, in the background, one at a time."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest

import marram
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import Deferred
from marram.server.node.maintenance.backups import Backups
from marram.server.node.settings import Settings
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net
from tests.simulated.faulty import Fault
from tests.storage.bucket.folders import periodic_backups, restore_from

ROOT = "/backups"


@pytest.fixture
def world() -> World:
    world = World()
    world.node.settings.backup_dir = ROOT
    return world


def test_a_backup_is_a_consistent_snapshot_of_the_store(world: World, client: Client) -> None:
    client("SET", "k", "v")
    epoch, sequence = client("BACKUP", "monday.1")
    client("SET", "k", "later")

    assert [epoch, sequence] == [1, 1]
    with marram.open(f"{ROOT}/monday.1", env=world.machine, create=False) as copy:
        assert dict(copy) == {b"k": b"v"}
        assert copy.position == (1, 1)


@pytest.mark.parametrize("name", ["", ".", "..", ".hidden", "a/b", "../up", "x" * 65, "nul\0", "é"])
def test_a_backups_name_cannot_be_a_path(client: Client, name: str) -> None:
    assert "a backup's name must have" in client.error("BACKUP", name)


def test_a_backup_never_overwrites(client: Client) -> None:
    client("BACKUP", "once")
    assert "not empty" in client.error("BACKUP", "once")


@pytest.mark.parametrize("number", [errno.EMFILE, errno.EACCES, errno.ENOSPC])
def test_a_file_that_fails_a_backup_is_an_io_error(
    world: World, client: Client, number: int
) -> None:
    world.env.add(Fault("*", f"{ROOT}/*", error=number, times=None))
    assert client.error("BACKUP", "name").startswith(f"IOERR [Errno {number}]")


def test_without_a_directory_backups_are_off() -> None:
    assert "--backup-dir" in World().client().error("BACKUP", "name")


def test_verify_reports_what_it_read(client: Client) -> None:
    client("SET", "a", "1")
    client("CHECKPOINT")
    client("SET", "b", "2")

    report = client("VERIFY")

    assert (report[b"ok"], report[b"rows"], report[b"problems"]) == (1, 1, [])
    assert report[b"batches"] >= 1
    assert [name for name, size in report[b"checked"] if size] == [b"checkpoint.1", b"logfile.1"]


def test_verify_finds_damage_under_a_running_store(world: World, client: Client) -> None:
    client("SET", "a", "1")
    client("CHECKPOINT")
    world.machine.mutate(f"{world.store.directory}/checkpoint.1", 60, b"\xff")

    report = client("VERIFY")

    assert report[b"ok"] == 0
    assert any(b"checkpoint.1 @ " in problem for problem in report[b"problems"])


def test_only_one_verify_runs_at_a_time(world: World, client: Client) -> None:
    other = world.client()
    first = world.node.execute(client.session, [b"VERIFY"])
    assert isinstance(first, Deferred)
    assert not first.done

    refused = world.node.execute(other.session, [b"VERIFY"])
    assert isinstance(refused, ErrorReply)
    assert refused.text == "ERR a verify is already running"

    world.settle()
    assert first.reply[b"ok"] == 1
    assert other("VERIFY")[b"ok"] == 1


def tick(world: World, ms: int) -> None:
    world.machine.advance(ms)
    world.node.tick()
    world.settle()


def test_scheduled_backups_cover_every_point_in_time_and_report_failure() -> None:
    settings = Settings(backup_dir=ROOT, backup_every_s=60)
    world = World(settings=settings)
    client = world.client()
    tick(world, 100)
    client("SET", "k", "1")
    client("SET", "k", "2")
    world.env.add(Fault("write", f"{ROOT}/*", error=errno.ENOSPC, times=None))
    tick(world, 60_000)
    client("SET", "k", "3")
    info = client("INFO", "marram").data.decode()
    assert "backup_last_status:err" in info
    assert "No space left on device" in info

    world.env.clear()
    tick(world, 60_000)
    assert "backup_last_status:ok" in client("INFO", "marram").data.decode()
    (found,) = periodic_backups(world.machine, ROOT)
    assert (found.start, found.stop) == (0, 3)

    client("SET", "k", "4")
    world.env.add(Fault("write", f"{ROOT}/*", error=errno.ENOSPC, times=None))
    restarted = Backups(world.node.store, settings, world.env)
    restarted.tick()
    world.settle()
    figures = restarted.figures()
    assert (figures["failures"], figures["last_ms"]) == (1, found.stop_ms), "the one on disk"


def test_a_server_finds_damage_in_its_backup_within_a_day_and_at_its_start(
    caplog: pytest.LogCaptureFixture,
) -> None:
    settings = Settings(backup_dir=ROOT, backup_every_s=60)
    world = World(settings=settings)
    tick(world, 100)
    world.client()("SET", "k", "1")
    tick(world, 60_000)
    world.machine.mutate(f"{ROOT}/archive/log/{1:012}", 100, b"damage")
    tick(world, 24 * 3600_000)
    assert caplog.text.count("a new series begins") == 1

    for name in world.machine.list_dir(f"{ROOT}/archive/files"):
        world.machine.mutate(f"{ROOT}/archive/files/{name}", 40, b"damage")
    Backups(world.node.store, settings, world.env).tick()
    world.settle()
    assert caplog.text.count("a new series begins") == 2
    assert restore_from(world.machine, ROOT, "/restored").position.sequence == 1


def test_a_server_that_a_witness_has_stopped_makes_no_backup_and_says_so() -> None:
    world = World()
    world.client()("SET", "k", "v")
    role = SimpleNamespace(is_leading=False, is_member=False, read_refusal="MASTERDOWN")
    backups = Backups(world.node.store, Settings(backup_dir=ROOT, backup_every_s=60), world.env)
    backups.open(role)
    for is_leading in (False, True):
        role.is_leading = is_leading
        world.machine.advance(3600_000)
        backups.tick()
        world.settle()
        assert world.machine.exists(ROOT) == is_leading
        assert ("makes no backups" in backups.figures()["last_error"]) != is_leading


def test_a_new_replica_waits_for_its_data_before_its_first_backup() -> None:
    world = World()
    world.node.store.follow()
    backups = Backups(world.node.store, Settings(backup_dir=ROOT, backup_every_s=60), world.env)
    backups.tick()
    figures = backups.figures()
    assert not (figures["running"] or figures["count"] or figures["failures"])


@pytest.mark.parametrize("role", ["of", "cluster"])
def test_a_server_that_has_not_reached_its_peer_refuses_a_backup(role: str) -> None:
    net = Net()
    client = net.world("b", settings=Settings(backup_dir=ROOT), **{role: "a"}).client()
    net.advance(500)
    assert "has not joined" in client.error("BACKUP", "early")
    net.world("a", cluster="new" if role == "cluster" else "")
    net.advance(5000)
    assert client("BACKUP", "empty")[1] == net.worlds["a"].store.last
    for world in net.worlds.values():
        world.store.close()


def test_scheduled_backups_do_not_move_to_the_stores_disk_unnoticed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def run(world: World, *, is_mounted: bool) -> str:
        monkeypatch.setattr("marram.storage.bucket.folder.is_on_disk_of", lambda *_: not is_mounted)
        tick(world, 60_000)
        return world.node.upkeep.backups.figures()["last_error"]

    settings = Settings(backup_dir=ROOT, backup_every_s=60)
    world = World(settings=settings)
    assert not run(world, is_mounted=True)
    assert "mount its disk again" in run(world, is_mounted=False)
    assert "mount its disk again" in world.client().error("BACKUP", "name")
    assert not run(world, is_mounted=True)

    restarted = World(settings=settings)
    assert not run(restarted, is_mounted=False)
    assert not run(restarted, is_mounted=False)
    assert caplog.text.count("would be lost together") == 1
