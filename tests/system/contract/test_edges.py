"""Calls at the edges of the API, on which separate implementations would drift apart."""

from __future__ import annotations

import pickle
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from datetime import timedelta

import pytest

import marram
from marram.api.handles.aio_readers import AsyncBatch
from tests.api.client.faces import Face, opened
from tests.beside import beside
from tests.polling import until
from tests.system.contract.backends import BACK_END_OF, ETCD, needs


def outlast(db, ttl):
    """Return once a time to live that starts now has ended, by the store's own clock."""
    db.put(b"clock", b"", ttl)
    until(lambda: db.get(b"clock") is None)


# -- batches and transactions ----------------------------------------------------------------------


@pytest.mark.parametrize("begin", ["batch", "transaction"])
def test_a_ttl_counts_from_the_commit(db, face, begin):
    with getattr(db, begin)() as writes:
        writes.put(b"k", b"v", 100)
        time.sleep(0.02)
        before_commit = time.monotonic()
    left_s = db.ttl(b"k")
    rounding_s = 1 if BACK_END_OF[face] == ETCD else 0.003
    assert left_s >= 100 - (time.monotonic() - before_commit) - rounding_s


def test_a_batch_that_has_ended_is_empty(db):
    with db.batch() as batch:
        batch.put(b"k", b"v")
    assert len(batch) == 0


def test_an_empty_range_is_no_change(db):
    before = db.position()
    with db.batch() as batch:
        batch.delete_range(b"b", b"a")
        batch.delete_range(b"", b"")
        assert len(batch) == 0
    assert db.position() == before


def test_a_committed_transaction_shows_its_own_writes_and_nothing_else(db):
    with db.transaction() as t:
        t.put(b"{t}new", b"v")
        t.delete(b"{t}old")
    assert (t.get(b"{t}new"), t.get(b"{t}old", 7)) == (b"v", 7)
    with pytest.raises(marram.InvalidArgument):
        t.get(b"{t}other")


@pytest.mark.parametrize("end", ["rollback", "conflict"])
def test_a_transaction_does_not_show_writes_that_were_discarded(db, end):
    with suppress(marram.Conflict), db.transaction() as t:
        t.get(b"k")
        t.put(b"k", b"never")
        beside(db.put, b"k", b"theirs")
        if end == "rollback":
            t.rollback()
    with pytest.raises(marram.InvalidArgument):
        t.get(b"k")
    assert db.get(b"k") == b"theirs"


def test_a_transaction_commits_once(db):
    with db.transaction() as t:
        t.put(b"k", b"first")
        t.commit()
        db.put(b"k", b"later")
        t.commit()
        t.rollback()
    assert db.get(b"k") == b"later"


def test_a_transactions_scan_shows_the_writes_from_before_the_call(db):
    with db.transaction() as t:
        t.put(b"{t}1", b"v")
        rows = t.scan(b"{t}")
        t.put(b"{t}2", b"v")
        assert list(rows) == [(b"{t}1", b"v")]


@needs("exclusive")
def test_an_exclusive_transaction_reads_writes_and_lets_the_next_writer_in(db):
    db.put(b"k", b"1", 100)
    with db.transaction(exclusive=True) as t:
        t.put(b"k", t.get(b"k") + b"2", keep_ttl=True)
        assert list(t.scan()) == [(b"k", b"12")]
    assert db.increment(b"k") == 13
    assert 90 < db.ttl(b"k") <= 100


def put_in_each_kind_of_batch(db, ttl):
    """Three functions, which set {t}0, {t}1 and {t}2."""

    def put(block, key):
        with block() as writes:
            writes.put(key, b"v", ttl)

    return [
        lambda: db.put_many({b"{t}0": b"v"}, ttl),
        lambda: put(db.batch, b"{t}1"),
        lambda: put(db.transaction, b"{t}2"),
    ]


@needs("exclusive")
def test_a_ttl_counts_from_the_end_of_the_wait_for_an_exclusive_transaction(db):
    for number, put in enumerate(put_in_each_kind_of_batch(db, 100)):
        with ThreadPoolExecutor(1) as pool, db.transaction(exclusive=True) as t:
            waiting = pool.submit(put)
            assert not wait([waiting], 0.03).done
            t.put(b"earlier", b"v", 100)
        waiting.result()
        assert db.ttl(b"{t}%d" % number) >= db.ttl(b"earlier")


