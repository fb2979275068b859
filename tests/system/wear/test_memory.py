"""Large buffers are freed with their last use, and never wait for the cycle collector."""

from __future__ import annotations

import gc
import operator
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

import marram
from marram.diskcache import Cache
from tests.system.wear.measures import MB, on_both_engines, rounds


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
    # A collection also empties Python's free lists, which may hold 500 kB of dead tuples. So
    # that comes first, with all objects out of the collector's reach.
    gc.freeze()
    gc.collect()
    gc.unfreeze()
    # No bytecode runs between these calls, so no other thread can. A flush that ended there would
    # free its memtable, and that would count as garbage.
    measure = tracemalloc.get_traced_memory
    before, _, after = map(operator.call, (measure, gc.collect, measure))
    return before[0] - after[0]


def held_bytes() -> int:
    """The memory in use that was allocated during the test, without that of imported modules."""
    traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(False, "<frozen *")])
    return sum(trace.size for trace in traces.traces)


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


@on_both_engines
def test_a_store_frees_its_data_through_checkpoints_compactions_and_close(
    tmp_path: Path, engine: str
) -> None:
    db = marram.open(tmp_path / "db", engine=engine, durability="none")
    for work in (db.checkpoint, db.compact, db.clear, db.compact, db.sync):
        with db.snapshot() as snapshot:
            overwrite(db, 10_000)
            overwrite(db, 1000)
            assert len(list(snapshot.scan(limit=300))) <= 300
        assert list(db.scan(limit=300))
        work()
        assert collected_bytes() < MB // 2

    db.close()

    assert collected_bytes() < MB // 2
    assert held_bytes() < 2 * MB  # although the handle is still there


def test_a_cache_frees_its_data_when_it_is_closed(tmp_path: Path) -> None:
    with Cache(tmp_path, size_limit=20 * MB) as cache:
        for number in range(rounds(1500)):
            cache.set(number, bytes(10_000))
        assert collected_bytes() < MB // 2
    assert collected_bytes() < MB // 2


def test_the_measure_counts_cycles_and_not_free_lists() -> None:
    tuples = [tuple(range(size)) for size in range(1, 12) for _ in range(2000)]
    cycle: list[object] = [bytes(MB)]
    cycle.append(cycle)
    del tuples, cycle
    assert MB <= collected_bytes() < 1.1 * MB
