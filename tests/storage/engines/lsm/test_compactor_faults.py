"""What compact() and installing do beside verify, close, and a disk without room."""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

import marram
from marram.api.embedded.db import DB
from marram.errors import Closed, StoreFull
from marram.foundation.env.api import Env
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

DIRECTORY = "/data/db"
KIB = 1024


def open_lsm(env: Env, **options: Any) -> DB:
    return marram.open(
        DIRECTORY, env=env, **{"engine": "lsm", "memtable_bytes": 4 * KIB, **options}
    )


def two_tables(env: Env, **options: Any) -> DB:
    """A store with two tables on level 0 over the same keys."""
    db = open_lsm(env, **options)
    for value in (b"old", b"new"):
        db.put_many([(b"%05d" % n, value) for n in range(5000)])
        db.checkpoint()
    return db


@pytest.fixture(autouse=True)
def wait_for_each_report(monkeypatch):
    """These tests act in the midst of a merge, however slow the machine is."""
    monkeypatch.setattr("marram.api.embedded.progress._WAIT_S", 60.0)


def during_compact(db: DB, act: Callable[[], object], began: Callable[[], bool]) -> None:
    """compact(), and in the midst of a merge another thread that does `act`, which began()."""
    others: list[threading.Thread] = []

    def progress(done: int, total: int) -> None:
        if not others:
            others.append(threading.Thread(target=act, daemon=True))
            others[0].start()
            while not began():
                time.sleep(0.001)  # until it is there, however long that takes

    try:
        db.compact(progress=progress)
    finally:
        for other in others:
            other.join(20)
    assert others, "nothing was merged"


def test_compact_goes_on_after_verify_had_its_turn() -> None:
    # Once: compactor.compact() lets Cancelled out: verify's stopped() cancels its job.
    db = two_tables(MemoryEnv())
    compactor = db.store.engine.compactor

    during_compact(db, db.verify, lambda: compactor._holds > 0)

    assert db.stats()["lsm"]["level0_depth"] == 0


def test_compact_raises_closed_where_the_store_is_closed_meanwhile() -> None:
    db = two_tables(MemoryEnv())
    compactor = db.store.engine.compactor

    with pytest.raises(Closed):
        during_compact(db, db.close, lambda: compactor._closing)


def test_compact_without_room_raises_store_full() -> None:
    # Once: its docstring, and CLI and server with it, know StoreFull; OSError comes out.
    env = FaultyEnv(MemoryEnv())
    db = two_tables(env)
    env.add(Fault("write", "*/tables/*", error=errno.ENOSPC, times=None))

    with pytest.raises(StoreFull):
        db.compact()


def test_a_merge_that_has_no_room_to_be_installed_leaves_no_file() -> None:
    # Once: the blob of the values that were moved together.
    env = FaultyEnv(MemoryEnv())
    db = open_lsm(env, blob_bytes=64)
    db.put_many([(b"%03d" % n, b"%03d" % n * 99) for n in range(100)])
    db.checkpoint()
    db.put_many([(b"%03d" % n, b"small") for n in range(0, 100, 2)])
    db.checkpoint()
    before = set(env.list_dir(f"{DIRECTORY}/tables"))
    env.add(Fault("allocate", "*/checkpoint.*", error=errno.ENOSPC, times=None))

    with pytest.raises(StoreFull):
        db.compact()

    assert set(env.list_dir(f"{DIRECTORY}/tables")) == before


def test_a_manifest_that_cannot_be_opened_for_now_does_not_stop_the_store() -> None:
    env = FaultyEnv(MemoryEnv())
    db = open_lsm(env)
    for value in (b"1", b"2"):
        db.put_many([(b"a", value), (b"z", value)])
        db.checkpoint()

    def progress(done: int, total: int) -> None:
        env.add(Fault("open", "*/checkpoint.*", error=errno.EMFILE))

    with pytest.raises(StoreFull, match="Too many open files"):
        db.compact(progress=progress)
    env.clear()

    assert db.store.failure is None
    db.compact()
    assert db.stats()["lsm"]["level0_depth"] == 0
    assert db.get(b"a") == b"2"


def test_a_table_that_cannot_be_read_for_the_count_does_not_latch_the_store() -> None:
    # Once: any OSError of installing was taken for the manifest's, one of a look-up (EMFILE) too.
    memory = MemoryEnv()
    env = FaultyEnv(memory)
    db = open_lsm(env)
    db.put(b"k", b"1", ttl=1)
    db.put_many([(b"a", b"1"), (b"z", b"1")])
    db.checkpoint()
    db.put_many([(b"a", b"2"), (b"z", b"2")])
    db.checkpoint()
    memory.advance(2000)
    faults: list[Fault] = []

    def progress(done: int, total: int) -> None:
        if not faults:  # a table comes meanwhile, which is asked whether it hides the expired key
            db.put_many([(b"a", b"3"), (b"z", b"3")])
            db.checkpoint()
            newest = db.store.engine.map.tree.version.levels[0].tables[0].number
            faults.append(Fault("open", f"*/{newest}.sst", error=errno.EMFILE))
            env.add(faults[0])

    with pytest.raises(StoreFull, match="Too many open files"):
        db.compact(progress=progress)

    assert faults[0].fired == 1
    assert db.store.failure is None
    listed = {t.number for level in db.store.engine.map.tree.version.levels for t in level.tables}
    names = {f"{number}.sst" for number in listed} | db.store.engine.files()
    assert names == set(memory.list_dir(f"{DIRECTORY}/tables")), "its outputs are gone"
    assert db.get(b"a") == b"3"
    db.compact()
    assert db.stats()["lsm"]["level0_depth"] == 0


def test_expired_tables_are_freed_once_a_flush_has_room_again() -> None:
    machine = MemoryEnv()
    env = FaultyEnv(machine)

    def wait_a_minute() -> None:
        for _ in range(60):
            machine.advance(1000)
            machine.run_background()

    with open_lsm(env, memtable_bytes=1024 * KIB) as db:
        db.put(b"expires", b"v", ttl=10)
        db.checkpoint()
        db.put(b"stays", b"v")
        full = env.add(Fault("write", "*/tables/*", error=errno.ENOSPC, times=None))
        wait_a_minute()
        assert 0 < full.fired < 10
        env.clear()
        wait_a_minute()
        assert not db.stats()["checkpoint"]["last_error"]
        assert db.store.engine.spaces[0].get(b"expires") is None
