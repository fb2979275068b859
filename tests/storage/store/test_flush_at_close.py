"""close() flushes a long log of the lsm engine, and keeps that log for its consumers."""

from __future__ import annotations

import asyncio
import errno
import gc
import itertools
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.lsm.compaction import compactor
from marram.storage.store.checkpoint import checkpointer
from marram.storage.store.opening import open_store
from marram.storage.tools.restore import RestorePoint, restore
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

ROWS = {b"%02d" % number: bytes(100) for number in range(20)}


@pytest.fixture(autouse=True)
def _short_logs_are_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpointer, "_LONG_LOG_BYTES", 2000)


def opened(env: Env, **options: Any) -> marram.DB:
    return marram.open("/db", env=env, **{"engine": "lsm", **options})


def filled(env: Env, **options: Any) -> marram.DB:
    db = opened(env, **options)
    db.put_many(ROWS)
    return db


def replayed(env: Env, others: dict[bytes, bytes] | None = None) -> int:
    """Return how many batches an opening replays. The store must have ROWS and `others`."""
    with marram.open("/db", env=env, read_only=True) as db:
        assert dict(db.scan()) == ROWS | (others or {})
        return db.stats()["recovery"]["replayed_batches"]


def logs(env: Env) -> int:
    return sum(name.startswith("logfile.") for name in env.list_dir("/db"))


def test_an_opening_after_a_close_replays_only_a_short_log() -> None:
    env = MemoryEnv()
    with filled(env) as db:
        position = db.position
    assert replayed(env) == 0
    with opened(env) as db:
        assert db.position == position
        db.put(b"00", ROWS[b"00"])
    assert replayed(env) == 1


def test_asyncios_close_flushes_too(tmp_path: Path) -> None:
    async def main() -> None:
        async with marram.open_async(tmp_path, engine="lsm", durability="none") as db:
            await db.put_many(ROWS)

    asyncio.run(main())
    with marram.open(tmp_path) as db:
        assert db.stats()["recovery"]["replayed_batches"] == 0


@pytest.mark.parametrize("read_only", [False, True])
def test_a_watch_resumes_from_before_several_closes_until_a_checkpoint(read_only: bool) -> None:
    env = MemoryEnv()
    with opened(env) as db:
        db.put(b"00", b"first")
        start = db.position
    for _ in range(3):
        filled(env).close()
        assert replayed(env) == 0
    with opened(env, read_only=read_only) as db, db.watch(after=start) as watch:
        assert [event.key for event in itertools.islice(watch, 60)] == [*ROWS] * 3
    with opened(env) as db:
        db.checkpoint()
        assert logs(env) == 1
    with opened(env) as db, pytest.raises(marram.LogGone):
        db.watch(after=start)


def test_a_backup_continues_from_before_the_close(tmp_path: Path) -> None:
    path, url = tmp_path / "db", f"file://{tmp_path}/bucket"
    (tmp_path / "bucket").mkdir()
    with marram.open(path, engine="lsm", backup_to=url) as db:
        db.put_many(dict.fromkeys(ROWS, b"old" * 50))
    copies = sorted(tmp_path.glob("bucket/**/copies/*"))
    with marram.open(path) as db:
        assert db.stats()["recovery"]["replayed_batches"] == 0
        db.put_many(ROWS)
    marram.open(path, backup_to=url).close()
    assert sorted(tmp_path.glob("bucket/**/copies/*")) == copies != []
    with marram.open(tmp_path / "restored", restore_from=url) as db:
        assert dict(db.scan()) == ROWS


def restored(env: Env, sequence: int, target: str) -> dict[bytes, bytes]:
    restore(env, "/db", target, to=RestorePoint(sequence=sequence))
    with marram.open(target, env=env) as db:
        return dict(db.scan())


def checkpoints(env: Env) -> int:
    return sum(name.startswith("checkpoint.") for name in env.list_dir("/db"))


@pytest.mark.parametrize("has_tables", [False, True])
def test_a_restore_goes_back_before_several_closes_until_a_checkpoint(has_tables: bool) -> None:
    env, states = MemoryEnv(), dict[int, dict[bytes, bytes]]()
    with opened(env) as db:
        db.put(b"old", b"value")
        if has_tables:
            db.checkpoint()
    for number in range(2):
        with opened(env) as db:
            db.put_many(dict.fromkeys(ROWS, bytes(100 + number)))
            states[db.position.sequence] = dict(db.scan())
            db.delete(b"old")
            db.put_many(ROWS)
        assert replayed(env) == 0
    opened(env).close()
    assert {at: restored(env, at, f"/at{at}") for at in states} == states
    with opened(env) as db:
        db.checkpoint()
        assert (checkpoints(env), logs(env)) == (1, 1)
    with pytest.raises(marram.InvalidArgument, match="it begins at"):
        restored(env, min(states), "/later")


@pytest.mark.parametrize("how", ["clear", "range", "keys"])
def test_a_restore_undoes_a_large_deletion_after_another_opening(how: str) -> None:
    env, old = MemoryEnv(threads=True), {b"k%d" % number: bytes(1000) for number in range(50)}
    with opened(env) as db:
        db.put_many(old)
        db.checkpoint()
        if how == "clear":
            db.clear()
        elif how == "range":
            db.typed(str, bytes, b"k").clear()
        else:
            for key in old:
                db.delete(key)
        db.put_many(ROWS)
    opened(env).close()
    assert replayed(env) > 0
    assert restored(env, 1, "/restored") == old


