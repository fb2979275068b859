"""A disk that is full is no dead end: what frees room has room, from the reserve file."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import pytest

import marram
from marram.storage.store.checkpoint.log_files import LogFiles
from marram.storage.store.disk.reserve import DiskReserve
from marram.testing import FakeClock
from tests.polling import until
from tests.storage.engines.lsm.stores import tables_with_keys
from tests.system.e2e.disks import mount, umount
from tests.system.network.hosts import within
from tests.system.wear.measures import MB, disk_bytes, on_both_engines, rounds

DISK_BYTES = 4 << 20

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "disk"
    path.mkdir()
    mount("-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(path))
    yield path
    umount(path)


def key(number: int) -> bytes:
    return b"session:%08d" % number


def until_full(db: marram.DB, add: Callable[[int], Any]) -> int:
    """Call add(0), add(1), ... until even a compaction makes no room; return how many worked."""
    count, refused_at = 0, -1
    while True:
        try:
            add(count)
            count += 1
        except marram.StoreFull:
            if refused_at == count:
                return count
            refused_at = count
            db.compact()


def fill(db: marram.DB, value_bytes: int = 40) -> int:
    """Fill the disk with keys; return how many."""
    random = Random(1)

    def add(at: int) -> None:
        db.put_many({key(20 * at + n): random.randbytes(value_bytes) for n in range(20)})

    return 20 * until_full(db, add)


def take_the_rest(disk: Path) -> None:
    """Fill the disk as another program would."""
    with (disk / "other").open("ab", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))


@on_both_engines
@pytest.mark.parametrize("value_bytes", [1, 2000])
def test_every_key_that_has_filled_a_disk_can_be_deleted(
    disk: Path, engine: str, value_bytes: int
) -> None:
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        count = fill(db, value_bytes)
        assert disk_bytes(disk) > DISK_BYTES * 0.8
        take_the_rest(disk)
        for number in Random(2).sample(range(count), count):
            assert db.delete(key(number))
        db.compact()
        assert fill(db, value_bytes) > count * 0.7
    with marram.open(disk / "data") as db:
        assert db.verify().ok


@on_both_engines
def test_a_full_disk_takes_writes_again_after_clear_however_often(disk: Path, engine: str) -> None:
    counts = []
    for _ in range(rounds(3)):
        with marram.open(disk / "data", engine=engine, durability="none") as db:
            counts.append(fill(db, 400))
        with marram.open(disk / "data") as db:
            db.clear()
            db.compact()
    assert min(counts) > 0.8 * max(counts)
    assert min(counts) * 400 > DISK_BYTES / 4


@pytest.mark.parametrize("kept_bytes", [0, 1 << 20])
@pytest.mark.parametrize("ends_with_a_flush", [False, True])
def test_a_disk_that_is_full_of_expired_tables_is_freed_without_any_write(
    disk: Path, ends_with_a_flush: bool, kept_bytes: int
) -> None:
    """That takes a logged time and a flush, for which another program has left no room."""
    clock, random = FakeClock(), Random(1)
    options = {"engine": "lsm", "durability": "none", "replica_log_bytes": kept_bytes}
    with marram.open(disk / "data", env=clock.env, **options) as db:
        with suppress(marram.StoreFull):
            for number in range(DISK_BYTES // 2000):
                db.put(key(number), random.randbytes(2000), ttl=3600)
        take_the_rest(disk)
        if ends_with_a_flush:
            with suppress(marram.StoreFull):
                db.checkpoint()
            take_the_rest(disk)
        clock.advance(7200)
        within(60, lambda: clock.advance(60) or not tables_with_keys(db.store), "no tables")
        db.put(b"key", bytes(100_000))


@on_both_engines
def test_a_queue_that_has_filled_a_disk_can_be_emptied(disk: Path, engine: str) -> None:
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        queue, random = db.queue("mail"), Random(1)
        with db.lock("worker") as lock:
            count = until_full(db, lambda _: queue.put(random.randbytes(250).hex()))
            take_the_rest(disk)
            lock.renew()
        queue.take(timeout=0).retry(0, "no route")
        for _ in range(count):
            job = queue.take(timeout=0)
            job.renew()
            job.done()
        assert queue.counts() == (0, 0, 0, 0)


@on_both_engines
def test_overwriting_goes_on_for_ever_on_a_disk_with_little_room(disk: Path, engine: str) -> None:
    random = Random(1)
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        for number in range(rounds(10_000)):  # five times the disk, to keys that take a sixth
            db.put(key(number % 350), random.randbytes(2000))
        assert db.stats()["checkpoint"]["count"] > 5


def in_a_transaction(db: marram.DB, key: bytes, value: bytes) -> None:
    with db.transaction() as transaction:
        transaction.put(key, value)


WRITES: dict[str, Callable[[marram.DB, bytes, bytes], Any]] = {
    "put": lambda db, key, value: db.put(key, value),
    "ttl": lambda db, key, value: db.put(key, value, ttl=1000),
    "transaction": in_a_transaction,
}


@on_both_engines
@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize("value_bytes", [1000, 30_000])  # in tables, and in blobs
def test_a_disk_of_three_times_the_data_takes_every_write(
    tmp_path: Path, engine: str, name: str, value_bytes: int
) -> None:
    mount("-t", "tmpfs", "-o", f"size={12 * MB}", "tmpfs", str(tmp_path))
    try:
        random, count = Random(1), 4 * MB // (len(key(0)) + value_bytes)
        with marram.open(tmp_path / "data", engine=engine, durability="none") as db:
            for number in range(rounds(4) * count):
                chosen = number if number < count else random.randrange(count)
                WRITES[name](db, key(chosen), random.randbytes(value_bytes))
            assert len(db) == count
    finally:
        umount(tmp_path)


def test_a_transaction_has_room_while_a_late_checkpoint_ends_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_begin, has_shrunk, is_over = Event(), Event(), Event()

    def lent_late(*given: Any, lent: Any = DiskReserve.lent) -> Any:
        may_begin.wait()
        return lent(*given)

    def shrink_and_await_a_write(*given: Any, shrink: Any = LogFiles._shrink) -> None:
        shrink(*given)
        has_shrunk.set()
        until(lambda: db._store.positions.open.size_bytes or is_over.is_set())

    mount("-t", "tmpfs", "-o", f"size={12 * MB}", "tmpfs", str(tmp_path))
    try:
        with marram.open(tmp_path / "data", engine="memory", durability="none") as db:
            monkeypatch.setattr(DiskReserve, "lent", lent_late)
            monkeypatch.setattr(LogFiles, "_shrink", shrink_and_await_a_write)
            try:
                for number in range(188):
                    in_a_transaction(db, key(number % 139), Random(number).randbytes(30_000))
                may_begin.set()
                until(has_shrunk.is_set)
                in_a_transaction(db, b"last", b"v" * 30_000)
            finally:
                may_begin.set()
                is_over.set()
            assert db.get(b"last") == b"v" * 30_000
    finally:
        umount(tmp_path)


@on_both_engines
def test_a_store_without_room_for_its_reserve_opens_and_can_be_cleared(
    disk: Path, engine: str
) -> None:
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        count = fill(db, 400)
    (disk / "data" / "reserve").unlink()  # as an earlier release leaves it
    with (disk / "other").open("wb") as file:
        file.write(bytes(os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize - 48 * 1024))
    with marram.open(disk / "data") as db:
        assert len(db) == count
        with pytest.raises(marram.StoreFull):
            db.put(b"more", bytes(100_000))
        db.clear()
        db.compact()
        db.put(b"again", bytes(100_000))


@on_both_engines
def test_a_store_that_never_had_room_for_its_reserve_takes_new_data(
    disk: Path, tmp_path: Path, engine: str
) -> None:
    random, count = Random(1), DISK_BYTES * 55 // 100 // 2000
    with marram.open(tmp_path / "roomy", engine=engine, durability="none") as db:
        db.put_many({key(number): random.randbytes(2000) for number in range(count)})
        db.compact()
    shutil.copytree(tmp_path / "roomy", disk / "data", ignore=shutil.ignore_patterns("reserve"))
    for _ in range(2):
        with marram.open(disk / "data", durability="none") as db:
            for number in range(count, count := count + 100):
                db.put(key(number), random.randbytes(2000))
            assert len(db) == count
    with marram.open(disk / "data", durability="none") as db:
        with suppress(marram.StoreFull):
            fill(db, 2000)
        db.clear()
        db.compact()
        assert fill(db, 2000) * 2000 > DISK_BYTES / 4


@on_both_engines
def test_a_store_that_has_filled_a_disk_keeps_its_reserve_when_it_is_reopened(
    disk: Path, engine: str
) -> None:
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        count = fill(db, 400)
        for number in range(100):
            db.delete(key(number))
    with marram.open(disk / "data", durability="none") as db:
        added = until_full(
            db, lambda number: db.put(key(count + number), Random(number).randbytes(400))
        )
        assert added < count / 5


@on_both_engines
def test_a_kill_while_the_reserve_is_lent_does_not_lose_it(disk: Path, engine: str) -> None:
    with marram.open(disk / "data", engine=engine, durability="none") as db:
        count = fill(db, 400)
    (disk / "data" / "reserve").write_bytes(b"")  # as the kill leaves it
    (disk / "other").write_bytes(bytes(DISK_BYTES // 40))  # as a longer log would take
    with marram.open(disk / "data", durability="none") as db:
        added = until_full(
            db, lambda number: db.put(key(count + number), Random(number).randbytes(400))
        )
        assert added < count / 5
        for number in range(0, count, 10):
            db.delete(key(number))
        db.compact()


@on_both_engines
def test_the_reserve_is_small_on_a_roomy_disk_and_in_no_backup(tmp_path: Path, engine: str) -> None:
    reserve, random = tmp_path / "data" / "reserve", Random(1)
    with marram.open(tmp_path / "data", engine=engine, durability="none") as db:
        for number in range(100):
            db.put(key(number), random.randbytes(10_000))
        assert not reserve.exists()
        for number in range(100, 1000):
            db.put(key(number), random.randbytes(10_000))
        assert 0 < reserve.stat().st_size < 10 * MB / 6
        db.backup(tmp_path / "backup")
    assert list((tmp_path / "backup").rglob("version"))
    assert not list((tmp_path / "backup").rglob("reserve"))
