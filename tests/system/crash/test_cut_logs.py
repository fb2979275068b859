"""A log that has lost synced commits is refused (P3), and a log that a crash has left never is."""

from __future__ import annotations

import errno
import json
import random
from collections.abc import Callable

import pytest

import marram
from marram.errors import Corruption, StoreFull
from marram.foundation.env import sync_note
from marram.foundation.env.lock import read_note
from marram.foundation.options import ENGINES
from marram.storage.log.format import FILE_HEADER_SIZE
from marram.storage.store.replica.rollback import truncate
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from marram.storage.tools.verify import verify_directory
from tests.depth import SEED, deep, some
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.simulated.windows_disk import WindowsDisk
from tests.system.crash.history import DIRECTORY, VARIANTS, History, check_recovered, options_of
from tests.system.crash.test_corruption import disk_of, files_of
from tests.system.crash.test_replica_points import crash_at_every_call

LOG, LOCK = f"{DIRECTORY}/logfile.0", f"{DIRECTORY}/LOCK"
DURABILITIES = ("sync", "interval", "none")

Harm = Callable[[MemoryEnv, int], None]


def cut(disk: MemoryEnv, offset: int) -> None:
    disk.open(LOG, write=True).truncate(offset)


def zeroed(disk: MemoryEnv, offset: int) -> None:
    disk.mutate(LOG, offset, bytes(len(disk.contents(LOG)) - offset))


def crashed(
    count: int, survival: float = 1.0, engine: str = "memory", durability: str = "sync"
) -> tuple[MemoryEnv, list[int]]:
    """The disk after `count` synced commits and a crash, and where each commit's frame begins.

    The last offset is the log's end. With a survival of 1 only the process has crashed.
    """
    env = MemoryEnv(seed=SEED)
    with marram.open(DIRECTORY, env=env, engine=engine, durability=durability) as db:
        offsets = [FILE_HEADER_SIZE]
        for number in range(count):
            db.put(b"%d" % number, b"value")
            db.store.sync()
            offsets.append(db.store.group_commit.log.end)
        return env.crash_clone(survival, SEED), offsets


def count_keys(disk: MemoryEnv) -> int:
    with marram.open(DIRECTORY, env=disk) as db:
        return len(db)


# -- what is refused -------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("durability", DURABILITIES)
@pytest.mark.parametrize("harm", [cut, zeroed])
def test_p3_a_log_that_has_lost_any_synced_byte_after_a_kill_is_refused(
    harm: Harm, durability: str, engine: str
) -> None:
    whole, offsets = crashed(4, engine=engine, durability=durability)
    for offset in {*offsets[:-1], offsets[-1] - 1, *some(range(offsets[0], offsets[-1]))}:
        disk = whole.crash_clone(1.0, 0)
        harm(disk, offset)
        before = files_of(disk)

        with pytest.raises(Corruption, match=f"synced up to {offsets[-1]}") as caught:
            marram.open(DIRECTORY, env=disk)

        assert caught.value.path == LOG
        assert caught.value.offset == max(each for each in offsets if each <= offset)
        assert verify_directory(disk, DIRECTORY).problems == [str(caught.value)]
        assert files_of(disk) == before


@pytest.mark.parametrize("harm", [cut, zeroed])
def test_p3_a_power_cut_hides_the_loss_of_only_the_last_syncs(harm: Harm) -> None:
    for count in (sync_note.SYNC_EVERY, 2 * sync_note.SYNC_EVERY - 2):
        disk, offsets = crashed(count, survival=0.0)
        harm(disk, offsets[count - sync_note.SYNC_EVERY])
        with pytest.raises(Corruption, match="cut short"):
            count_keys(disk)


def test_every_reader_of_a_directory_refuses_a_cut_log() -> None:
    disk, offsets = crashed(4)
    cut(disk, offsets[2])

    with pytest.raises(Corruption, match="cut short"):
        marram.open(DIRECTORY, env=disk, read_only=True)
    with pytest.raises(Corruption, match="cut short"):
        convert(disk, DIRECTORY, "/converted", "lsm")
    with pytest.raises(Corruption, match="cut short"):
        restore(disk, DIRECTORY, "/restored")
    with pytest.raises(Corruption, match="cut short"):
        count_keys(disk_of(files_of(disk)))