def test_a_restore_begins_after_the_tables_that_a_compaction_has_removed() -> None:
    env = MemoryEnv(threads=True)
    with filled(env) as db:
        db.checkpoint()
        db.put_many(ROWS)
    with opened(env) as db:
        db.store.engine.compact(None, None)
        db.put(b"third", b"")
        db.put_many(ROWS)
    assert replayed(env, {b"third": b""}) == 0
    assert restored(env, 3, "/third") == {**ROWS, b"third": b""}
    with pytest.raises(marram.InvalidArgument, match="it begins at position 2"):
        restored(env, 1, "/first")


def test_a_restore_still_leaves_out_what_a_program_wrote_to_a_backup() -> None:
    env = MemoryEnv()
    with opened(env) as db:
        db.put(b"original", b"")
        db.backup("/copy")
    with marram.open("/copy", env=env) as db:
        db.put_many(ROWS)
    restore(env, "/copy", "/restored", is_in_series=True)
    with marram.open("/restored", env=env) as db:
        assert dict(db.scan()) == {b"original": b""}


def test_a_servers_store_keeps_the_flushed_log_for_replicas_and_does_not_flush() -> None:
    env = MemoryEnv()
    filled(env).close()
    with closing(open_store("/db", env, Options(), may_follow=True)) as store:
        store.generations.release_logs()
        assert store.history.oldest == 0
        store.lead()
        marram.DB(store).put_many(ROWS)
    assert replayed(env) == 1


def test_flushed_logs_make_a_checkpoint_due_so_they_do_not_pile_up() -> None:
    env, most = MemoryEnv(threads=True), 0
    for _ in range(12):
        with opened(env, memtable_bytes=1 << 16) as db:
            db.put(b"k", bytes(1 << 15))
        most = max(most, logs(env))
    assert 3 <= most <= 6


def test_small_flushes_do_not_cause_a_large_compaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compactor, "_EARLY_FLUSH_COST", 0)
    env = MemoryEnv()
    for _ in range(5):
        filled(env).close()
    assert replayed(env) == 2


@pytest.mark.parametrize("why", ["memory engine", "size limit", "full disk", "failed", "garbage"])
def test_some_stores_are_closed_without_a_flush(why: str) -> None:
    env = MemoryEnv()
    engine, max_bytes = "memory" if why == "memory engine" else "lsm", 10**8 * (why == "size limit")
    db = filled(env, engine=engine, max_bytes=max_bytes)
    if why == "full disk":
        env.free = 1 << 20
    elif why == "failed":
        db.store.group_commit.fail(OSError(errno.EIO, "broken"))
    if why == "garbage":
        with pytest.warns(ResourceWarning):
            del db
            gc.collect()
    else:
        db.close()
    assert replayed(env) == 1


def test_a_close_writes_no_file_once_the_log_was_removed() -> None:
    env = MemoryEnv()
    db = filled(env)
    env.remove("/db/logfile.0")
    names = env.list_dir("/db")
    with suppress(marram.StoreFailed):
        db.close()
    assert env.list_dir("/db") == names


@pytest.mark.parametrize("path", ["*Flushed", "*logfile.1", "*.sst", "*checkpoint.1", "*Version"])
def test_a_flush_without_room_does_not_fail_the_close(
    path: str, caplog: pytest.LogCaptureFixture
) -> None:
    env = FaultyEnv(MemoryEnv())
    db = filled(env, durability="none")
    env.add(Fault("write", path, error=errno.ENOSPC))
    db.close()
    assert "the log was not flushed" in caplog.text
    assert isinstance(env.inner, MemoryEnv)
    assert replayed(env.inner.crash_clone(0, 0)) == 1


@pytest.mark.slow
def test_an_error_at_any_call_of_the_close_loses_nothing_and_unlocks() -> None:
    for nth in itertools.count(1):
        env = FaultyEnv(MemoryEnv())
        db = filled(env)
        fault = env.add(Fault("*", nth=nth))
        with suppress(marram.StoreFailed, OSError):
            db.close()
        env.clear()
        with opened(env) as db:
            assert (dict(db.scan()), db.store.history.oldest) == (ROWS, 0)
        if not fault.fired:
            break
    assert nth > 20


@pytest.mark.slow
@pytest.mark.parametrize("survival", [0, 0.5, 1])
def test_a_power_cut_at_any_call_of_the_close_loses_no_row_and_no_log(survival: float) -> None:
    env, clones = MemoryEnv(), list[MemoryEnv]()
    filled(env).close()
    db = filled(env)
    env.on_call = lambda *_: clones.append(env.crash_clone(survival, len(clones)))
    db.close()
    assert len(clones) > 20
    for clone in clones:
        with opened(clone) as db:
            assert (dict(db.scan()), db.store.history.oldest) == (ROWS, 0)
        assert restored(clone, 0, "/empty") == {}


def test_a_malformed_file_only_costs_the_old_logs() -> None:
    env = MemoryEnv()
    filled(env).close()
    env.put_file("/db/flushed", b"\xff 1 2")
    opened(env).close()
    assert (replayed(env), logs(env)) == (0, 1)