@needs("collections")
def test_a_collection_is_not_missing_for_compare_and_set(db):
    db.set(b"k").add(b"member")
    for options in {}, {"ttl": 100}, {"keep_ttl": True}:
        assert db.compare_and_set(b"k", None, b"v", **options) is False
        with pytest.raises(marram.WrongType):
            db.compare_and_set(b"k", b"member", b"v", **options)
    assert db.compare_and_set(b"k", None, None) is False
    with pytest.raises(marram.WrongType):
        db.setdefault(b"k", b"v")


def test_the_scan_of_a_transaction_can_be_closed(db):
    db.put_many({b"{t}1": b"v", b"{t}2": b"v"})
    with db.transaction() as t:
        with closing(t.scan(b"{t}")) as rows:
            assert next(rows) == (b"{t}1", b"v")
        assert list(rows) == []


def test_a_batch_for_threads_refuses_a_handle_for_asyncio_and_the_reverse(db):
    with pytest.raises(marram.InvalidType):
        AsyncBatch(db._db) if isinstance(db, Face) else marram.Batch(db._thing)


# -- arguments -------------------------------------------------------------------------------------


def test_a_scan_refuses_bad_arguments_before_it_is_iterated(db):
    with db.snapshot() as snapshot, db.transaction() as t:
        for scan in db.scan, db.scan_chunks, snapshot.scan, snapshot.scan_chunks, t.scan:
            with pytest.raises(marram.InvalidType):
                scan("text")
            with pytest.raises(marram.InvalidArgument):
                scan(limit=-1)


@pytest.mark.parametrize("acks", [None, marram.Acks(0)], ids=["None", "Acks"])
def test_asking_for_no_replica_is_accepted(db, acks):
    db.put(b"k", b"1", acks=acks)
    db.put_many({b"k": b"2"}, acks=acks)
    with db.batch(acks=acks) as batch:
        batch.put(b"k", b"3")
    with db.transaction(acks=acks) as t:
        t.put(b"k", t.get(b"k") + b"4")
    assert db.compare_and_set(b"k", b"34", b"5", acks=acks)
    assert db.commit_if({b"k": b"5"}, {b"k": b"6"}, acks=acks)
    assert db.delete(b"k", acks=acks)


@needs("acks")
def test_a_write_for_more_replicas_than_there_are_changes_nothing(db, face):
    if face.endswith("SharedDB") and "Visited" not in face:
        pytest.skip("it would move the store, which the other tests want in this process")
    with pytest.raises(marram.NoReplicas):
        db.put(b"k", b"v", acks=5)
    assert db.get(b"k") is None


def test_a_bad_argument_is_refused_also_where_the_call_would_not_use_it(db):
    for call in (
        lambda: db.compare_and_set(b"missing", None, None, ttl=-1),
        lambda: db.compare_and_set(b"missing", b"v", None, ttl=1, keep_ttl=True),
        lambda: db.increment(b"missing", "text", create=False),
        lambda: db.commit_if({}, {b"k": b"v"}, timeout="text"),
        lambda: db.put_many({}, ttl=0),
        lambda: db.expire_many([], -1),
        lambda: db.setdefault(b""),
        lambda: db.keys_of("no type"),
        lambda: db.keys_of(limit=-1),
        lambda: db.count(type="no type"),
    ):
        with pytest.raises(marram.InvalidArgument):
            call()
    assert db.count() == 0


def test_setdefault_needs_a_valid_default_only_for_a_missing_key(db):
    db.put(b"k", b"v")
    assert db.setdefault(b"k", None) == b"v"
    with pytest.raises(marram.InvalidType):
        db.setdefault(b"missing", None)


def test_expire_many_reports_a_repeated_key_as_existing(db):
    db.put(b"k", b"v")
    assert db.expire_many([b"k", b"k"], 0) == [True, True]


def test_the_empty_key_is_missing(db):
    assert (db.get(b""), db.contains(b""), db.get_many([b""])) == (None, False, [None])
    assert db.commit_if({}, {})


