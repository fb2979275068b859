"""Keys, times to live, scans, and the store as a whole: every handle does the same."""

from __future__ import annotations

import threading
from datetime import timedelta

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import marram
from marram.foundation.coding.entry import WrongType
from tests.api.client.faces import FACES, SHARED, Face, opened
from tests.beside import beside
from tests.depth import deep
from tests.polling import until
from tests.server.serving import DEADLINE_S
from tests.system.contract.backends import BACK_END_OF, ETCD, SHARDS, begin, needs
from tests.system.contract.rows import filled

BINARY = bytes(range(256)) + b"\r\n$5\r\n"


# -- points ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_get_returns_the_stored_value_or_the_default(db):
    assert db.get(b"k") is None
    assert db.get(b"k", default=b"d") == b"d"
    assert db.get(b"k", 7) == 7
    assert db.put(b"k", b"v") is None
    assert db.get(b"k") == b"v"
    assert db.get(b"k", default=b"d") == b"v"
    db.put(b"k", b"")
    assert db.get(b"k", default=b"d") == b""


def test_keys_and_values_are_any_bytes(db):
    db.put(BINARY, BINARY)
    assert db.get(BINARY) == BINARY
    assert list(db.scan()) == [(BINARY, BINARY)]
    big = BINARY * 5000  # 1.3 MB: several reads of a socket
    db.put(b"big", big)
    assert db.get(b"big") == big


def test_bytes_like_objects_are_taken_as_bytes(db):
    db.put(bytearray(b"k"), memoryview(b"v"))
    assert db.get(b"k") == b"v"
    assert type(db.get(memoryview(b"k"))) is bytes


def test_delete_says_whether_the_key_was_there(db):
    db.put(b"k", b"v")
    assert db.delete(b"k") is True
    assert db.delete(b"k") is False
    assert db.contains(b"k") is False


@pytest.mark.slow
@needs("collections", "any keys")
def test_a_key_that_holds_a_hash_exists_and_is_not_a_string(db):
    db.put(b"k", b"v")
    db.hash(b"h").put(b"f", b"v")
    with db.snapshot() as snapshot, db.transaction() as transaction:
        views = (db, snapshot, transaction)
        for view in (view if hasattr(view, "contains") else Face(view) for view in views):
            with pytest.raises(WrongType):
                view.get(b"h")
            assert view.contains(b"h")
            assert list(view.scan()) == [(b"k", b"v")]
        assert db.get_many([b"h", b"k"]) == [None, b"v"]
        with pytest.raises(WrongType):
            snapshot.get_many([b"h", b"k"])


def test_a_key_that_is_not_bytes_is_refused(db):
    for call in (db.get, db.delete, db.contains, db.ttl, lambda k: db.put(k, b"v")):
        for key in ("text", 5, None):
            with pytest.raises(marram.InvalidType):
                call(key)
    with pytest.raises(marram.InvalidType, match=r"key\.encode\(\)"):
        db.put("text", b"v")


def test_a_bad_argument_is_refused_and_changes_nothing(db):
    before = db.position()
    bad = marram.InvalidArgument
    for call in (
        lambda: db.put(b"", b"v"),
        lambda: db.put(b"k", "text"),
        lambda: db.put(b"k", b"v", ttl=0),
        lambda: db.put(b"k", b"v", ttl=-1.0),
        lambda: db.put(b"k", b"v", ttl=float("nan")),
        lambda: db.put(b"k", b"v", ttl="10"),
        lambda: db.expire(b"k", -1),
        lambda: db.put_many({b"k": b"v", b"": b"v"}),
        lambda: db.put_many({b"k": None}),
        lambda: db.compare_and_set(b"k", "text", b"v"),
        lambda: list(db.scan(prefix="text")),
        lambda: list(db.scan(limit=-1)),
        lambda: list(db.scan(limit=True)),
        lambda: db.keyspace(16),
        lambda: db.keyspace(True),
    ):
        with pytest.raises(bad):
            call()
    assert db.count() == 0
    assert db.position() == before


# -- deadlines -------------------------------------------------------------------------------------


def test_ttl_tells_the_seconds_left(db):
    db.put(b"k", b"v", ttl=100)
    assert 90 < db.ttl(b"k") <= 100
    db.put(b"k", b"v")
    assert db.ttl(b"k") is None
    with pytest.raises(marram.NotFound):
        db.ttl(b"missing")


