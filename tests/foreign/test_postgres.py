"""What is particular to PostgreSQL. The API's contract on it is tested with the other faces."""

from __future__ import annotations

import asyncio
import json
import os
import pickle
import random
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

import marram
from marram.cli import app
from marram.foreign import postgres as driver
from marram.foreign import postgres_connection, postgres_group, postgres_sql
from marram.foreign.postgres_connection import Connection
from marram.foreign.postgres_url import parse_postgres_url
from marram.foundation.coding.event import read_feed_position
from marram.lab.prove.relay import Relay
from tests.api.client.faces import driver_of
from tests.beside import beside
from tests.foreign.postgres_server import new_schema, postgres, shared
from tests.polling import until
from tests.ports import free_port
from tests.server.serving import DEADLINE_S


@pytest.fixture
def schema() -> str:
    return new_schema()


@pytest.fixture
def url(schema: str) -> str:
    return shared().url(schema)


@pytest.fixture
def db(url: str) -> Iterator[marram.RemoteDB]:
    with marram.connect(url, timeout=DEADLINE_S) as handle:
        yield handle


@pytest.fixture
def sql(db: Any, schema: str) -> Iterator[Any]:
    with shared().session() as session:
        session.execute(f"SET search_path = {schema}")
        yield session


def blocked(sql: Any) -> list[int]:
    return [pid for (pid,) in sql.execute("SELECT pid FROM pg_locks WHERE NOT granted")]


# -- the tables ------------------------------------------------------------------------------------


def test_iterating_over_the_keys_fetches_no_values(db, monkeypatch):
    keys, fetched = [b"%03d" % number for number in range(20)], []
    db.put_many(dict.fromkeys(keys, b"value"))
    read_rows = driver._with_head

    def noting(result, at):
        head, rows = read_rows(result, at)
        fetched.extend(row[1] for row in rows)
        return head, rows

    monkeypatch.setattr(driver, "_with_head", noting)
    monkeypatch.setattr(type(db), "_chunk_rows", 3)
    later = iter(db)
    assert next(later) == keys[0]
    del db[keys[10]]  # so that the rest also reads the history
    assert list(later) == keys[1:]
    del keys[10]
    assert list(db.keys()) == list(reversed(db))[::-1] == db.keys_of("string") == keys
    assert set(fetched) == {b""}


def test_sql_reads_the_keys_and_what_they_replaced(db, sql):
    db[b"user:1"] = b"Ada"
    db[b"user:1"] = b"Grace"
    assert sql.execute("TABLE marram_keys").fetchall() == [(b"user:1", b"Grace", 3, 0)]
    history = sql.execute("SELECT sequence, value FROM marram_history ORDER BY 1").fetchall()
    assert history == [(1, None), (2, None), (3, b"Ada")]


@pytest.mark.parametrize(
    "damage",
    [
        "TRUNCATE marram_head, marram_keys, marram_history, marram_marks, marram_epochs",
        "TRUNCATE marram_head",
        "UPDATE marram_head SET layout = 1",  # as a dump from before the upgrade does
    ],
)
def test_tables_that_do_not_match_are_refused_with_advice_that_loses_no_keys(url, sql, damage):
    sql.execute(damage)
    with pytest.raises(marram.ServerError, match=r"does not match.*save the rows of marram_keys"):
        marram.connect(f"{url}&upgrade=on", timeout=DEADLINE_S)


def test_clients_that_start_together_create_one_store(url):
    def first_write(number: int) -> int:
        with marram.connect(url, timeout=DEADLINE_S) as db:
            db.put(b"%d" % number, b"")
            return db.position.epoch

    with ThreadPoolExecutor(6) as threads:
        assert len(set(threads.map(first_write, range(6)))) == 1


def test_a_later_layout_is_refused(url, sql):
    sql.execute("UPDATE marram_head SET layout = layout + 1")
    with pytest.raises(marram.UnsupportedFormat, match="upgrade marram"):
        marram.connect(url)


def test_the_limits_are_its_own_and_not_etcds(db):
    pairs = {b"%05d" % number: b"v" for number in range(3000)}
    db.put_many(pairs)
    with db.transaction() as t:
        t.put(b"\xff" * 2048, b"%d" % len(list(t.scan())))
    assert next(db.scan(reverse=True)) == (b"\xff" * 2048, b"3000")
    with pytest.raises(marram.InvalidArgument, match="2048"):
        db.put(b"k" * 2049, b"")
    large = os.urandom(3 << 20)
    db.put(b"large", large)
    assert db.get(b"large") == large


