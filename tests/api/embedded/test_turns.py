"""A write that waits for an exclusive transaction keeps its whole time to live."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

import marram
from tests.shared.test_processes import until

TTL_S: Final = 1000


def in_batch(db: marram.DB) -> None:
    with db.batch() as batch:
        batch.put(b"other", b"v")
        batch.put(b"k", b"v", TTL_S)


def in_transaction(db: marram.DB) -> None:
    with db.transaction() as transaction:
        transaction.put(b"k", b"v", TTL_S)


WRITES: Final[dict[str, Callable[[marram.DB], object]]] = {
    "put": lambda db: db.put(b"k", b"v", TTL_S),
    "put_many": lambda db: db.put_many({b"k": b"v"}, TTL_S),
    "load": lambda db: db.load({b"k": b"v"}, TTL_S),
    "batch": in_batch,
    "transaction": in_transaction,
    "compare_and_set": lambda db: db.compare_and_set(b"k", None, b"v", ttl=TTL_S),
    "increment": lambda db: db.increment(b"k", ttl=TTL_S),
    "memoize": lambda db: db._commit_if({}, {b"k": b"v"}, None, TTL_S * 1000, 60, None),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_time_to_live_counts_from_the_turn_of_its_write(tmp_path: Path, write: str) -> None:
    with marram.open(tmp_path, durability="none") as db, ThreadPoolExecutor(1) as pool:
        with db.transaction(exclusive=True):
            written = pool.submit(WRITES[write], db)
            until(lambda: db.store.writer.get_write_lock()._queue)
            db.store.clock.hear(db.store.now_ms() + 2000 * TTL_S)
        written.result()

        assert db.get(b"k") is not None
        assert TTL_S / 2 < db.ttl(b"k") <= TTL_S