def test_expire_many_sets_the_deadlines_of_the_keys_that_exist(db):
    filled(db, 120)
    keys = [b"missing", *(b"k%05d" % number for number in range(1, 120)), b"k00001"]
    assert db.expire_many(keys, 100) == [False] + [True] * 120
    assert 90 < db.ttl(b"k00119") <= 101
    assert (db.ttl(b"k00000"), db.get(b"k00119"), db.get(b"missing")) == (None, b"v119", None)
    assert db.expire_many([], 1) == []
    with pytest.raises(marram.InvalidArgument):
        db.expire_many([b"k00000", b""], 1)
    assert db.expire_many(keys[:3], 0) == [False, True, True]
    assert db.count() == 118


def test_expire_and_persist_set_and_drop_the_deadline(db):
    assert db.expire(b"k", 50) is False
    assert db.persist(b"k") is False
    db.put(b"k", b"v")
    assert db.persist(b"k") is False
    assert db.expire(b"k", 50) is True
    assert 40 < db.ttl(b"k") <= 50
    assert db.persist(b"k") is True
    assert db.ttl(b"k") is None


@pytest.mark.slow
def test_an_expired_key_is_missing_in_every_call(db):
    db.put(b"a", b"v")
    db.put(b"k", b"v", ttl=0.05)
    until(lambda: db.get(b"k") is None, pause_s=0)
    assert not db.contains(b"k")
    assert list(db.scan()) == [(b"a", b"v")]
    assert db.compare_and_set(b"k", None, b"new")


HOUR = timedelta(hours=1)


def hours(left_s: float | None) -> int | None:
    return None if left_s is None else round(left_s / 3600)


@pytest.mark.slow
def test_a_write_keeps_the_time_to_live_only_if_it_is_asked_to(db):
    db.put(b"k", b"1", HOUR)
    db.put(b"k", b"2", keep_ttl=True)
    assert db.compare_and_set(b"k", b"2", b"3", keep_ttl=True)
    assert (db.get(b"k"), hours(db.ttl(b"k"))) == (b"3", 1)
    assert not db.compare_and_set(b"k", None, b"4", ttl=3 * HOUR)
    assert not db.compare_and_set(b"k", b"2", b"4", ttl=3 * HOUR)
    assert db.compare_and_set(b"k", b"3", b"4", ttl=2 * HOUR)
    assert db.compare_and_set(b"new", None, b"1", ttl=3 * HOUR)
    db.put(b"none", b"1", keep_ttl=True)
    assert [hours(db.ttl(key)) for key in (b"k", b"new", b"none")] == [2, 3, None]
    with pytest.raises(marram.InvalidArgument, match="only one"):
        db.put(b"k", b"5", 60, keep_ttl=True)
    with pytest.raises(marram.InvalidArgument, match="only one"):
        db.compare_and_set(b"k", b"4", b"5", ttl=60, keep_ttl=True)
    assert db.compare_and_set(b"k", b"4", b"5")
    assert db.ttl(b"k") is None


def test_a_transaction_keeps_the_time_to_live_that_it_sees(db, face):
    keys = [b"{t}%d" % number for number in range(5)]
    db.put_many(dict.fromkeys(keys[:4], b"old"), HOUR)
    with db.transaction() as t:
        t.put(keys[1], b"", 2 * HOUR)
        t.put(keys[2], b"")
        t.delete(keys[3])
        for key in 2 * keys:
            t.put(key, b"new", keep_ttl=True)
        with pytest.raises(marram.InvalidArgument, match="only one"):
            t.put(keys[0], b"", 60, keep_ttl=True)
    assert db.get_many(keys) == 5 * [b"new"]
    assert [hours(db.ttl(key)) for key in keys] == [1, 2, None, None, None]
    with pytest.raises(marram.Conflict), db.transaction() as t:
        begin(t, face, b"t")
        t.put(keys[0], b"later", keep_ttl=True)
        beside(db.expire, keys[0], 3 * HOUR)
    assert hours(db.ttl(keys[0])) == 3
    with db.batch() as batch, pytest.raises(marram.InvalidArgument, match="needs a transaction"):
        db.typed(str, int).on(getattr(batch, "_thing", batch)).put("k", 1, keep_ttl=True)