@pytest.mark.parametrize("recent", [0, 256])
def test_every_snapshot_and_the_feed_agree_with_a_dict(db, monkeypatch, recent):
    monkeypatch.setattr(driver, "_RECENT_COMMITS", recent)
    driver_of(db)._pool.is_distributed = not recent
    rng, keys = random.Random(recent), [b"%02d" % number for number in range(12)]
    begin, model, past = db.position, {}, []
    for step in range(30):
        with db.batch() as batch:
            for _ in range(3):
                low, high = sorted(rng.sample(keys, 2))
                if rng.random() < 0.75:
                    batch.put(low, b"%d" % step)
                    model[low] = b"%d" % step
                else:
                    batch.delete_range(low, high)
                    model = {key: value for key, value in model.items() if not low <= key < high}
        past.append((db.snapshot(), dict(model)))
    events, replayed = list(db.watch(after=begin, timeout=0)), {}
    for snapshot, state in past:
        assert snapshot.get_many(keys) == [state.get(key) for key in keys]
        assert [snapshot.get(key) for key in keys] == [state.get(key) for key in keys]
        for reverse in (False, True):
            rows = [row for rows in snapshot.scan_chunks(reverse=reverse, chunk=2) for row in rows]
            assert rows == sorted(state.items(), reverse=reverse)
        while events and read_feed_position(events[0].position)[1] <= snapshot.position[1]:
            event = events.pop(0)
            replayed[event.key] = event.value
        assert {key: value for key, value in replayed.items() if value} == state


def test_writers_remove_expired_keys_and_old_history(db, sql, monkeypatch):
    monkeypatch.setattr(driver, "_UPKEEP_ROWS", 3)
    begin, snapshot = db.position, db.snapshot()
    db.put_many({b"%d" % number: b"" for number in range(10)}, ttl=0.001)
    sql.execute("UPDATE marram_head SET history_s = 0")
    left = "SELECT key FROM marram_keys UNION SELECT key FROM marram_history"
    until(lambda: db.put(b"k", b"") or sql.execute(left).fetchall() == [(b"k",)])
    for read in (
        lambda: snapshot.get(b"k"),
        lambda: list(snapshot.scan()),
        lambda: list(db.watch(after=begin, timeout=0)),
    ):
        with pytest.raises(marram.LogGone, match="history_s"):
            read()


def test_the_sequence_goes_on_after_all_history_is_too_old(db, sql):
    db.put(b"k", b"1")
    before = db.position
    sql.execute("UPDATE marram_head SET history_s = 0")
    driver_of(db)._upkeep_at_ns = 0
    assert not db.delete(b"missing")  # does the upkeep, and changes nothing
    assert db.position == before
    assert sql.execute("SELECT sequence FROM marram_history").fetchall() == [(before.sequence,)]
    db.put(b"k", b"2")
    assert [event.value for event in db.watch(after=before, timeout=0)] == [b"2"]


def test_trimming_a_large_commit_reads_each_row_a_few_times(db, sql):
    db.put_many({b"%d" % number: b"" for number in range(300)})
    db.put(b"last", b"")
    sql.execute("UPDATE marram_head SET oldest = 3")
    for name, value in postgres_connection._SETTINGS.items():
        sql.execute("SELECT set_config(%s, %s, false)", (name, value))
    with sql.transaction():
        sql.execute(f"PREPARE trim AS {postgres_sql.TRIM}")
        assert sql.execute("EXECUTE trim(0, 1000)").rowcount == 301
        fetched = "SELECT idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relid = %s::regclass"
        assert 300 < sql.execute(fetched, ["marram_history"]).fetchone()[0] < 1000


def test_a_range_whose_history_is_gone_conflicts(db, sql):
    with pytest.raises(marram.Conflict), db.transaction() as t:
        t.put(b"count", b"%d" % len(list(t.scan(b"user:"))))
        beside(db.put, b"user:1", b"")
        beside(db.put, b"other", b"")
        sql.execute("DELETE FROM marram_history WHERE sequence < 3")
        sql.execute("UPDATE marram_head SET oldest = 3")


