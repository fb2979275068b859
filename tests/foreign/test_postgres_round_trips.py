"""On a network the round trips are the cost. These are those of everyday calls on PostgreSQL."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from statistics import median

import marram
from marram.api.recipes.coroutines import finished
from marram.foreign import postgres_feed
from marram.foreign.keys import Keys
from tests.foreign.test_postgres import db, round_trips, schema, sql, url  # noqa: F401
from tests.polling import until
from tests.server.serving import DEADLINE_S

# ruff: noqa: F811 - the fixtures are imported


def trips_of(db, call):
    """Of its third use, when its statements are prepared."""
    call(1), call(2)
    with round_trips(db) as sent:
        call(3)
    return len(sent)


def test_update_memoize_and_lock(db):
    @db.memoize(ttl=300, name="double")
    def double(number: int) -> int:
        return 2 * number

    @db.memoize(ttl=300, name="triple")
    async def triple(number: int) -> int:
        return 3 * number

    def lock(_):
        with db.lock("nightly"):
            pass

    counts = db.dict("counts")
    counts.put("a", 0, ttl=300)
    assert trips_of(db, lambda _: counts.update("a", lambda count: count + 1)) == 3
    assert (counts["a"], 0 < counts.ttl("a") <= 300) == (3, True)
    assert trips_of(db, double) == 5
    assert trips_of(db, lambda number: asyncio.run(triple(number))) == 5
    assert trips_of(db, lock) == 6
    assert trips_of(db, lambda _: db.setdefault(b"k", b"")) == 1


def test_increments_of_one_key_at_once_need_no_second_attempt(db, url):
    async def count():
        async with marram.connect_async(url, timeout=DEADLINE_S) as own:
            return await asyncio.gather(*(own.increment(b"n") for _ in range(100)))

    assert trips_of(db, lambda by: db.increment(b"other", by)) == 2
    with round_trips(db) as sent:
        assert sorted(asyncio.run(count())) == [*range(1, 101)]
    assert len(sent) < 200


def test_a_task_and_its_result(db, monkeypatch):
    monkeypatch.setattr(postgres_feed.Listener, "start", lambda _: None)  # it would be counted
    queue, marks = db.queue("jobs"), []

    @queue.task
    def double(number: int) -> int:
        marks.append(len(sent))
        return 2 * number

    results = [double.enqueue(number) for number in range(30)]
    worker, threads_before = marram.Worker(queue), set(threading.enumerate())
    with round_trips(db) as sent, ThreadPoolExecutor() as threads:
        threads.submit(worker.run)
        try:
            until(lambda: len(marks) == 30)
        finally:
            worker.stop()
    assert median(after - before for before, after in pairwise(marks)) == 4
    until(
        lambda: (
            not any(
                each.name in ("marram-watcher", "marram-keeper")
                for each in set(threading.enumerate()) - threads_before
            )
        )
    )
    assert trips_of(db, lambda number: results[number].get()) == 1
    assert results[3].get() == 6


def test_connecting_and_a_first_put(db, url):
    with round_trips(db) as sent, marram.connect(url) as other:
        other.dict("counts")["a"] = 1
    assert len(sent) == 7  # after the two of libpq's login


def test_an_idle_worker_only_reads_the_feed_until_a_job_comes(db):
    queue = db.queue("jobs")

    def wait(timeout_s):
        return finished(queue._waited._claims.wait(timeout_s))

    assert trips_of(db, lambda _: wait(0)) == 1
    queue.put("later", delay=0.3)
    until(lambda: wait(0.05))


def test_a_waiter_for_a_lock_sleeps_through_the_turns_of_the_others(db, url, monkeypatch):
    def contend(_):
        with marram.connect(url, timeout=DEADLINE_S) as own:
            for _ in range(5):
                with own.lock("nightly", ttl=3600):
                    marks.append(len(sent))

    marks = []
    monkeypatch.setattr(postgres_feed, "_LISTENING_POLL_S", DEADLINE_S)  # polls depend on the load
    monkeypatch.setattr("marram.foreign.postgres._UPKEEP_NS", 2**62)
    with round_trips(db) as sent, ThreadPoolExecutor(16) as threads:
        list(threads.map(contend, range(16)))
    assert median(after - before for before, after in pairwise(marks)) <= 20


def test_acquire_without_waiting_gives_up_when_others_keep_getting_ahead(db, url, monkeypatch):
    async def overtaken(keys, *given):
        if keys is db._db._keys and len(turns) < 10:
            with other.lock("nightly") as lock:
                turns.append(lock.token)
        return await commit(keys, *given)

    commit, turns = Keys.commit, []
    with marram.connect(url) as other:
        with other.lock("nightly"):
            before = db.position
            assert trips_of(db, lambda _: db.lock("nightly").acquire(timeout=0)) == 2
            assert db.position == before
        with monkeypatch.context() as patch:
            patch.setattr(Keys, "commit", overtaken)
            assert not db.lock("nightly").acquire(timeout=0)
        assert len(turns) == 1
        assert db.lock("nightly").acquire(timeout=0)


def test_a_waiter_joins_the_queue_of_a_lock_though_others_keep_getting_ahead(db, url, monkeypatch):
    async def overtaken(keys, *given, **named):
        # Only the renewal of an entry passes an argument by name.
        if keys is db._db._keys and len(turns) < 10 and not named:
            with other.lock("nightly") as lock:
                turns.append(lock.token)
        return await commit(keys, *given, **named)

    commit, turns, lock = Keys.commit, [], db.lock("nightly", ttl=3600)
    with marram.connect(url, timeout=DEADLINE_S) as other:
        with other.lock("nightly"):
            pass
        before = db.position
        with monkeypatch.context() as patch:
            patch.setattr(Keys, "commit", overtaken)
            assert lock.acquire()
        assert len(turns) == 1
        assert lock.token > turns[0]
        assert 0 < db.ttl(lock.key) <= 3600
        copy = {}
        for event in db.watch(after=before, timeout=0):
            event.apply(copy)
        assert copy == dict(db.scan(b"marram-locks/"))
        assert copy[b"marram-locks/{nightly}"] == b"%d" % lock.token
        assert not other.lock("nightly").acquire(timeout=0)
        lock.release()
        assert other.lock("nightly").acquire(timeout=0)
