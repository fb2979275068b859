"""store/store.py: owners, generations, units, and bad directories."""

from __future__ import annotations

import contextlib
import errno
import gc
import os
import pathlib
import subprocess
import sys
import threading

import pytest

import marram
from marram.errors import (
    Closed,
    Corruption,
    Forked,
    InvalidArgument,
    Locked,
    NotAStore,
    Reentered,
    StoreFailed,
    StoreFull,
)
from marram.foundation.coding.batch import Batch, delete, expire, put, put_of, puts_of
from marram.foundation.coding.position import Position
from marram.foundation.native.packed import KEY_BYTES
from marram.foundation.options import ENGINES, Options
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store import opening
from marram.storage.store.store import Store
from tests.machine import linux_only
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

DIRECTORY = "/data/db"


def open_store(env: MemoryEnv, **options: object) -> Store:
    return opening.open_store(DIRECTORY, env, Options(**options))  # type: ignore[arg-type]


# -- P5: one owner ---------------------------------------------------------------------------------


def test_a_repeated_open_is_advised_to_share(tmp_path: pathlib.Path) -> None:
    with marram.open(tmp_path), pytest.raises(Locked, match="give shared=True each time"):
        marram.open(tmp_path)


def test_p5_a_second_opening_in_the_process_names_it(tmp_path: pathlib.Path) -> None:
    with marram.open(tmp_path / "db") as db:
        db.store.set_address("resp=127.0.0.1:7379")
        with pytest.raises(Locked, match=f"this process, pid {os.getpid()}") as caught:
            marram.open(tmp_path / "db")
        assert caught.value.owner_pid == os.getpid()
        assert caught.value.owner_address == "resp=127.0.0.1:7379"
    marram.open(tmp_path / "db").close()  # and afterwards it is free


def test_p5_a_second_process_is_refused_at_once(tmp_path: pathlib.Path) -> None:
    code = "import marram, sys; db = marram.open(sys.argv[1]); print('open', flush=True); input()"
    owner = subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path / "db")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert owner.stdout is not None
    assert owner.stdout.readline() == "open\n"
    try:
        with pytest.raises(Locked, match=f"in use by pid {owner.pid}"):
            marram.open(tmp_path / "db")
    finally:
        owner.kill()
        owner.communicate()
    marram.open(tmp_path / "db").close()  # the lock dies with its owner


def test_p5_after_fork_the_childs_handle_raises_and_the_parents_works(
    tmp_path: pathlib.Path,
) -> None:
    code = """
import marram, os, sys
db = marram.open(sys.argv[1])
db.put(b"a", b"1")
snapshot = db.snapshot()
transaction = db.transaction()
transaction.put(b"a", transaction.get(b"a"))
pid = os.fork()
if pid == 0:
    seen = []
    for use in (lambda: db.get(b"a"), lambda: db.put(b"b", b"2"), lambda: db.checkpoint(),
                lambda: len(db), lambda: list(db.scan()), lambda: snapshot.get(b"a"), db.stats,
                transaction.commit):
        try:
            use()
        except marram.Forked as error:
            seen.append(type(error).__name__)
    db.close()
    os._exit(0 if seen == ["Forked"] * 8 else 1)
status = os.waitpid(pid, 0)[1]
db.put(b"c", b"3")
try:
    marram.open(sys.argv[1])
except marram.Locked:
    print("child", os.waitstatus_to_exitcode(status), db.get(b"c").decode())
"""
    out = subprocess.run(
        [sys.executable, "-c", code, str(tmp_path / "db")],
        capture_output=True,
        text=True,
        check=True,
    )
    assert out.stdout == "child 0 3\n", out.stderr


# -- directories -----------------------------------------------------------------------------------


def test_a_missing_directory_is_made_only_when_asked(tmp_path: pathlib.Path) -> None:
    with pytest.raises(NotAStore, match="does not exist"):
        marram.open(tmp_path / "no" / "such", create=False)
    assert not (tmp_path / "no").exists()
    marram.open(tmp_path / "no" / "such").close()
    assert (tmp_path / "no" / "such" / "version").read_bytes() == b"0\n"


def test_an_empty_directory_is_no_store_unless_asked(tmp_path: pathlib.Path) -> None:
    with pytest.raises(NotAStore):
        marram.open(tmp_path, create=False)
    assert list(tmp_path.iterdir()) == []