def test_keeping_the_time_to_live_of_a_key_that_is_gone_by_the_commit_is_a_conflict(db, face):
    db.put(b"k", b"old", HOUR)
    with pytest.raises(marram.Conflict), db.transaction() as t:
        begin(t, face, b"k")
        t.put(b"k", b"new", keep_ttl=True)
        beside(db.expire, b"k", 0)
    assert db.get(b"k") is None


def test_increment_gives_its_ttl_only_to_a_key_that_it_creates(db):
    assert [db.increment(b"n", 2, ttl=HOUR), db.increment(b"n", ttl=2 * HOUR)] == [2, 3]
    assert hours(db.ttl(b"n")) == 1
    db.put(b"text", b"x")
    with pytest.raises(marram.InvalidArgument):
        db.increment(b"text", ttl=60)
    assert db.ttl(b"text") is None
    with pytest.raises(marram.InvalidArgument, match="None never expires"):
        db.increment(b"n", ttl=0)


def test_increment_takes_only_canonical_integers_of_64_bits(db):
    top = 2**63 - 1
    for start, by in (top - 1, 1), (-top, -1), (0, -top - 1), (-top - 1, top), (-1, 1):
        db.put(b"n", b"%d" % start)
        assert (db.increment(b"n", by), db.get(b"n")) == (start + by, b"%d" % (start + by))
    others = b"", b"01", b"-0", b"+1", b" 1", b"1\n", b"1.0", b"1e3", b"1\0", b"\xff", b"1" * 50
    for stored, by in (b"%d" % top, 1), (b"%d" % -top, -2), *((each, 1) for each in others):
        db.put(b"n", stored)
        with pytest.raises(marram.InvalidArgument):
            db.increment(b"n", by)
        assert db.get(b"n") == stored
    for create in False, None:
        with pytest.raises(marram.NotFound):
            db.increment(b"missing", create=create)
    assert db.get(b"missing") is None
    assert (db.increment(b"missing", create=2), db.get(b"missing")) == (1, b"1")


def test_expire_takes_seconds_or_a_timedelta_and_deletes_for_0(db):
    db.put(b"k", b"v")
    assert db.expire(b"k", 3600)
    assert db.expire(b"k", ttl=2 * HOUR)
    assert hours(db.ttl(b"k")) == 2
    for wrong in (None, -1, "1"):
        with pytest.raises(marram.InvalidArgument):
            db.expire(b"k", wrong)
    assert [db.expire(b"k", 0), db.expire(b"k", timedelta(0))] == [True, False]
    assert db.get(b"k") is None


# -- conditions ------------------------------------------------------------------------------------


def test_compare_and_set_writes_only_if_the_value_matches(db):
    for held, expected, new, done in (
        (None, None, b"n", True),
        (None, None, None, True),
        (None, b"x", b"n", False),
        (None, b"x", None, False),
        (b"x", None, b"n", False),
        (b"x", None, None, False),
        (b"x", b"x", b"n", True),
        (b"x", b"x", None, True),
        (b"x", b"y", b"n", False),
        (b"x", b"y", None, False),
        (b"", b"", b"n", True),
        (b"", None, b"n", False),
    ):
        db.delete(b"k")
        if held is not None:
            db.put(b"k", held)
        assert db.compare_and_set(b"k", expected, new) is done, (held, expected)
        assert db.get(b"k") == (new if done else held), (held, expected)


def test_compare_and_set_drops_the_deadline(db):
    db.put(b"k", b"v", ttl=100)
    assert db.compare_and_set(b"k", b"v", b"w")
    assert db.ttl(b"k") is None


def test_pop_takes_a_value_out(db):
    db.put(b"k", b"v")
    assert db.pop(b"k") == b"v"
    assert db.pop(b"k", b"d") == b"d"
    assert db.pop(b"k", None) is None
    with pytest.raises(marram.NotFound):
        db.pop(b"k")


def test_popitem_takes_the_first_pair(db):
    filled(db, 2)
    assert db.popitem() == (b"k00000", b"v0")
    assert db.popitem() == (b"k00001", b"v1")
    with pytest.raises(marram.NotFound):
        db.popitem()


