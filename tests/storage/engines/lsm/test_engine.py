"""engines/lsm/engine.py: one map of memtables and tables; freezing, counts, pressure."""

from __future__ import annotations

import errno

import pytest

from marram.api.embedded.db import DB
from marram.foundation.coding.batch import (
    OWN_KEYSPACE,
    Change,
    delete,
    delete_range,
    expire,
    patch,
    put,
    put_of,
    swap,
)
from marram.foundation.coding.entry import entry_of
from marram.storage.engines.lsm.counts import plausible
from marram.storage.engines.lsm.memtable.memtable import DELETED, MAX_RANGES
from marram.storage.engines.lsm.versions.version import VersionEdit
from marram.storage.engines.lsm.write.flush_steps import LsmGeneration
from marram.storage.engines.sstable.block import stored_key
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.engines.lsm.stores import engine_of, flush, open_lsm

KIB = 1024


def freeze(db: DB) -> LsmGeneration:
    with db.store.lock:
        return engine_of(db).begin_generation(
            db.store.checkpointer.context, db.store.generations.number + 1, db.store.last
        )


def test_the_newest_source_with_an_entry_for_a_key_wins() -> None:
    db = open_lsm()
    flush(db, a=b"table", b=b"table", c=b"table")
    db.put_many([(b"b", b"frozen"), (b"c", b"frozen")])
    freeze(db)
    db.put(b"c", b"active")

    assert [db.get(key) for key in (b"a", b"b", b"c")] == [b"table", b"frozen", b"active"]
    assert list(db.scan()) == [(b"a", b"table"), (b"b", b"frozen"), (b"c", b"active")]
    db.delete(b"a")
    db.commit([delete_range(0, b"b", b"c")])
    assert dict(db.scan()) == {b"c": b"active"}
    assert db.get(b"b") is None


def test_a_readers_tree_stays_valid_through_freezes_and_flushes() -> None:
    db = open_lsm()
    db.put(b"a", b"1")
    engine = engine_of(db)
    tree = engine.map.tree

    db.checkpoint()
    db.put(b"a", b"2")

    assert tree.active.get(0, b"a") == b"1"
    assert engine.map.tree.active is not tree.active
    assert engine.map.tree.frozen == ()
    assert engine.map.get(0, b"a") == b"2"


def test_a_batch_that_needs_an_unreadable_table_is_refused_whole() -> None:
    env = FaultyEnv(MemoryEnv())
    db = open_lsm(env, max_open_tables=1)
    flush(db, k=b"1")
    env.add(Fault("open", "*/tables/*", error=errno.EIO, times=None))
    env.add(Fault("read", "*/tables/*", error=errno.EIO, times=None))

    for change in (expire(0, b"k", 10**15), patch(0, b"k", 0, b"x")):
        with pytest.raises(OSError, match="Input/output"):
            db.commit([put(0, b"a", b"1"), change])
    assert db.get(b"a") is None
    assert db.store.failure is None

    env.clear()
    db.commit([expire(0, b"k", 10**15)])
    assert db.ttl(b"k") is not None


def test_within_a_batch_a_change_sees_those_before_it() -> None:
    db = open_lsm()
    flush(db, k=b"behind", r=b"behind", s=b"behind")

    db.commit(
        [
            put(0, b"k", b"abc"),
            patch(0, b"k", 1, b"X"),
            delete_range(0, b"r", b"s"),
            patch(0, b"r", 2, b"Y"),
            delete(0, b"s"),
            expire(0, b"s", 10**15),
        ]
    )

    assert dict(db.scan()) == {b"k": b"aXc", b"r": b"\0\0Y"}


def test_freezing_gives_an_empty_memtable_and_nothing_for_an_empty_one() -> None:
    db = open_lsm()
    db.put(b"a", b"1")

    work = freeze(db)
    again = freeze(db)

    tree = engine_of(db).map.tree
    assert work._memtables == again._memtables == tree.frozen
    assert not tree.active
    assert tree.active.base_sequence == tree.frozen[0].last == db.store.last


def test_a_swap_exchanges_places_and_the_next_listing_says_so() -> None:
    env = MemoryEnv()
    db = open_lsm(env)
    flush(db, k=b"zero")
    db.commit([swap(0, 5)])
    db.checkpoint()
    db.commit([swap(5, 6)])
    db.close()

    with open_lsm(env) as again:
        assert again.keyspace(6).get(b"k") == b"zero"
        assert len(again) == len(again.keyspace(5)) == 0
        assert len(again.keyspace(6)) == 1


BATCHES: list[list[Change]] = [
    [put(0, b"new", b"x"), put(0, b"k", b"x")],
    [put(0, b"k", b"x"), put(0, b"k", b"y"), delete(0, b"k")],
    [delete(0, b"k"), delete(0, b"m"), delete(0, b"none")],
    [delete_range(0, b"", None), put(0, b"k", b"x")],
    [put(0, b"k", b"x"), delete_range(0, b"a", b"l"), put(0, b"k", b"y")],
    [swap(0, 1), put(0, b"k", b"x"), swap(1, 2)],
    [expire(0, b"k", 10**15), patch(0, b"m", 9, b"x")],
]


def test_counts_are_exact_though_writes_do_not_look() -> None:
    db = open_lsm()
    flush(db, a=b"1", b=b"1")
    db.put_many([(b"b", b"2"), (b"c", b"2")])
    db.delete(b"a")
    engine = engine_of(db)

    assert engine.map.about(0) == (4, 0), "quick, and about: what was written counts as new"
    assert engine.map.count(0) == (2, 0)
    assert engine.map.about(0) == (2, 0)