def test_a_directory_of_other_files_is_never_made_a_store(tmp_path: pathlib.Path) -> None:
    (tmp_path / "thesis.tex").write_text("dear")
    with pytest.raises(NotAStore, match=r"thesis\.tex"):
        marram.open(tmp_path)
    assert [p.name for p in tmp_path.iterdir()] == ["thesis.tex"]


def test_a_file_is_refused_as_a_directory(tmp_path: pathlib.Path) -> None:
    (tmp_path / "file").write_text("x")
    with pytest.raises(NotAStore, match="is not a directory"):
        marram.open(tmp_path / "file")


def test_files_and_directory_are_private_to_their_owner(tmp_path: pathlib.Path) -> None:
    with marram.open(tmp_path / "db") as db:
        db.put(b"a", b"1")
        db.checkpoint()
    assert (tmp_path / "db").stat().st_mode & 0o777 == 0o700
    assert all(p.stat().st_mode & 0o777 == 0o600 for p in (tmp_path / "db").iterdir())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"engine": "memroy"}, "unknown engine 'memroy'; did you mean 'memory'"),
        ({"durability": "always"}, "unknown durability 'always'.*sync, interval, none"),
        ({"durabilty": "sync"}, "unknown option 'durabilty'; did you mean 'durability'"),
        ({"interval_ms": 0}, "interval_ms must be a number of at least 1"),
        ({"interval_ms": 10**15}, "interval_ms must be at most 1000000000"),
        ({"memory_limit": 2**63}, "memory_limit must be at most 4611686018427387904"),
        ({"max_key_bytes": 0}, "max_key_bytes"),
        ({"max_value_bytes": 2**32}, "below 4 GiB"),
        ({"checkpoint_log_ratio": -1}, "checkpoint_log_ratio"),
        ({"replica_log_bytes": -1}, "replica_log_bytes"),
        ({"replica_log_age_s": -1}, "replica_log_age_s"),
    ],
)
def test_wrong_options_are_refused_by_name(
    tmp_path: pathlib.Path, options: dict[str, object], message: str
) -> None:
    with pytest.raises(InvalidArgument, match=message):
        marram.open(tmp_path / "db", **options)  # type: ignore[arg-type]
    assert not (tmp_path / "db").exists()


def test_the_layout_is_the_documented_one() -> None:
    env = MemoryEnv()
    store = open_store(env)
    assert env.list_dir(DIRECTORY) == ["LOCK", "checkpoint.0", "logfile.0", "version"]
    store.checkpoint()
    assert env.list_dir(DIRECTORY) == ["LOCK", "checkpoint.1", "logfile.1", "version"]
    assert env.contents(f"{DIRECTORY}/version") == b"1\n"
    store.close()


# -- generations -----------------------------------------------------------------------------------


def test_p4_a_log_whose_sync_failed_is_not_synced_again() -> None:
    env = FaultyEnv(MemoryEnv())
    store = open_store(env, durability="none")  # type: ignore[arg-type]
    store.write(put_of(None, 0, b"k", b"v"))
    fault = env.add(Fault("sync*", "*/logfile.*", error=errno.EIO, times=None))
    for _ in range(2):
        with pytest.raises(StoreFailed):
            store.checkpointer.run()
        assert fault.fired == 1


def test_p4_a_checkpoint_ends_with_the_store() -> None:
    inner = MemoryEnv()
    env = FaultyEnv(inner)
    store = open_store(env, durability="none")  # type: ignore[arg-type]
    store.write(put_of(None, 0, b"k", b"v"))
    failed = []

    def fail(done: int, total: int) -> None:
        if not failed:
            failed.append(env.add(Fault("sync_data", "*/logfile.1", error=errno.EIO)))
            store.write(put_of(None, 0, b"k", b"w"))
            with pytest.raises(StoreFailed):
                store.sync()

    with pytest.raises(StoreFailed):
        store.checkpoint(fail)
    assert inner.contents(f"{DIRECTORY}/version") == b"0\n", "the state before is what counts"


def test_a_store_that_is_removed_but_for_its_lock_is_made_anew() -> None:
    env = MemoryEnv()
    store = open_store(env)
    store.wait(store.write(put_of(None, 0, b"k", b"v" * 100)))
    store.close()
    for name in env.list_dir(DIRECTORY):
        if name != "LOCK":
            env.remove(f"{DIRECTORY}/{name}")
    store = open_store(env)
    assert store.last == 0
    store.wait(store.write(put_of(None, 0, b"k", b"new")))
    again = open_store(env.crash_clone(0.0, 1))
    assert again.last == 1
    again.close()
    store.close()