def test_setdefault_returns_the_existing_value_or_sets_it(db):
    assert db.setdefault(b"k", b"v") == b"v"
    assert db.setdefault(b"k", b"w") == b"v"
    assert db.setdefault(b"e") == b""
    assert db.get(b"k") == b"v"


# -- many ------------------------------------------------------------------------------------------


def test_put_many_is_one_batch_and_takes_pairs_or_a_mapping(db, face):
    if BACK_END_OF[face] == SHARDS:
        pytest.skip("the positions of several shards have no order between them")
    before = db.position()
    db.put_many([(b"a", b"1"), (b"b", b"2"), (b"a", b"3")])
    assert db.position().sequence == before.sequence + 1
    db.put_many({b"c": b"4"}, ttl=100)
    assert list(db.scan()) == [(b"a", b"3"), (b"b", b"2"), (b"c", b"4")]
    assert db.ttl(b"a") is None
    assert 90 < db.ttl(b"c") <= 100
    db.put_many({})
    db.put_many([], ttl=5)
    assert db.position().sequence == before.sequence + 2


@pytest.mark.slow
def test_get_many_keeps_the_order_of_the_keys(db, face):
    filled(db, 3)
    assert db.get_many([b"k00002", b"nope", b"k00000", b"k00002"]) == [b"v2", None, b"v0", b"v2"]
    assert db.get_many([]) == []
    more_than_one_command = 500 if BACK_END_OF[face] == ETCD else 25_000
    pairs = filled(db, more_than_one_command)
    assert db.get_many(pairs) == list(pairs.values())


@needs("keyspaces")
def test_clear_empties_one_keyspace(db):
    other = db.keyspace(5)
    other.put(b"k", b"5")
    filled(db)
    assert db.count() == 10
    db.clear()
    assert db.count() == 0
    assert list(db.scan()) == []
    assert other.get(b"k") == b"5"
    other.clear()


@needs("keyspaces")
def test_keyspaces_hold_different_keys(db):
    other = db.keyspace(3)
    other.clear()
    db.put(b"k", b"0")
    other.put(b"k", b"3")
    other.put(b"o", b"3")
    assert db.get(b"k") == b"0"
    assert list(other.scan()) == [(b"k", b"3"), (b"o", b"3")]
    assert other.keyspace(0).get(b"k") == b"0"
    with other.transaction() as t:
        assert t.get(b"k") == b"3"
        t.put(b"t", b"3")
    assert db.get(b"t") is None
    assert other.count() == 3
    other.clear()


# -- scans -----------------------------------------------------------------------------------------

KEYS = st.binary(min_size=1, max_size=3)
BOUNDS = st.none() | st.binary(max_size=3)


@pytest.mark.slow
@settings(max_examples=deep(60), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    model=st.dictionaries(KEYS, st.binary(max_size=3), max_size=30),
    prefix=st.binary(max_size=2),
    start=BOUNDS,
    stop=BOUNDS,
    reverse=st.booleans(),
    limit=st.none() | st.integers(0, 12),
)
def test_scan_gives_what_a_sorted_dict_gives(db, model, prefix, start, stop, reverse, limit):
    db.clear()
    db.put_many(model)
    expected = [
        (key, value)
        for key, value in sorted(model.items(), reverse=reverse)
        if key.startswith(prefix)
        and (start is None or key >= start)
        and (stop is None or key < stop)
    ][:limit]
    assert list(db.scan(prefix, start, stop, reverse, limit)) == expected


@pytest.mark.slow
def test_a_scan_of_many_chunks_gives_everything_once(db):
    pairs = filled(db, 2_500)
    assert list(db.scan()) == list(pairs.items())
    assert list(db.scan(reverse=True)) == list(pairs.items())[::-1]
    assert list(db.scan(limit=1_345)) == list(pairs.items())[:1_345]
    assert db.keys() == list(pairs)
    chunks = list(db.scan_chunks(chunk=700, limit=1500))
    assert all(1 <= len(rows) <= 700 for rows in chunks)
    assert [pair for rows in chunks for pair in rows] == list(pairs.items())[:1500]
    assert [row for rows in chunks for row in rows] == list(pairs.items())[:1500]


@pytest.mark.slow
def test_a_scan_shows_one_position_whatever_is_written_meanwhile(db):
    pairs = filled(db, 3_000)
    scan = db.scan()
    found = [next(scan)]
    db.put(b"k00000a", b"later")
    db.put(b"k02999", b"changed")
    db.delete(b"k02500")
    found += list(scan)
    assert found == list(pairs.items())