# -- concurrency -----------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("way", ["listen", "poll", "read committed", "repeatable read"])
def test_a_feed_misses_nothing_of_concurrent_writers(url, sql, monkeypatch, way):
    monkeypatch.setattr(postgres_group, "_SMALL_BYTES", 0)  # each writer has its own transaction
    if "read" in way:  # as on YugabyteDB, which has either level
        monkeypatch.setattr(postgres_sql, "SERVER", "SELECT 'PostgreSQL 15-YB-2', 'read-write'")
        monkeypatch.setitem(
            postgres_connection._SESSION_SETTINGS, "default_transaction_isolation", way
        )
        sql.execute(postgres_sql.LOCK.replace("_xact", ""))  # no commit may wait for this
    listen = "off" if way == "poll" else "on"
    db = marram.connect(f"{url}&listen={listen}", timeout=DEADLINE_S, max_connections=3)
    with db, db.watch(timeout=DEADLINE_S) as feed, ThreadPoolExecutor(5) as threads:
        counts = threads.map(lambda _: db.increment(b"n"), range(40))
        assert [int(next(feed).value) for _ in range(40)] == list(range(1, 41))
        assert sorted(counts) == list(range(1, 41))
        db.put(b"short", b"", ttl=0.05)
        assert [next(feed).kind for _ in range(2)] == ["put", "delete"]


def test_a_notification_wakes_a_feed_without_polling(db, sql, monkeypatch):
    monkeypatch.setattr("marram.foreign.postgres_feed._LISTENING_POLL_S", 3600)
    listening = (
        "SELECT FROM pg_locks WHERE classid = 'marram_head'::regclass AND mode = 'ShareLock'"
    )
    with db.watch() as feed, ThreadPoolExecutor(1) as thread:
        event = thread.submit(next, feed)
        until(lambda: sql.execute(listening).rowcount)
        db.put(b"k", b"v")
        assert event.result(DEADLINE_S).key == b"k"
    sql.execute(listening.replace("SELECT", "SELECT pg_terminate_backend(pid)"))


def test_commits_notify_only_while_a_feed_listens(db, sql, schema):
    sql.execute(f"LISTEN {schema}")
    for expected in (0, 1):
        db.put(b"k", b"")
        sql.execute(f"NOTIFY {schema}, 'end'")
        assert [each.payload for each in sql.notifies(timeout=0)] == [*["-"] * expected, "end"]
        sql.execute(postgres_sql.LISTENING)


def test_a_serialization_failure_is_retried(db, sql):
    sql.execute("""CREATE SEQUENCE tries;
        CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('tries') <= 3 THEN RAISE serialization_failure; END IF; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON marram_history INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION fail()""")
    assert db.increment(b"n") == 1
    assert sql.execute("SELECT last_value FROM tries").fetchall() == [(4,)]
    assert db.get(b"n") == b"1"


def test_tasks_share_a_few_connections_and_survive_cancellation(url, sql, monkeypatch):
    monkeypatch.setattr(postgres_group, "_SMALL_BYTES", 0)

    async def main() -> None:
        async with marram.connect_async(url, timeout=DEADLINE_S) as db:
            with sql.transaction():
                sql.execute(postgres_sql.LOCK)
                puts = [asyncio.create_task(db.put(b"%02d" % n, b"")) for n in range(40)]
                async with asyncio.timeout(DEADLINE_S):
                    while len(blocked(sql)) < 16:
                        await asyncio.sleep(0.01)
                for put in puts[::2]:
                    put.cancel()
            await asyncio.gather(*puts[1::2])
            assert None not in await db.get_many([b"%02d" % n for n in range(1, 40, 2)])
            async with db.watch(b"job") as feed:
                waiting = asyncio.ensure_future(anext(feed))
                await db.put(b"job", large := bytes(2 << 20))
                assert (await waiting).value == large

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_process_and_an_unpickled_handle_connect_by_themselves(db):
    if not (child := os.fork()):
        try:
            db.put(b"k", b"child")
            db.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    db.put(b"other", b"parent")
    with pickle.loads(pickle.dumps(db)) as copy:
        assert copy.get(b"k") == b"child"


@contextmanager
def round_trips(db: Any) -> Iterator[list[Any]]:
    """Yield a list that gets an item for each round trip, with the upkeep turned off."""
    send, sent = Connection._round_trip, []
    driver_of(db)._upkeep_at_ns = 2**63
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "_round_trip", lambda *a, **k: sent.append(a) or send(*a, **k))
        yield sent


@pytest.mark.parametrize(("value_bytes", "pages"), [(10, 3), (20_000, 11)])
def test_a_long_scan_reads_several_chunks_at_once_if_its_rows_are_small(db, value_bytes, pages):
    pairs = [(b"%03d" % number, bytes(value_bytes)) for number in range(340)]
    db.put_many(pairs)
    with round_trips(db) as sent:
        chunks = list(db.scan_chunks(chunk=30, limit=325))
    assert chunks == [pairs[:325][at : at + 30] for at in range(0, 325, 30)]
    assert len(sent) == pages


