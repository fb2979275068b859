"""Batches, snapshots and transactions: every handle does the same."""

from __future__ import annotations

import time

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.beside import beside
from tests.polling import until
from tests.server.serving import DEADLINE_S
from tests.system.contract.backends import begin, needs
from tests.system.contract.rows import filled

# -- batches ---------------------------------------------------------------------------------------


@needs("any keys")
def test_a_batch_is_one_step_in_its_order(db):
    filled(db, 3)
    before = db.position()
    with db.batch() as batch:
        batch.put(b"a", b"1")
        batch.put(b"a", b"2", ttl=100)
        batch.delete(b"k00000")
        batch.put(b"k00001", b"x")
        batch.delete(b"missing")
        assert len(batch) == 5
        assert db.get(b"a") is None
    assert db.position().sequence == before.sequence + 1
    assert list(db.scan()) == [(b"a", b"2"), (b"k00001", b"x"), (b"k00002", b"v2")]
    assert 90 < db.ttl(b"a") <= 100


def test_a_batch_whose_context_fails_does_nothing(db):
    with pytest.raises(ZeroDivisionError), db.batch() as batch:
        batch.put(b"a", b"1")
        raise ZeroDivisionError
    assert db.count() == 0


@pytest.mark.parametrize("begin", ["batch", "transaction"])
def test_an_ended_batch_takes_no_changes(db, begin):
    with getattr(db, begin)() as changes:
        changes.put(b"a", b"1")
    for late in (lambda: changes.put(b"b", b"2"), lambda: changes.delete(b"a")):
        with pytest.raises(marram.InvalidArgument, match=f"the {begin} has ended"):
            late()
    assert db.keys() == [b"a"]


def test_an_empty_batch_writes_nothing(db):
    before = db.position()
    with db.batch():
        pass
    assert db.position() == before


def test_a_batch_refuses_bad_arguments_at_once(db):
    with db.batch() as batch:
        with pytest.raises(marram.InvalidArgument):
            batch.put(b"", b"v")
        with pytest.raises(marram.InvalidType):
            batch.put(b"k", 5)
        with pytest.raises(marram.InvalidArgument):
            batch.put(b"k", b"v", ttl=0)
        with pytest.raises(marram.InvalidType):
            batch.delete("k")
    assert db.count() == 0


@needs("any keys")
def test_delete_range_removes_a_half_open_range(db):
    for start, stop, left in (
        (b"k00003", b"k00006", [0, 1, 2, 6, 7, 8, 9]),
        (b"k00007", None, [0, 1, 2, 3, 4, 5, 6]),
        (b"", b"k00002", [2, 3, 4, 5, 6, 7, 8, 9]),
        (b"", None, []),
        (b"", b"", range(10)),
        (b"k00005", b"k00005", range(10)),
        (b"z", b"a", range(10)),
    ):
        filled(db)
        with db.batch() as batch:
            batch.delete_range(start, stop)
            batch.put(b"~", b"after")
        assert db.keys() == [b"k%05d" % number for number in left] + [b"~"], (start, stop)


# -- snapshots -------------------------------------------------------------------------------------


@needs("any keys")
def test_a_snapshot_stays_as_it_is(db):
    with db.snapshot() as empty:
        pairs = filled(db, 3)
        assert list(empty.scan()) == []
    with db.snapshot() as snapshot:
        position = snapshot.position
        db.put(b"k00000", b"changed")
        db.delete(b"k00001")
        db.put(b"new", b"v")
        assert snapshot.get(b"k00000") == b"v0"
        assert snapshot.get(b"new") is None
        assert snapshot.get(b"new", b"d") == b"d"
        assert snapshot.get_many([b"k00001", b"new"]) == [b"v1", None]
        assert list(snapshot.scan()) == list(pairs.items())
        assert list(snapshot.scan(b"k", reverse=True, limit=1)) == [(b"k00002", b"v2")]
        assert snapshot.position == position
        assert position < db.position()
    assert db.get(b"k00000") == b"changed"


def test_a_closed_snapshot_refuses(db):
    with db.snapshot() as snapshot:
        pass
    snapshot.close()
    with pytest.raises(marram.InvalidArgument, match="closed"):
        snapshot.get(b"k")
    with pytest.raises(marram.InvalidArgument, match="closed"):
        list(snapshot.scan())


@pytest.mark.slow
def test_many_snapshots_at_once_each_show_their_own_state(db):
    held = []
    for number in range(40):
        db.put(b"k", b"%d" % number)
        opening = db.snapshot()
        held.append((opening, opening.__enter__()))
    for number, (opening, snapshot) in enumerate(held):
        assert snapshot.get(b"k") == b"%d" % number
        opening.__exit__(None, None, None)