def test_a_full_disk_is_no_reason_for_a_close_to_fail() -> None:
    env = FaultyEnv(MemoryEnv())
    store = open_store(env)  # type: ignore[arg-type]
    store.wait(store.write(put_of(None, 0, b"k", b"v")))
    store.close()
    fault = env.add(Fault("allocate", "*/logfile.*", error=errno.ENOSPC, times=None))
    for _ in range(3):
        store = open_store(env)  # type: ignore[arg-type]
        assert store.engine.spaces[0].get(b"k") == b"v"
        store.close()
    assert fault.fired


def test_writers_go_on_while_a_checkpoint_runs() -> None:
    env = MemoryEnv()
    store = open_store(env)
    for number in range(20_000):
        store.write(put_of(None, 0, b"%05d" % number, b"old"))
    during: list[int] = []

    def write_meanwhile(done: int, total: int) -> None:
        during.append(
            store.write(
                Batch(None, [put(0, b"%05d" % (done % 20_000), b"new"), delete(0, b"00001")])
            )
        )
        store.wait(during[-1])

    store.checkpoint(write_meanwhile)
    assert len(during) > 1
    expected = store.engine.spaces[0].rows(b"", None, 10**5, False)
    store.close()

    store = open_store(env)
    assert store.engine.spaces[0].rows(b"", None, 10**5, False) == expected
    store.close()


def test_a_checkpoint_is_due_by_bytes_and_by_ratio() -> None:
    env = MemoryEnv()
    store = open_store(env, checkpoint_log_bytes=100_000, checkpoint_log_ratio=2.0)
    for _ in range(9):
        store.wait(store.write(put_of(None, 0, b"same", b"x" * 10_000)))
    assert not store.checkpoint_due()  # not enough bytes
    store.wait(store.write(put_of(None, 0, b"same", b"x" * 10_000)))
    assert store.checkpoint_due()
    store.room.pace.is_far_behind = True  # a replica, which has better things to do
    assert not store.checkpoint_due()
    store.room.pace.is_far_behind = False
    for number in range(9):
        store.wait(store.write(put_of(None, 0, b"%d" % number, b"x" * 10_000)))
    assert not store.checkpoint_due()  # 190 kB of log, but 100 kB of live data
    store.start_checkpoint()
    assert not store.start_checkpoint(), "one at a time"
    env.run_background()
    assert store.stats()["checkpoint"]["count"] == 1
    assert store.logs.live_bytes() < 1000
    store.close()