def test_a_copy_that_lacks_any_synced_byte_is_refused() -> None:
    disk, offsets = crashed(4)
    files = files_of(disk)
    for offset in {0, *offsets[:-1], offsets[-1] - 1, *some(range(offsets[-1]))}:
        with pytest.raises(Corruption):
            count_keys(disk_of(files | {"logfile.0": files["logfile.0"][:offset]}))


def test_an_open_store_finds_that_its_log_was_cut() -> None:
    disk, offsets = crashed(4)
    with marram.open(DIRECTORY, env=disk) as db:
        cut(disk, offsets[2])
        assert f"{LOG} @ {offsets[2]}" in db.verify().problems[0]


def test_a_store_that_is_killed_again_before_it_writes_keeps_the_promise() -> None:
    disk, offsets = crashed(4)
    with marram.open(DIRECTORY, env=disk) as db:
        db.store.set_address("localhost:1")
        again = disk.crash_clone(1.0, 0)
    cut(again, offsets[3])

    assert json.loads(again.contents(LOCK))["address"] == "localhost:1"
    with pytest.raises(Corruption, match="cut short"):
        count_keys(again)


def test_p3_the_last_log_is_missed_after_a_kill() -> None:
    disk = MemoryEnv()
    env = FaultyEnv(disk)
    with marram.open(DIRECTORY, env=env) as db:
        env.add(Fault("write", "*checkpoint*", error=errno.ENOSPC))
        with pytest.raises(StoreFull):
            db.checkpoint()
        db.put(b"in", b"the log that the checkpoint has begun")
        killed = disk.crash_clone(1.0, 0)
    killed.remove(f"{DIRECTORY}/logfile.1")

    with pytest.raises(Corruption, match=r"logfile\.1: this log is missing"):
        count_keys(killed)


def test_the_error_names_a_way_out_that_works() -> None:
    disk, offsets = crashed(4)
    cut(disk, offsets[2] + 10)
    with pytest.raises(Corruption, match=f"a replica or a backup .* remove {LOCK}$"):
        count_keys(disk)

    disk.remove(LOCK)

    assert count_keys(disk) == 2


def test_a_node_is_told_to_be_replaced_and_not_to_go_on() -> None:
    disk, offsets = crashed(4)
    disk.put_file(f"{DIRECTORY}/member", b"{}")
    cut(disk, offsets[2])

    with pytest.raises(Corruption, match="marram cluster replace") as caught:
        count_keys(disk)
    assert "LOCK" not in str(caught.value)


# -- what still opens ------------------------------------------------------------------------------


def test_a_log_that_has_lost_only_its_preallocated_space_opens() -> None:
    disk, offsets = crashed(4)
    cut(disk, offsets[-1])
    assert count_keys(disk) == 4


def test_a_damaged_note_is_ignored() -> None:
    whole, _ = crashed(2)
    text = whole.contents(LOCK)
    assert read_note(whole, DIRECTORY) is not None
    for at in range(sync_note.NOTE_BYTES):
        whole.mutate(LOCK, 0, text[:at] + bytes([text[at] ^ 1 << at % 8]))
        assert read_note(whole, DIRECTORY) is None


@pytest.mark.parametrize("later_bytes", [1, 500_000], ids=["same length", "log has grown"])
def test_a_live_copy_whose_lock_was_copied_last_opens_after_any_power_cut(later_bytes: int) -> None:
    env = MemoryEnv(seed=SEED)
    with marram.open(DIRECTORY, env=env) as db:
        db.put(b"copied", b"1")
        files = files_of(env)
        db.put(b"later", b"2" * later_bytes)
        copy = disk_of(files | {"LOCK": env.contents(LOCK)})

    def check(operation: str, path: str) -> None:
        for seed in range(4):
            assert count_keys(copy.crash_clone(seed / 3, seed)) == 1

    copy.on_call = check
    assert count_keys(copy) == 1


