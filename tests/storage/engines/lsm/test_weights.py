"""weights.py: the size of the live data is exact, whatever happens to the rows."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from random import Random

import pytest

from marram.api.embedded.db import DB
from marram.errors import Reentered, StoreFull
from marram.foundation.coding.batch import Batch, delete_range, patch, put, swap
from marram.foundation.coding.entry import deadline_of, entry_of
from marram.storage.engines.lsm import weights
from marram.storage.engines.lsm.write import flush_steps
from marram.storage.store.write.writer import Writer
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv
from tests.storage.engines.lsm.stores import engine_of, freeze, open_lsm

pytestmark = pytest.mark.slow

ROOMY = {"max_bytes": 10**9, "durability": "none", "blob_bytes": 200}


@pytest.fixture
def in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(weights, "_AT_ONCE", 10)
    monkeypatch.setattr(weights, "SLICE_KEYS", 2)


def scanned_bytes(db: DB) -> int:
    rows = (row for space in engine_of(db).spaces for row in space.rows(b"", None, 10**6, False))
    return sum(len(key) + len(entry_of(entry).value) for key, entry in rows)


def total_bytes(db: DB) -> int:
    """The sum of the accounts, which compression does not change."""
    engine = engine_of(db)
    engine.bounded_bytes()
    return sum(account.total_bytes for account in engine.weights.accounts)


def assert_counts_are_right(db: DB) -> None:
    engine = engine_of(db)
    for space in engine.spaces[:2]:
        deadlines = [deadline_of(entry) for _, entry in space.rows(b"", None, 10**6, False)]
        assert engine.map.count(space.number) == (len(deadlines), sum(map(bool, deadlines)))


def change(db: DB, env: MemoryEnv, random: Random) -> None:
    space, value = db.keyspace(random.randrange(2)), random.randbytes(random.choice((0, 9, 300)))
    key, other = (b"%02d" % random.randrange(60) for _ in range(2))
    name = key[1:]
    ranges = [put(0, key, value), delete_range(0, key, other), put(0, other, value)]
    steps = [
        lambda: space.put(key, value, ttl=random.choice((None, 1))),
        lambda: space.put_many({b"%02d" % n: value for n in random.sample(range(60), 12)}),
        lambda: space.delete(key),
        lambda: space.expire(key, 1),
        lambda: space.hash(b"h" + name).update({other: value}),
        lambda: space.hash(b"h" + name).pop(other, None),
        lambda: space.hash(b"h" + name).expire(other, 1),
        lambda: space.list(b"l" + name).append(value),
        lambda: space.sorted_set(b"z" + name).update({other: 1.5}),
        lambda: db.store.write(Batch(None, [patch(0, key, 5, value)])),
        lambda: db.store.write(Batch(None, ranges)),
        lambda: db.store.write(Batch(None, [swap(0, 1), put(0, key, value)])),
        lambda: random.random() < 0.1 and space.clear(),
        lambda: env.advance(700),
        lambda: random.choice((db.checkpoint, db.compact, lambda: freeze(db)))(),
    ]
    random.choice(steps)()


@pytest.mark.parametrize("seed", range(SEED, SEED + deep(15)))
@pytest.mark.usefixtures("in_slices")
def test_the_total_is_exact_after_any_history(seed: int) -> None:
    env, random, compared = MemoryEnv(), Random(seed), 0
    for _ in range(3):
        with open_lsm(env, **ROOMY) as db:
            for _ in range(200):
                change(db, env, random)
                if random.random() < 0.8:
                    found = total_bytes(db)
                    if engine_of(db).is_weighed():
                        assert found == scanned_bytes(db)
                        compared += 1
                if random.random() < 0.1:
                    assert_counts_are_right(db)
    assert compared > 50


@pytest.mark.usefixtures("in_slices")
def test_a_small_range_deletion_needs_no_scan() -> None:
    with open_lsm(**ROOMY) as db:
        db.put_many({b"%03d" % number: b"value" for number in range(200)})
        db.checkpoint()
        db.store.write(Batch(None, [delete_range(0, b"010", b"015")]))
        db.put(b"new", b"value")

        assert total_bytes(db) == 196 * 8
        assert engine_of(db).is_weighed()


@pytest.mark.usefixtures("in_slices")
def test_a_key_that_was_weighed_needs_no_second_lookup_for_the_count() -> None:
    with open_lsm(filled(100), **ROOMY) as db:
        db.put_many({b"0007": b"", b"new": b""})
        db.delete(b"0003")
        total_bytes(db)

        assert engine_of(db).map.tree.active.tallies[0].unsure_count <= 1  # the replayed deletion
        assert len(db) == 100


def test_a_weighed_row_that_a_compaction_then_removes_is_subtracted_once() -> None:
    env = MemoryEnv()
    with open_lsm(env, **ROOMY) as db:
        db.put_many({b"key": b"old", b"other": b"old"}, ttl=1)
        db.checkpoint()
        env.advance(2000)
        db.checkpoint()  # it logs the time
        db.put(b"key", b"new")
        engine_of(db).compact(None, None)

        assert total_bytes(db) == len(b"key" + b"new" + b"drops")  # with the row of that time
        assert list(db.stats()["keyspaces"]) == ["0"]  # no program can select that row's
        assert_counts_are_right(db)


def test_a_write_during_a_count_does_not_wait_for_it() -> None:
    with open_lsm(**ROOMY) as db:
        db.put(b"first", b"")
        with engine_of(db).map.counting, ThreadPoolExecutor() as other:
            other.submit(db.put, b"second", b"").result()
        assert len(db) == 2


def filled(count: int, garbage_bytes: int = 0) -> MemoryEnv:
    """Return a disk with a closed store, which has so many rows of 100 bytes."""
    env, random = MemoryEnv(), Random(1)
    with open_lsm(env) as db:
        db.put_many({b"%04d" % number: random.randbytes(96) for number in range(count)})
        db.put(b"garbage", random.randbytes(garbage_bytes))
        db.checkpoint()
        db.delete(b"garbage")
    return env


@pytest.mark.usefixtures("in_slices")
@pytest.mark.parametrize("eviction", ["none", "lru"])
@pytest.mark.parametrize("may_block", [False, True])
@pytest.mark.parametrize("garbage_bytes", [40_000, 500_000])
def test_an_estimate_that_is_too_high_refuses_nothing_and_evicts_nothing(
    eviction: str, may_block: bool, garbage_bytes: int
) -> None:
    with open_lsm(filled(650, garbage_bytes), max_bytes=100_000, eviction=eviction) as db:
        db.store.writer.may_block = may_block
        for number in range(30):
            db.put(b"new%d" % number, bytes(1000))
        assert len(db) == 680
        with pytest.raises(StoreFull):
            db.put(b"too large", bytes(100_000))


@pytest.mark.usefixtures("in_slices")
def test_a_stale_size_evicts_nothing_after_a_large_range_deletion() -> None:
    with open_lsm(filled(990), max_bytes=100_000, eviction="lru") as db:
        db.store.write(Batch(None, [delete_range(0, b"0650", None)]))
        for number in range(30):
            db.put(b"new%d" % number, bytes(1000))
        assert len(db) == 680


@pytest.mark.usefixtures("in_slices")
@pytest.mark.parametrize("eviction", ["none", "lru"])
@pytest.mark.parametrize("in_units", [False, True])
def test_a_full_store_is_measured_before_it_has_grown_by_a_sixteenth(
    eviction: str, in_units: bool, caplog: pytest.LogCaptureFixture
) -> None:
    with open_lsm(filled(1000), max_bytes=100_000, eviction=eviction) as db:
        writer, written = db.store.writer, 0
        writer.may_block = False
        while not engine_of(db).is_weighed():
            with suppress(StoreFull), unit(writer) if in_units else nullcontext():
                writer.write(Batch(None, [put(0, b"new%d" % written, bytes(1000))]))
            written += 1
        db.store.evict()
        assert 1 < written <= 7
        assert "the store holds" not in caplog.text, "it was within its limit when it was opened"


@contextmanager
def unit(writer: Writer) -> Iterator[None]:
    writer.begin_unit(2000)
    try:
        yield
    finally:
        writer.end_unit()


@pytest.mark.usefixtures("in_slices")
def test_a_store_that_is_always_closed_before_it_is_measured_stays_bounded() -> None:
    env = filled(1000)
    for number in range(30):
        with open_lsm(env, max_bytes=100_000, eviction="lru") as db:
            db.put(b"new%d" % number, bytes(1000))
            assert scanned_bytes(db) < 115_000


@pytest.mark.usefixtures("in_slices")
def test_a_store_whose_scan_is_always_restarted_by_range_deletions_stays_bounded() -> None:
    with open_lsm(filled(1000), max_bytes=100_000, eviction="lru") as db:
        for number in range(30):
            db.put_many({b"tiny%d" % tiny: b"" for tiny in range(10)})
            db.store.write(Batch(None, [delete_range(0, b"tiny", None)]))
            db.put(b"new%d" % number, bytes(1000))
            assert scanned_bytes(db) < 115_000


@pytest.mark.usefixtures("in_slices")
def test_without_eviction_a_write_waits_for_the_exact_size_of_a_full_store() -> None:
    with open_lsm(filled(1000), max_bytes=100_000) as db, pytest.raises(StoreFull):
        db.put(b"new", b"value")


@pytest.mark.usefixtures("in_slices")
def test_a_large_store_far_above_its_limit_opens_whole_with_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with open_lsm(filled(1000), max_bytes=50_000, eviction="lru") as db:
        assert "the store holds 100000 bytes" in caplog.text
        assert len(db) == 1000


@pytest.mark.usefixtures("in_slices")
def test_an_idle_server_measures_a_store_that_seems_too_large_and_then_evicts() -> None:
    with open_lsm(filled(1000), max_bytes=95_000, eviction="lru") as db:
        assert not engine_of(db).is_weighed()
        while db.store.evict():
            pass
        assert 94_000 < scanned_bytes(db) <= 95_000


@pytest.mark.parametrize("is_over", [False, True])
def test_expired_keys_in_tables_do_not_keep_a_store_full(is_over: bool) -> None:
    env, random = MemoryEnv(), Random(1)
    with open_lsm(env, max_bytes=100_000) as db:
        db.put_many({b"%d" % number: random.randbytes(1000) for number in range(99)}, ttl=1000)
        db.checkpoint()
        for _ in range(10):  # until nothing is left to do when idle
            env.advance(10_000)
            env.run_background()
        env.advance(1_000_000)

        if is_over:  # a server then refuses the commands before they get to the store
            db.store.limit(db.store.room.rules._replace(max_bytes=50_000))
            db.store.evict()
            assert not db.store.room.is_stuck(db.store.engine)

        db.put(b"new", bytes(5000))
        assert len(db) == 1


def test_a_finalizer_that_writes_while_a_flush_counts_is_refused(monkeypatch) -> None:
    """Weighing its batch could need the lock `counting`, which its own thread has."""
    count, refused = flush_steps.exact_or_none, []

    def count_after_a_finalizer(*arguments):
        try:
            db.put(b"last", b"words")
        except Reentered:
            refused.append(True)
        return count(*arguments)

    with open_lsm(**ROOMY) as db:
        db.put(b"key", b"value")
        with monkeypatch.context() as patched:
            patched.setattr(flush_steps, "exact_or_none", count_after_a_finalizer)
            db.checkpoint()
        assert refused and set(db) == {b"key"}


def test_a_put_does_not_seem_to_fail_if_its_victims_cannot_be_deleted() -> None:
    def fail(_: object) -> None:  # as the weighing of the victims does, if it has to open a table
        raise OSError(errno.EMFILE, "Too many open files")

    with open_lsm(max_bytes=10_000, eviction="lru") as db:
        db.put(b"old", bytes(3000))
        db.store.room.on_evict = fail
        db.put(b"new", bytes(8000))
        assert set(db) == {b"old", b"new"}

        db.store.room.on_evict = None
        db.put(b"next", b"value")
        assert set(db) == {b"new", b"next"}