def test_a_log_of_bulk_loads_is_due_for_a_checkpoint_only_once_keys_are_overwritten() -> None:
    store = open_store(MemoryEnv(), checkpoint_log_bytes=10_000)
    keys = [b"%d" % number for number in range(2000)]
    store.wait(store.write(puts_of(None, 0, keys, keys)))
    assert not store.checkpoint_due()
    store.wait(store.write(puts_of(None, 0, keys[:500], keys[:500])))
    assert store.checkpoint_due()
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("error", [RuntimeError("a bug"), MemoryError()])
def test_a_background_checkpoint_that_fails_is_retried_with_backoff(
    engine: str,
    error: Exception,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    env = MemoryEnv()
    options = {"checkpoint_log_bytes": 100_000, "checkpoint_log_ratio": 0.0}
    store = open_store(env, engine=engine, memtable_bytes=50_000, **options)
    store.writer.may_block = False
    env.run_background()
    with monkeypatch.context() as patch:
        patch.setattr(store.generations, "_write_checkpoint", lambda *_: _raise(error))
        tries: list[int] = []
        for second in range(200):
            store.wait(store.writer.write(put_of(None, 0, b"same", b"x" * 100_000)))
            if store.checkpoint_due():  # as a server asks now and then
                store.start_checkpoint()
            env.run_background()
            if store.stats()["checkpoint"]["failures"] > len(tries):
                tries.append(second)
            env.advance(1000)
        assert tries == [0, 1, 3, 7, 15, 31, 63, 127, 191]
        assert len(caplog.records) == len(tries)
        assert "retrying in 64 s" in caplog.records[-1].message
        figures = store.stats()["checkpoint"]
        assert figures["last_error"] == (str(error) or "MemoryError")
        assert figures["pause_s"] == 64
    env.advance(64_000)
    assert store.checkpoint_due()
    assert store.start_checkpoint()
    env.run_background()
    figures = store.stats()["checkpoint"]
    assert (figures["count"], figures["last_error"], figures["pause_s"]) == (1, "", 0)
    store.close()


def _raise(error: Exception) -> None:
    raise error


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_checkpoint_after_one_that_failed_needs_no_further_log(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    env = MemoryEnv()
    store = open_store(env, engine=engine)
    store.wait(store.writer.write(put_of(None, 0, b"a", b"1")))
    with monkeypatch.context() as patch:
        patch.setattr(
            store.generations, "_write_checkpoint", lambda *_: _raise(RuntimeError("a bug"))
        )
        for _ in range(5):
            store.wait(store.writer.write(Batch(None, [expire(0, b"a", 2**50)])))
            with pytest.raises(RuntimeError):
                store.checkpoint()
    assert {"logfile.0", "logfile.1"} <= set(env.list_dir(DIRECTORY))
    assert "logfile.2" not in env.list_dir(DIRECTORY)
    store.wait(store.writer.write(put_of(None, 0, b"b", b"2")))
    store.checkpoint()  # logfile.1 begins before it, and goes on
    store.wait(store.writer.write(put_of(None, 0, b"c", b"3")))
    names = {"LOCK", "checkpoint.1", "logfile.1", "version", "tables"}
    assert set(env.list_dir(DIRECTORY)) | {"tables"} == names
    again = open_store(env.crash_clone(0.0, 1), engine=engine)
    assert [again.engine.spaces[0].get(key) is not None for key in (b"a", b"b", b"c")] == [True] * 3
    assert again.last == store.last
    again.checkpoint()
    assert again.generations.number == 2
    again.close()
    store.close()


def test_a_growing_log_starts_its_own_checkpoint() -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env, checkpoint_log_bytes=300_000) as db:
        for number in range(1000):
            db.put(b"%d" % (number % 10), b"x" * 1000)
            env.run_background()
        assert db.stats()["checkpoint"]["count"] >= 2
        assert db.stats()["log"]["bytes"] < 600_000
        db.verify()


def test_a_checkpoint_that_found_no_room_is_not_tried_again_at_once() -> None:
    inner = MemoryEnv()
    env = FaultyEnv(inner, Fault("write", "*checkpoint.*", error=errno.ENOSPC, nth=2, times=None))
    store = opening.open_store(DIRECTORY, env, Options(checkpoint_log_bytes=1000))
    store.wait(store.write(put_of(None, 0, b"k", b"x" * 5000)))
    assert store.checkpoint_due()
    with pytest.raises(StoreFull):
        store.checkpoint()
    store.wait(store.write(put_of(None, 0, b"k", b"x" * 9000)))
    assert not store.checkpoint_due()
    inner.advance(31_000)
    assert store.checkpoint_due()
    store.close()


def test_a_checkpoint_is_due_at_once_if_the_data_shrank_while_the_last_one_failed() -> None:
    store = opening.open_store(DIRECTORY, MemoryEnv(), Options(checkpoint_log_bytes=1000))
    store.wait(store.write(put_of(None, 0, b"k", b"x" * 5000)))

    def shrink_and_fail(*_):
        store.wait(store.write(put_of(None, 0, b"k", b"x")))
        raise OSError(errno.EMFILE, "Too many open files")

    with pytest.raises(StoreFull):
        store.checkpoint(shrink_and_fail)
    assert store.checkpoint_due()
    store.close()


@pytest.mark.parametrize(("free_bytes", "is_refused"), [(400_000, True), (1_000_000, False)])
def test_writes_leave_a_pending_checkpoint_its_room(free_bytes, is_refused) -> None:
    env = MemoryEnv(threads=False)
    with marram.open(DIRECTORY, env=env, checkpoint_log_bytes=1000) as db:
        db.put(b"k", b"x" * 5000)
        env.free = free_bytes
        db.store.checkpoint_due()
        db.store.start_checkpoint()
        with pytest.raises(StoreFull) if is_refused else contextlib.nullcontext():
            db.put(b"large", b"x" * 200_000)
        env.free = 1_000_000
        db.put(b"large", b"x" * 200_000)


class InterruptedEngine(MemoryEngine):
    """An engine that Ctrl-C hits in the middle of a change."""

    def apply(self, batch: Batch, sequence: int) -> None:
        super().apply(put_of(None, 1, b"half", b""), sequence)
        raise KeyboardInterrupt


@pytest.mark.parametrize("durability", ["sync", "none"])
@pytest.mark.parametrize("batch", [put_of(None, 0, b"b", b"2"), Batch(None, [put(0, b"b", b"2")])])
def test_an_interrupt_while_a_batch_is_applied_latches(batch: Batch, durability: str) -> None:
    env = MemoryEnv()
    db = marram.open(DIRECTORY, env=env, durability=durability)
    db.put(b"a", b"1")
    engine = InterruptedEngine()
    engine.roll_back_to(db.store.engine)  # type: ignore[arg-type]
    db.store.writer.engine = engine

    with pytest.raises(KeyboardInterrupt):
        db.store.write(batch)
    with pytest.raises(StoreFailed, match="KeyboardInterrupt"):
        db.put(b"c", b"3")
    assert db.get(b"a") == b"1"
    db.close()
    with marram.open(DIRECTORY, env=env) as db:
        assert db.get(b"a") == b"1"
        assert db.get(b"c") is None


def test_closing_stops_a_checkpoint_that_runs() -> None:
    env = MemoryEnv(threads=True)
    store = open_store(env)
    for number in range(3000):
        store.write(put_of(None, 0, b"%05d" % number, b"v"))
    reached, go_on = threading.Event(), threading.Event()

    def hold(done: int, total: int) -> None:
        reached.set()
        go_on.wait()

    failures: list[BaseException] = []

    def run() -> None:
        try:
            store.checkpoint(hold)
        except Closed as error:
            failures.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    reached.wait()
    closer = threading.Thread(target=store.close)
    closer.start()
    store.generations.closing.wait()
    go_on.set()
    thread.join()
    closer.join()

    assert len(failures) == 1
    store = open_store(env)
    assert len(store.engine.spaces[0]) == 3000
    store.close()


def test_closing_during_a_background_checkpoint_is_silent(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    env = MemoryEnv(threads=True)
    store = open_store(env)
    store.wait(store.writer.write(put_of(None, 0, b"k", b"v")))
    reached = threading.Event()
    check = store.generations.check_going_on

    def hold() -> None:
        reached.set()
        store.generations.closing.wait()
        check()

    monkeypatch.setattr(store.generations, "check_going_on", hold)
    assert store.start_checkpoint()
    reached.wait()
    store.close()
    assert not caplog.records


def test_a_deadline_taken_away_while_a_checkpoint_begins_leaves_the_key_in_it() -> None:
    env = MemoryEnv()
    store = open_store(env)
    deadline_ms = store.now_ms() + 1000
    store.wait(store.write(Batch(None, [put(0, b"k", b"v", deadline_ms)])))
    env.advance(990)
    new_log = f"logfile.{store.group_commit.log.number + 1}"
    taken: list[int] = []

    def late(operation: str, path: str) -> None:
        if path.endswith(new_log) and operation == "sync" and not taken:
            taken.append(
                store.write(Batch(None, [put(0, b"other", b"v")]))
            )  # it has to wait for that
        if path.endswith(new_log) and operation == "sync_data" and len(taken) == 1:
            taken.append(store.write(Batch(None, [expire(0, b"k", 0)])))  # 10 ms before it is past
            env.advance(20)

    env.on_call = late
    store.checkpoint()
    store.close()

    assert len(taken) == 2
    again = open_store(env)
    assert again.engine.spaces[0].get(b"k") == b"v"
    again.close()


def test_interval_durability_syncs_by_itself() -> None:
    env = MemoryEnv(threads=True)
    db = marram.open(DIRECTORY, env=env, durability="interval", interval_ms=10)
    log = db.store.group_commit.log
    syncing = threading.Event()

    def note(operation: str, path: str) -> None:
        if operation == "sync_data":
            syncing.set()

    env.on_call = note
    db.put(b"a", b"1")
    assert syncing.wait(10)
    with db.store.logs._sync_lock:  # until that sync has ended
        assert log.synced == log.end
    db.close()


# -- units -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_crash_keeps_all_of_a_unit_or_nothing_of_it(engine: str) -> None:
    env = MemoryEnv()
    store = open_store(env, engine=engine)
    store.wait(store.write(put_of(None, 0, b"a", b"0")))
    disks: list[MemoryEnv] = []
    env.on_call = lambda operation, path: disks.append(env.crash_clone(0.5, len(disks)))
    store.writer.begin_unit(1000)
    store.write(put_of(None, 0, b"a", b"1"))
    store.write(Batch(None, [put(0, b"b", bytes(9000)), delete(0, b"a")]))
    store.write(Batch(None, [put(1, b"c", b"3")]))
    store.wait(store.writer.end_unit())
    env.on_call = None
    disks += [env.crash_clone(0.0, 0), *(env.crash_clone(0.5, seed) for seed in range(20))]

    found = []
    for disk in disks:
        again = open_store(disk, engine=engine)
        found.append([again.engine.spaces[n].get(k) for n, k in ((0, b"a"), (0, b"b"), (1, b"c"))])
        again.close()
    none, whole = [b"0", None, None], [None, bytes(9000), b"3"]
    assert found[0] == none
    assert found[-21:] == [whole] * 21
    assert all(state in (none, whole) for state in found)
    store.close()


def test_a_memory_limit_refuses_what_adds_data_only() -> None:
    store = open_store(MemoryEnv(), memory_limit=1000)
    store.wait(store.write(put_of(None, 0, b"a", bytes(990 - KEY_BYTES))))
    with pytest.raises(StoreFull, match="max_bytes is 1000"):
        store.write(Batch(None, [put(0, b"b", b"")]))
    store.wait(store.write(Batch(None, [delete(0, b"a")])))
    store.wait(store.write(Batch(None, [put(0, b"b", b"")])))
    store.close()


# -- deadlines -------------------------------------------------------------------------------------


def test_a_wall_clock_step_expires_nothing_and_revives_nothing() -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env) as db:
        db.put(b"k", b"v", ttl=100)
        env.set_wall_ms(env.wall_ms() + 10**9)
        assert db.get(b"k") == b"v"
        env.advance(99_999)
        assert db.get(b"k") == b"v"
        env.advance(1)
        assert db.get(b"k") is None
        env.set_wall_ms(env.wall_ms() - 2 * 10**9)
        assert db.get(b"k") is None


def test_an_expired_key_stays_expired_over_a_restart_with_the_clock_set_back() -> None:
    env = MemoryEnv()
    start = env.wall_ms()
    db = marram.open(DIRECTORY, env=env)
    db.put(b"seen", b"v", ttl=10)
    db.put(b"unseen", b"v", ttl=10)
    env.advance(10_000)
    assert db.get(b"seen") is None
    disk = env.crash_clone(0.0, 1)
    db.close()
    for env_after in (env, disk):
        env_after.set_wall_ms(start)
        with marram.open(DIRECTORY, env=env_after) as again:
            assert again.get(b"seen") is None
            assert b"seen" not in list(again)


def test_expire_due_deletes_in_the_log() -> None:
    env = MemoryEnv()
    store = open_store(env)
    now = store.now_ms()
    store.write(
        Batch(None, [put(number % 3, b"%d" % number, b"v", now + 1000) for number in range(100)])
    )
    assert store.expire_due(1000) == 0
    env.advance(2000)
    assert store.expire_due(30) <= 30
    while store.expire_due(30):
        pass
    assert store.stats()["num_keys"] == 0
    assert store.expiry.count == 100
    store.close()


@pytest.mark.parametrize("engine", ENGINES)
def test_setting_deadlines_also_deletes_keys_that_are_due(engine: str) -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env, engine=engine) as db:
        store, most = db.store, 0
        for number in range(2000):
            db.put(b"%d" % number, b"v", ttl=1)
            env.advance(10)
            most = max(most, store.engine.spaces[0].volatile)
        assert store.expiry.count > 1700
        assert most < 300, "100 of them live at any time"
        db.put_many({b"many%d" % number: b"v" for number in range(5000)}, ttl=1)
        env.advance(2000)
        db.put_many({b"more%d" % number: b"v" for number in range(3000)}, ttl=1)
        assert store.engine.spaces[0].volatile == 3000


