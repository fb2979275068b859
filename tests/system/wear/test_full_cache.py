"""A full cache stays full, and takes every write, while its data is flushed and checkpointed."""

from __future__ import annotations

from pathlib import Path

import pytest

import marram
from tests.storage.engines.lsm.stores import freeze
from tests.system.wear.measures import MB, on_both_engines, rounds

VALUE = bytes(10_000)
CACHE = {"max_bytes": 2 * MB, "eviction": "lru", "durability": "none"}
FITTING = 2 * MB // len(VALUE)


@on_both_engines
def test_a_full_cache_stays_full_during_checkpoints(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path / "db", engine=engine, **CACHE) as db:
        for number in range(rounds(2000)):
            db.put(b"%d" % number, VALUE)
            if number % 250 == 249:
                db.store.start_checkpoint()
            assert len(db) >= min(number, 0.9 * FITTING)


@pytest.mark.parametrize("has_tables", [False, True])
def test_one_value_evicts_one_while_memtables_are_frozen(tmp_path: Path, has_tables: bool) -> None:
    with marram.open(tmp_path / "db", engine="lsm", memtable_bytes=64 * MB, **CACHE) as db:
        for number in range(4 * FITTING):
            db.put(b"%d" % number, VALUE)
            if has_tables and number == FITTING:
                db.checkpoint()
            elif number % FITTING == FITTING // 2:
                freeze(db)
            assert min(number, 0.95 * FITTING) <= len(db) <= FITTING