@pytest.mark.parametrize(
    ("sizes", "is_open"),
    [({0: 3000, OWN_KEYSPACE: 1}, False), ({0: 3000, 3: 600, OWN_KEYSPACE: 1}, True)],
)
def test_keyspaces_that_share_a_table_are_estimated_by_their_own_rows(
    sizes: dict[int, int], is_open: bool
) -> None:
    db = open_lsm()
    db.commit([put(n, b"%05d" % at, bytes(100)) for n in sizes for at in range(sizes[n])])
    flush(db)
    map_ = engine_of(db).map
    for n in sizes:
        map_.table_counts[n] = None
    if is_open:
        db.get(b"00000")

    for n, size in sizes.items():
        assert map_.about(n)[0] == pytest.approx(size, rel=0.1, abs=1)


def test_keys_are_recounted_after_a_range_deletion() -> None:
    db = open_lsm()
    flush(db, a=b"1", b=b"1", c=b"1")
    assert len(db) == 3

    db.commit([delete_range(0, b"b", b"c")])
    assert len(db) == 2
    db.checkpoint()
    assert len(db) == 2
    db.clear()
    assert len(db) == 0


@pytest.mark.parametrize("changes", BATCHES)
def test_a_count_that_was_known_is_right_after_any_batch(changes: list[Change]) -> None:
    db = open_lsm()
    flush(db, k=b"1", m=b"1", deep=b"1")
    db.put_many([(b"k", b"2"), (b"b", b"2")])
    assert len(db) == 4

    db.commit(changes)

    for number in range(3):
        assert len(db.keyspace(number)) == len(list(db.keyspace(number).scan()))
    for space in engine_of(db).map.tree.active.spaces:
        space._check()


def test_the_listing_has_the_last_generations_keyspace_order() -> None:
    db = open_lsm()
    flush(db, a=b"1")
    db.commit([swap(0, 4)])
    db.checkpoint()
    position = db.store.last
    db.commit([swap(0, 5), put(0, b"later", b"1")])

    with engine_of(db).listing() as listing:
        assert listing.origin.sequence == position
        assert (listing.spaces[0], listing.spaces[4], listing.spaces[5]) == (4, 0, 5)
        assert listing.counts[0] == (1, 0)


def test_only_the_newest_row_of_a_key_counts_where_a_compaction_drops_it() -> None:
    db = open_lsm()
    flush(db, a=b"1", covered=b"1", k=b"1", only=b"1")
    db.put(b"k", b"2")
    db.commit([delete_range(0, b"covered", b"d")])
    db.checkpoint()
    engine = engine_of(db)
    rows = [stored_key(0, key) for key in (b"covered", b"k", b"only")]

    with engine.editor.editing():
        older = engine.editor.counted_keys(VersionEdit(removed=((0, 1),)), rows).rows
        newer = engine.editor.counted_keys(VersionEdit(removed=((0, 2),)), rows[1:2]).rows

    assert older == [stored_key(0, b"only")]
    assert newer == [stored_key(0, b"k")]


def test_impossible_counts_are_not_persisted() -> None:
    assert plausible((2, 1)) == (2, 1)
    assert plausible((1, 2)) is None
    assert plausible((-1, -2)) is None
    assert plausible(None) is None


# -- when to flush, and pressure -------------------------------------------------------------------


def test_a_flush_is_due_by_memory_by_log_and_by_ranges() -> None:
    db = open_lsm(memtable_bytes=64 * KIB)
    engine, options = engine_of(db), db.store.options
    assert not engine.generation_due(0, options)
    assert not engine.generation_due(128 * KIB - 1, options)
    assert engine.generation_due(128 * KIB, options)

    db.put(b"k", bytes(63 * KIB))
    assert not engine.generation_due(0, options)
    db.put(b"l", bytes(1 * KIB))
    assert engine.generation_due(0, options)

    db.checkpoint()
    for n in range(MAX_RANGES):
        db.commit([delete_range(0, b"%06d" % n, b"%06dx" % n)])
    assert not engine.generation_due(0, options)
    db.commit([delete_range(0, b"z", b"zz")])
    assert engine.generation_due(0, options)


def test_writers_wait_only_while_one_memtable_is_flushed_and_the_next_is_full() -> None:
    db = open_lsm(memtable_bytes=64 * KIB)
    engine = engine_of(db)
    db.put(b"k", bytes(65 * KIB))
    assert engine.throttle() == 0.0, "it can be frozen"

    freeze(db)
    assert engine.throttle() == 0.0, "the next one is empty"

    engine.apply(put_of(None, 0, b"l", bytes(65 * KIB)), db.store.last + 1)
    assert engine.throttle() == 1.0


def test_writers_wait_where_frozen_memtables_fill_the_budget() -> None:
    db = open_lsm(memory_limit=256 * KIB, memtable_bytes=64 * KIB)
    engine = engine_of(db)
    engine.apply(put_of(None, 0, b"k", bytes(300 * KIB)), 1)
    assert engine.throttle() == 0.0, "a flush will make room"

    db.store.positions.last = 1
    freeze(db)

    assert engine.throttle() == 1.0


def test_a_new_deadline_copies_the_value_from_the_table_into_the_memtable() -> None:
    db = open_lsm()
    flush(db, k=b"v")

    db.commit([expire(0, b"k", 10**15)])

    held = engine_of(db).map.get(0, b"k")
    assert held is not None
    assert entry_of(held)[:2] == (b"v", 10**15)
    db.delete(b"k")
    assert engine_of(db).map.get(0, b"k") is DELETED