@pytest.mark.parametrize("engine", ENGINES)
def test_a_checkpoint_deletes_expired_keys(engine: str) -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env, engine=engine) as db:
        db.put_many({b"%d" % number: b"v" for number in range(1000)}, ttl=1)
        db.put(b"live", b"v", ttl=100)
        env.advance(2000)
        assert db.stats()["num_keys"] == 1001
        db.checkpoint()
        assert db.stats()["num_keys"] == 1
        assert db.get(b"live") == b"v"


def test_a_key_that_was_given_a_new_deadline_in_time_is_not_deleted() -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env) as db:
        store = db.store
        db.put_many({b"%d" % number: b"v" for number in range(100)}, ttl=1)
        with store.lock:  # whoever holds it has seen that they are there
            env.advance(2000)
            far = store.now_ms() + 1000
            store.write(Batch(None, [expire(0, b"%d" % number, far) for number in range(100)]))
        assert len(db) == 100


# -- closing ---------------------------------------------------------------------------------------


def test_a_closed_handle_says_so_everywhere(tmp_path: pathlib.Path) -> None:
    db = marram.open(tmp_path / "db")
    db.put(b"a", b"1")
    snapshot = db.snapshot()
    db.close()
    db.close()
    uses = [
        lambda: db.get(b"a"),
        lambda: db.put(b"a", b"2"),
        lambda: db.delete(b"a"),
        lambda: len(db),
        lambda: list(db),
        lambda: b"a" in db,
        lambda: db.checkpoint(),
        lambda: db.snapshot(),
        lambda: snapshot.get(b"a"),
        lambda: db.stats(),
        lambda: db.ttl(b"a"),
        lambda: db.clear(),
    ]
    for use in uses:
        with pytest.raises(Closed) as caught:
            use()
        assert not isinstance(caught.value, Forked)
    snapshot.close()


