"""commit_if() and exclusive transactions do the same on every handle of marram's own."""

from __future__ import annotations

import asyncio
import gc
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

import marram
from marram.api.client import router, shards, tcp
from marram.api.client.calls import Call
from marram.server.node import clients
from tests.api.client.faces import FACES, opened, url_of
from tests.beside import beside
from tests.server.serving import DEADLINE_S, Running, config_for
from tests.shared.test_processes import until


@pytest.fixture(scope="module", params=[*FACES, "VisitedSharedDB"])
def face(request, tmp_path_factory):
    with opened(request.param, tmp_path_factory.mktemp("face"), durability="none") as db:
        yield db


@pytest.fixture
def db(face):
    face.clear()
    return face


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Running(config_for(tmp_path_factory.mktemp("server"), durability="none")) as running:
        yield running


@pytest.mark.slow
def test_commit_if_writes_all_and_returns_the_sums_or_returns_what_it_found(db):
    check_commit_if(db)


def test_a_foreign_store_has_commit_if_but_no_exclusive_transactions(tmp_path):
    with opened("DictDB", tmp_path) as db:
        check_commit_if(db)
        with pytest.raises(marram.Unsupported, match="use run"):
            db.transaction(exclusive=True)


def check_commit_if(db):
    db.put_many({b"a": b"1", b"old": b"1"})
    db.put(b"n", b"5", ttl=100)
    writes, add = {b"a": b"2", b"old": None}, {b"n": -1, b"m": 2}
    failed = db.commit_if({b"a": b"0", b"b": None, b"old": b"1"}, writes, add)
    assert (bool(failed), failed.values) == (False, {b"a": b"1", b"b": None, b"old": b"1"})
    assert dict(db.scan()) == {b"a": b"1", b"old": b"1", b"n": b"5"}
    done = db.commit_if(failed.values, writes, add)
    assert (bool(done), done.values) == (True, {b"n": 4, b"m": 2})
    assert dict(db.scan()) == {b"a": b"2", b"n": b"4", b"m": b"2"}
    assert db.ttl(b"n") > 0
    assert db.commit_if({}, {})


def test_commit_if_changes_nothing_if_an_argument_or_a_sum_is_wrong(db):
    db.put_many({b"text": b"x", b"most": b"%d" % (2**63 - 1)})
    for expected, add in (
        ({}, {b"text": 1}),
        ({}, {b"most": 1}),
        ({}, {b"a": 1}),
        ({}, {b"n": 1.5}),
        ({"a": None}, {}),
        ({b"a": 1}, {}),
        ({b"": None}, {}),
        ([b"a"], {}),
    ):
        with pytest.raises(marram.InvalidArgument):
            db.commit_if(expected, {b"a": b"1"}, add)
    with pytest.raises(marram.InvalidArgument, match="timeout"):
        db.commit_if({}, {b"a": b"1"}, timeout=-1)
    assert db.get(b"a") is None


def test_writers_time_out_during_an_exclusive_transaction_and_readers_go_on(db):
    db.put(b"a", b"1")
    with db.transaction(exclusive=True) as t:
        t.put(b"b", t.get(b"a"))
        with pytest.raises(marram.Locked, match="nothing was written"):
            beside(db.commit_if, {}, {b"c": b"1"}, timeout=0.01)
        with pytest.raises(marram.Locked), db.transaction(exclusive=True, timeout=0):
            pass
        assert (db.get(b"a"), db.ttl(b"a"), db.hash(b"h").get(b"f")) == (b"1", None, None)
        assert (list(db.scan()), list(t.scan(start=b"b"))) == ([(b"a", b"1")], [(b"b", b"1")])
    with pytest.raises(KeyError), db.transaction(exclusive=True, timeout=None) as t:
        t.delete(b"a")
        raise KeyError
    assert db.commit_if({b"a": b"1", b"b": b"1", b"c": None}, {}, timeout=0)


def in_batch(db):
    with db.batch() as batch:
        batch.put(b"k", b"2")


def in_transaction(db):
    with db.transaction() as t:
        t.put(b"k", b"2")


WRITES = (
    lambda db: db.put(b"k", b"2"),
    lambda db: db.put(b"k", b"2", keep_ttl=True),
    lambda db: db.put_many({b"k": b"2"}),
    lambda db: db.delete(b"k"),
    lambda db: db.increment(b"k"),
    lambda db: db.commit_if({b"k": b"1"}, {b"k": b"2"}),
    lambda db: db.expire_many([b"k"], 0),
    lambda db: db.clear(),
    in_batch,
    in_transaction,
)


def test_every_kind_of_write_waits_and_then_sees_the_transaction(db, monkeypatch):
    waits, hold = threading.Event(), clients.Clients.hold
    monkeypatch.setattr(clients.Clients, "hold", lambda *args: (hold(*args), waits.set())[0])

    def is_waiting():
        store = getattr(getattr(db, "_thing", db), "_store", None)
        if store is not None:
            return bool(store.writer.write_lock._queue)
        return waits.is_set()

    if hasattr(db, "cached"):
        pytest.skip("its owner is another process, and the same as a server")
    with ThreadPoolExecutor(1) as pool:
        for write in WRITES:
            db.put(b"k", b"0")
            waits.clear()
            with db.transaction(exclusive=True) as t:
                writing = pool.submit(write, db)
                until(is_waiting)
                t.put(b"k", b"1")
            writing.result(DEADLINE_S)
            assert db.get(b"k") in (b"2", None)