@pytest.mark.parametrize("has_chunks", [True, False])
def test_a_page_of_many_rows_is_whole_however_libpq_delivers_it(db, monkeypatch, has_chunks):
    has_chunks &= postgres_connection._HAS_CHUNKS
    monkeypatch.setattr(postgres_connection, "_HAS_CHUNKS", has_chunks)
    pairs = [(b"%04d" % number, b"v") for number in range(3 * postgres_connection.DECODED_ROWS - 1)]
    db.put_many(pairs)
    with db.snapshot() as snapshot:
        db.delete(b"0300")
        assert list(snapshot.scan()) == pairs
        assert list(snapshot.scan(reverse=True)) == pairs[::-1]
    with db.transaction() as t:
        assert list(t.scan()) == pairs[:300] + pairs[301:]
    assert list(db.scan(b"none")) == []


# -- queues ----------------------------------------------------------------------------------------


@pytest.fixture
def queue(db: Any) -> Any:
    """A queue that does not look for due jobs, as for a second after it has done so."""
    made = db.queue("jöbs", bytes)
    made._waited._claims._requeue_at_ns = 2**63
    return made


def test_each_step_of_a_queue_job_is_one_commit_of_two_round_trips(db, queue):
    for _ in range(2):  # the first job also prepares the statements
        with round_trips(db) as sent:
            queue.put(b"job")
            queue.take().done()
    assert len(sent) == 3 * 2


def test_a_jobs_steps_write_what_its_transactions_would(db, queue, sql, monkeypatch):
    def changes() -> list[Any]:
        begin, id_ = db.position, queue.put(b"job").encode()
        job = queue.take()
        assert (job.id.encode(), job.value, job.attempt) == (id_, b"job", 1)
        assert 0 < db.ttl(queue._waited._keys.held + id_ + b".1") <= 30
        with db.snapshot() as snapshot:
            taken = list(db.scan())
            job.done()
            assert list(snapshot.scan()) == taken
        with pytest.raises(marram.JobLost):
            job.done()
        assert not list(db.scan())
        events = db.watch(after=begin, timeout=0)
        return [
            (
                read_feed_position(event.position)[1] - begin[1],
                event.key.replace(id_, b"ID"),
                len(event.value or b"") if b"/held/" in event.key else event.value,
            )
            for event in events
        ]

    in_sql = changes()
    monkeypatch.setattr(driver_of(db), "job_steps", None)
    assert changes() == in_sql


def test_a_queue_whose_keys_are_too_long_is_refused(db):
    with pytest.raises(marram.InvalidArgument, match="PostgreSQL takes at most 2048"):
        db.queue("q" * 2048, bytes).put(b"job")


def test_looking_at_an_empty_queue_writes_nothing(db, queue):
    db.put(b"k", b"v")
    db.delete(b"k")
    before = db.position
    assert queue.take(timeout=0) is None
    assert db.position == before


def test_a_job_that_was_delivered_before_keeps_its_place_and_its_count(queue):
    queue.put(b"first")
    queue.put(b"second")
    queue.take().retry(0, "failed")
    jobs = [queue.take(timeout=0) for _ in range(2)]
    assert [(job.value, job.attempt) for job in jobs] == [(b"first", 2), (b"second", 1)]


def test_a_job_that_is_both_ready_and_taken_does_not_block_the_queue(db, queue):
    id_ = queue.put(b"job")
    dumped = list(db.scan())
    queue.take()
    db.put_many(dumped)
    assert queue.take(timeout=0).id == id_


def test_a_claim_that_waited_does_not_take_a_job_that_was_deleted(queue, sql):
    gone, kept = queue.put(b"gone"), queue.put(b"kept")
    with ThreadPoolExecutor(1) as thread, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        job = thread.submit(queue.take)
        until(lambda: blocked(sql))
        sql.execute("DELETE FROM marram_keys WHERE position(%s IN key) > 0", [gone.encode()])
    assert [job.result().id, *(entry.id for entry in queue.entries())] == [kept, kept]


def test_a_claim_whose_outcome_is_unknown_is_no_attempt(db, queue, monkeypatch):
    steps = driver_of(db).job_steps

    async def lost(*given: Any) -> None:
        assert await type(steps).claim(steps, *given)
        raise marram.OutcomeUnknown("the reply was lost")

    queue.put(b"other")
    other, id_ = queue.take(), queue.put(b"job")
    monkeypatch.setattr(steps, "claim", lost)
    with pytest.raises(marram.OutcomeUnknown):
        queue.take(timeout=0)
    states = [(entry.id, entry.state, entry.attempts) for entry in queue.entries()]
    assert states == [(id_, "ready", 0), (other.id, "taken", 1)]


