"""A handle never answers from an outdated, an empty or a half restored store."""

from __future__ import annotations

import multiprocessing
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.api.recipes.passing import is_passing
from tests.api.client.faces import driver_of
from tests.foreign.postgres_server import postgres
from tests.foreign.test_postgres import db, run, schema, sql, url  # noqa: F401
from tests.foreign.test_postgres_failover import SETTINGS, connect, replicated
from tests.polling import until
from tests.server.serving import DEADLINE_S

# ruff: noqa: F811 - the fixtures are imported
pytestmark = pytest.mark.slow


def test_no_handle_uses_an_old_primary_that_has_started_again():
    with replicated(is_synchronous=True) as (old, new, url):
        with old.session() as sql:
            sql.execute("CREATE ROLE plain LOGIN PASSWORD 'p' IN ROLE marram")
        both = url.replace("marram@", "plain:p@")
        with connect(both) as busy, connect(both) as idle:
            old.kill()
            new.promote()
            busy[b"k"] = b"new"
            old.start()
            for call in (lambda: connect(both)), (lambda: idle.put(b"k", b"lost")):
                with pytest.raises(marram.ConnectionLost, match="stop the old primary"):
                    call()
            assert busy[b"k"] == b"new"
            new.kill()
            with pytest.raises(marram.ConnectionLost, match="stop the old primary"):
                busy.get(b"k")
            old.kill()
            new.start()
            assert busy[b"k"] == idle[b"k"] == b"new"


