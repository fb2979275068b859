"""A limit holds, and all of it can be used, whatever the sizes of the values and of the batches."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

import marram
from tests.system.wear.measures import MB, disk_bytes, on_both_engines, rounds

LIMIT = MB // 2
CACHE = {"max_bytes": LIMIT, "eviction": "lru", "durability": "none"}


def held_bytes(db: marram.DB) -> int:
    return sum(len(key) + len(value) for key, value in db.scan())


def fill(db: marram.DB, prefix: bytes, value_bytes: int) -> list[bytes]:
    """Write values until one is refused; return their keys."""
    keys, random = [], Random(1)
    with pytest.raises(marram.StoreFull):
        for number in range(LIMIT):
            db.put(key := b"%b%d" % (prefix, number), random.randbytes(value_bytes))
            keys.append(key)
    return keys


@on_both_engines
def test_bulk_writes_evict_as_much_as_they_add(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path, engine=engine, **CACHE) as db:
        for batch in range(rounds(4)):
            db.put_many({b"%d/%d" % (batch, number): bytes(100) for number in range(1800)})
            assert held_bytes(db) <= db.stats()["eviction"]["bounded_bytes"] <= LIMIT


@on_both_engines
def test_a_batch_that_can_never_fit_evicts_nothing(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path, engine=engine, **{**CACHE, "eviction": "ttl"}) as db:
        db.put(b"kept", Random(1).randbytes(LIMIT // 4))
        db.put_many({b"%d" % number: b"v" for number in range(1500)}, ttl=1000)
        for size_bytes in (LIMIT, LIMIT * 7 // 8):
            with pytest.raises(marram.StoreFull):
                db.put(b"large", bytes(size_bytes))
            assert len(db) == 1501


@pytest.mark.slow
@on_both_engines
def test_a_cache_of_mixed_sizes_stays_full_within_its_limit(tmp_path: Path, engine: str) -> None:
    random = Random(1)
    with marram.open(tmp_path, engine=engine, **CACHE) as db:
        for phase in range(rounds(4)):
            count, size_bytes = (40, 20_000) if phase % 2 else (1500, 20)
            for number in range(count):
                db.put(b"%d/%d" % (phase, number), random.randbytes(size_bytes))
            db.checkpoint()
            assert held_bytes(db) <= LIMIT
            assert phase % 2 == 0 or held_bytes(db) > 0.9 * LIMIT


@on_both_engines
@pytest.mark.parametrize("reopens", [False, True])
def test_what_was_deleted_can_be_written_again(tmp_path: Path, engine: str, reopens: bool) -> None:
    options = {"engine": engine, "max_bytes": LIMIT, "durability": "none"}
    db = marram.open(tmp_path, **options)
    db.put_many({b"%d" % number: b"small" for number in range(1000)})
    keys = fill(db, b"a", 20_000)
    db.checkpoint()
    for key in keys:
        db.delete(key)
    if reopens:
        db.close()
        db = marram.open(tmp_path, **options)
    with db:
        assert len(fill(db, b"b", 20_000)) == len(keys)


@pytest.mark.parametrize("value_bytes", [500, 20_000])  # in tables, and in blobs
def test_under_compression_the_limit_counts_compressed_bytes(
    tmp_path: Path, value_bytes: int
) -> None:
    random, count = Random(1), 3 * LIMIT // value_bytes
    with marram.open(tmp_path, engine="lsm", compression="zlib") as db:
        db.put_many({b"%d" % n: random.randbytes(value_bytes // 10) * 10 for n in range(count)})
        db.compact()
    with marram.open(tmp_path, **CACHE) as db:
        db.put(b"one more", bytes(value_bytes))
        assert len(db) == count + 1
        on_disk = disk_bytes(tmp_path / "tables")
        assert 0.8 * on_disk < db.stats()["eviction"]["bounded_bytes"] - value_bytes <= on_disk


@on_both_engines
def test_a_store_above_its_limit_opens_whole_with_a_warning(
    tmp_path: Path, engine: str, caplog: pytest.LogCaptureFixture
) -> None:
    with marram.open(tmp_path, engine=engine, durability="none") as db:
        db.put_many({b"%d" % number: Random(number).randbytes(LIMIT // 10) for number in range(30)})
        db.checkpoint()
    with marram.open(tmp_path, **CACHE) as db:
        assert len(db) == 30
        assert f"max_bytes is {LIMIT}: writes will evict" in caplog.text
        db.put(b"new", b"")
        assert held_bytes(db) <= LIMIT