@pytest.mark.slow
def test_a_scan_given_up_half_way_leaves_everything_in_order(db):
    pairs = filled(db, 3_000)
    for _ in range(40):  # more than a server lets a connection have
        scan = db.scan()
        assert next(scan) == (b"k00000", b"v0")
        del scan
    assert list(db.scan()) == list(pairs.items())


# -- the store -------------------------------------------------------------------------------------


def test_positions_grow_with_every_write(db, face):
    if BACK_END_OF[face] == SHARDS:
        pytest.skip("the positions of several shards have no order between them")
    db.put(b"k", b"")  # a store that was never written is still at epoch 0
    first = db.position()
    db.put(b"k", b"v")
    second = db.position()
    assert first < second
    assert second.epoch == first.epoch


@needs("stats")
def test_stats_tell_the_keys(db):
    filled(db, 7)
    stats = db.stats()
    assert stats["num_keys"] == 7
    assert stats["durability"] == ("none" if stats["engine"] == "dict" else "sync")
    assert stats["position"]["sequence"] == db.position().sequence


@needs("upkeep", "stats")
def test_a_checkpoint_starts_a_generation(db):
    filled(db, 7)
    db.checkpoint()
    before = db.stats()
    assert before["keyspaces"]["0"]["keys"] == 7
    db.checkpoint()
    after = db.stats()
    assert after["generation"] == before["generation"] + 1
    assert after["checkpoint"]["count"] == before["checkpoint"]["count"] + 1
    assert after["position"]["sequence"] == db.position().sequence
    db.sync()
    assert db.count() == 7


@pytest.mark.slow
def test_threads_or_tasks_share_a_handle(db, face):
    workers, times = 6, 5 if BACK_END_OF[face] == ETCD else 25
    db.put(b"n", b"0")

    def work() -> None:
        for _ in range(times):
            while True:
                held = db.get(b"n")
                if db.compare_and_set(b"n", held, b"%d" % (int(held) + 1)):
                    break

    threads = [threading.Thread(target=work) for _ in range(workers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE_S)
    assert db.get(b"n") == b"%d" % (workers * times)


@pytest.mark.slow
def test_what_was_written_is_there_after_reopening(tmp_path):
    faces = (*FACES, *SHARED)
    for face in faces:
        with opened(face, tmp_path) as db:
            db.put(face.encode(), b"v")
    with opened("DB", tmp_path) as db:
        assert db.keys() == sorted(face.encode() for face in faces)


@needs("any keys")
def test_a_blocking_handle_is_a_mapping(db):
    if not isinstance(db, Face):
        pytest.skip("Python's operators cannot be awaited")
    db = db._db
    db[b"a"] = b"1"
    db.update({b"b": b"2"})
    assert db[b"a"] == b"1"
    assert b"a" in db
    assert len(db) == 2
    assert list(db) == [b"a", b"b"]
    assert list(reversed(db)) == [b"b", b"a"]
    assert dict(db.items()) == {b"a": b"1", b"b": b"2"}
    assert list(db.values()) == [b"1", b"2"]
    assert [db.pop(b"b", value) for _, value in db.items()] == [b"2", b"2"]
    db[b"b"] = b"2"
    assert [db.pop(b"b", value) for value in db.values()] == [b"2", b"2"]
    db[b"b"] = b"2"
    del db[b"a"]
    with pytest.raises(KeyError):
        del db[b"a"]
    with pytest.raises(KeyError):
        db[b"a"]
    with pytest.raises(marram.InvalidArgument):
        db.update(a=b"1")
    assert db
    assert hash(db)
    assert db != {}
    with db.snapshot() as snapshot:
        assert snapshot[b"b"] == b"2"
        assert b"a" not in snapshot
        assert list(snapshot) == [b"b"]
        with pytest.raises(marram.NotFound):
            snapshot[b"a"]
    with db.transaction() as t:
        t[b"c"] = b"3"
        assert t[b"c"] == b"3"
        assert b"c" in t
        del t[b"b"]
        with pytest.raises(marram.NotFound):
            del t[b"b"]
        with pytest.raises(marram.NotFound):
            t[b"b"]
    assert list(db) == [b"c"]
