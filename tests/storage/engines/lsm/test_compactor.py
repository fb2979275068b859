"""compaction/compactor.py: when compactions run, stop and are tried again; installing them."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import nullcontext

import pytest

from marram.api.embedded.db import DB
from marram.errors import Closed, Interrupted, StoreFailed, StoreFull
from marram.foundation.coding.batch import Change, expire, patch
from marram.foundation.env.api import Task
from marram.storage.engines.lsm.compaction.compactor import Compactor
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.engines.lsm.stores import TABLES, engine_of, flush, listed, open_lsm

TRIGGER = 4  # tables on level 0 that make a job


def compactor_of(db: DB) -> Compactor:
    compactor = engine_of(db).compactor
    assert compactor is not None
    return compactor


def due(env: MemoryEnv, store_env: FaultyEnv | MemoryEnv | None = None) -> DB:
    """A store with a compaction due, which has not begun."""
    db = open_lsm(store_env or env)
    env.run_background()
    for n in range(TRIGGER):
        flush(db, a=b"%d" % n, z=b"%d" % n)
    assert len(listed(db)) == TRIGGER
    return db


def test_a_due_compaction_runs_in_the_background() -> None:
    env = MemoryEnv()
    db = due(env)

    env.run_background()

    assert len(engine_of(db).map.tree.version.levels[0]) == 0
    assert env.list_dir(TABLES) == listed(db)
    assert db.get(b"a") == b"3"
    assert compactor_of(db).totals.merges == 1
    assert compactor_of(db).totals.rows_read == 2 * TRIGGER


def test_a_compaction_asks_for_the_room_of_the_blob_values_that_it_copies() -> None:
    env, asked = MemoryEnv(), []
    db = open_lsm(env, blob_bytes=1000)
    flush(db, kept=bytes(100_000), deleted=bytes(200_000))
    db.delete(b"deleted")
    compactor = compactor_of(db)
    compactor._context = compactor._context._replace(
        room=lambda size_bytes: asked.append(size_bytes) or nullcontext()
    )

    db.compact()

    assert 100_000 < max(asked) < 110_000


class CountingEnv(MemoryEnv):
    """Counts the compaction tasks that are started."""

    def __init__(self) -> None:
        super().__init__()
        self.started = 0

    def start(self, name: str, work: Callable[[], None]) -> Task:
        self.started += name == "marram-compaction"
        return super().start(name, work)


def test_many_pokes_start_one_task() -> None:
    env = CountingEnv()
    db = open_lsm(env)
    env.run_background()
    env.started = 0

    for _ in range(3):
        compactor_of(db).poke()

    assert env.started == 1


def test_a_poke_during_a_compaction_is_not_lost() -> None:
    env = MemoryEnv()
    db = due(env)
    compactor = compactor_of(db)
    looked: list[int] = []
    pick = compactor._pick

    def picking(now_ms: int) -> object:
        looked.append(now_ms)
        if len(looked) == 2:
            compactor.poke()
        return pick(now_ms)

    compactor._pick = picking  # type: ignore[method-assign,assignment]
    env.run_background()

    assert len(looked) == 3, "the job, none, and once more for the poke"


def test_inputs_are_deleted_only_after_the_edit_is_durable() -> None:
    env = MemoryEnv()
    db = due(env)
    before = db.store.store_id
    lost: list[set[str]] = []

    def on_call(operation: str, path: str) -> None:
        if operation == "remove" and path.endswith(".sst"):
            after = env.crash_clone(survival=0.0, seed=1)
            with open_lsm(after) as again:
                lost.append(set(listed(again)) & {f"{n + 1}.sst" for n in range(TRIGGER)})
                assert again.get(b"a") == b"3"
                assert again.store.store_id == before

    env.on_call = on_call
    env.run_background()

    assert lost == [set()] * TRIGGER, "whoever opens it then reads the outputs"


def test_a_compaction_without_disk_space_is_retried_after_its_delay() -> None:
    env = MemoryEnv()
    faulty = FaultyEnv(env)
    db = due(env, faulty)
    fault = faulty.add(Fault("write", "*/tables/*", error=errno.ENOSPC))
    compactor = compactor_of(db)

    env.run_background()
    assert fault.fired == 1
    assert "No space left" in db.stats()["lsm"]["compaction"]["error"]
    assert compactor.totals.failures == 1
    assert len(env.list_dir(TABLES)) == TRIGGER, "inputs are as they were, outputs are gone"

    env.advance(9_000)
    compactor.poke()
    env.run_background()
    assert len(listed(db)) == TRIGGER

    env.advance(2_000)
    compactor.poke()
    env.run_background()
    assert engine_of(db).map.tree.version.levels[0].tables == ()
    assert db.stats()["lsm"]["compaction"]["error"] == ""
    assert db.store.failure is None


def test_damage_ends_compactions_and_is_reported_while_reading_and_writing_go_on() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    flush(db, a=b"damaged", z=b"0")
    for n in range(1, TRIGGER):
        flush(db, a=b"%d" % n, z=b"%d" % n)
    path = f"{TABLES}/1.sst"
    env.mutate(path, env.contents(path).index(b"damaged"), b"DAMAGED")

    env.run_background()
    env.advance(60_000)
    compactor_of(db).poke()
    env.run_background()

    assert "1.sst" in db.stats()["lsm"]["compaction"]["error"]
    assert compactor_of(db).totals.failures == 1, "it is not tried again"
    with pytest.raises(StoreFailed, match="compactions have stopped"):
        db.compact()
    db.put(b"a", b"new")
    assert db.get(b"a") == b"new"


def test_p4_an_edit_that_cannot_be_made_durable_is_final() -> None:
    env = MemoryEnv()
    faulty = FaultyEnv(env)
    db = due(env, faulty)
    faulty.add(Fault("sync_data", f"*/checkpoint.{TRIGGER}", error=errno.EIO))

    env.run_background()

    assert db.store.failure is not None
    assert {f"{n + 1}.sst" for n in range(TRIGGER)} <= set(env.list_dir(TABLES)), "inputs stay"
    for survival in (0.0, 1.0):
        with open_lsm(env.crash_clone(survival, seed=1)) as again:
            assert again.get(b"a") == b"3"


def test_an_expired_row_is_dropped_and_subtracted_from_the_count() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    db.put(b"t", b"1", ttl=1)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    space = db.store.engine.spaces[0]
    assert len(space) == 3

    env.advance(2000)
    db.compact()

    assert len(space) == 2
    assert compactor_of(db).totals.expired_rows == 1
    db.close()
    with open_lsm(env) as again:
        assert len(again.store.engine.spaces[0]) == 2


def test_an_expired_row_under_a_newer_one_is_not_subtracted() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    db.put(b"t", b"1", ttl=1)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", t=b"again", z=b"2")
    assert len(db) == 3

    env.advance(2000)
    db.compact()

    assert len(db) == 3
    assert len(db.store.engine.spaces[0]) == 3


def compact_tables(db: DB) -> None:
    """compact() without the flush that comes before it."""
    compactor_of(db).compact(b"\0", None)


@pytest.mark.parametrize(
    ("change", "after"),
    [
        (expire(0, b"k", 0), b"value"),
        (expire(0, b"k", 10**15), b"value"),
        (patch(0, b"k", 1, b"A"), b"vAlue"),
    ],
)
def test_a_row_that_a_replay_needs_outlives_its_deadline(change: Change, after: bytes) -> None:
    # Once: the compaction took the row away, as expired, and after a crash the log's EXPIRE found
    # nothing there to keep: an acknowledged write was lost.
    env = MemoryEnv()
    db = open_lsm(env)
    db.put(b"k", b"value", ttl=1)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    db.commit([change, expire(0, b"k", 0)])
    env.advance(2000)

    for _ in range(2):  # the second time the memtable is a recovered one
        compact_tables(db)
        assert engine_of(db).map.tree.version.rows == 3, "a and z once"
        assert (db.get(b"k"), len(db)) == (after, 3)
        env = env.crash_clone(1.0, seed=1)
        db = open_lsm(env)
        assert (db.get(b"k"), len(db)) == (after, 3)

    db.compact()
    with open_lsm(env.crash_clone(1.0, seed=1)) as again:
        assert (again.get(b"k"), len(again)) == (after, 3)


def test_expired_rows_are_kept_until_a_flush_has_logged_the_time() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    for ttl in (1, 2, 3):
        db.put(b"%d" % ttl, b"1", ttl=ttl)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    db.persist(b"2")
    env.advance(9000)

    compact_tables(db)
    assert compactor_of(db).totals.expired_rows == 0
    db.compact()
    assert compactor_of(db).totals.expired_rows == 2
    assert (db.get(b"2"), len(db.store.engine.spaces[0])) == (b"1", 3)


def test_a_row_is_kept_while_a_change_that_needs_it_is_being_flushed() -> None:
    env = MemoryEnv()
    faulty = FaultyEnv(env)
    db = open_lsm(faulty)
    db.put(b"k", b"1", ttl=1)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    db.persist(b"k")
    faulty.add(Fault("write", "*.sst", error=errno.ENOSPC))
    with pytest.raises(StoreFull):
        db.checkpoint()
    assert len(engine_of(db).map.tree.frozen) == 1
    db.put(b"m", b"1")
    env.advance(2000)

    compact_tables(db)

    assert compactor_of(db).totals.expired_rows == 0
    with open_lsm(env.crash_clone(1.0, seed=1)) as again:
        assert again.get(b"k") == b"1"


def test_a_logged_time_counts_only_once_it_is_flushed() -> None:
    env = MemoryEnv()
    faulty = FaultyEnv(env)
    db = open_lsm(faulty)
    db.put(b"k", b"1", ttl=1)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    db.persist(b"k")
    env.advance(2000)
    faulty.add(Fault("write", "*.sst", error=errno.ENOSPC))
    with pytest.raises(StoreFull):
        db.checkpoint()
    assert engine_of(db).map.logged_ms == env.wall_ms()

    compact_tables(db)

    with open_lsm(env.crash_clone(1.0, seed=1)) as again:
        assert again.get(b"k") == b"1"


def test_a_time_that_cannot_be_logged_causes_no_loop_of_flushes() -> None:
    env = MemoryEnv()
    with open_lsm(env) as db:
        db.put(b"k", b"1", ttl=1)
        db.checkpoint()
        db.store.writer.refuse("for this test")
        for _ in range(20):
            env.advance(1000)
            env.run_background()
        assert listed(db) and 1 < db.stats()["checkpoint"]["count"] <= 5


# -- being told to stop ----------------------------------------------------------------------------


def test_no_compaction_runs_during_a_pause() -> None:
    env = MemoryEnv()
    db = due(env)
    compactor = compactor_of(db)

    compactor.pause()
    env.run_background()
    assert len(listed(db)) == TRIGGER

    compactor.resume()
    env.run_background()
    assert engine_of(db).map.tree.version.levels[0].tables == ()


def test_compact_says_so_where_compactions_are_paused() -> None:
    db = due(MemoryEnv())
    compactor_of(db).pause()

    with pytest.raises(Interrupted):
        db.compact()


def test_writers_are_held_back_by_a_deep_level_0_but_not_where_nothing_would_end_it() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    compactor = compactor_of(db)
    env.run_background()
    for n in range(compactor.options.level0_stop):
        flush(db, a=b"%d" % n, z=b"%d" % n)

    assert compactor.throttle() == 1.0
    compactor.pause()
    assert compactor.throttle() == 0.0
    compactor.paused = False
    compactor.error = "no room"
    assert compactor.throttle() == 0.0


def test_a_merge_that_runs_is_cancelled_by_a_pause_and_leaves_nothing() -> None:
    env = MemoryEnv()
    db = due(env)
    env.on_call = lambda operation, path: compactor_of(db).pause()

    env.run_background()

    assert env.list_dir(TABLES) == listed(db)
    assert len(listed(db)) == TRIGGER
    assert compactor_of(db).totals.failures == 0, "that is no failure"


def test_holding_the_files_pauses_compactions_until_they_are_released() -> None:
    env = MemoryEnv()
    db = due(env)

    with engine_of(db).hold_files():
        env.run_background()
        assert len(listed(db)) == TRIGGER
        assert engine_of(db).editor._lock.locked()
    env.run_background()

    assert engine_of(db).map.tree.version.levels[0].tables == ()


def test_after_close_nothing_is_started() -> None:
    env = CountingEnv()
    db = due(env)
    compactor = compactor_of(db)
    db.close()
    env.started = 0

    compactor.poke()

    assert env.started == 0
    with pytest.raises(Closed):
        compactor.compact(b"\0", None)


# -- compact() -------------------------------------------------------------------------------------


def test_compact_brings_everything_down_and_leaves_no_garbage() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    flush(db, a=b"1", b=b"1", z=b"1")
    db.delete(b"b")
    flush(db, a=b"2")

    db.compact()

    levels = [level for level in engine_of(db).map.tree.version.levels if level.tables]
    assert len(levels) == 1
    assert env.list_dir(TABLES) == listed(db), "what nobody reads is gone when it returns"
    assert (levels[0].rows, levels[0].tombstones) == (2, 0)


def test_compact_of_a_range_leaves_other_tables_as_they_are() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    flush(db, x=b"1", z=b"1")
    db.compact()
    flush(db, a=b"1", b=b"1")
    flush(db, a=b"2", b=b"2")

    db.compact(b"x", None)
    assert set(listed(db)) == {"1.sst", "2.sst", "3.sst"}
    db.compact(b"a", b"c")
    assert "1.sst" in listed(db)
    assert not {"2.sst", "3.sst"} & set(listed(db))


def test_compact_reports_its_progress_to_the_end() -> None:
    db = open_lsm()
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    told: list[tuple[int, int]] = []

    db.compact(progress=lambda done, total: told.append((done, total)))

    assert told[-1][0] == told[-1][1] > 0


def test_the_cached_pressure_keeps_no_version_alive() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", z=b"2")
    assert compactor_of(db).pressure().level0_depth == 2

    db.compact()
    env.run_background()

    assert env.list_dir(TABLES) == listed(db) == ["3.sst"]
    assert compactor_of(db).pressure().level0_depth == 0


@pytest.mark.parametrize(("use", "depth"), [("written", 8), ("scanned", 4), ("bounded", 4)])
def test_level_0_of_a_large_store_gets_deeper_unless_it_is_scanned_or_bounded(
    use: str, depth: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.storage.engines.lsm.compaction.compactor._LARGE_BYTES", 0)
    env = MemoryEnv()
    with open_lsm(env, max_bytes=10**8 if use == "bounded" else 0) as db:
        for _ in range(depth):
            assert compactor_of(db).totals.merges == 0
            flush(db, a=b"1", z=b"1")
            if use == "scanned":
                assert len(list(db.scan())) == 2
            env.run_background()
        assert compactor_of(db).totals.merges == 1