# -- transactions ----------------------------------------------------------------------------------


@needs("any keys")
def test_a_transaction_sees_its_own_writes_and_commits_them_together(db):
    filled(db, 5)
    before = db.position()
    with db.transaction() as t:
        assert t.get(b"k00001") == b"v1"
        t.put(b"k00001", b"mine")
        t.put(b"k00001a", b"new")
        t.delete(b"k00003")
        t.put(b"z", b"last")
        assert t.get(b"k00001") == b"mine"
        assert t.get(b"k00003") is None
        assert t.get(b"k00003", b"d") == b"d"
        seen = [
            (b"k00000", b"v0"),
            (b"k00001", b"mine"),
            (b"k00001a", b"new"),
            (b"k00002", b"v2"),
            (b"k00004", b"v4"),
            (b"z", b"last"),
        ]
        assert list(t.scan()) == seen
        assert list(t.scan(reverse=True)) == seen[::-1]
        assert list(t.scan(limit=3)) == seen[:3]
        assert list(t.scan(b"k00001")) == seen[1:3]
        assert list(t.scan(start=b"k00004", stop=b"y")) == seen[4:5]
        assert db.get(b"z") is None
    assert list(db.scan()) == seen
    assert db.position().sequence == before.sequence + 1


@needs("any keys")
def test_a_transactions_scan_shows_its_writes_from_before_across_chunks(db):
    filled(db, 80)
    model = dict(db.scan())
    with db.transaction() as t:
        for number in range(40):
            t.delete(key := b"k%05d" % (number + 2))
            del model[key]
            t.put(key := b"k%05d+" % (2 * number), b"new")
            model[key] = b"new"
        pairs = sorted(model.items())
        for limit in (0, 1, 3, 33, 79):
            assert list(t.scan(limit=limit)) == pairs[:limit]
            assert list(t.scan(reverse=True, limit=limit)) == pairs[::-1][:limit]
        scan = iter(t.scan())
        first = next(scan)
        t.put(b"z", b"later")
        t.delete(pairs[-1][0])
        assert [first, *scan] == pairs
        t.rollback()


def test_a_transaction_conflicts_where_a_key_it_read_was_written(db):
    filled(db, 2)
    with pytest.raises(marram.Conflict), db.transaction() as t:
        t.get(b"k00000")
        beside(db.put, b"k00000", b"theirs")
        t.put(b"k00001", b"mine")
    assert db.get(b"k00000") == b"theirs"
    assert db.get(b"k00001") == b"v1"
    db.put(b"still", b"works")


def test_a_transaction_conflicts_where_a_missing_key_it_read_was_made(db):
    with pytest.raises(marram.Conflict), db.transaction() as t:
        assert t.get(b"k") is None
        beside(db.put, b"k", b"theirs")
        t.put(b"k", b"mine")
    assert db.get(b"k") == b"theirs"


@needs("any keys")
def test_a_transaction_conflicts_where_a_range_it_read_was_written(db):
    filled(db, 3)
    with pytest.raises(marram.Conflict), db.transaction() as t:
        list(t.scan(b"k"))
        beside(db.put, b"k00001a", b"theirs")
        t.put(b"x", b"mine")
    with db.transaction() as t:
        list(t.scan(b"k"))
        beside(db.put, b"other", b"elsewhere")
        t.put(b"x", b"mine")
    assert db.get(b"x") == b"mine"


def conflicts(db, read, write, *arguments):
    """Return whether a write between read(t) and the commit makes that raise. It is undone then."""
    before = dict(db.scan(b"{t}"))
    try:
        with db.transaction() as t:
            read(t)
            beside(write, *arguments)
            t.put(b"{t}seen", b"")
    except marram.Conflict:
        return True
    else:
        return False
    finally:
        with db.batch() as batch:
            for key, _ in db.scan(b"{t}"):
                if key not in before:
                    batch.delete(key)
        db.put_many(before)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("scan", ["limit", "dict", "left early", "own writes"])