def test_a_snapshot_may_be_released_after_the_store(tmp_path: pathlib.Path) -> None:
    store = open_store(MemoryEnv())
    snapshot = store.snapshot()
    store.close()
    store.release(snapshot)
    assert type(store.closed) is Closed


def test_positions_compare_in_commit_order() -> None:
    assert Position(1, 9) < Position(1, 10) < Position(2, 1)
    assert str(Position(1, 9)) == "1-9"


# -- loading ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("enabled", [True, False])
def test_the_garbage_collector_is_left_as_it_was(enabled: bool) -> None:
    env = MemoryEnv()
    store = open_store(env)
    store.write(Batch(None, [put(0, b"k", b"v")]))
    store.close()
    was_enabled = gc.isenabled()
    try:
        (gc.enable if enabled else gc.disable)()

        open_store(env).close()
        assert gc.isenabled() == enabled

        env.mutate(f"{DIRECTORY}/checkpoint.0", 40, b"\xff")
        with pytest.raises(Corruption):
            open_store(env)
        assert gc.isenabled() == enabled
    finally:
        (gc.enable if was_enabled else gc.disable)()


# -- finalizers ------------------------------------------------------------------------------------


@pytest.mark.parametrize("call", ["sync", "checkpoint", "compact"])
def test_a_finalizer_cannot_wait_for_the_work_that_it_interrupts(call: str) -> None:
    env, refusals = MemoryEnv(), []
    db = marram.open(DIRECTORY, env=env, engine="lsm", durability="none")
    for key in (b"a", b"b"):
        db.checkpoint()
        db.put(key, b"v")

    def finalize(operation: str, path: str) -> None:
        if operation == "sync_data" and (call != "compact" or db.store.engine.compactor.running):
            env.on_call = None
            with pytest.raises(Reentered, match="a finalizer cannot wait") as refusal:
                getattr(db, call)()
            refusals.append(refusal)

    env.on_call = finalize
    getattr(db, call)()
    assert len(refusals) == 1
    assert dict(db) == {b"a": b"v", b"b": b"v"}
    db.close()