@pytest.mark.slow
def test_exclusive_transactions_and_increments_lose_no_update(db):
    def in_turn():
        for _ in range(30):
            with db.transaction(exclusive=True, timeout=None) as t:
                t.put(b"n", b"%d" % (int(t.get(b"n", b"0")) + 1))
            db.commit_if({}, {}, {b"n": 1}, timeout=None)

    with ThreadPoolExecutor(3) as pool:
        for running in [pool.submit(in_turn) for _ in range(3)]:
            running.result(DEADLINE_S)
    assert db.get(b"n") == b"180"


def test_a_writer_is_let_in_between_two_transactions_of_one_thread(tmp_path):
    with marram.open(tmp_path, durability="none") as db, ThreadPoolExecutor(1) as pool:
        with db.transaction(exclusive=True):
            writing = pool.submit(db.hash(b"h").update, {b"f": b"1"})
            until(lambda: db.store.writer.write_lock._queue)
        with db.transaction(exclusive=True, timeout=None):
            assert db.hash(b"h")[b"f"] == b"1"
        writing.result(DEADLINE_S)


def test_the_lock_ends_with_a_transaction_that_is_dropped_or_cancelled(tmp_path, server):
    async def drop_and_cancel(opening):
        async with opening as db:
            t = await db.transaction(exclusive=True)
            waiting = asyncio.ensure_future(db.transaction(exclusive=True, timeout=None))
            for _ in range(20):
                await db.get(b"k")
                await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            del t
            gc.collect()
            assert await db.commit_if({}, {b"k": b"1"}, timeout=DEADLINE_S)

    asyncio.run(drop_and_cancel(marram.open_async(tmp_path, durability="none")))
    asyncio.run(drop_and_cancel(marram.connect_async(url_of(server))))


def say(db, *commands):
    return db._send(Call([text.encode().split() for text in commands], lambda replies: replies))


def test_the_lock_ends_with_its_connection_and_the_transaction_then_writes_nothing(server):
    with marram.connect(url_of(server)) as db, marram.connect(url_of(server)) as other:
        t = db.transaction(exclusive=True)
        t.put(b"lost", b"1")
        say(other, "CLIENT KILL TYPE normal")
        assert other.commit_if({}, {b"k": b"1"}, timeout=DEADLINE_S)
        with pytest.raises((marram.Conflict, marram.OutcomeUnknown)):
            t.commit()
        assert other.get(b"lost") is None


def test_the_writes_of_redis_clients_are_kept_out_too(server, monkeypatch):
    monkeypatch.setattr(clients, "LOCK_WAIT_S", 0.01)
    with marram.connect(url_of(server)) as db, db.transaction(exclusive=True):
        for commands in (["SET r 1"], ["EVAL return(1) 0"], ["MULTI", "SET r 1", "EXEC"]):
            assert "LOCKED" in say(db, *commands)[-1].text
        with pytest.raises(marram.Locked):
            beside(db.increment, b"r", ttl=1)  # MULTI
        assert say(db, "GET r", "PUBLISH c m", "EVAL_RO return(1) 0") == [None, 0, 1]


@pytest.fixture(params=["RemoteDB", "AsyncRemoteDB"])
def at_a_node(request, tmp_path):
    with opened(request.param, tmp_path, cluster="new", frame_port=0) as db:
        db.put(b"k", b"0")
        yield db


def test_a_lock_that_was_taken_during_an_election_is_released_before_the_next_try(
    at_a_node, monkeypatch
):
    """Such a snapshot has no slots. The error of an earlier try may still refer to it."""
    referred_to = []

    def are_enough_at_the_second_try(answers, *_, **__):
        referred_to.extend(answers)
        return len(referred_to) > 1

    monkeypatch.setattr(router, "_are_enough", are_enough_at_the_second_try)
    with at_a_node.transaction(exclusive=True) as t:
        t.put(b"k", b"1")
    assert at_a_node.get(b"k") == b"1"


def test_a_lock_is_released_if_the_rest_of_its_reply_is_an_error(at_a_node, monkeypatch):
    monkeypatch.setattr(shards, "slots_in", Mock(side_effect=marram.ProtocolError("no slots")))
    with pytest.raises(marram.ProtocolError):
        at_a_node.transaction(exclusive=True).__enter__()
    at_a_node.put(b"k", b"1")
    assert at_a_node.get(b"k") == b"1"


@pytest.mark.parametrize("refused", ["the opening", "a later call"])
@pytest.mark.parametrize("refusals", [1, 2])
def test_a_dropped_transaction_releases_its_lock_after_a_search_for_the_leader(
    server, monkeypatch, refusals, refused
):
    """The errors of that search must leave no cycle that refers to the transaction's frames."""

    def refuse_at_first(*_):
        if next(tries) < refusals:
            raise ConnectionRefusedError

    def drop_transaction():
        if refused == "the opening":
            monkeypatch.setattr(tcp, "start_probes", refuse_at_first)
        transaction = db.transaction(exclusive=True)
        if refused == "a later call":
            monkeypatch.setattr(tcp, "start_probes", refuse_at_first)
            assert db.get(b"absent") is transaction.get(b"absent") is None

    host, port = server.address()
    with marram.connect(f"{url_of(server)},{host}:{port}") as db, db.snapshot():
        tries = itertools.count()
        gc.disable()
        try:
            drop_transaction()
            db.put(b"k", b"1")
        finally:
            gc.enable()
    assert next(tries) > refusals