def test_a_scan_that_ends_early_conflicts_only_with_the_range_it_has_read(db, scan, reverse):
    def key(place):
        """The scan meets these keys in the order of `place`. The odd ones exist."""
        return b"{t}/%d" % (9 - place if reverse else place)

    def read(t):
        if scan == "dict":
            part = db.typed(bytes, bytes, "{t}/").on(getattr(t, "_thing", t))
            part = Blocking(t._loop, part) if isinstance(t, Blocking) else part
            rows = [(b"{t}/" + name, value) for name, value in part.scan(reverse=reverse, limit=2)]
        elif scan == "left early":
            rows = next(t.scan_chunks(b"{t}/", reverse=reverse, chunk=2))
        elif scan == "own writes":
            t.delete(key(1))
            t.put(key(0), b"")
            rows = list(t.scan(b"{t}/", reverse=reverse, limit=2))
        else:
            rows = list(t.scan(b"{t}/", reverse=reverse, limit=2))
        assert [name for name, _ in rows] == [key(scan != "own writes"), key(3)]

    db.put_many({key(place): b"" for place in (1, 3, 5, 7)})
    found = [place for place in range(1, 9) if conflicts(db, read, db.put, key(place), b"new")]
    assert found == [1, 2, 3]
    assert [place for place in (3, 5) if conflicts(db, read, db.delete, key(place))] == [3]


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_that_does_not_reach_its_limit_has_read_its_whole_range(db, reverse):
    def reading(limit):
        return lambda t: list(t.scan(b"{t}/", reverse=reverse, limit=limit))

    for stored in ({}, {b"{t}/5": b""}):
        db.put_many(stored)
        for key in (b"{t}/0", b"{t}/9"):
            found = [conflicts(db, reading(limit), db.put, key, b"") for limit in (0, 2, None)]
            assert found == [False, True, True]


@pytest.mark.slow
def test_the_expiry_of_a_key_beyond_a_scan_s_limit_is_no_conflict(db):
    db.put(b"{t}/1", b"first")
    db.put(b"{t}/2", b"brief", ttl=0.3)
    with db.transaction() as t:
        assert list(t.scan(b"{t}/", limit=1)) == [(b"{t}/1", b"first")]
        until(lambda: db.get(b"{t}/2") is None, "the key to expire")
        t.delete(b"{t}/1")
    assert db.count() == 0


@pytest.mark.slow
@needs("any keys")
def test_a_transaction_conflicts_where_a_key_it_read_has_expired(db):
    for read in (lambda t: t.get(b"lease"), lambda t: list(t.scan(b"l"))):
        was_shown, ttl = False, 0.05
        while not was_shown:
            db.put(b"lease", b"me", ttl=ttl)
            ttl *= 4  # a busy machine may look too late
            try:
                with db.transaction() as t:
                    was_shown = bool(read(t))
                    deadline = time.monotonic() + DEADLINE_S
                    while db.get(b"lease") is not None and time.monotonic() < deadline:
                        time.sleep(0.005)
                    read(t)  # a second read may find no key, which must not replace the first
                    t.put(b"guarded", b"by the holder of the lease")
            except marram.Conflict:
                pass  # also if it was past its deadline at once, and is removed only now
            else:
                assert not was_shown
                db.delete(b"guarded")
    assert db.get(b"guarded") is None


def test_a_transaction_that_only_writes_or_only_reads_never_conflicts(db):
    filled(db, 2)
    with db.transaction() as t:
        t.get(b"k00000")
        beside(db.put, b"k00000", b"theirs")
    with db.transaction() as t:
        beside(db.put, b"k00001", b"theirs")
        t.put(b"k00001", b"mine")
    assert db.get(b"k00001") == b"mine"


@needs("any keys")
def test_a_transaction_reads_what_was_there_at_its_start(db, face):
    filled(db, 2)
    with db.transaction() as t:
        begin(t, face, b"k00000")
        beside(db.put, b"k00000", b"theirs")
        assert t.get(b"k00000") == b"v0"
        assert list(t.scan()) == [(b"k00000", b"v0"), (b"k00001", b"v1")]


def test_a_transaction_left_by_an_exception_writes_nothing(db):
    with pytest.raises(ZeroDivisionError), db.transaction() as t:
        t.put(b"k", b"v")
        raise ZeroDivisionError
    assert db.count() == 0


@needs("any keys")
def test_a_transaction_sets_deadlines(db):
    with db.transaction() as t:
        t.put(b"k", b"v", ttl=100)
        t.put(b"l", b"v")
    assert 90 < db.ttl(b"k") <= 100
    assert db.ttl(b"l") is None


def test_a_transaction_says_why_it_has_no_collections(db):
    with db.transaction() as t:
        for name in ("hash", "list", "set", "sorted_set"):
            with pytest.raises(AttributeError, match="Change them through the handle"):
                getattr(t, name)