def test_a_claim_whose_long_value_does_not_arrive_is_no_attempt(db, queue, monkeypatch):
    async def lost(_: bytes) -> None:
        raise marram.ConnectionLost("the reply was lost")

    queue.put(bytes(5000))
    monkeypatch.setattr(driver_of(db).job_steps, "_row", lost)
    with pytest.raises(marram.Error, match="was lost"):
        queue.take(timeout=0)
    assert [(entry.state, entry.attempts) for entry in queue.entries()] == [("ready", 0)]


# -- group commit ----------------------------------------------------------------------------------


def queued(db: Any) -> int:
    return len(driver_of(db)._commits._queue)


@contextmanager
def grouped(db: Any, sql: Any, *calls: Callable[[], object]) -> Iterator[list[Future[Any]]]:
    """Queue the commits of these calls in order. They are sent as one group after the block."""
    with ThreadPoolExecutor(2 + len(calls)) as threads, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        for count in (1, 2):  # one that its caller sends, and one that occupies the thread
            threads.submit(db.put, b"ahead", b"")
            until(lambda count=count: len(blocked(sql)) == count)
        futures = []
        for call in calls:
            futures.append(threads.submit(call))
            until(lambda: queued(db) == len(futures))
        yield futures


def test_each_commit_of_a_group_has_its_own_sequence_and_outcome(db, sql):
    db.put(b"old", b"")
    stale, begin = db.transaction(), db.position
    stale.put(b"copy", stale.get(b"z") or b"")
    put, delete = partial(db.put, b"z"), partial(db.delete, b"old")
    calls = partial(put, b"1"), stale.commit, delete, delete, partial(put, b"2")
    with grouped(db, sql, *calls) as futures:
        pass
    assert isinstance(futures.pop(1).exception(), marram.Conflict)
    assert [future.result() for future in futures] == [None, True, False, None]
    events = list(db.watch(after=begin, timeout=0))[2:]
    assert [event[1:3] for event in events] == [(b"z", b"1"), (b"old", None), (b"z", b"2")]
    assert [read_feed_position(event.position)[1] - begin[1] for event in events] == [3, 4, 5]
    transactions = "SELECT DISTINCT xmin::text FROM marram_history WHERE sequence > %s"
    assert sql.execute(transactions, [begin[1] + 2]).rowcount == 1


@pytest.mark.parametrize("many", [2, postgres_sql.FEW_PUTS])
def test_adjacent_puts_of_different_keys_are_one_commit(db, sql, many):
    begin, pairs = db.position, [(b"c%d" % number, b"") for number in range(many)]
    calls = partial(db.put, b"a", b"1"), partial(db.put_many, pairs, ttl=3600)
    with grouped(db, sql, *calls, partial(db.put, b"a", b"2"), partial(db.put, b"b", b"3")):
        pass
    events = list(db.watch(after=begin, timeout=0))[2:]
    assert [
        (read_feed_position(event.position)[1] - begin[1], *event[1:3]) for event in events
    ] == [
        *((3, *pair) for pair in [(b"a", b"1"), *pairs]),
        (4, b"a", b"2"),
        (4, b"b", b"3"),
    ]
    assert [db.ttl(key) is None for key in (b"a", b"c0")] == [True, False]


def test_the_next_group_waits_for_the_callers_of_the_last(db, sql, monkeypatch):
    gathered, limits = driver_of(db)._commits._gathered, []
    wait = gathered.wait

    def wait_for_all(limit_s: float) -> bool:
        """After a, b and c, wait for all of their callers, however slow this test is."""
        return wait(limit_s) if queued(db) else limits.append(limit_s) or wait(60)

    monkeypatch.setattr(gathered, "wait", wait_for_all)
    with grouped(db, sql, *(partial(db.put, key, b"") for key in (b"a", b"b", b"c"))):
        pass
    until(lambda: limits)
    monkeypatch.undo()
    with ThreadPoolExecutor(3) as threads:
        for count, key in enumerate((b"x", b"y"), 1):
            threads.submit(db.put, key, b"")
            until(lambda count=count: queued(db) == count)
        threads.submit(db.put, b"z", b"")
    assert sql.execute("SELECT DISTINCT changed FROM marram_keys WHERE key >= 'x'").rowcount == 1
    assert 0 < limits[0] <= 0.002


