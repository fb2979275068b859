"""Behind PgBouncer, stores stay apart and the other users of the pool notice nothing."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

import marram
from tests.foreign.postgres_server import new_schema, shared
from tests.server.serving import DEADLINE_S

# PgBouncer itself sets application_name, for each client that has one.
SESSION = """SELECT (SELECT array_agg(name || setting) FROM pg_settings
        WHERE source = 'session' AND name <> 'application_name'),
    (SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_listening_channels()),
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())"""


@pytest.fixture(params=["transaction", "session"])
def pooled(request):
    with shared().pooler(request.param) as url:
        yield url


def connect(url, schema):
    return marram.connect(f"{url}?schema={schema}", timeout=DEADLINE_S)


def test_clearing_one_schema_leaves_the_other(pooled):
    with connect(pooled, new_schema()) as one, connect(pooled, new_schema()) as two:
        one[b"who"], two[b"who"] = b"one", b"two"
        assert (one[b"who"], two[b"who"]) == (b"one", b"two")
        one.clear()
        assert (list(one.scan()), list(two.scan())) == ([], [(b"who", b"two")])


def test_no_state_is_left_in_the_pools_sessions(pooled):
    with connect(pooled, new_schema()) as db, db.watch(timeout=DEADLINE_S) as watch:
        assert db.queue("idle").take(timeout=0.1) is None  # on a session, this would listen
        db.put_many({b"%04d" % number: b"v" for number in range(600)})
        assert next(watch).key == b"0000"
        assert len(list(db.scan())) == 600
        # Two open transactions have both sessions of the pool in transaction mode.
        with psycopg.connect(pooled) as first, psycopg.connect(pooled) as second:
            found = [each.execute(SESSION).fetchone() for each in (first, second)]
    assert found == [(None, 0, 0, 0)] * 2


def test_writers_lose_nothing_whatever_the_application_has_set(pooled):
    schema = new_schema()
    with psycopg.connect(pooled) as first, psycopg.connect(pooled) as second:
        for each in first, second:
            each.execute("SET default_transaction_isolation = 'repeatable read'")
            each.execute("SET search_path = elsewhere")

    def work(number):
        with connect(pooled, schema) as db:  # they also create the store together
            for _ in range(10):
                db.increment(b"n")
            db.queue("jobs").put(number)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(4)))
    with marram.connect(shared().url(schema)) as db:
        assert (db[b"n"], db.position.sequence) == (b"40", 45)


def test_a_refused_write_leaves_the_connection_usable(pooled):
    schema = new_schema()
    with connect(pooled, schema) as db, shared().session() as sql:
        sql.execute(f"ALTER TABLE {schema}.marram_keys ADD CHECK (key <> 'b')")
        with pytest.raises(marram.ServerError, match="23514"):
            db[b"b"] = b""
        db[b"a"] = b""
        assert list(db) == [b"a"]


def test_a_schema_may_be_named_like_a_table():
    with marram.connect(shared().url("marram_keys")) as db:
        db[b"k"] = b"v"
        assert list(db) == [b"k"]
