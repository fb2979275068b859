"""On a replicated PostgreSQL, nothing is shown before it is durable, and every loss is reported."""

from __future__ import annotations

import asyncio
import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import marram
from marram.api.client.run_sync import block_on
from marram.foreign import postgres_pool
from marram.foreign.postgres import PostgresDriver
from tests.api.client.faces import driver_of
from tests.beside import beside
from tests.foreign.postgres_server import postgres
from tests.polling import until
from tests.server.serving import DEADLINE_S

pytestmark = pytest.mark.slow

SETTINGS = "fsync=off", "shared_buffers=16MB"
ANY = "&target_session_attrs=any"
AWAY = marram.ConnectionLost, marram.OutcomeUnknown
WAITING = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@contextmanager
def replicated(*, is_synchronous):
    """A primary with the store `app`, its standby, and the URL of both."""
    with postgres(*SETTINGS) as primary:
        marram.connect(primary.url("app")).close()
        with postgres(*SETTINGS, primary=primary) as standby, primary.session() as sql:
            if is_synchronous:
                sql.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
                sql.execute("SELECT pg_reload_conf()")
            state = "sync" if is_synchronous else "async"
            query = f"SELECT FROM pg_stat_replication WHERE sync_state = '{state}'"
            until(lambda: sql.execute(query).rowcount)
            yield primary, standby, primary.url_with(standby, "app")


def connect(url):
    return marram.connect(url, timeout=DEADLINE_S)


def test_no_answer_shows_a_commit_that_the_synchronous_standby_lacks():
    with (
        ThreadPoolExecutor(13) as threads,
        replicated(is_synchronous=True) as (primary, standby, url),
        primary.session() as sql,
        ExitStack() as stack,
    ):
        db, *others = (stack.enter_context(connect(url)) for _ in range(13))
        db.put_many({b"deleted": b"old", b"untouched": b"old"})
        before, feed, idle = db.snapshot(), db.watch(), db.watch(b"quiet", timeout=0)
        standby.kill()
        calls = [
            lambda it: it.commit_if({}, {b"deleted": None, b"new": b"new"}).committed,
            lambda it: it.get(b"new") == b"new",
            lambda it: it.get(b"deleted") is None,
            lambda it: it.get_many([b"new"]) == [b"new"],
            lambda it: it.get_many([b"untouched", b"deleted"]) == [b"old", None],
            lambda it: len(list(it.scan())) == 2,
            lambda it: next(it.scan(limit=1))[0] == b"new",
            lambda it: it.count(b"new") == 1,
            lambda it: it.position > before.position,
            lambda it: not it.delete(b"deleted"),
            lambda it: not it.compare_and_set(b"new", None, b"mine"),
            lambda _: next(feed).key == b"deleted",
        ]
        futures = []
        for call, handle in zip(calls, others, strict=True):
            futures.append(threads.submit(call, handle))
            until(lambda: futures[-1].done() or sql.execute(WAITING).rowcount == len(futures))
            assert not futures[-1].done(), f"call {len(futures)} has answered"

        connect(url).close()
        assert (db.get(b"untouched"), list(idle)) == (b"old", [])
        assert db.get_many([b"untouched", b"never"]) == [b"old", None]
        assert dict(before.scan()) == {b"deleted": b"old", b"untouched": b"old"}
        standby.start()
        assert [future.result(DEADLINE_S) for future in futures] == [True] * len(calls)


def test_writers_of_different_handles_wait_for_the_standby_together():
    with (
        ThreadPoolExecutor(4) as threads,
        replicated(is_synchronous=True) as (primary, standby, url),
        primary.session() as sql,
        ExitStack() as stack,
    ):
        handles = [stack.enter_context(connect(url)) for _ in range(4)]
        stack.enter_context(primary.session()).execute(
            "SELECT pg_advisory_lock_shared('app.marram_head'::regclass::int, 2)"  # an idle watch
        )
        standby.kill()
        futures = [threads.submit(db.put, b"%d" % n, b"") for n, db in enumerate(handles)]
        until(lambda: sql.execute(WAITING).rowcount == 4)
        standby.start()
        assert [future.result(DEADLINE_S) for future in futures] == [None] * 4