def test_a_commit_that_is_refused_does_not_fail_its_group(db, sql):
    sql.execute("ALTER TABLE marram_keys ADD CHECK (key <> 'b')")
    with grouped(db, sql, *(partial(db.increment, key) for key in (b"a", b"b", b"c"))) as futures:
        pass
    assert isinstance(futures.pop(1).exception(), marram.ServerError)
    assert [future.result() for future in futures] == [1, 1]
    assert db.get_many([b"a", b"b", b"c"]) == [b"1", None, b"1"]


def test_closing_the_handle_refuses_its_queued_commits(db, sql):
    with grouped(db, sql, partial(db.put, b"k", b"")) as (put,):
        db.close()
    assert isinstance(put.exception(), marram.Closed)
    assert sql.execute("SELECT key FROM marram_keys").fetchall() == [(b"ahead",)]


def test_ctrl_c_withdraws_only_the_callers_queued_commit(db, sql, monkeypatch):
    def interrupted(*_: object) -> None:
        signal.default_int_handler(signal.SIGINT, None)

    with grouped(db, sql, partial(db.put, b"other", b"")), monkeypatch.context() as patch:
        patch.setattr(postgres_group, "until", interrupted)
        with pytest.raises(KeyboardInterrupt):
            db.put(b"interrupted", b"")
    db.put(b"later", b"")
    assert list(db) == [b"ahead", b"later", b"other"]


def test_a_cancelled_task_leaves_the_other_commits_alone(url, sql):
    async def main() -> None:
        async with marram.connect_async(url, timeout=DEADLINE_S) as db:
            with sql.transaction():
                sql.execute(postgres_sql.LOCK)
                puts = []
                for key in (b"alone", b"sent", b"queued", b"kept"):
                    puts.append(asyncio.create_task(db.put(key, b"")))
                    async with asyncio.timeout(DEADLINE_S):
                        while (len(blocked(sql)), queued(db)) != (
                            min(len(puts), 2),
                            len(puts[2:]),
                        ):
                            await asyncio.sleep(0.005)
                for put in puts[:3]:
                    put.cancel()
                await asyncio.wait(puts[:3])
            await puts[3]
            assert await db.get_many([b"queued", b"kept"]) == [None, b""]

    asyncio.run(main())


@pytest.mark.parametrize("is_in_a_group", [False, True])
@pytest.mark.parametrize("what", ["lock", "job"])
def test_a_cancelled_call_gives_back_what_its_waiting_commit_takes(url, sql, what, is_in_a_group):
    async def start(call):
        task, before = asyncio.ensure_future(call), len(blocked(sql))
        await wait_until(lambda: len(blocked(sql)) > before)
        return task

    async def wait_until(condition):
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await asyncio.sleep(0.005)

    async def main() -> None:
        async with marram.connect_async(url, timeout=DEADLINE_S) as db:
            jobs = db.queue("jobs")
            await jobs.put("job")
            get = db.lock("nightly").acquire if what == "lock" else jobs.take
            with sql.transaction():
                sql.execute(postgres_sql.LOCK)
                ahead = [await start(db.put(b"k", b""))] if is_in_a_group else []
                task = await start(get(timeout=DEADLINE_S))
                waiting = len(blocked(sql))
                task.cancel()
                await wait_until(lambda: task.done() or queued(db) or len(blocked(sql)) > waiting)
            await asyncio.wait([task, *ahead])
            await db.put(b"after the cancelled commit", b"")
            assert await get(timeout=0)

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_process_does_not_send_its_parents_queue(db, sql):
    begin = db.position
    with grouped(db, sql, partial(db.put, b"parent", b"")):
        if not (child := os.fork()):
            try:
                signal.alarm(int(DEADLINE_S))
                db.put(b"child", b"")
            finally:
                os._exit(0)
    os.waitpid(child, 0)
    keys = sorted(event.key for event in db.watch(after=begin, timeout=0))
    assert keys == [b"ahead", b"ahead", b"child", b"parent"]


# -- failures --------------------------------------------------------------------------------------


def test_a_write_succeeds_though_its_notification_fails(url, monkeypatch):
    """Another program's listener can fill the server's queue of notifications."""
    monkeypatch.setattr(postgres_sql, "NOTIFY", "SELECT length($1::bytea) / 0")
    with marram.connect(url, timeout=DEADLINE_S) as db:
        feed = db.watch(timeout=DEADLINE_S)
        assert [db.increment(b"n"), db.increment(b"n")] == [1, 2]
        assert next(feed).value == b"1"


