"""With `lsm`, a watch reports the expiry of keys that are only in tables."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

import pytest

import marram
from marram.api.embedded import watch as local
from marram.storage.engines.lsm import deadlines
from marram.testing import FakeClock
from tests.api.client.faces import opened, url_of
from tests.server.serving import DEADLINE_S, serving


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def db(clock, tmp_path):
    """A store whose table has keys that expire after 10, 20 and 30 seconds, among many others."""
    with marram.open(tmp_path, engine="lsm", durability="none", env=clock.env) as db:
        with db.batch() as b:
            for number in range(3000):
                b.put(b"%04d" % number, bytes(50), ttl=None if number % 1000 else 10 + number / 100)
        db.checkpoint()
        yield db


@pytest.fixture
def reads(monkeypatch):
    """For each block that a search has read, the number of rows that it has decoded."""

    def due_blocks(*args):
        for block in real(*args):
            found.append(len(block[-1]))
            yield block

    found, real = [], deadlines._due_blocks
    monkeypatch.setattr(deadlines, "_due_blocks", due_blocks)
    return found


def expired(watch):
    event = next(watch)
    assert event.is_expired
    return event.key


@pytest.mark.slow
@pytest.mark.parametrize("face", ["DB", "AsyncDB", "SharedDB", "VisitedSharedDB", "RemoteDB"])
def test_a_key_in_a_table_expires_with_an_event(face, tmp_path):
    with opened(face, tmp_path, engine="lsm", durability="none") as db:
        watch = db.watch(timeout=DEADLINE_S)
        db.put(b"k", b"", ttl=1)
        db.checkpoint()
        assert (next(watch).kind, expired(watch)) == ("put", b"k")
        watch.close()


def test_a_table_is_passed_once_and_then_only_due_blocks_are_read(db, clock, reads, monkeypatch):
    monkeypatch.setattr(deadlines, "_SEARCHED_ROWS", 100)
    with db.watch(timeout=DEADLINE_S) as watch:
        db.store.expire_due(100)
        assert reads == []
        clock.advance(11)
        assert expired(watch) == b"0000"
        while db.store.expire_due(100) or db.store.expiry.is_searching:
            pass
        assert len(reads) > 20 and sum(reads) < 1000
        for key in (b"1000", b"2000"):
            reads.clear()
            clock.advance(10)
            assert expired(watch) == key
            assert len(reads) <= 3


def test_a_watch_goes_on_with_a_long_search_without_a_pause(db, clock, monkeypatch):
    monkeypatch.setattr(deadlines, "_SEARCHED_ROWS", 1)
    monkeypatch.setattr(local, "_EXPIRY_CHECK_S", 2 * DEADLINE_S)
    clock.advance(40)
    with db.watch(b"2000", timeout=DEADLINE_S) as watch:
        assert expired(watch) == b"2000"


def test_a_store_without_a_watch_searches_no_table(db, clock, reads):
    db.watch().close()
    db.put(b"other", b"")
    db.checkpoint()  # the closed watch can no longer resume
    with db.watch(b"marram-queues/"):
        clock.advance(40)
        assert (db.store.expire_due(100), reads) == (0, [])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_watch_that_resumes_gets_the_keys_that_expired_meanwhile(restarts, clock, tmp_path):
    opening = partial(marram.open, tmp_path, engine="lsm", durability="none", env=clock.env)
    with ExitStack() as stack:
        db = stack.enter_context(opening(replica_log_bytes=1 << 20))
        db.put_many({b"a": b"", b"b": b""}, ttl=10)
        with db.watch() as watch:
            db.checkpoint()
        if restarts:
            db.close()
            db = stack.enter_context(opening(replica_log_bytes=1 << 20))
        clock.advance(11)
        db.put(b"z", b"")
        db.checkpoint()
        db.compact()
        events = db.watch(after=watch.position, timeout=0)
        assert sorted(event.key for event in events if event.is_expired) == [b"a", b"b"]
        events.close()
    with opening() as db:
        db.put(b"z", b"")
        db.checkpoint()
    assert not (tmp_path / "watched").exists()


def test_the_first_watch_of_a_store_that_keeps_its_log_gets_earlier_expiries(clock, tmp_path):
    options = {"engine": "lsm", "durability": "none", "replica_log_bytes": 1 << 20}
    with marram.open(tmp_path, env=clock.env, **options) as db:
        db.put(b"k", b"", ttl=10)
        position = db.position
        db.checkpoint()
        clock.advance(11)
        db.put(b"z", b"")
        db.checkpoint()
        db.compact()
        with db.watch(after=position, timeout=0) as events:
            assert [event.key for event in events if event.is_expired] == [b"k"]


def test_a_server_without_a_kept_log_remembers_a_watch_across_its_restart(tmp_path):
    for has_had_watch in (False, True):
        with (
            serving(tmp_path, engine="lsm", replica_log_bytes=0) as server,
            marram.connect(url_of(server)) as db,
        ):
            assert bool(server.server.store.expiry.watches) == has_had_watch
            db.watch().close()


def test_a_compaction_drops_no_key_before_an_open_watch_has_its_event(db, clock):
    with db.watch(b"0000", timeout=DEADLINE_S) as watch:
        clock.advance(40)
        db.put(b"other", b"")
        db.checkpoint()
        db.compact()
        assert expired(watch) == b"0000"


def test_a_key_that_was_renewed_or_replaced_does_not_expire(db, clock):
    db.expire(b"0000", 600)
    db.put(b"1000", b"")
    db.checkpoint()
    with db.watch(timeout=DEADLINE_S) as watch:
        clock.advance(40)
        assert expired(watch) == b"2000"
        assert b"0000" in db and b"1000" in db


def test_a_key_whose_deletion_has_failed_is_found_again(db, clock):
    with db.watch(timeout=DEADLINE_S) as watch:
        clock.advance(11)
        with db.store.lock:
            assert db.store.engine.find_expired(db.store.now_ms(), 100) == [(0, b"0000")]
        assert expired(watch) == b"0000"
