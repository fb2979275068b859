"""engines/lsm/compaction/idle.py: the compactions of an idle store, and how they end."""

from __future__ import annotations

import pytest

from marram.api.embedded.db import DB
from marram.foundation.options import MIB
from marram.storage.engines.lsm.compaction.idle import (
    BURST_BYTES,
    LONGEST_PAUSE_S,
    PAUSE_S,
    QUIET_BYTES,
)
from marram.storage.engines.lsm.compaction.options import LevelOptions
from marram.storage.engines.lsm.compaction.picker import IDLE_COST, pick, pick_when_idle
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import LAST_LEVEL, Version, VersionEdit
from tests.simulated.disk import MemoryEnv
from tests.storage.engines.lsm.stores import engine_of, flush, open_lsm

PAUSE_MS = PAUSE_S * 1000


def depth(db: DB) -> int:
    """How many tables level 0 has."""
    return len(engine_of(db).map.tree.version.levels[0])


@pytest.fixture
def env() -> MemoryEnv:
    return MemoryEnv()


@pytest.fixture
def db(env: MemoryEnv) -> DB:
    """A store with two tables on level 0, which are not due, and a pause that has begun."""
    db = open_lsm(env)
    flush(db, a=b"1", z=b"1")
    flush(db, a=b"2", m=b"2")
    env.run_background()
    assert depth(db) == 2
    return db


def pass_time(env: MemoryEnv, ms: int) -> None:
    env.advance(ms)
    env.run_background()


def test_level_0_is_compacted_after_a_pause_without_writes(env: MemoryEnv, db: DB) -> None:
    pass_time(env, PAUSE_MS - 1)
    assert depth(db) == 2

    pass_time(env, 1)

    assert depth(db) == 0
    assert list(db.scan()) == [(b"a", b"2"), (b"m", b"2"), (b"z", b"1")]


def test_heartbeats_do_not_count_and_writers_do(env: MemoryEnv, db: DB) -> None:
    db.put(b"load", bytes(QUIET_BYTES))
    pass_time(env, PAUSE_MS)
    assert depth(db) == 2

    db.put(b"heartbeat", b"1")
    pass_time(env, PAUSE_MS)
    assert depth(db) == 0


def test_a_burst_ends_the_job_and_the_next_pause_is_longer(env: MemoryEnv, db: DB) -> None:
    merges = engine_of(db).compactor.totals  # type: ignore[union-attr]
    begun: list[str] = []

    def write_meanwhile(operation: str, path: str) -> None:
        if operation == "write" and path.endswith(".sst") and not begun:
            begun.append(path)
            db.put(b"burst", bytes(BURST_BYTES))

    env.on_call = write_meanwhile
    pass_time(env, PAUSE_MS)

    assert begun
    assert not env.exists(begun[0])
    assert (depth(db), merges.merges, merges.failures) == (2, 0, 0)
    pass_time(env, PAUSE_MS)
    assert depth(db) == 2, "the next pause is twice as long"
    pass_time(env, PAUSE_MS)
    assert depth(db) == 0


def test_the_idle_pause_has_a_maximum(env: MemoryEnv, db: DB) -> None:
    rest = engine_of(db).compactor._idle  # type: ignore[union-attr]

    for _ in range(20):
        rest.note_cancelled()

    assert rest._pause_s == LONGEST_PAUSE_S


def test_no_timer_runs_if_there_is_nothing_to_compact(env: MemoryEnv, db: DB) -> None:
    pass_time(env, PAUSE_MS)

    assert not env.timers
    assert env.run_background() == 0


def test_a_store_that_was_closed_meanwhile_is_left_alone(env: MemoryEnv, db: DB) -> None:
    db.close()
    names = env.list_dir("/data/db/tables")

    pass_time(env, PAUSE_MS)

    assert env.list_dir("/data/db/tables") == names


def test_a_large_memtable_is_flushed_and_compacted_when_idle(env: MemoryEnv) -> None:
    db = open_lsm(env, memory_limit=16 * MIB)
    part = engine_of(db).budget.memtable_bytes // 8
    db.put(b"small", bytes(part // 2))
    pass_time(env, PAUSE_MS)
    assert db.stats()["checkpoint"]["count"] == 0

    db.put(b"large", bytes(part))
    engine_of(db).compactor.poke_when_idle()  # type: ignore[union-attr]
    pass_time(env, PAUSE_MS)
    assert db.stats()["checkpoint"]["count"] == 0, "it was written within the pause"
    pass_time(env, PAUSE_MS)

    tree = engine_of(db).map.tree
    assert (bool(tree.active), len(tree.version.levels[0]), len(tree.version)) == (False, 0, 1)


def test_an_idle_store_skips_compactions_that_rewrite_too_much() -> None:
    options = LevelOptions()

    def tree(below_bytes: int) -> Version:
        new = TableMeta(2, 1000, b"\0a", b"\0z", 10, max_sequence=2)
        old = TableMeta(1, below_bytes, b"\0a", b"\0z", 10, max_sequence=1)
        return Version().apply(VersionEdit(((0, new), (LAST_LEVEL, old))))

    cheap, costly = tree((IDLE_COST - 1) * 1000), tree(IDLE_COST * 1000)

    assert pick(cheap, options) is None
    assert pick_when_idle(cheap, options) is not None
    assert pick_when_idle(costly, options) is None