def test_a_write_that_the_server_cancels_has_not_happened(db, sql):
    db.put(b"k", b"1")
    with ThreadPoolExecutor(1) as thread, sql.transaction():
        sql.execute(postgres_sql.LOCK)
        put = thread.submit(db.put, b"k", b"2")
        until(lambda: blocked(sql))
        sql.execute("SELECT pg_cancel_backend(%s)", blocked(sql))
        with pytest.raises(marram.ServerError, match="nothing has changed"):
            put.result(DEADLINE_S)
    assert db.get(b"k") == b"1"


@pytest.mark.slow
def test_a_server_killed_in_a_write_leaves_it_in_doubt_and_counts_nothing_twice():
    with (
        postgres("fsync=off") as server,
        marram.connect(server.url("app"), timeout=DEADLINE_S) as db,
    ):
        begin, counted, errors = db.position, [], []

        def count() -> None:
            try:
                while True:
                    counted.append(db.increment(b"n"))
            except marram.Error as error:
                errors.append(error)

        thread = threading.Thread(target=count)
        thread.start()
        until(lambda: len(counted) > 5)
        with server.session() as sql:
            sql.execute(f"SET search_path = app; BEGIN; {postgres_sql.LOCK}")
            until(lambda: blocked(sql))
            server.kill()
            sql.close()
        thread.join(DEADLINE_S)
        assert [type(error) for error in errors] == [marram.OutcomeUnknown]
        with pytest.raises(marram.ConnectionLost):
            db.put(b"unsent", b"")
        server.start()
        assert db.increment(b"n") == len(counted) + 1
        values = [int(event.value) for event in db.watch(after=begin, timeout=0)]
        assert values == [*counted, len(counted) + 1]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3], ids=["alone", "group"])
def test_a_reply_lost_after_the_commit_is_in_doubt_and_counts_nothing_twice(count, monkeypatch):
    port, send = free_port(), Connection._send_script
    url = "postgresql://marram@127.0.0.1:{}/postgres?schema=app"
    with (
        postgres("fsync=off", port=port) as server,
        server.session() as sql,
        Relay(port) as relay,
        marram.connect(url.format(relay.port), timeout=DEADLINE_S) as db,
        ThreadPoolExecutor(count + 1) as threads,
    ):
        sql.execute("SET search_path = app")

        begin, names = db.position, [b"lost %d" % number for number in range(count)]
        commits = driver_of(db)._commits
        db.increment(b"n")  # prepares the statements

        async def lossy(connection: Connection, lines: Any, commits: Any = None) -> Any:
            if any(text == postgres_sql.under_lock(postgres_sql.INCREMENT) for text, _ in lines):
                relay.lose("down")
            return await send(connection, lines, commits)

        monkeypatch.setattr(Connection, "_send_script", lossy)
        commits._has_thread = count > 1  # so the commits stay queued until all are there
        calls = []
        for name in names:
            calls.append(threads.submit(db.increment, name))
            until(lambda: count == 1 or queued(db) == len(calls))
        if count > 1:
            threads.submit(commits._send_queue)
        until(lambda: sql.execute("TABLE marram_keys").rowcount == 1 + count)
        monkeypatch.undo()
        relay.heal()  # ends the connection whose reply was lost
        assert [type(call.exception()) for call in calls] == [marram.OutcomeUnknown] * count
        assert db.increment(names[0]) == 2
        events = [event[1:3] for event in db.watch(b"lost", after=begin, timeout=0)]
        assert events == [*((name, b"1") for name in names), (names[0], b"2")]


def test_an_idle_connection_that_the_server_ended_is_replaced(db, sql):
    others = "FROM pg_stat_activity WHERE application_name = 'marram'"
    for call in (lambda: db.put(b"k", b"v"), lambda: db[b"k"]):
        sql.execute(f"SELECT pg_terminate_backend(pid, 60000) {others}")
        call()
    assert db.get(b"k") == b"v"


def test_a_role_that_may_only_read_can_get_and_watch(db, sql, schema):
    db.put(b"gone", b"", ttl=0.001)
    db.put(b"k", b"v")
    sql.execute(f"""CREATE ROLE {schema} LOGIN PASSWORD 's3@cret';
        GRANT USAGE ON SCHEMA {schema} TO {schema};
        GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {schema}""")
    with marram.connect(shared().url(schema, f"{schema}:s3%40cret")) as reader:
        assert "cret" not in repr(reader) + repr(reader._db) + repr(reader._db.target)
        assert list(reader.watch(b"k", snapshot=True, timeout=0))[-1].value == b"v"
        with pytest.raises(marram.ServerError, match="permission denied"):
            reader.put(b"k", b"")
    with pytest.raises(marram.ServerError, match="password") as refused:
        marram.connect(shared().url(schema, f"{schema}:s3cret"))
    assert "cret" not in str(refused.value)


