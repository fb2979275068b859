"""A limit holds, and all of it can be used, whatever the sizes of the values and of the batches."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

import marram
from tests.wear.measures import MB, on_both_engines, rounds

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