def test_an_old_primary_is_refused_however_the_url_names_or_chooses_servers(tmp_path, monkeypatch):
    with replicated(is_synchronous=False) as (_, new, url):
        hosts, ports, _ = url.partition("?")[2].split("&")
        (tmp_path / "services").write_text(f"[shop]\n{hosts}\n{ports}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        urls = [f"{url}&target_session_attrs={wanted}" for wanted in ("any", "prefer-standby")]
        urls.append("postgresql://marram@/postgres?schema=app&service=shop")
        for each in urls:
            connect(each).close()
        new.promote()
        for each in urls:
            with pytest.raises(marram.ConnectionLost, match="stop the old primary"):
                connect(each)


def test_a_wiped_server_gets_no_store_and_a_read_only_server_keeps_no_reader():
    with postgres(*SETTINGS) as one, postgres(*SETTINGS) as two, one.session() as sql:
        both = one.url_with(two, "app")
        with connect(two.url("app")) as db:
            db[b"k"] = b"two"
        with connect(both) as db:
            assert db[b"k"] == b"two"
        with connect(one.url("app")) as db:
            db[b"k"] = b"one"
        with connect(both) as db, ThreadPoolExecutor(4) as threads:
            assert set(threads.map(db.get, [b"k"] * 40)) == {b"one"}
            sql.execute("ALTER SYSTEM SET default_transaction_read_only = on")
            sql.execute("SELECT pg_reload_conf()")
            until(lambda: db[b"k"] == b"two")
            assert set(threads.map(db.get, [b"k"] * 40)) == {b"two"}


def test_programs_that_start_together_create_one_store_beside_a_standby():
    def epoch_of(url):
        with connect(url) as db:
            return db.position.epoch

    with replicated(is_synchronous=True) as (one, two, _), ThreadPoolExecutor(6) as threads:
        assert len(set(threads.map(epoch_of, [one.url_with(two, "new")] * 6))) == 1


def test_a_handle_does_not_create_its_store_a_second_time(db, sql, schema):
    db[b"k"] = b"v"
    sql.execute(f"DROP SCHEMA {schema} CASCADE")
    sessions = "FROM pg_stat_activity WHERE application_name = 'marram'"
    until(lambda: not sql.execute(f"SELECT pg_terminate_backend(pid) {sessions}").rowcount)
    with pytest.raises(marram.ConnectionLost, match="has lost the store"):
        db.get(b"k")


TRUNCATE = "TRUNCATE " + ", ".join(
    f"app.marram_{name}" for name in ("head", "keys", "history", "marks", "epochs")
)


@pytest.mark.parametrize("login", ["marram", "writer:p"])
@pytest.mark.parametrize(
    ("emptying", "options"),
    [
        ("DROP SCHEMA app CASCADE", []),
        ("DROP DATABASE postgres WITH (FORCE)", ["--create"]),
        ("ALTER TABLE app.marram_keys DROP CONSTRAINT marram_keys_pkey", ["-c", "--if-exists"]),
        (TRUNCATE, ["--data-only"]),
    ],
    ids=["schema", "database", "clean", "data"],
)
def test_at_each_step_of_a_restore_a_call_is_right_or_its_error_makes_workers_wait(
    login, emptying, options
):
    with postgres(*SETTINGS) as server:
        connect(server.url("app")).close()
        server.restore(b"""CREATE ROLE writer LOGIN PASSWORD 'p';
            GRANT USAGE ON SCHEMA app TO writer; GRANT ALL ON ALL TABLES IN SCHEMA app TO writer""")
        with connect(server.url("app", login)) as db:
            db[b"k"] = b"v"
            calls = [
                lambda: db.get(b"k") == b"v",
                lambda: db.get_many([b"k"]) == [b"v"],
                lambda: list(db.scan(limit=1)) == [(b"k", b"v")],
                lambda: list(db.scan()) == [(b"k", b"v")],
                lambda: len(db) == 1,
                lambda: db.put(b"k", b"v") is None,
                lambda: not db.compare_and_set(b"k", None, b"lost"),
                lambda: db.queue("q").take(timeout=0) is None,
            ]
            # psql would refuse the \unrestrict of a newer pg_dump in a part without its \restrict.
            dump = re.sub(rb"(?m)^.(un)?restrict .*|^.connect .*", b"", server.dump(*options))
            steps = re.split(rb"(?m)^(?=-- (?:Data for )?Name: |DROP |ALTER .* DROP )", dump)
            for step in (emptying.encode(), *steps[1:]):
                is_outside = re.search(rb"(DROP|CREATE) DATABASE", step)
                server.restore(step, database="template1" if is_outside else "postgres")
                for call in calls:
                    driver_of(db)._upkeep_at_ns = 0
                    assert is_right_or_waits(call), step
            assert all(call() for call in calls)


def is_right_or_waits(call):
    try:
        return call()
    except marram.Error as error:
        if not is_passing(error):
            raise
        return True


def test_a_new_handle_is_refused_while_a_dump_is_being_restored():
    with postgres(*SETTINGS) as server:
        connect(url := server.url("app")).close()
        dump = re.sub(rb"(?m)^.(un)?restrict .*", b"", server.dump())
        for stop in b"COPY app.marram_epochs", b"COPY app.marram_keys", b"ALTER TABLE ONLY":
            server.restore(b"DROP SCHEMA app CASCADE;" + dump[: dump.index(stop)])
            with pytest.raises(marram.ServerError, match="restore"):
                connect(url)


def test_commands_create_a_store_only_where_they_would_in_a_directory(run, url, tmp_path):
    marram.open(tmp_path / "a").close()
    for command in (
        ("dump", "--connect", url),
        ("scan", "--connect", url),
        ("queue", "list", "--connect", url),
        ("migrate", url, "--dir", tmp_path / "b"),
        ("migrate", tmp_path / "a", "--connect", url, "--no-create"),
    ):
        assert "holds no store" in run(*command, status=1)
    run("queue", "put", "q", "1", "--connect", url)


@pytest.mark.parametrize("place", ["URL", "PGOPTIONS", "service"])
def test_a_search_path_is_not_taken_for_the_schema(run, url, schema, place, tmp_path, monkeypatch):
    (tmp_path / "services").write_text("[shop]\noptions=-c SEARCH_PATH=tenant\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGOPTIONS", "-c search_path=tenant" if place == "PGOPTIONS" else "")
    path = {"URL": "&options=-csearch_path%3Dtenant", "service": "&service=shop"}.get(place, "")
    unnamed = url.removesuffix(f"&schema={schema}") + path
    with pytest.raises(marram.InvalidArgument, match="schema=marram"):
        marram.connect(unnamed)
    assert "search_path of" in run("queue", "put", "q", "1", "--connect", unnamed, status=1)
    marram.connect(url + path).close()


def test_a_search_path_may_name_only_the_usual_schemas(monkeypatch):
    with postgres(*SETTINGS) as server:
        url = server.url("app").removesuffix("&schema=app")
        for path in "public", '"marram"', r"marram,\ PUBLIC -c jit=off":
            monkeypatch.setenv("PGOPTIONS", f"-c search_path={path}")
            with connect(url) as db:
                assert db.setdefault(b"first", path.encode()) == b"public"
        for path in "public2", r"public,\ tenant", '"Public"', "public --search-path=tenant":
            monkeypatch.setenv("PGOPTIONS", f"-c search_path={path}")
            with pytest.raises(marram.InvalidArgument, match="schema=marram"):
                connect(url)


def test_a_block_guards_its_store_whatever_the_options_of_another_url(db, url):
    with connect(f"{url}&application_name=other&create=off") as other, db.transaction() as t:
        with pytest.raises(marram.InvalidArgument, match="inside a transaction"):
            other[b"k"] = b"v"
        other.queue("q").put(1, on=t)
    with connect(f"{url}_2") as apart, db.transaction():
        apart[b"k"] = b"v"


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_cannot_commit_its_parents_transaction(db):
    def in_child():
        with pytest.raises(marram.Forked):
            t.commit()
        db.run(lambda own: own.put(b"child", b""))

    with db.transaction() as t:
        t.put(b"parent", b"")
        child = multiprocessing.get_context("fork").Process(target=in_child)
        child.start()
        child.join(DEADLINE_S)
        t.rollback()
    assert (child.exitcode, list(db)) == (0, [b"child"])


def test_reads_work_behind_a_pooler_that_remembers_a_read_only_server():
    with postgres(*SETTINGS) as server, server.session() as sql:
        sql.execute("ALTER ROLE marram SET default_transaction_read_only = on")
        # The pooler greets every client with the settings of its first session.
        with server.pooler("transaction") as pooled:
            sql.execute("ALTER ROLE marram RESET default_transaction_read_only")
            others = "FROM pg_stat_activity WHERE datname = 'postgres' AND pid <> pg_backend_pid()"
            until(lambda: not sql.execute(f"SELECT pg_terminate_backend(pid) {others}").rowcount)
            with connect(pooled) as db:
                db[b"k"] = b"v"
                assert db[b"k"] == b"v"


def test_a_trigger_may_write_to_a_table_that_has_row_security():
    with postgres(*SETTINGS) as server:
        connect(server.url("app")).close()
        server.restore(b"""SET search_path = app; CREATE TABLE audit (key bytea);
            ALTER TABLE audit ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON audit USING (true);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN INSERT INTO app.audit VALUES (NEW.key); RETURN NEW; END';
            CREATE TRIGGER note AFTER INSERT ON marram_keys FOR EACH ROW EXECUTE FUNCTION note();
            CREATE ROLE writer LOGIN PASSWORD 'p';
            GRANT USAGE ON SCHEMA app TO writer; GRANT ALL ON ALL TABLES IN SCHEMA app TO writer""")
        with connect(url := server.url("app", "writer:p")) as db:
            db[b"k"] = b"v"
        server.restore(b"ALTER TABLE app.marram_keys ENABLE ROW LEVEL SECURITY")
        with pytest.raises(marram.ServerError, match="policy"), connect(url) as db:
            db.get(b"k")


def test_the_error_for_a_renamed_primary_key_names_the_way_out(db, sql, schema):
    sql.execute(f"ALTER INDEX {schema}.marram_keys_pkey RENAME TO rebuilt_pkey")
    with pytest.raises(marram.Error, match="rename its primary key"):
        db.get(b"k")