def test_a_finalizer_cannot_wait_for_a_checkpoint_while_a_compaction_removes_files() -> None:
    env, refusals = MemoryEnv(), []
    db = marram.open(DIRECTORY, env=env, engine="lsm")
    compactor = db.store.engine.compactor

    def finalize(operation: str, path: str) -> None:
        if operation == "remove" and path.endswith(".sst") and not compactor.running:
            env.on_call = None
            with pytest.raises(Reentered, match="a finalizer cannot wait") as refusal:
                db.checkpoint()
            refusals.append(refusal)

    for _ in range(8):
        db.put(b"k", b"v")
        db.checkpoint()
    env.on_call = finalize
    env.run_background()
    assert len(refusals) == 1
    db.close()


def test_a_finalizer_can_wait_for_the_work_of_another_store() -> None:
    env = MemoryEnv()
    with (
        marram.open(DIRECTORY, env=env) as db,
        marram.open(DIRECTORY, env=MemoryEnv()) as other,
    ):
        db.put(b"k", b"v")
        other.put(b"k", b"v")
        made = []
        env.on_call = lambda operation, path: made.append(other.checkpoint())
        db.checkpoint()
        env.on_call = None
        assert made


def test_a_write_of_a_finalizer_is_not_stalled_until_the_checkpoint_that_it_interrupts() -> None:
    env = MemoryEnv()
    db = marram.open(DIRECTORY, env=env, engine="lsm", durability="none", memtable_bytes=1 << 16)
    db.put(b"k", b"v")

    def finalize(operation: str, path: str) -> None:
        if path.endswith(".sst"):
            env.on_call = None
            for number in range(20):
                db.put(b"%d" % number, bytes(1 << 15))

    env.on_call = finalize
    db.store.start_checkpoint()
    env.run_background()
    assert len(db) == 21
    db.close()