def test_a_password_file_is_read_for_each_login(db, sql, schema, tmp_path):
    db.put(b"k", b"v")
    sql.execute(f"CREATE ROLE {schema} LOGIN SUPERUSER PASSWORD 'old'")
    (secret := tmp_path / "secret").write_text("old\n")
    with marram.connect(f"{shared().url(schema, schema)}&password_file={secret}") as reader:
        assert reader.get(b"k") == b"v"
        sql.execute(f"ALTER ROLE {schema} PASSWORD 'new'")
        secret.write_text("new\n")
        sql.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", [schema]
        )
        assert reader.get(b"k") == b"v"


@pytest.mark.parametrize(
    "rest",
    [
        "me:s3/cret@/db?",
        "me:s3@cret@/db?",
        "me:s3cret@:0/db?",
        "/db?password=s3&cret=&",
        "/db?password=s3&cret&",
        "me:s3cret@/db?schema=a;b&",
        "me:s3cret%00@/db?",
    ],
)
def test_a_bad_url_is_refused_without_its_password(rest, tmp_path):
    with pytest.raises(marram.InvalidArgument) as refused:
        marram.connect(f"postgresql://{rest}host={tmp_path}")
    assert "cret" not in str(refused.value)


def test_a_url_keeps_its_meaning_and_masks_its_secrets():
    target = parse_postgres_url("postgres://me@a,[::1]:7/d%20b?password=cret&sslpassword=cret")
    assert parse_postgres_url(target.url) == target
    assert "cret" not in str(target) + repr(target)
    assert [target.parameters()[name] for name in ("host", "port", "dbname")] == [
        "a,::1",
        ",7",
        "d b",
    ]


# -- the command line ------------------------------------------------------------------------------


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str], tmp_path_factory: pytest.TempPathFactory) -> Any:
    def output_of(*arguments: Any, given: str | None = None, status: int = 0) -> str:
        if given is not None:
            file = tmp_path_factory.mktemp("input") / "dump"
            file.write_text(given)
            arguments += (file,)
        found = app.run(list(map(str, arguments)))
        output = "".join(capsys.readouterr())
        assert found == status, output
        return output

    return output_of


def test_a_store_moves_there_and_back_with_its_deadlines(run, url, tmp_path):
    with marram.open(tmp_path / "a") as db:
        db.put_many({b"%04d" % number: b"\xff" for number in range(1500)})
        db.put(b"session", b"token", ttl=3600)
    original = sorted(run("dump", "--dir", tmp_path / "a").splitlines())
    run("migrate", tmp_path / "a", "--connect", url)
    dumped = run("dump", "--connect", url)
    assert sorted(dumped.splitlines()) == original
    other = shared().url(new_schema())
    run("load", "--connect", other, given=dumped + dumped.splitlines()[-1])
    run("migrate", other, "--dir", tmp_path / "b")
    assert sorted(run("dump", "--dir", tmp_path / "b").splitlines()) == original


@pytest.mark.usefixtures("db")
def test_an_empty_store_has_an_empty_dump(run, url):
    assert not run("dump", "--connect", url).strip()


def test_a_collection_is_reported_and_not_dropped_silently(run, url, db, tmp_path):
    with marram.open(tmp_path) as source:
        source[b"plain"] = b"v"
        source.hash(b"fields")[b"f"] = b"v"
    dumped = run("dump", "--dir", tmp_path)
    assert "only strings" in run("load", "--connect", url, given=dumped, status=1)
    report = run("migrate", tmp_path, "--connect", url, "--json", status=1)
    assert list(json.loads(report.splitlines()[0])["left"]) == ["with a collection"]
    assert dict(db.items()) == {b"plain": b"v"}


def test_open_with_create_false_needs_an_existing_store(url: str) -> None:
    async def open_async() -> None:
        async with marram.open_async(url, create=False):
            pass

    for opens in (lambda: asyncio.run(open_async()), partial(marram.open, url, create=False)):
        with pytest.raises(marram.NotAStore, match="holds no store"):
            opens()
    with marram.open(url) as db, marram.open(url, create=False) as other:
        db.put(b"k", b"v")
        assert other[b"k"] == b"v"
    asyncio.run(open_async())
