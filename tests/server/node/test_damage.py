"""Whatever meets a damaged file of the store records that, and nothing else counts as damage."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator

import pytest

from marram.server.node.settings import Settings
from tests.server.node.harness import World
from tests.simulated.faulty import Fault

TABLE = "/data/tables/1.sst"


@pytest.fixture
def world() -> Iterator[World]:
    """Hashes with an expiring field. They are in TABLE, of which no block is cached."""
    made = World(engine="lsm", settings=Settings(backup_dir="/backups"))
    client = made.client()
    for number in range(100):
        client("HSETEX", f"key{number}", "EX", "100", "FIELDS", "1", "field", "v" * 200)
    made.store.checkpoint()  # not the command, after which the cache is warmed
    yield made
    made.close()


def damage_table(world: World) -> None:
    world.machine.mutate(TABLE, len(world.machine.contents(TABLE)) // 2, b"damage")


def expiry(world: World) -> None:
    damage_table(world)
    world.machine.advance(101_000)
    world.node.begin_turn()
    world.node.upkeep.tick()


def eviction(world: World) -> None:
    damage_table(world)
    world.client()("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "1000")
    world.store.damage = ""  # the command has met it too
    world.node.upkeep.tick()


def a_backup(world: World) -> None:
    damage_table(world)
    assert world.client()("BACKUP", "new").code == "CORRUPTION"


def a_scheduled_backup(world: World) -> None:
    damage_table(world)
    world.node.upkeep.backups.every_s = 1
    world.node.upkeep.tick()
    world.settle()


@pytest.mark.parametrize("meet", [expiry, eviction, a_backup, a_scheduled_backup])
def test_upkeep_records_the_damage_that_it_meets(
    world: World, meet: Callable[[World], None]
) -> None:
    meet(world)
    assert world.store.damage.startswith(TABLE)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOENT, errno.EMFILE, errno.ENFILE])
@pytest.mark.parametrize("files", [TABLE, "/data/logfile.*", "/data/checkpoint.*"])
def test_a_file_that_verify_cannot_open_is_damaged_unless_descriptors_are_short(
    world: World, files: str, code: int
) -> None:
    world.machine.run_background()  # a flush or a compaction would fail the store instead
    world.env.add(Fault("open", files, error=code, times=None))
    assert world.client(3)("VERIFY")[b"problems"]
    assert bool(world.store.damage) == (code in (errno.EIO, errno.ENOENT))


def test_a_verification_that_could_not_read_a_file_does_not_end_its_damage(world: World) -> None:
    a_backup(world)
    world.env.add(Fault("open", TABLE, error=errno.EMFILE))
    world.client()("VERIFY")
    assert "wrong checksum" in world.store.damage


def test_a_bad_diverged_file_fails_verify_but_is_no_damage_of_the_store(world: World) -> None:
    world.machine.put_file("/data/diverged-1-2-3.log", b"")
    assert world.client(3)("VERIFY")[b"problems"]
    assert not world.store.damage