class Farewell:
    """Writes to the store when the garbage collector finds it, in the middle of anything."""

    def __init__(self, db: marram.DB, key: bytes, told: dict[bytes, bool]) -> None:
        self._say = (self, db, key, told)  # a cycle: so it is left to the collector

    def __del__(self) -> None:
        _, db, key, told = self._say
        try:
            db.put(key, b"gone")
            told[key] = True
        except Reentered:
            told[key] = False


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("durability", ["sync", "none"])
def test_a_finalizer_that_writes_is_served_or_refused_and_nothing_hangs(
    engine: str, durability: str
) -> None:
    env = MemoryEnv(threads=True)
    db = marram.open(DIRECTORY, env=env, engine=engine, durability=durability)
    told: dict[bytes, bool] = {}

    def work(name: bytes) -> None:
        for number in range(400):
            gc.set_threshold(5 + number * 7 % 41)  # it collects often, and wherever it likes
            key = b"%s-%d" % (name, number)
            Farewell(db, b"last-" + key, told)
            db.put(key, b"here")
            with db.batch() as batch:
                batch.put(key, b"again")
                batch.delete(b"%s-%d" % (name, number - 9))

    thresholds = gc.get_threshold()
    try:
        threads = [threading.Thread(target=work, args=(name,)) for name in (b"a", b"b")]
        for thread in threads:
            thread.start()
        work(b"main")
        for thread in threads:
            thread.join(60)
            assert not thread.is_alive()
    finally:
        gc.set_threshold(*thresholds)
    gc.collect()
    assert len(told) == 1200
    db.close()
    with marram.open(DIRECTORY, env=env, engine=engine) as db:
        assert all(db.get(key) == (b"gone" if made else None) for key, made in told.items())
        assert sum(not key.startswith(b"last-") for key in db) == 27
        assert db.verify().ok


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_deleting_a_key_that_had_expired_before_a_transaction_is_no_conflict(
    engine: str,
) -> None:
    env = MemoryEnv()
    db = marram.open("/data/db", env=env, engine=engine)
    db.put(b"a", b"1", ttl=1)
    db.put(b"b", b"1")
    env.advance(2000)

    with db.transaction() as transaction:
        assert list(transaction.scan()) == [(b"b", b"1")]
        db.compact()  # which deletes it before it flushes
        transaction.put(b"c", b"1")

    assert db.get(b"c") == b"1"


@linux_only("macOS does not enforce RLIMIT_AS")
@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_write_that_finds_no_memory_is_refused_and_the_store_goes_on(
    tmp_path: pathlib.Path, engine: str
) -> None:
    code = """
import marram, resource, sys
from marram.foundation.coding.batch import patch
db = marram.open(sys.argv[1], engine=sys.argv[2], durability="none")
db.put(b"a", b"1")
with open("/proc/self/statm") as statm:
    used = int(statm.read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (used + 300_000_000, -1))
for change in (patch(0, b"big", 400_000_000, b"x"), patch(0, b"a", 400_000_000, b"x")):
    try:
        db.commit([change])
    except marram.OutOfMemory as error:
        print(error)
db.put(b"b", b"2")
db.close()
with marram.open(sys.argv[1]) as db:
    print(dict(db.scan()))
"""
    done = subprocess.run(
        [sys.executable, "-c", code, tmp_path / "db", engine],
        capture_output=True,
        text=True,
        check=True,
    )
    first, second, found = done.stdout.splitlines()
    assert first == second == "not enough memory for a write that needs about 400000001 bytes"
    assert found == "{b'a': b'1', b'b': b'2'}"


def test_a_write_does_not_fail_because_the_free_space_cannot_be_read() -> None:
    env = FaultyEnv(MemoryEnv())
    with marram.open("/data", env=env, checkpoint_log_bytes=1000) as db:
        db.put(b"first", b"v")
        fault = env.add(Fault("free_bytes", times=None))
        for number in range(20):
            db.put(b"%d" % number, bytes(1000))
        assert fault.fired
        env.clear()


def test_a_writer_takes_the_stores_lock_before_the_reserves() -> None:
    """Else a signal handler that writes would deadlock with a thread that is claiming room."""
    env = MemoryEnv()
    has_both = []
    with marram.open(DIRECTORY, env=env) as db:

        def free_bytes(path: str) -> int:
            if db.store.reserve._lock._is_owned():
                has_both.append(db.store.lock.is_mine())
            return env.free

        env.free_bytes = free_bytes
        for number in range(20):
            db.put(b"%d" % number, bytes(100_000))
        del env.free_bytes
    assert set(has_both) == {True}