def test_a_write_whose_wait_for_the_standby_is_cancelled_is_not_acknowledged():
    with (
        ThreadPoolExecutor(1) as threads,
        replicated(is_synchronous=True) as (primary, standby, url),
        primary.session() as sql,
        primary.pooler("transaction") as pooled,
    ):
        sql.execute("ALTER SYSTEM SET client_min_messages = error")  # hides the server's warning
        sql.execute("SELECT pg_reload_conf()")
        until(lambda: sql.execute("SHOW client_min_messages").fetchone() == ("error",))
        standby.kill()
        for where in url, f"{pooled}?schema=app":
            with connect(where) as db:
                written = threads.submit(db.put, b"k", b"v")
                until(lambda: sql.execute(WAITING).rowcount)
                sql.execute(WAITING.replace("SELECT", "SELECT pg_cancel_backend(pid)"))
                with pytest.raises(marram.OutcomeUnknown, match="cancelled"):
                    written.result(DEADLINE_S)


def test_queued_calls_do_not_wait_for_a_silent_server_one_after_the_other():
    async def crowd(url):
        async with await marram.connect_async(url, timeout=0.5) as db:
            for call in (lambda: db.put(b"k", b"")), (lambda: db.get(b"k")):
                calls = [call() for _ in range(300)]
                errors = await asyncio.gather(*calls, return_exceptions=True)
                assert all(isinstance(error, AWAY) for error in errors)
                assert sum("was not sent" in str(error) for error in errors) > 200

    with replicated(is_synchronous=True) as (_, standby, url):
        standby.kill()
        asyncio.run(crowd(url))


def test_a_handle_follows_a_switchover_behind_a_pooler_for_each_server():
    """PgBouncer keeps its clients' connections, and tells new clients its server's first role."""
    with (
        replicated(is_synchronous=True) as (primary, standby, _),
        primary.pooler("transaction") as one,
        standby.pooler("transaction") as two,
    ):
        url = f"{one.removesuffix('/postgres')},{two.partition('@')[2]}?schema=app"
        with connect(url) as reader, connect(url) as writer:
            writer[b"k"] = b"old"
            primary.demote()
            standby.promote()
            with connect(standby.url("app")) as direct:
                direct[b"k"] = b"new"
            with connect(url) as late:
                assert (reader[b"k"], late[b"k"]) == (b"new", b"new")
            with suppress(marram.ReadOnly):
                writer[b"k"] = b"refused, if it is sent on the old connection"
            writer[b"k"] = b"newer"
        with connect(f"{one}?schema=app&target_session_attrs=any") as replica:
            assert replica[b"k"] == b"old"
        primary.kill()  # its pooler still accepts logins
        with marram.connect(url, timeout=1) as late:
            assert late[b"k"] == b"newer"