def test_a_kill_during_recovery_does_not_make_a_promise_of_unsynced_frames() -> None:
    env = MemoryEnv(seed=SEED)
    first = marram.open(DIRECTORY, env=env, durability="none")
    first.put(b"unsynced", b"v" * 10_000)
    end, files = first.store.group_commit.log.end, files_of(env)
    first.close()
    # The killed recovery has truncated the log, whose frames are only in the page cache.
    disk = disk_of(files | {"logfile.0": files["logfile.0"][:FILE_HEADER_SIZE]})
    disk.open(LOG, write=True).write(files["logfile.0"][:end], 0)

    with marram.open(DIRECTORY, env=disk):
        assert {count_keys(disk.crash_clone(0.5, seed)) for seed in range(8)} == {1}


@pytest.mark.parametrize("operation", ["write", "sync_data"])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
def test_a_note_that_cannot_be_written_fails_no_commit(operation: str, code: int) -> None:
    disk = MemoryEnv()
    env = FaultyEnv(disk)
    with marram.open(DIRECTORY, env=env) as db:
        fault = env.add(Fault(operation, "*LOCK", error=code, times=None))
        for number in range(sync_note.SYNC_EVERY):
            db.put(b"%d" % number, b"v")
        assert fault.fired
        assert count_keys(disk.crash_clone(1.0, 0)) == sync_note.SYNC_EVERY
        env.clear()


def test_a_commit_has_one_sync_and_few_share_that_of_the_note() -> None:
    env, syncs = MemoryEnv(), list[str]()
    with marram.open(DIRECTORY, env=env) as db:
        env.on_call = lambda call, path: syncs.append(path) if "sync" in call else None
        for number in range(sync_note.SYNC_EVERY):
            db.put(b"%d" % number, b"v")
        assert sorted(syncs) == [LOCK] + [LOG] * sync_note.SYNC_EVERY


@pytest.mark.parametrize("engine", ENGINES)
def test_a_rollback_withdraws_the_promise_and_later_syncs_make_new_ones(engine: str) -> None:
    disk, _ = crashed(4, engine=engine)
    db = marram.open(DIRECTORY, env=disk)

    def check(operation: str, path: str) -> None:
        assert {count_keys(disk.crash_clone(kept, 0)) for kept in (0.0, 1.0)} <= {2, 3, 4}

    disk.on_call = check
    truncate(db.store, 2)
    db.put(b"after", b"the rollback")
    disk.on_call = None

    assert read_note(disk, DIRECTORY) == (1, db.store.group_commit.log.end)
    db.close()


@pytest.mark.slow
@pytest.mark.parametrize("engine", VARIANTS)
@pytest.mark.parametrize("durability", DURABILITIES)
def test_no_power_cut_is_refused_although_the_note_is_ahead_of_everything_else(
    durability: str, engine: str
) -> None:
    """At every call, the newest note survives, and of the rest only what was synced, or a part."""
    disk, rng = WindowsDisk(seed=SEED), random.Random(SEED)
    history = History(disk, SEED, **options_of(engine, durability=durability, interval_ms=10**9))
    history.open()

    def crash(operation: str, path: str) -> None:
        clone = disk.crash_clone(rng.choice((0.0, 0.5)), rng.getrandbits(32))
        if clone.exists(LOCK):
            lock = clone.open(LOCK, write=True)
            lock.truncate(0)
            lock.write(disk.contents(LOCK), 0)
        check_recovered(history, clone, history.synced, len(history.states) - 1)

    disk.on_call = crash
    for _ in history.steps(deep(100)):
        assert history.db is not None
        if rng.random() < 0.3:
            history.db.store.sync()
    disk.on_call = None


@pytest.mark.parametrize("durability", DURABILITIES)
def test_no_power_cut_is_refused_while_the_disk_fills_up(durability: str) -> None:
    disk, stored = MemoryEnv(seed=SEED), list[int]()
    disk.capacity = 600_000
    db = marram.open(DIRECTORY, env=disk, durability=durability)

    def fill() -> None:
        with pytest.raises(StoreFull):
            for number in range(100):
                db.put(b"%d" % number, bytes(30_000))
                db.store.sync()
                stored.append(number)
        db.close()

    def check(clone: MemoryEnv, survival: float) -> None:
        assert count_keys(clone) >= len(stored)

    crash_at_every_call(disk, fill, check)
    assert stored
