"""Whatever meets a damaged file of the store records that, and nothing else counts as damage."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from marram.errors import Corruption
from marram.foundation.coding.batch import put_of
from marram.foundation.protocol.replies import OK, PONG
from marram.server.node.settings import Settings
from marram.server.replication import shard_copy
from marram.storage.store.read.counting import Counted
from tests.server.node.harness import World
from tests.server.node.replicas import Net, told
from tests.simulated.faulty import Fault

TABLE = "/data/tables/1.sst"


@pytest.fixture
def world() -> Iterator[World]:
    """Hashes with an expiring field. They are in TABLE, of which no block is cached."""
    # With a tiny memtable, each key would get a table of its own, and none would overlap TABLE.
    made = World(engine="lsm", memtable_bytes=4 << 20, settings=Settings(backup_dir="/backups"))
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
    world.store.damage.text = ""  # the command has met it too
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
    assert world.store.damage.text.startswith(TABLE)


def command(*words: str) -> Callable[[World], object]:
    return lambda world: world.client()(*words)


def a_flush(world: World) -> None:
    world.store.wait(world.store.write(put_of(None, 0, b"key50", b"unread")))
    world.store.checkpoint()


def a_compaction(world: World) -> None:
    for _ in range(8):
        world.client()("MSET", "a", "1", "z", "1")
        world.store.checkpoint()
        world.store.damage.text = ""
    world.machine.run_background()


def a_requested_compaction(world: World) -> None:
    world.client()("MSET", "a", "1", "z", "1")
    world.store.checkpoint()
    world.store.damage.text = ""
    world.client()("COMPACT")


def a_migration(world: World) -> None:
    target = SimpleNamespace(exchange=lambda commands: [OK] * len(commands), close=lambda: None)
    world.node.copies.connect = lambda *_: target
    world.client()("MIGRATE", "target", 1, "key50", 0, 1000)


READERS = {
    "a read": command("HGET", "key50", "field"),
    "a count": lambda world: world.node.upkeep.count(Counted(0, b"key1", b"key8")),
    "verify": command("VERIFY"),
    "a digest": command("VERIFY", "DIGEST"),
    "compact": a_requested_compaction,
    "warming the cache": lambda world: None,
    "a backup": command("BACKUP", "new"),
    "an RDB file": command("SYNC"),
    "a flush": a_flush,
    "a compaction": a_compaction,
    "a migration": a_migration,
}


@pytest.mark.parametrize("reader", READERS)
def test_a_sector_that_cannot_be_read_is_damage_whichever_work_meets_it(
    world: World, reader: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if reader != "warming the cache":
        # Otherwise the warming would meet the sector too, and hide what the reader does.
        for name in ("_tidy", "_tidy_a_while"):
            monkeypatch.setattr(world.store.engine.compactor, name, lambda *_: None)
    fault = world.env.add(Fault("read", TABLE, times=None))
    READERS[reader](world)
    world.settle()
    assert fault.fired and world.store.damage.text.startswith(TABLE)
    fault.times = 1
    assert not world.client(3)("VERIFY")[b"problems"]
    assert not world.node.replication.problems.of_damage()


@pytest.mark.parametrize("call", ["open", "read", "write", "sync*"])
def test_an_error_of_a_backups_disk_is_no_damage(world: World, call: str) -> None:
    fault = world.env.add(Fault(call, "/backups/*", times=None))
    world.client()("BACKUP", "new")
    world.node.upkeep.backups.every_s = 1
    world.node.upkeep.tick()
    world.settle()
    assert fault.fired and not world.store.damage.text


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOENT, errno.EMFILE, errno.ENFILE])
@pytest.mark.parametrize("files", [TABLE, "/data/logfile.*", "/data/checkpoint.*"])
def test_a_file_that_verify_cannot_open_is_damaged_unless_descriptors_are_short(
    world: World, files: str, code: int
) -> None:
    world.machine.run_background()  # a flush or a compaction would fail the store instead
    world.env.add(Fault("open", files, error=code, times=None))
    assert world.client(3)("VERIFY")[b"problems"]
    assert bool(world.store.damage.text) == (code in (errno.EIO, errno.ENOENT))


def test_a_verification_that_could_not_read_a_file_does_not_end_its_damage(world: World) -> None:
    a_backup(world)
    world.env.add(Fault("open", TABLE, error=errno.EMFILE))
    world.client()("VERIFY")
    assert "wrong checksum" in world.store.damage.text


def test_a_bad_diverged_file_fails_verify_but_is_no_damage_of_the_store(world: World) -> None:
    world.machine.put_file("/data/diverged-1-2-3.log", b"")
    assert world.client(3)("VERIFY")[b"problems"]
    assert not world.store.damage.text


@pytest.mark.parametrize(
    ("error", "code"),
    [(OSError(errno.EIO, "a bad sector", TABLE), "IOERR"), (Corruption(TABLE), "CORRUPTION")],
)
def test_a_replica_that_cannot_read_which_slots_it_has_still_obeys_its_operator(
    error: Exception, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    primary.client()("SET", "key", "v")
    net.settle()
    monkeypatch.setattr(shard_copy, "read_row", Mock(side_effect=error))

    net.advance(200)
    client = replica.client()
    assert client("PING") == PONG
    assert client("GET", "key").code == code
    client("REPLICAOF", "NO", "ONE")
    net.settle()
    assert client.result() == OK
    # It may have only one shard's keys, so a primary must know its slots, too.
    assert told(client, "GET", "key").code == code
    monkeypatch.undo()
    assert told(client, "GET", "key") == b"v"