def test_a_handle_finds_the_primary_among_the_hosts_of_a_service_file(tmp_path, monkeypatch):
    with replicated(is_synchronous=False) as (primary, standby, _), primary.session() as sql:
        hosts, ports, _ = standby.url_with(primary, "app").partition("?")[2].split("&")
        (tmp_path / "services").write_text(f"[shop]\n{hosts}\n{ports}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        url = "postgresql://marram@/postgres?schema=app"
        with connect(f"{url}&service=shop") as db:
            db[b"k"] = b"v"
        sql.execute("ALTER ROLE marram SET default_transaction_read_only = on")
        monkeypatch.setenv("PGSERVICE", "shop")
        with connect(url) as reader:
            assert reader[b"k"] == b"v"


class Load:
    """Writers, and workers on a queue, which note what was acknowledged."""

    def __init__(self, url):
        self.url, self.stop = url, threading.Event()
        self.written, self.added, self.done = [], [], []

    def write(self, name):
        with connect(self.url) as db:
            jobs = db.queue("jobs", str)
            for number in itertools.takewhile(lambda _: not self.stop.is_set(), itertools.count()):
                key = f"key/{name}/{number}"
                with suppress(*AWAY):
                    db.put(key.encode(), b"v")
                    self.written.append(key.encode())
                    jobs.put(key)
                    self.added.append(key)

    def work(self, is_last):
        with connect(self.url) as db:
            jobs = db.queue("jobs", str, lease=1, attempts=1000)
            while not self.stop.is_set() or (is_last and any(jobs.counts())):
                with suppress(*AWAY, marram.JobLost):
                    if job := jobs.take(timeout=0.1):
                        with job:
                            self.done.append(job.value)

    def goes_on(self):
        goals = [(notes, len(notes) + 30) for notes in (self.written, self.added, self.done)]
        until(lambda: all(len(notes) >= goal for notes, goal in goals))


def test_a_synchronous_failover_loses_no_write_no_job_and_no_event():
    with replicated(is_synchronous=True) as (primary, standby, url), connect(url) as db:
        load, begin, events = Load(url), db.position, []
        feed = db.watch(b"key/")

        def follow():
            events.extend(itertools.takewhile(lambda event: event.key != b"key/end", feed))

        with ThreadPoolExecutor(6) as threads:
            follower = threads.submit(follow)
            try:
                busy = [threads.submit(load.write, name) for name in "abc"]
                busy += [threads.submit(load.work, False) for _ in range(2)]
                load.goes_on()
                primary.kill()
                standby.promote()
                load.goes_on()
                load.stop.set()
                assert [future.result(DEADLINE_S) for future in busy] == [None] * 5
                load.work(is_last=True)
                stored = [key for key, _ in db.scan(b"key/")]
                db.put(b"key/end", b"")
                follower.result(DEADLINE_S)
            finally:
                load.stop.set()
                feed.close()

        assert set(load.written) <= set(stored)
        assert set(load.added) <= set(load.done)
        assert sorted(event.key for event in events) == stored
        assert db.position.epoch > begin.epoch
        assert list(db.watch(b"key/", after=begin, timeout=0))[:-1] == events


def test_an_asynchronous_failover_reports_every_loss_and_keeps_what_survived(monkeypatch):
    with replicated(is_synchronous=False) as (primary, standby, url), connect(url) as db:
        db.put(b"balance", b"50")
        kept, kept_snapshot, kept_transaction = db.position, db.snapshot(), db.transaction()
        kept_transaction.put(b"copy", kept_transaction.get(b"other") or b"none")
        with connect(f"{standby.url('app')}&target_session_attrs=any") as replica:
            until(lambda: replica.position == kept)
        standby.kill()
        db.put(b"lost", b"")
        db.put(b"balance", b"100")
        lost, snapshot, transaction = db.position, db.snapshot(), db.transaction()
        transaction.put(b"balance", b"%d" % (int(transaction.get(b"balance")) - 10))
        feed, restarting, copy = db.watch(timeout=0), db.watch(snapshot=True, timeout=0), {}
        assert list(feed) == []
        for event in restarting:
            event.apply(copy)
        driver, commit = driver_of(db), driver_of(db).commit

        async def fail_over_first(changes):
            """Between the read and the commit of commit_if(), the same sequences are used again."""
            monkeypatch.undo()
            primary.kill()
            standby.start()
            standby.promote()
            with connect(url) as other:
                with pytest.raises(marram.LogGone):  # also before the next epoch has begun
                    snapshot.get(b"balance")
                other.put(b"new", b"")
                other.put(b"balance", b"5")
                assert other.position.sequence == lost.sequence
            return await commit(changes)

        monkeypatch.setattr(driver, "commit", fail_over_first)
        assert db.commit_if({}, {}, add={b"balance": 0}).values == {b"balance": 5}

        for call, error in [
            (lambda: snapshot.get(b"balance"), marram.LogGone),
            (lambda: list(snapshot.scan()), marram.LogGone),
            (lambda: next(feed), marram.LogGone),
            (lambda: db.watch(after=lost), marram.LogGone),
            (lambda: db.get(b"new", at_least=lost), marram.Behind),
            (transaction.commit, marram.Conflict),
        ]:
            with pytest.raises(error):
                call()
        for event in restarting:
            event.apply(copy)
        assert copy == dict(db.scan()) == {b"balance": b"5", b"new": b""}

        assert dict(kept_snapshot.scan()) == {b"balance": b"50"}
        assert db.get(b"balance", at_least=kept) == b"5"
        kept_transaction.commit()
        later = [event.key for event in db.watch(after=kept, timeout=0)]
        assert later == [b"new", b"balance", b"balance", b"copy"]


def test_a_call_starts_again_if_a_failover_loses_the_position_that_it_reads_at(monkeypatch):
    """A pooler holds a call back during a failover, so the call gets no ConnectionLost."""

    def losing(read):
        async def read_after_the_loss(driver, *given, **named):
            position = named.get("at", given[-1])
            if isinstance(position, marram.Position) and losses:
                sql.execute(losses.pop())
            return await read(driver, *given, **named)

        return read_after_the_loss

    with postgres(*SETTINGS) as server, server.session() as sql, connect(server.url("app")) as db:
        for name in ("read", "pairs", "count"):
            monkeypatch.setattr(PostgresDriver, name, losing(getattr(PostgresDriver, name)))
        jobs, done = db.queue("jobs"), []
        jobs.put("job")
        worker = marram.Worker({jobs: lambda job: done.append(job.value)})
        for call in (
            lambda: db.run(lambda t: t.get(b"k", True)),
            lambda: db.lock("nightly").acquire(),
            lambda: jobs.counts().ready == 1,
            lambda: len(jobs.entries()) == 1,
            lambda: worker.run(until_empty=True) or done == ["job"],
        ):
            losses = ["UPDATE app.marram_head SET epoch = epoch + 1"]
            assert call()
            assert not losses


def test_a_standby_that_refuses_logins_does_not_make_an_outage_of_the_primary_final():
    def refuse_logins(server):
        def is_refused():
            with suppress(marram.ServerError), connect(server.url("app") + ANY):
                return False
            return True

        with server.session() as sql:
            (rules,) = sql.execute("SHOW hba_file").fetchone()
            Path(rules).write_text("local all all reject\n")
            sql.execute("SELECT pg_reload_conf()")
        until(is_refused)

    with replicated(is_synchronous=False) as (primary, standby, url), connect(url) as db:
        refuse_logins(standby)
        primary.kill()
        with pytest.raises(marram.ConnectionLost, match="pg_hba"):
            db.get(b"k")
        primary.start()
        refuse_logins(primary)
        with pytest.raises(marram.ServerError, match="pg_hba"):
            db.get(b"k")


def test_the_guides_statement_refuses_earlier_positions_after_each_restore_of_one_copy():
    guide = (Path(__file__).parents[2] / "docs" / "postgres.md").read_text()
    (statement,) = re.findall(r"^UPDATE app\.marram_head .*;", guide, re.MULTILINE)
    with postgres(*SETTINGS) as server, server.session() as sql, connect(server.url("app")) as db:
        (copied_epoch,) = sql.execute("SELECT epoch FROM app.marram_head").fetchone()
        sql.execute("SELECT setseed(0)")
        for _ in range(2):
            earlier = db.position
            sql.execute("UPDATE app.marram_head SET epoch = %s", [copied_epoch])  # the restore
            sql.execute(statement)
            with pytest.raises(marram.LogGone):
                db.watch(after=earlier)


def test_a_watch_on_a_standby_does_not_keep_opening_connections():
    with replicated(is_synchronous=False) as (_, standby, url), connect(url) as db:
        with connect(f"{standby.url('app')}&target_session_attrs=any") as replica:
            pool, opened = driver_of(replica)._pool, []
            pool.connect = lambda connect=pool.connect: opened.append(1) or connect()
            feed = replica.watch(timeout=DEADLINE_S)
            for number in range(5):
                assert list(replica.watch(b"quiet", timeout=0.1)) == []
                db.put(b"%d" % number, b"")
                assert next(feed).key == b"%d" % number
        assert len(opened) == 1


@pytest.mark.parametrize("call", ["watch", "get", "scan"])
def test_a_call_waits_for_a_standby_that_has_not_reached_its_position(call, monkeypatch):
    async def resume_replay(_):
        sql.execute("SELECT pg_wal_replay_resume()")

    with (
        replicated(is_synchronous=False) as (primary, standby, _),
        standby.session() as sql,
        connect(standby.url_with(primary, "app") + ANY) as db,
        connect(primary.url("app")) as writer,
    ):
        sql.execute("SELECT pg_wal_replay_pause()")
        writer[b"k"] = b"v"
        # The snapshot begins at the primary. The handle's next connection leads to the standby.
        pool, ahead = driver_of(db)._pool, writer.position
        with monkeypatch.context() as patch:
            patch.setattr(pool, "run", driver_of(writer)._pool.run)
            snapshot = db.snapshot()
        writer[b"later"] = b""
        with monkeypatch.context() as patch:
            patch.setattr(pool, "timeout_s", 0.05)
            with pytest.raises(marram.LogGone, match="standby has not reached"):
                db.watch(after=ahead)
        with pytest.raises(marram.LogGone, match="lost in a failover"):
            db.watch(after=ahead._replace(epoch=ahead.epoch - 1))

        monkeypatch.setattr(postgres_pool, "pause", resume_replay)
        if call == "watch":
            assert next(db.watch(after=ahead, timeout=DEADLINE_S)).key == b"later"
        elif call == "get":
            assert snapshot.get(b"k") == b"v"
        else:
            assert list(snapshot.scan()) == [(b"k", b"v")]


def test_a_snapshot_reads_again_if_a_standby_catches_up_between_the_query_and_its_check(
    monkeypatch,
):
    async def catch_up_before_the_check(position, *statements, make):
        monkeypatch.undo()
        too_old = await pool.run(*statements, make=make)
        sql.execute("SELECT pg_wal_replay_resume()")
        assert await pool.has(position)
        return too_old

    with (
        replicated(is_synchronous=False) as (_, standby, url),
        standby.session() as sql,
        connect(standby.url("app") + ANY) as db,
        connect(url) as writer,
    ):
        sql.execute("SELECT pg_wal_replay_pause()")
        writer[b"k"] = b"v"
        pool = driver_of(db)._pool
        monkeypatch.setattr(pool, "run_at", catch_up_before_the_check)
        assert block_on(driver_of(db).row(b"k", writer.position)).value == b"v"


def test_a_watch_waits_when_it_moves_to_a_standby_that_is_behind(monkeypatch):
    async def resume_replay(_):
        sql.execute("SELECT pg_wal_replay_resume()")

    with (
        replicated(is_synchronous=False) as (primary, standby, url),
        standby.session() as sql,
        connect(url + ANY) as db,
    ):
        sql.execute("SELECT pg_wal_replay_pause()")
        feed = db.watch(timeout=DEADLINE_S)
        db[b"first"] = b""
        assert next(feed).key == b"first"
        db[b"second"] = b""
        with primary.session() as source:
            (end,) = source.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
        until(lambda: sql.execute("SELECT WHERE pg_last_wal_receive_lsn() >= %s", [end]).rowcount)
        primary.kill()
        monkeypatch.setattr(postgres_pool, "pause", resume_replay)
        assert next(feed).key == b"second"


@pytest.mark.parametrize("is_of_0_9", [False, True])
@pytest.mark.parametrize(("used", "returned_to"), [("shop", "copy"), ("copy", "shop")])
def test_a_return_to_a_copy_of_the_database_is_noticed(used, returned_to, is_of_0_9):
    def store_in(database):
        return connect(server.url("app").replace("/postgres?", f"/{database}?"))

    with postgres(*SETTINGS) as server, server.session() as sql:
        sql.execute("CREATE DATABASE shop")
        with store_in("shop") as db:
            created = db.position
            db.put(b"kept", b"")
            kept = db.position
            assert kept.epoch == created.epoch
            if is_of_0_9:
                forget = "DELETE FROM marram_epochs WHERE step < 0", ()
                block_on(driver_of(db)._pool.write(forget))
        until(lambda: not sql.execute("SELECT FROM pg_stat_activity WHERE datname='shop'").rowcount)
        sql.execute("CREATE DATABASE copy TEMPLATE shop")
        with store_in(used) as db:
            db.put(b"lost", b"")
            lost = db.position
        with store_in(returned_to) as db:
            db.put(b"new", b"")
            begun = db.position
            db.put(b"later", b"")
            assert db.position.epoch == begun.epoch
            assert [event.key for event in db.watch(after=kept, timeout=0)] == [b"new", b"later"]
            with pytest.raises(marram.LogGone):
                db.watch(after=lost)


def test_a_return_to_a_base_backup_is_noticed_though_it_keeps_the_timeline():
    with postgres(*SETTINGS) as server, connect(server.url("app")) as db:
        db.put(b"kept", b"")
        kept = db.position
        with postgres(*SETTINGS, primary=server) as copy:
            copy.kill()
            db.put(b"lost", b"")
            (copy._directory / "data" / "standby.signal").unlink()
            copy.start()
            with connect(copy.url("app")) as restored:
                restored.put(b"new", b"")
                assert [event.key for event in restored.watch(after=kept, timeout=0)] == [b"new"]
                with pytest.raises(marram.LogGone):
                    restored.watch(after=db.position)


def test_snapshots_transactions_and_watches_survive_a_restart():
    with postgres(*SETTINGS) as server, connect(server.url("app")) as db:
        db.put(b"k", b"old")
        snapshot, feed = db.snapshot(), db.watch(timeout=0)
        with db.transaction() as t:
            t.put(b"copy", t.get(b"k"))
            server.kill()
            server.start()
            beside(db.put, b"other", b"")
        assert list(snapshot.scan()) == [(b"k", b"old")]
        assert [event.key for event in feed] == [b"other", b"copy"]


def test_sync_makes_writes_durable_where_commits_do_not_wait():
    with postgres(*SETTINGS, "synchronous_commit=off", "wal_writer_delay=10s") as server:
        with connect(server.url("app")) as db:
            db.put(b"k", b"v")
            db.sync()
            server.kill()
        server.start()
        with connect(server.url("app")) as db:
            assert db.get(b"k") == b"v"


def test_a_write_waits_for_the_standby_though_a_writer_that_does_not_wait_has_marked_it():
    with (
        ThreadPoolExecutor(1) as threads,
        replicated(is_synchronous=True) as (primary, standby, url),
        primary.session() as sql,
        connect(url) as db,
    ):
        # As if a role with synchronous_commit = off had come between the commit and its watermark.
        sql.execute("INSERT INTO app.marram_marks VALUES (%s)", [db.position.sequence + 1])
        standby.kill()
        assert not db.delete(b"k")  # what changes nothing waits for nothing
        written = threads.submit(db.put, b"k", b"v")
        until(lambda: written.done() or sql.execute(WAITING).rowcount)
        assert not written.done()
        standby.start()
        written.result(DEADLINE_S)


def test_each_restore_of_a_dump_on_a_new_server_begins_an_epoch():
    with postgres(*SETTINGS) as server:
        connect(server.url("app")).close()
        dump = server.dump()
    with postgres(*SETTINGS) as server:
        server.restore(dump)
        with connect(server.url("app")) as db:
            db.put(b"kept", b"")
            kept, dump = db.position, server.dump()
            db.put(b"lost", b"")
            lost = db.position
    with postgres(*SETTINGS) as server:  # it gives the tables the same OIDs as the last one did
        server.restore(dump)
        with connect(server.url("app")) as db:
            db.put(b"new", b"")
            begun = db.position
            assert [event.key for event in db.watch(after=kept, timeout=0)] == [b"new"]
            with pytest.raises(marram.LogGone):
                db.watch(after=lost)
            with server.session() as sql:
                sql.execute("VACUUM (FULL, FREEZE) app.marram_epochs, app.marram_history")
            db.put(b"later", b"")
            assert db.position.epoch == begun.epoch


@pytest.mark.parametrize("is_of_0_4", [False, True])
def test_a_dump_that_is_restored_over_an_empty_store_hides_no_keys(is_of_0_4):
    pairs = {b"%04d" % number: b"v" for number in range(3000)}

    def new_store(server):
        db = connect(server.url("app"))
        with server.session() as sql:  # 0.4 gave the first row of every history the same key
            sql.execute("UPDATE app.marram_history SET key = '' WHERE %s", [is_of_0_4])
        return db

    with postgres(*SETTINGS) as server:
        with new_store(server) as db:
            db.put_many(pairs)
            before = db.position
        dump = server.dump()
        with server.session() as sql:
            sql.execute("DROP SCHEMA app CASCADE")
        with new_store(server) as db:
            server.restore(dump, stops=False)
            if is_of_0_4:
                for call in (db.snapshot, db.transaction, db.scan().__next__, db.__len__):
                    with pytest.raises(marram.ServerError, match="restore the dump again"):
                        call()
                return
            assert dict(db.scan()) == dict(db.snapshot().scan()) == pairs
            assert db.increment(b"count") == 1
            with pytest.raises(marram.LogGone):
                db.watch(after=before)
