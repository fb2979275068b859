"""Large buffers are freed with their last use, and never wait for the cycle collector."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

import marram
from tests.wear.measures import MB, rounds


@pytest.fixture(autouse=True)
def traced_without_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


def collected_bytes() -> int:
    """Run the cycle collector; return how much memory only it could free."""
    before = tracemalloc.get_traced_memory()[0]
    gc.collect()
    return before - tracemalloc.get_traced_memory()[0]


def overwrite(db: marram.DB, value_bytes: int) -> None:
    """Write 4 MB, as keys of their own and as the fields of a hash."""
    count = 2 * MB // value_bytes
    db.put_many({b"%d" % n: b"%*d" % (value_bytes, n) for n in range(count)})
    db.hash(b"hash").update({b"%d" % n: b"%*d" % (value_bytes, n) for n in range(count)})


@pytest.mark.parametrize("value_bytes", [1000, 10_000])  # in a table, and in a blob
def test_flushed_memtables_do_not_wait_for_the_collector(tmp_path: Path, value_bytes: int) -> None:
    with marram.open(tmp_path / "db", engine="lsm", durability="none") as db:
        for _ in range(rounds(3)):
            overwrite(db, value_bytes)
            db.checkpoint()
        assert collected_bytes() < MB // 2
