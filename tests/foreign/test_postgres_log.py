"""With PostgreSQL's default settings, no key or value of a failed write is in the server's log."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.api.client.run_sync import block_on
from marram.foreign import postgres_sql
from tests.foreign.postgres_server import shared
from tests.foreign.test_postgres import blocked, db, grouped, schema, sql, url  # noqa: F401
from tests.polling import until
from tests.server.serving import DEADLINE_S

# ruff: noqa: F811 - the fixtures are imported
SECRET = b"canary"
AMOUNT = 918273645546372819


@pytest.fixture
def check_log():
    """Check the lines that a test has added to the server's log."""
    start = len(shared().log())
    yield
    log = shared().log()[start:]
    assert "STATEMENT:" in log
    for form in SECRET.decode(), SECRET.hex(), str(AMOUNT):
        assert form not in log


def transact(db):
    with db.transaction() as t:
        list(t.scan(SECRET))
        t.put(b"k", SECRET)


WRITES = [
    lambda db: db.put(SECRET, SECRET),
    lambda db: db.put(b"k", SECRET * 20_000),
    lambda db: db.put_many({b"%d" % number: SECRET for number in range(20)}),
    lambda db: db.delete(SECRET),
    lambda db: db.compare_and_set(b"k", SECRET, SECRET * 2),
    lambda db: db.increment(SECRET, AMOUNT),
    lambda db: db.queue("jobs", bytes).put(SECRET),
    transact,
]


@pytest.mark.parametrize("is_pooled", [False, True])
@pytest.mark.usefixtures("check_log")
def test_a_write_that_the_server_refuses_is_logged_without_its_data(db, sql, schema, is_pooled):
    sql.execute("""CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN RAISE 'no space left' USING ERRCODE = '53100'; END $$;
        CREATE TRIGGER fail BEFORE INSERT ON marram_history EXECUTE FUNCTION fail()""")

    def check_refused(handle):
        for write in WRITES:
            with pytest.raises(marram.StoreFull):
                write(handle)

    if not is_pooled:
        check_refused(db)
        return
    with (
        shared().pooler("transaction") as pooled,
        marram.connect(f"{pooled}?schema={schema}") as it,
    ):
        check_refused(it)


@pytest.mark.parametrize("ending", ["pg_cancel_backend", "pg_terminate_backend"])
@pytest.mark.usefixtures("check_log")
def test_a_write_that_waits_and_is_ended_shows_its_data_nowhere(db, sql, ending):
    with ThreadPoolExecutor(1) as thread, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        put = thread.submit(db.put, SECRET, SECRET)
        until(lambda: blocked(sql))
        assert SECRET.hex() not in str(sql.execute("SELECT query FROM pg_stat_activity").fetchall())
        sql.execute(f"SELECT {ending}(%s)", blocked(sql))
        assert isinstance(put.exception(DEADLINE_S), marram.Error)


@pytest.mark.usefixtures("check_log")
def test_a_group_that_fails_is_logged_without_its_data(db, sql):
    calls = [lambda: db.put(SECRET, SECRET), lambda: db.increment(b"n", AMOUNT)]
    with grouped(db, sql, *calls) as futures:
        sql.execute("""CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS
                $$ BEGIN RAISE 'refused'; END $$;
            CREATE TRIGGER fail BEFORE INSERT ON marram_history EXECUTE FUNCTION fail()""")
    assert [type(each.exception()) for each in futures] == [marram.ServerError] * 2


@pytest.mark.usefixtures("check_log")
def test_a_write_into_a_store_without_its_history_does_not_print_the_row(db, sql):
    sql.execute("TRUNCATE marram_history")
    for write in WRITES[:3]:
        with pytest.raises(marram.ServerError, match="history_is_empty"):
            write(db)


def test_a_locks_counter_that_is_no_number_raises_no_error_that_would_print_it(db):
    db.put(b"counter", SECRET)
    joining = db._db._job_steps.join_lock(b"counter", b"owner", 1000, 1)
    assert block_on(joining) == []
