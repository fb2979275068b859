"""On PostgreSQL, long values, stopped clients, few rights and old layouts hurt no other call."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest

import marram
from marram.foreign import postgres_sql
from marram.foreign.postgres_connection import _SETTINGS, Connection
from marram.foreign.postgres_hosts import Hosts, LoginFailed
from marram.foreign.postgres_url import parse_postgres_url
from tests.api.client.faces import driver_of
from tests.foreign.postgres_server import new_schema, postgres, shared
from tests.foreign.test_postgres import db, schema, sql, url  # noqa: F401
from tests.polling import until
from tests.ports import free_port
from tests.server.serving import DEADLINE_S

# ruff: noqa: F811 - the fixtures are imported
MIB = 1 << 20
EXPIRE_ALL = "UPDATE marram_keys SET deadline_ms = extract(epoch FROM now()) * 1000 - 300"
PAGE_VALUES = postgres_sql.PAGE_BYTES // MIB


@pytest.fixture
def role(sql, schema):
    """The URL of a role that has the grants which the manual lists for a writer."""
    sql.execute(f"""CREATE ROLE {schema} LOGIN PASSWORD 'secret';
        GRANT USAGE ON SCHEMA {schema} TO {schema};
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {schema}""")
    return shared().url(schema, f"{schema}:secret")


# -- the lock --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size_bytes", "last_words"),
    [(5000, b"3" * 2000), (4 * MIB, b"3" * 2000), (10, b";COMMIT AND")],
    ids=["in a value", "in a long value", "in the script"],
)
def test_a_client_that_stops_in_the_middle_of_a_commit_holds_no_lock(size_bytes, last_words):
    port, value, stopped, go_on = (
        free_port(),
        b"3" * size_bytes,
        threading.Event(),
        threading.Event(),
    )

    def forward(source, target):
        with suppress(OSError):
            while data := source.recv(4096):
                before, found, after = data.partition(last_words)
                target.sendall(before + found)
                if found and not stopped.is_set():
                    stopped.set()
                    go_on.wait(DEADLINE_S)
                target.sendall(after)
            target.shutdown(socket.SHUT_RDWR)

    with (
        ThreadPoolExecutor(4) as threads,
        postgres("fsync=off", port=port) as server,
        server.session() as session,
        socket.create_server(("127.0.0.1", 0)) as relay,
        marram.connect(server.url("app"), timeout=2) as other,
    ):

        def put():
            relayed = f"postgresql://marram@127.0.0.1:{relay.getsockname()[1]}/postgres?schema=app"
            with marram.connect(f"{relayed}&sslmode=disable", timeout=DEADLINE_S) as slow:
                slow.put(b"long", value)

        written = threads.submit(put)
        with relay.accept()[0] as near, socket.create_connection(("127.0.0.1", port)) as far:
            threads.submit(forward, near, far), threads.submit(forward, far, near)
            assert stopped.wait(DEADLINE_S)
            waiting = "SELECT FROM pg_stat_activity WHERE client_port > 0 AND wait_event = %s"
            until(lambda: session.execute(waiting, ["ClientRead"]).rowcount)
            other.put(b"short", b"")
            go_on.set()
            written.result(DEADLINE_S)
        assert other.get(b"long") == value


@pytest.mark.parametrize("mode", ["direct", "transaction"])
def test_commits_of_any_size_get_a_short_reply(mode, monkeypatch):
    send, sizes = Connection._send_script, []

    async def measured(*given):
        results = await send(*given)
        values = [r.get_value(0, n) or b"" for r in results for n in range(r.nfields * r.ntuples)]
        sizes.append(sum(map(len, values)))
        return results

    def work(number):
        value = os.urandom(number**3)
        keys = [b"%d/%d" % (number, each) for each in range(postgres_sql.FEW_PUTS)]
        with handle.transaction() as t:
            for key in keys[: postgres_sql.FEW_CHECKS]:
                t.get(key)
            for key in keys:
                t.put(key, value)
        jobs = handle.queue(str(number), bytes)
        for _ in range(2):
            jobs.put(value)
            with jobs.take() as job:
                assert job.value == value
        assert handle.get_many(keys) == [value] * len(keys)

    monkeypatch.setattr(Connection, "_send_script", measured)
    name = new_schema()
    with shared().pooler("transaction") as pooled, ThreadPoolExecutor(24) as threads:
        where = shared().url(name) if mode == "direct" else f"{pooled}?schema={name}"
        with marram.connect(where, timeout=DEADLINE_S) as handle:
            list(threads.map(work, range(30)))
            jobs = handle.queue("long", bytes)
            list(threads.map(jobs.put, [bytes(4000)] * 24))
            assert list(threads.map(lambda _: jobs.take().value, range(24))) == [bytes(4000)] * 24
    assert max(sizes) < 20_000


def test_a_commit_that_has_waited_for_the_lock_renews_no_key_that_has_expired(db, sql):
    db.put(b"k", b"v", ttl=3600)
    waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    with ThreadPoolExecutor() as threads, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        renewed = threads.submit(db.expire, b"k", 3600)
        until(lambda: sql.execute(waiting).rowcount)
        sql.execute("SELECT pg_sleep(0.002)")  # deadlines are whole milliseconds
        sql.execute(
            "UPDATE marram_keys SET deadline_ms = extract(epoch FROM clock_timestamp()) * 1000"
        )
    assert not renewed.result()


def test_quotes_in_keys_and_values_are_only_data(role, sql, schema):
    sql.execute(f"ALTER ROLE {schema} SET standard_conforming_strings = off")
    texts = [b"$$", b"'", b'"', b"\\", b"$1::bytea", b"{a,b}", b"NULL", b"\0", b";", b"marram_keys"]
    with shared().pooler("transaction") as pooled:
        for where in role, f"{pooled}?schema={schema}":
            with marram.connect(where) as handle:
                for pairs in {text: text for text in texts}, {b"".join(texts): b""}:
                    handle.clear()
                    handle.put_many(pairs)
                    assert dict(handle.scan()) == pairs


def test_a_long_commit_is_sent_in_hex_whatever_the_roles_bytea_output(role, sql, schema):
    sql.execute(f"""ALTER ROLE {schema} SET bytea_output = escape;
        ALTER TABLE marram_keys ADD CHECK (length(current_setting('marram.p0_2')) < 300000)""")
    with marram.connect(role) as writer:
        writer.put(b"k", bytes(100_000))
        assert writer.get(b"k") == bytes(100_000)


# -- bytes -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_of_long_values_is_bounded_in_bytes(db, reverse):
    pairs = [(b"%02d" % number, bytes([number]) * MIB) for number in range(3 * PAGE_VALUES)]
    db.put_many(pairs)
    ordered = pairs[::-1] if reverse else pairs
    with db.snapshot() as snapshot:
        for limit in None, 100:
            chunks = list(db.scan_chunks(reverse=reverse, limit=limit))
            assert chunks == [
                ordered[at:][:PAGE_VALUES] for at in range(0, len(pairs), PAGE_VALUES)
            ]
        db.put_many({key: b"new" for key, _ in pairs[::3]})
        chunks = list(snapshot.scan_chunks(reverse=reverse))
    assert [pair for chunk in chunks for pair in chunk] == ordered
    assert max(map(len, chunks)) <= 2 * PAGE_VALUES


def test_a_feed_reads_whole_commits_up_to_a_size(db):
    feed = db.watch(timeout=0)
    for number in range(2 * PAGE_VALUES):
        db.put_many({b"%d/a" % number: bytes(MIB), b"%d/b" % number: b""})
    assert [len(feed.source.more(0)) for _ in range(3)] == [2 * PAGE_VALUES, 2 * PAGE_VALUES, 0]


def test_old_history_is_removed_though_a_full_disk_refuses_each_expiry(db, sql):
    for number in range(5):
        db.put(b"%d" % number, b"", ttl=3600)
    sql.execute(f"""{EXPIRE_ALL}; UPDATE marram_head SET history_s = 0;
        CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER is_full BEFORE INSERT ON marram_history FOR ROW EXECUTE FUNCTION fail()""")
    driver_of(db)._upkeep_at_ns = 0
    with pytest.raises(marram.StoreFull):
        db.put(b"k", b"")
    assert sql.execute("SELECT FROM marram_history").rowcount == 1


def test_a_step_of_upkeep_is_bounded_in_bytes(db, sql):
    db.put_many({b"%d" % number: bytes(MIB) for number in range(3 * PAGE_VALUES)}, ttl=3600)
    sql.execute(EXPIRE_ALL)
    driver_of(db)._upkeep_at_ns = 0
    left = []
    for _ in range(3):
        db.put(b"k", b"")
        left.append(sql.execute("SELECT FROM marram_keys WHERE deadline_ms > 0").rowcount)
    assert left == [2 * PAGE_VALUES, PAGE_VALUES, 0]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size_bytes"), [(3 * PAGE_VALUES, MIB), (100, 1)])
@pytest.mark.parametrize("expires", [False, True])
def test_upkeep_keeps_up_with_commits_that_are_larger_than_its_steps(
    db, sql, monkeypatch, count, size_bytes, expires
):
    monkeypatch.setattr("marram.foreign.postgres._UPKEEP_ROWS", 20)
    monkeypatch.setattr("marram.foreign.postgres._UPKEEP_NS", 0)
    sql.execute("UPDATE marram_head SET history_s = 0")
    driver_of(db)._upkeep_at_ns = 0
    for turn in range(6):
        keys = [b"%d/%d" % (turn * expires, number) for number in range(count)]
        db.put_many(dict.fromkeys(keys, bytes(size_bytes)), ttl=3600)
        sql.execute(f"{EXPIRE_ALL} WHERE %s", [expires])
    assert sql.execute("SELECT FROM marram_keys").rowcount == count
    assert sql.execute("SELECT FROM marram_history").rowcount <= 2 * count


# -- upkeep, clocks and rights ---------------------------------------------------------------------


def test_history_and_marks_from_a_clock_that_was_far_ahead_are_trimmed(role, sql):
    with marram.connect(role) as writer:
        for _ in range(3):
            writer.put(b"k", b"")
        sql.execute("UPDATE marram_history SET made_ms = made_ms + 365 * 86400000::bigint")
        driver_of(writer)._upkeep_at_ns = 0
        writer.put(b"k", b"")
    for table in "marram_history", "marram_marks":
        assert sql.execute(f"SELECT sequence FROM {table} ORDER BY 1").fetchall() == [(4,), (5,)]


def test_a_writer_that_may_not_trim_the_history_says_so_once(role, sql, schema, caplog):
    sql.execute(f"REVOKE DELETE ON marram_history FROM {schema}")
    with marram.connect(role) as writer:
        writer.put(b"k", b"")
        sql.execute("UPDATE marram_head SET history_s = 0")
        driver_of(writer)._upkeep_at_ns = 0
        for _ in range(3):
            writer.put(b"k", b"")
    (record,) = caplog.records
    assert "not being removed" in record.message
    assert "permission denied for table marram_history" in record.message


@pytest.mark.slow
def test_history_and_marks_are_trimmed_in_a_database_that_publishes_all_tables(caplog):
    def rows_after_upkeep(login):
        with marram.connect(server.url("app", login)) as writer:
            for _ in range(5):
                driver_of(writer)._upkeep_at_ns = 0
                writer.put(b"k", b"")
        return [sql.execute(f"TABLE app.marram_{name}").rowcount for name in ("history", "marks")]

    with postgres("fsync=off", "wal_level=logical") as server, server.session() as sql:
        marram.connect(server.url("app")).close()
        sql.execute("""CREATE PUBLICATION everything FOR ALL TABLES;
            UPDATE app.marram_head SET history_s = 0;
            CREATE ROLE writer LOGIN PASSWORD 'secret'; GRANT USAGE ON SCHEMA app TO writer;
            GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA app TO writer""")
        assert (rows_after_upkeep("writer:secret"), caplog.records) == ([2, 2], [])

        sql.execute("ALTER TABLE app.marram_marks REPLICA IDENTITY DEFAULT")  # as 0.4 made it
        assert rows_after_upkeep("writer:secret") == [2, 7]
        (record,) = caplog.records
        assert 'ALTER TABLE "app".marram_marks REPLICA IDENTITY FULL' in record.message
        assert rows_after_upkeep("marram") == [2, 2]


def test_upkeep_does_not_read_the_deleted_rows_that_a_long_snapshot_keeps(db, sql, schema):
    def entries_read():
        """By upkeep in the indexes, if it runs in this session."""
        query = """SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) FROM pg_index
            WHERE indrelid = ANY('{marram_keys, marram_history, marram_marks}'::regclass[])"""
        deadline, sequence = driver_of(db)._searched
        with sql.transaction():
            before = sql.execute(query).fetchone()[0]
            for name, value in _SETTINGS.items():
                sql.execute("SELECT set_config(%s, %s, true)", (name, value))
            for text, *numbers in (
                (postgres_sql.DUE, deadline, sequence),
                (postgres_sql.EXPIRE, deadline, 100),
                (postgres_sql.RAISE_OLDEST, sequence, 100),
                (postgres_sql.TRIM, sequence, 100),
                (postgres_sql.TRIM_WATERMARKS, sequence),
            ):
                psycopg.RawCursor(sql).execute(text, numbers)
            return sql.execute(query).fetchone()[0] - before

    sql.execute("""INSERT INTO marram_keys SELECT n::text::bytea, '', 1, n
        FROM generate_series(1, 2000) AS n; UPDATE marram_head SET history_s = 0""")
    with shared().session() as report:
        report.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for _ in range(5):
            driver_of(db)._upkeep_at_ns = 0
            db.put(b"k", b"")
        assert len(db) == 1
        assert entries_read() < 200


@pytest.mark.slow
def test_a_role_that_may_not_write_to_the_log_gets_layout_1_only_if_it_asks():
    with postgres("fsync=off") as server, server.session() as sql:
        marram.connect(server.url("theirs")).close()
        sql.execute("""CREATE ROLE app LOGIN PASSWORD 'secret';
            GRANT CREATE ON DATABASE postgres TO app; GRANT USAGE ON SCHEMA theirs TO app;
            GRANT SELECT ON ALL TABLES IN SCHEMA theirs TO app""")
        found = "SELECT oid::regprocedure FROM pg_proc WHERE proname = 'pg_logical_emit_message'"
        for (function,) in sql.execute(found).fetchall():
            sql.execute(f"REVOKE EXECUTE ON FUNCTION {function} FROM PUBLIC")
        own = server.url("own", "app:secret")
        with pytest.raises(marram.Unsupported, match=r"pg_logical_emit_message.*layout=1"):
            marram.connect(own)
        assert not sql.execute("SELECT FROM pg_namespace WHERE nspname = 'own'").rowcount
        marram.connect(f"{own}&layout=1").close()
        with marram.connect(own) as db:
            db.put(b"k", b"v")
            db.sync()
            assert (db.get(b"k"), db.get_many([b"k"]), len(db)) == (b"v", [b"v"], 1)
            assert list(db.scan()) == list(db.scan(limit=1)) == [(b"k", b"v")]
            assert (list(db.watch(timeout=0)), db.stats()["layout"]) == ([], 1)
        with pytest.raises(marram.Unsupported, match=r"pg_logical_emit_message.*GRANT EXECUTE"):
            marram.connect(server.url("theirs", "app:secret"))


@pytest.mark.slow
def test_on_a_server_that_hides_its_log_a_store_is_read_and_migrated():
    with postgres("fsync=off") as server, server.session() as sql:
        with marram.connect(server.url("moved")) as db:
            db.put(b"k", b"v")
        # This is what Aurora does by default.
        sql.execute("""ALTER FUNCTION pg_catalog.pg_current_wal_lsn() RENAME TO hidden;
            CREATE FUNCTION pg_catalog.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE plpgsql AS
            $$ BEGIN RAISE 'wal_level must be logical' USING ERRCODE = '55000'; END $$""")
        with marram.connect(server.url("moved")) as db:
            with pytest.raises(marram.ServerError, match="`marram migrate`"):
                db.put(b"k", b"w")
            assert (db.get(b"k"), list(db.scan()), len(db)) == (b"v", [(b"k", b"v")], 1)
        with pytest.raises(marram.Unsupported, match=r"wal_level.*layout=1"):
            marram.connect(server.url("new"))
        with marram.connect(server.url("new") + "&layout=1") as db:
            migrate = ["migrate", server.url("moved"), "--connect", server.url("new")]
            subprocess.run([sys.executable, "-m", "marram", *migrate], check=True)
            db.put(b"l", b"w")
            assert db.get_many([b"k", b"l"]) == [b"v", b"w"]


@pytest.mark.slow
def test_calls_at_a_server_that_is_down_do_not_wait_for_each_others_connections():
    with (
        postgres("fsync=off") as server,
        marram.connect(server.url("app"), timeout=10 * DEADLINE_S) as handle,
        ThreadPoolExecutor(12) as threads,
    ):
        server.kill()
        for call in [threads.submit(handle.get, b"k") for _ in range(12)]:
            assert isinstance(call.exception(DEADLINE_S), marram.ConnectionLost)


def test_a_server_that_lacks_a_setting_is_refused_with_its_name(url, monkeypatch):
    monkeypatch.setitem(_SETTINGS, "from_the_future", "on")
    with pytest.raises(marram.Unsupported, match=r"from_the_future.*PostgreSQL 12"):
        marram.connect(url)


def test_a_write_whose_watermark_fails_is_in_doubt_and_readers_still_see_it(role, db, sql, schema):
    feed = db.watch(timeout=0)
    with marram.connect(role) as writer:
        sql.execute(f"REVOKE INSERT ON marram_marks FROM {schema}")
        with pytest.raises(marram.OutcomeUnknown, match="permission denied"):
            writer.put(b"k", b"v")
    assert (db.get(b"k"), [event.key for event in feed]) == (b"v", [b"k"])


def test_a_feed_reads_past_a_large_commit_whose_watermark_was_lost(db, sql):
    begin = db.position
    db.put_many({b"other/%d" % number: b"" for number in range(1100)})
    db.put(b"k", b"v")
    sql.execute("DELETE FROM marram_marks WHERE sequence > %s", [begin.sequence])
    assert [event.key for event in db.watch(b"k", after=begin, timeout=0)] == [b"k"]


def test_a_role_whose_transactions_are_read_only_can_read(role, db, sql, schema):
    db.put(b"k", b"v")
    sql.execute(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
    # A reader then has to wait for the disk by itself.
    sql.execute("DELETE FROM marram_marks WHERE sequence > 1")
    with marram.connect(role) as reader:
        assert reader.get(b"k") == b"v"
        assert not reader.compare_and_set(b"k", b"other", b"")
        assert reader.setdefault(b"k", b"") == b"v"
        with pytest.raises(marram.ReadOnly):
            reader.put(b"k", b"")


def test_row_security_hides_no_keys_and_works_with_a_policy(role, db, sql):
    db.put(b"k", b"v")
    with marram.connect(role) as before:
        sql.execute("ALTER TABLE marram_keys ENABLE ROW LEVEL SECURITY")
        with marram.connect(role) as after:
            for handle in before, after:
                with pytest.raises(marram.ServerError, match="a policy"):
                    handle.get(b"k")
        sql.execute("CREATE POLICY every_row ON marram_keys USING (true)")
        assert (before.increment(b"n"), before[b"k"], db[b"k"]) == (1, b"v", b"v")


@pytest.mark.parametrize("table", ["history", "head", "marks", "epochs"])
def test_a_policy_on_another_table_works_and_hides_no_keys(role, db, sql, table):
    db.put(b"k", b"v")
    sql.execute(f"ALTER TABLE marram_{table} ENABLE ROW LEVEL SECURITY")
    sql.execute(f"CREATE POLICY every_row ON marram_{table} USING (true)")
    with marram.connect(role) as handle:
        assert (handle.increment(b"n"), handle[b"k"]) == (1, b"v")
    sql.execute("ALTER TABLE marram_keys ENABLE ROW LEVEL SECURITY")
    with pytest.raises(marram.ServerError, match="a policy"), marram.connect(role) as handle:
        handle.get(b"k")


def test_a_role_without_usage_gets_a_clear_error(role, sql, schema):
    sql.execute(f"REVOKE USAGE ON SCHEMA {schema} FROM {schema}")
    with pytest.raises(marram.ServerError, match="permission denied for schema"):
        marram.connect(role)


@pytest.mark.parametrize("is_english", [True, False])
def test_threads_share_the_few_connections_that_a_role_may_have(
    role, sql, schema, is_english, monkeypatch
):
    if not is_english:
        monkeypatch.setattr("marram.foreign.postgres_hosts._NO_ROOM", ())
    sql.execute(f"ALTER ROLE {schema} CONNECTION LIMIT 2")
    with marram.connect(role, timeout=DEADLINE_S) as handle, ThreadPoolExecutor(12) as threads:
        handle.put(b"k", b"v")
        assert list(threads.map(handle.get, [b"k"] * 300)) == [b"v"] * 300


def test_a_busy_handle_opens_connections_again_after_a_login_has_failed(db, sql, monkeypatch):
    def fail_once(hosts):
        monkeypatch.setattr(Hosts, "log_in", log_in)
        raise LoginFailed("the server is restarting")

    log_in = Hosts.log_in
    monkeypatch.setattr("marram.foreign.postgres_pool._LOWERED_S", 0)
    db.put(b"k", b"v")
    with ThreadPoolExecutor(2) as threads, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        threads.submit(db.put, b"other", b"v")
        until(lambda: sql.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone())
        driver_of(db)._pool._close_idle()
        monkeypatch.setattr(Hosts, "log_in", fail_once)
        assert threads.submit(db.get, b"k").result(DEADLINE_S) == b"v"
    assert Hosts.log_in is log_in


def test_threads_share_the_few_connections_that_a_pooler_allows():
    with (
        shared().pooler("transaction", clients=2) as pooled,
        marram.connect(f"{pooled}?schema={new_schema()}", timeout=DEADLINE_S) as handle,
        ThreadPoolExecutor(12) as threads,
    ):
        handle.put(b"k", b"v")
        assert list(threads.map(handle.get, [b"k"] * 100)) == [b"v"] * 100


def test_a_quiet_watch_resumes_after_the_history_of_its_last_event_is_gone(db, sql):
    with db.watch(b"quiet", timeout=0) as feed:
        for _ in range(5):
            db.put(b"busy", b"")
        assert list(feed) == []
        sql.execute(
            "UPDATE marram_head SET oldest = 6; DELETE FROM marram_history WHERE sequence < 6"
        )
        feed.source._source._close_feed()  # as after a lost connection
        db.put(b"quiet", b"")
        assert next(feed).key == b"quiet"


def test_a_store_that_was_dropped_and_made_again_refuses_the_old_positions(db, url, sql, schema):
    db.put(b"k", b"old")
    snapshot, feed = db.snapshot(), db.watch(timeout=0)
    assert list(feed) == []
    sql.execute(f"DROP SCHEMA {schema} CASCADE")
    with marram.connect(url) as new:
        new.put_many({b"k": b"new"})
        new.put(b"later", b"")
    for call in (lambda: snapshot.get(b"k")), (lambda: next(feed)):
        with pytest.raises(marram.LogGone):
            call()


# -- the layout of 0.3 -----------------------------------------------------------------------------


@pytest.fixture
def layout_1(url):
    """Comes before the other fixtures, and creates the store as 0.3 did."""
    marram.connect(f"{url}&layout=1").close()


@pytest.mark.usefixtures("layout_1")
def test_layout_1_stays_until_a_url_asks_for_the_upgrade(url, role, sql):
    with marram.connect(role) as writer:
        begin = writer.position
        writer.put(b"k", bytes(10_000))
        writer.queue("jobs").put("first")
        assert writer.increment(b"n") == 1
        events = list(writer.watch(after=begin, timeout=0))
        assert writer.stats()["layout"] == 1
    with pytest.raises(marram.ServerError, match="permission denied"):
        marram.connect(f"{role}&upgrade=on")

    for _ in range(2):
        marram.connect(f"{url}&upgrade=on").close()

    with marram.connect(role) as writer:  # its grants hold for the new tables, too
        assert writer.stats()["layout"] == 2
        assert list(writer.watch(after=begin, timeout=0)) == events
        assert (writer.increment(b"n"), writer.queue("jobs").take().value) == (2, "first")
        assert writer.position.epoch == begin.epoch


def test_a_server_without_timelines_gets_layout_1_and_no_upgrade(url, monkeypatch):
    monkeypatch.setattr(postgres_sql, "TIMELINE", "SELECT no_such_function()")
    with marram.connect(f"{url}&layout=1") as handle:
        assert (handle.increment(b"n"), handle.stats()["layout"]) == (1, 1)
    with pytest.raises(marram.Unsupported, match="can't be upgraded"):
        marram.connect(f"{url}&upgrade=on")


def test_a_half_created_store_gets_layout_1_only_if_the_url_asks(url, schema, monkeypatch):
    monkeypatch.setattr(postgres_sql, "TIMELINE", "SELECT no_such_function()")
    with shared().session() as session:
        session.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
        session.execute(postgres_sql.CREATE_HEAD)
    with pytest.raises(marram.Unsupported, match="layout=1"):
        marram.connect(url)


def test_the_layout_in_a_url_is_only_for_a_new_store(db, url):
    with marram.connect(f"{url}&layout=1") as handle:
        assert handle.stats()["layout"] == 2
        assert parse_postgres_url(handle.target.url).wants_layout_1
    for options in "layout=0", "layout=1&upgrade=on":
        with pytest.raises(marram.InvalidArgument, match="layout"):
            marram.connect(f"{url}&{options}")
