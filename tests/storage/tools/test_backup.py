"""Single copies, and restoring a store to a point in time (backup.py, restore.py)."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import marram
from marram.errors import Corruption, InvalidArgument, LogGone, OutcomeUnknown
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.bucket.choice import choose
from marram.storage.engines.contract import Origin
from marram.storage.store.backup_end import Record, read_record
from marram.storage.store.opening import open_store
from marram.storage.store.replica.install import Installation
from marram.storage.tools import backup as backup_module
from marram.storage.tools import long_log
from marram.storage.tools.backup import backup
from marram.storage.tools.folder import stores_in
from marram.storage.tools.restore import RestorePoint, parse_restore_point, restore, time_text
from marram.storage.tools.verify import _Verifier, verify_directory, verify_store
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import FaultyEnv
from tests.storage.bucket.folders import extend, restore_from

DAY_MS = 24 * 3600 * 1000
ENGINES: dict[str, dict[str, Any]] = {
    "memory": {"engine": "memory"},
    "lsm": {"engine": "lsm", "memtable_bytes": 1000},
}


class Written:
    """A store that is written to, and what it held once each write was acknowledged."""

    def __init__(
        self, env: Env, machine: MemoryEnv, options: Options, directory: str = "/data"
    ) -> None:
        self.env, self.machine = env, machine
        self.store = open_store(directory, env, options)
        self.id = self.store.store_id
        self.state: dict[bytes, bytes] = {}
        self.states: dict[int, dict[bytes, bytes]] = {}  # by position
        self.times: dict[int, int] = {}  # wall clock, ms: the position then

    def write(self, count: int, every_ms: int = 10) -> None:
        """As many groups, of three batches each."""
        for _ in range(count):
            self.machine.advance(every_ms)
            for number in range(self.store.last, self.store.last + 3):
                key, value = b"key %d" % (number % 7), b"%d" % number * 20
                self.store.write(Batch(None, [put(0, key, value)]))
                self.state[key] = value
                self.states[number + 1] = dict(self.state)
            self.store.wait(self.store.last)
            self.times[self.machine.wall_ms()] = self.store.last

    def restored(self, source: str, to: RestorePoint | None) -> dict[bytes, bytes]:
        """What a restored copy holds."""
        target = f"/restored/{self.machine.total_calls}"
        restore_from(self.machine, source, target, to)
        return held(self.machine, target)


def held(env: Env, directory: str) -> dict[bytes, bytes]:
    with marram.open(directory, env=env, create=False) as db:
        return dict(db)


@pytest.fixture(params=ENGINES)
def written(request: pytest.FixtureRequest) -> Iterator[Written]:
    machine = MemoryEnv()
    made = Written(FaultyEnv(machine), machine, Options(**ENGINES[request.param]))
    yield made
    made.store.close()


def test_every_point_in_time_since_the_backup_began_can_be_restored(written: Written) -> None:
    written.write(3)
    backup(written.store, "/copy")
    first, begun_ms = written.store.last, written.machine.wall_ms()
    written.store.history.hold("backup", first)
    for _ in range(2):
        written.write(4)
        written.store.checkpoint()  # the log that is needed stays at hand, or is the history
        written.write(2)
        extend(written.store, "/copy")
    written.write(1)  # of which the backup knows nothing

    for sequence in range(first, written.store.last - 2, 2):
        assert (
            written.restored("/copy", RestorePoint(sequence=sequence)) == written.states[sequence]
        )
    moments = [time_ms for time_ms in written.times if time_ms >= begun_ms][:-1]
    for time_ms in moments:
        for late_ms in (0, 9) if time_ms != moments[-1] else (0,):
            state = written.restored("/copy", RestorePoint(time_ms + late_ms))
            assert state == written.states[written.times[time_ms]]
    assert written.restored("/copy", None) == written.states[written.store.last - 3]

    for to, why in [
        (RestorePoint(begun_ms - 1), "it begins at position 9, 2023-11-14T22:13:20.030Z"),
        (RestorePoint(moments[-1] + 1), "it ends at"),
        (RestorePoint(sequence=first - 1), "it begins at position 9"),
        (RestorePoint(sequence=written.store.last), "it ends at position"),
        (RestorePoint(epoch=0, sequence=10**9), "it ends at position"),
    ]:
        with pytest.raises(InvalidArgument, match=why):
            written.restored("/copy", to)


def test_a_point_in_time_is_by_the_wall_clock(written: Written) -> None:
    written.write(1)
    written.machine.set_wall_ms(written.machine.wall_ms() - 3_600_000)  # it was wrong
    written.store.watch_clocks()
    backup(written.store, "/copy")
    written.write(2)
    extend(written.store, "/copy")
    time_ms = written.machine.wall_ms() - 1
    assert written.restored("/copy", RestorePoint(time_ms)) == written.states[6]


def test_a_restored_store_refuses_a_position_from_after_its_backup(written: Written) -> None:
    written.write(2)
    backup(written.store, "/copy")
    kept = written.store.position
    written.write(2)
    lost = written.store.position
    restore(written.machine, "/copy", "/restored")
    with marram.open("/restored", env=written.machine) as db:
        for number in range(20):
            db[b"another"] = b"%d" % number
        assert next(db.watch(after=kept)).value == b"0"
        with pytest.raises(LogGone, match="to a history that was discarded"):
            next(db.watch(after=lost))


def test_a_restore_that_was_cut_off_in_its_last_step_is_said_to_be_complete(
    written: Written,
) -> None:
    machine, clones = written.machine, list[MemoryEnv]()
    written.write(2)
    backup(written.store, "/copy")

    def crash(operation: str, path: str, *_: object) -> None:
        if (operation, path) == ("remove", "/restored/copying"):
            clones.append(machine.crash_clone(1, 0))

    machine.on_call = crash
    restore(machine, "/copy", "/restored")
    with pytest.raises(InvalidArgument, match=r"not empty.* complete"):
        restore(clones[0], "/copy", "/restored")
    assert held(clones[0], "/restored") == written.state
    with pytest.raises(InvalidArgument, match="not empty; name"):
        restore(clones[0], "/copy", "/restored")


def test_a_copy_notices_that_the_clock_was_set(written: Written) -> None:
    machine = written.machine
    machine.set_wall_ms(machine.wall_ms() + DAY_MS)
    backup(written.store, "/backups/copy")
    assert stores_in(machine, "/backups")[0][0].stop_ms == machine.wall_ms()


@pytest.mark.parametrize("written", ["lsm"], indirect=True)
def test_a_backup_that_was_copied_without_its_empty_folder_is_restored(written: Written) -> None:
    backup(written.store, "/copy")
    written.write(1)
    extend(written.store, "/copy")
    written.machine.remove_dir("/copy/tables")
    assert written.restored("/copy", None) == written.state


def test_restore_points_are_times_or_positions() -> None:
    assert parse_restore_point("3-1234") == RestorePoint(epoch=3, sequence=1234)
    for text in ("3-1234~9f3a01bc", "3-1234~1-1234-9f3a01bc"):
        assert parse_restore_point(text) == RestorePoint(epoch=3, sequence=1234)
    assert parse_restore_point("1234") == RestorePoint(sequence=1234)
    assert parse_restore_point("2023-11-14T23:13:20.5+01:00") == RestorePoint(1_700_000_000_500)
    assert parse_restore_point(time_text(1_700_000_000_123)) == RestorePoint(1_700_000_000_123)
    for text in ("", "yesterday", "3-", "3-1234.1~9f3a01bc", "1969-01-01T00:00Z", "99999-01-01"):
        with pytest.raises(InvalidArgument, match="neither a time"):
            parse_restore_point(text)


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="the time zone cannot be changed")
@pytest.mark.parametrize("day", ["2026-10-25", "2026-03-29"])
def test_a_local_time_that_summer_time_repeats_or_skips_is_refused(day: str) -> None:
    try:
        with pytest.MonkeyPatch.context() as patched:
            patched.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
            time.tzset()
            with pytest.raises(InvalidArgument, match=f"--to {day}T00:30:00.*--to {day}T01:30:00"):
                parse_restore_point(f"{day}T02:30:00")
            for local, utc in ("02:30+01:00", "01:30Z"), ("02:30+02:00", "00:30Z"):
                assert parse_restore_point(f"{day}T{local}") == parse_restore_point(f"{day}T{utc}")
            assert parse_restore_point(f"{day}T03:00") != parse_restore_point(f"{day}T01:59")
    finally:
        time.tzset()


@pytest.mark.parametrize(
    ("engine", "step"),
    [("memory", "_write_rows"), ("lsm", "_write_tables"), ("lsm", "_copy_tables")],
)
def test_a_backup_raises_closed_whichever_step_close_meets(tmp_path, monkeypatch, engine, step):
    db = marram.open(tmp_path / "data", engine=engine)
    db.put(b"key", b"value")
    real = getattr(backup_module, step)

    def close_first(*args, **options):
        closer = threading.Thread(target=db.close)
        closer.start()
        closer.join()
        return real(*args, **options)

    monkeypatch.setattr(backup_module, step, close_first)
    with pytest.raises(marram.Closed):
        backup(db._store, f"{tmp_path}/copy")
    assert not (tmp_path / "copy").exists()


def test_verify_beside_close_raises_closed_and_reports_no_damage(tmp_path, monkeypatch):
    db = marram.open(tmp_path / "data", engine="lsm")
    db.put(b"key", b"value")
    db.checkpoint()
    real = _Verifier.tables

    def close_first(verifier):
        closer = threading.Thread(target=db.close)
        closer.start()
        closer.join()
        real(verifier)

    monkeypatch.setattr(_Verifier, "tables", close_first)
    with pytest.raises(marram.Closed):
        verify_store(db._store)


def test_a_copy_that_takes_long_claims_only_the_time_of_its_state(written: Written) -> None:
    written.write(1)
    begun_ms = written.machine.wall_ms()
    backup(written.store, "/copy", lambda done, total: written.machine.advance(1000))
    assert restore(written.machine, "/copy", "/restored").time_ms == begun_ms


def test_a_store_that_is_open_for_reading_is_copied(written: Written) -> None:
    written.write(9)
    written.store.close()
    with closing(open_store("/data", written.machine, Options(read_only=True))) as store:
        backup(store, "/copy")
    assert written.restored("/copy", None) == written.state


@pytest.mark.parametrize(
    ("written", "read_only"), [("lsm", False), ("memory", True)], indirect=["written"]
)
def test_a_copy_of_a_backup_claims_only_the_end_of_that_backup(
    written: Written, read_only: bool
) -> None:
    machine = written.machine
    written.write(1)
    backup(written.store, "/old")
    ended_ms = machine.wall_ms()
    written.write(1)
    backup(written.store, "/backups/newest")
    machine.advance(1000)
    with closing(open_store("/old", machine, Options(read_only=read_only))) as old:
        backup(old, "/backups/copy")
    assert restore(machine, "/backups/copy", "/restored").time_ms == ended_ms
    assert choose(machine, "/backups", None) == "/backups/newest"


def test_the_record_of_a_backups_end_keeps_its_format() -> None:
    env = MemoryEnv()
    golden = "0700000000000000080000000068e5cf8b010000f7ffffffffffffff00011ee8c471"
    env.put_file("/copy/backup.end", bytes.fromhex(golden))
    assert read_record(env, "/copy") == Record(7, 8, 1_700_000_000_000, -9, is_abandoned=True)


def test_a_copy_notices_damage_anywhere_in_a_table_or_a_blob() -> None:
    env = MemoryEnv()
    with marram.open("/data", env=env, engine="lsm") as db:
        db.put_many({b"small": b"value", b"large": bytes(10_000)})
        db.checkpoint()
        table, blob = (f"/data/tables/{name}" for name in env.list_dir("/data/tables"))
        for path, data in [(each, env.contents(each)) for each in (table, blob)]:
            for at in range(0, len(data), len(data) // 40):
                env.mutate(path, at, bytes([data[at] ^ 1]))
                with pytest.raises(Corruption, match=path):
                    backup(db._store, "/copy")
                env.mutate(path, at, data[at : at + 1])


def test_a_restored_lsm_store_has_no_long_log_to_read_into_memory(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_log, "STEP_BYTES", 300)
    written.write(1)
    backup(written.store, "/copy")
    written.store.history.hold("backup", written.store.last)
    written.write(10)
    extend(written.store, "/copy")
    for sequence in (20, 33):
        target = f"/restored{sequence}"
        restore(written.machine, "/copy", target, to=RestorePoint(sequence=sequence))
        machine = written.machine.crash_clone(0, 0)
        report = verify_directory(machine, target)
        assert report.ok and not report.orphans
        assert (report.batches == 0) == (written.store.engine.name == "lsm")
        assert held(machine, target) == written.states[sequence]
        with closing(open_store(target, machine, Options())) as store:
            assert store.history.newest() == written.store.history.mark(sequence)
            assert store.epoch > written.store.epoch


def test_a_backup_fails_if_a_full_copy_replaces_the_writes_that_it_waits_for(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    written.write(1)
    store, wait = written.store, written.store.wait

    def be_deposed(sequence: int) -> None:
        store.follow()
        Installation(store, Origin(written.id, 2, 100, store.now_ms(), 7)).finish()
        wait(sequence)

    monkeypatch.setattr(store, "wait", be_deposed)
    with pytest.raises(OutcomeUnknown, match="another server's history"):
        backup(store, "/copy")
    assert not written.machine.exists("/copy")