@pytest.mark.parametrize("key", [b"a", b"b"])  # of different shards
def test_the_empty_key_is_missing_in_a_snapshot_or_transaction_and_selects_no_shard(db, key):
    with db.transaction() as t:
        assert t.get(b"") is None
        t.put(key, b"v")
    with db.snapshot() as snapshot:
        assert (snapshot.get(b""), snapshot.get_many([])) == (None, [])
        assert snapshot.get_many([b"", key]) == [None, b"v"]
    with pytest.raises(marram.InvalidArgument):
        snapshot.get(b"")


@needs("collections")
def test_a_key_that_is_too_long_is_an_invalid_argument(db):
    key = b"k" * (marram.Options().max_key_bytes + 1)
    for call in (
        lambda: db.hash(key).get(b"field"),
        lambda: db.set(key).clear(),
        lambda: db.increment(key, ttl=100),
    ):
        with pytest.raises(marram.InvalidArgument):
            call()


def test_an_outcome_can_be_pickled(db):
    outcome = pickle.loads(pickle.dumps(db.commit_if({}, {}, {b"n": 2})))
    assert (outcome.committed, outcome.values) == (True, {b"n": 2})


def test_a_generator_of_keys_is_read_once(db):
    db.put_many((key, b"v") for key in [b"a", b"b"])
    assert db.get_many(key for key in [b"a", b"x"]) == [b"v", None]
    assert db.expire_many((key for key in [b"a", b"x"]), 100) == [True, False]


# -- counting --------------------------------------------------------------------------------------


@needs("collections")
def test_len_counts_collections_which_iteration_leaves_out(db):
    db.put(b"string", b"v")
    db.hash(b"hash").put(b"field", b"v")
    assert (db.count(), db.keys(), db.keys_of()) == (2, [b"string"], [b"hash"])
    assert db.count(type="string") == 1
    assert db.popitem() == (b"string", b"v")


@pytest.mark.slow
def test_len_and_iteration_leave_out_keys_that_expired_unread(db):
    db.put(b"stays", b"v")
    db.put_many({b"{k}%d" % number: b"v" for number in range(20)}, ttl=0.01)
    outlast(db, 0.02)
    assert db.count() == 1
    assert (db.keys(), db.keys_of("string"), db.count(b"{k}")) == ([b"stays"], [b"stays"], 0)


# -- the store -------------------------------------------------------------------------------------


@needs("stats")
def test_stats_report_threads_that_failed(db):
    assert isinstance(db.stats()["failed_threads"], dict)


@needs("upkeep")
def test_upkeep_keeps_the_keys(db):
    db.put(b"k", b"v")
    db.checkpoint()
    db.compact()
    db.compact(b"b", b"a")
    db.sync()
    assert db.keys() == [b"k"]


@needs("files")
def test_verify_finds_a_sound_store_sound(db):
    assert db.verify().problems == []


@pytest.mark.slow
def test_a_closed_handle_refuses_everything_and_closes_again(face, tmp_path):
    def write_in(block):
        with block() as writes:
            writes.put(b"k", b"v")

    def enter(block):
        with block():
            pass

    with opened(face.removesuffix("-lsm"), tmp_path) as db:
        db.put(b"k", b"v")
        db.close()
        db.close()
        for call in (
            lambda: db.get(b"k"),
            lambda: db.get(b""),
            lambda: db.put(b"k", b"v"),
            lambda: db.get_many([b"k"]),
            lambda: db.increment(b"n"),
            lambda: db.count(),
            lambda: list(db.scan()),
            lambda: db.stats(),
            lambda: db.checkpoint(),
            lambda: enter(lambda: db),
            lambda: enter(db.batch),
            lambda: enter(db.snapshot),
            lambda: write_in(db.transaction),
        ):
            with pytest.raises(marram.Closed):
                call()


def test_a_watch_takes_a_timeout_of_any_length(db, face):
    if face == "DictDB":
        pytest.skip("the smallest driver has no change feed")
    for timeout in (float("inf"), 1e300, 10**400, timedelta.max):
        with closing(db.watch(b"k", db.position(), timeout=timeout)) as events:
            db.put(b"k", b"v")
            assert next(events).key == b"k"
