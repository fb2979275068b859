"""FakeClock. The times are hours, so a test that waited for real time would meet its deadline."""

from __future__ import annotations

import asyncio
import math
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import marram
from marram.api.queues.workers.run import Run
from marram.testing import FakeClock
from tests.api.queues.test_tasks import listeners, work
from tests.api.queues.test_worker import on_a_loop, working
from tests.api.queues.waiters import waiting
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

HOUR = 3600
LONG = 1000 * HOUR


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def threads():
    with ThreadPoolExecutor(4) as found:
        yield found


@pytest.fixture
def db(tmp_path, clock, threads):
    """It is closed before the threads are joined, which ends their waits."""
    with marram.open(tmp_path, durability="none", env=clock.env) as found:
        yield found


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_keys_expire_by_the_clock_also_after_the_store_is_reopened(tmp_path, clock, engine, caplog):
    with marram.open(tmp_path, engine=engine, env=clock.env) as db:
        db.put(b"short", b"", ttl=HOUR)
        db.keyspace(1).put(b"long", b"", ttl=3 * HOUR)
        clock.advance(timedelta(minutes=30))
        assert db.ttl(b"short") == pytest.approx(HOUR / 2, abs=DEADLINE_S)
        clock.advance(HOUR / 2)
        assert (db.get(b"short"), list(db), len(db)) == (None, [], 0)
    clock.advance(HOUR)
    with marram.open(tmp_path, env=clock.env) as db:
        assert db.keyspace(1).ttl(b"long") == pytest.approx(HOUR, abs=DEADLINE_S)
    assert not caplog.records  # such as that the wall clock was set


def test_it_moves_no_other_store_and_no_clock_of_the_process(db, clock, tmp_path_factory):
    with (
        marram.open(tmp_path_factory.mktemp("real")) as real,
        marram.open(tmp_path_factory.mktemp("other"), env=FakeClock().env) as other,
    ):
        stores, before = (db, real, other), time.time()
        for each in stores:
            each.put(b"key", b"", ttl=HOUR)
            each.queue("x").put(1, delay=HOUR)
        clock.advance(HOUR)
        assert [b"key" in each for each in stores] == [False, True, True]
        assert [each.queue("x").take(0) is None for each in stores] == [False, True, True]
        assert time.time() - before < HOUR


def test_wrong_times_and_shared_stores_are_refused(clock, tmp_path):
    clock.advance(timedelta(days=150 * 365))
    for wrong in (-1, math.nan, math.inf, "1", None, timedelta(days=51 * 365)):
        with pytest.raises(marram.InvalidArgument, match="from 0 seconds to 200 years"):
            clock.advance(wrong)
    with pytest.raises(marram.InvalidArgument, match="shared=True"):
        marram.open(tmp_path, shared=True, env=clock.env)
    with marram.open(tmp_path, env=clock.env) as db, db.lock("x"):
        db.queue("x").put("late")
        assert db.queue("x").take(0).value == "late"


def test_a_memoized_result_expires(db, clock):
    @db.memoize(ttl=HOUR)
    def stamp():
        return time.monotonic_ns()

    first = stamp()
    clock.advance(HOUR / 2)
    assert stamp() == first
    clock.advance(HOUR / 2)
    assert stamp() != first


def test_a_memoized_result_that_has_outlasted_its_claim_is_logged(db, clock, caplog):
    @db.memoize(ignore=("clock",))
    def stalled():
        clock.advance(HOUR)

    stalled()
    assert stalled.key() not in db
    assert "raise hold=" in caplog.text


def test_a_task_has_its_delay_its_retries_and_its_result_by_the_clock(db, clock):
    jobs, attempts = db.queue("x", backoff=HOUR / 2), []

    @jobs.task(takes_job=True, keep=HOUR)
    def flaky(job):
        attempts.append(job.attempt)
        assert job.attempt == 3
        return "at last"

    result, counts = flaky.using(delay=HOUR / 2).enqueue(), []
    for _ in range(4):
        clock.advance(HOUR / 2)
        work(jobs)
        counts.append(len(attempts))
    assert (counts, result.get(0)) == ([1, 2, 2, 3], "at last")
    clock.advance(HOUR)
    with pytest.raises(marram.NotFound):
        result.refresh()


def test_a_due_job_is_noticed_while_others_are_ready(db, clock):
    jobs = db.queue("x")
    jobs.put("delayed", delay=HOUR)
    jobs.put("first")
    jobs.take(0).done()
    clock.advance(HOUR)
    jobs.put("newer")
    assert jobs.take(0).value == "delayed"


def test_a_job_and_a_lock_are_lost_as_in_a_pause_unless_they_are_renewed(db, clock):
    jobs, lock = db.queue("x", lease=3 * HOUR), db.lock("x", ttl=3 * HOUR)
    jobs.put(1)
    job = jobs.take(0)
    assert lock.acquire()
    for _ in range(2):
        clock.advance(2 * HOUR)
        assert jobs.take(0) is None
        assert not db.lock("x").acquire(0)
        job.renew()
        lock.renew()
        assert not job.should_stop
    clock.advance(3 * HOUR + 1)
    assert job.should_stop
    assert jobs.take(0).attempt == 2
    assert db.lock("x").acquire(0)
    with pytest.raises(marram.JobLost):
        job.done()
    with pytest.raises(marram.LockLost):
        lock.release()


def test_waiting_calls_get_what_has_become_due(db, clock, threads):
    jobs = db.queue("x", lease=LONG)
    jobs.put("later", delay=HOUR)
    assert db.lock("x", ttl=HOUR).acquire()
    db.put(b"key", b"", ttl=HOUR)
    calls = jobs.take, db.lock("x", ttl=LONG).acquire, db.watch(b"key").__next__
    job, acquired, event = map(threads.submit, calls)
    until(lambda: listeners(db) == 3, "them to wait")
    clock.advance(HOUR)
    assert job.result(DEADLINE_S).value == "later"
    assert acquired.result(DEADLINE_S)
    assert event.result(DEADLINE_S).is_expired


def test_waiting_calls_time_out(db, clock, threads):
    task = db.queue("tasks", lease=LONG).task(print)
    assert db.lock("x", ttl=LONG).acquire()
    calls = db.queue("x", lease=LONG).take, db.lock("x", ttl=LONG).acquire
    calls += task.enqueue().get, task.enqueue().get
    job, acquired, *results = (threads.submit(call, HOUR) for call in calls)
    until(lambda: (listeners(db), waiting()) == (3, 2), "them to wait")
    clock.advance(HOUR)
    assert (job.result(DEADLINE_S), acquired.result(DEADLINE_S)) == (None, False)
    assert [type(each.exception(DEADLINE_S)) for each in results] == [marram.ResultTimeout] * 2


def test_a_schedule_fires_in_each_run_of_a_worker_and_in_a_running_one(db, clock):
    jobs, fired = db.queue("x", lease=LONG), []
    worker = marram.Worker({jobs: fired.append})
    worker.schedule(jobs, "weekly", None, every=timedelta(days=7))
    worker.run(until_empty=True)
    for count in (1, 2):
        clock.advance(timedelta(days=7))
        worker.run(until_empty=True)
        assert len(fired) == count
    with working(worker):
        clock.advance(timedelta(days=7))
        until(lambda: len(fired) == 3, "the schedule")


def test_a_handler_that_is_far_past_its_time_limit_still_has_its_grace(db, clock, monkeypatch):
    jobs, started, ticks = db.queue("x", lease=LONG, time_limit=HOUR), threading.Event(), []

    def tick(self, real=Run._tick):
        ticks.append(self._slots.is_any_late)
        return real(self)

    def slow(job):
        started.set()
        until(lambda: sum(ticks) >= 2 and job.should_stop, "the worker to see it twice")

    monkeypatch.setattr(Run, "_tick", tick)
    jobs.put(1)
    with working(marram.Worker({jobs: slow}, grace=HOUR)) as running:
        assert started.wait(DEADLINE_S)
        clock.advance(10 * HOUR)
        until(lambda: not any(jobs.counts()), "the job to be done")
    running.result()


def test_waiting_tasks_notice_an_advance(tmp_path, clock):
    async def events(db):
        return [event async for event in db.watch(b"quiet", timeout=HOUR)]

    async def main(db):
        jobs = db.queue("x", lease=LONG)
        await jobs.put("later", delay=HOUR)
        await db.put(b"key", b"", ttl=HOUR)
        assert await db.lock("x", ttl=HOUR).acquire()
        idle, lock = db.queue("idle", lease=LONG), db.lock("x", ttl=LONG)
        calls = asyncio.gather(jobs.take(), idle.take(HOUR), lock.acquire(), events(db))
        while listeners(db.blocking) < 4:
            await asyncio.sleep(0)
        clock.advance(HOUR)
        job, *others = await calls
        assert (job.value, others, await db.get(b"key")) == ("later", [None, True, []], None)

    on_a_loop(tmp_path, main, clock.env)


def test_an_async_worker_cancels_at_the_time_limit_and_retries_after_the_backoff(tmp_path, clock):
    async def main(db):
        jobs = db.queue("x", lease=LONG, time_limit=HOUR, backoff=HOUR)
        started = asyncio.Event()

        @jobs.task(takes_job=True)
        async def hangs_once(job):
            started.set()
            await asyncio.sleep(LONG if job.attempt == 1 else 0)
            return job.attempt

        worker, result = marram.AsyncWorker(jobs), await hangs_once.enqueue()
        running = asyncio.gather(worker.run(), getting := asyncio.create_task(result.get()))
        await started.wait()
        clock.advance(HOUR)
        while not (await jobs.counts()).delayed:
            await asyncio.sleep(0)
        clock.advance(HOUR)
        assert await getting == 2
        worker.stop()
        await running

    on_a_loop(tmp_path, main, clock.env)


WITHOUT_REDIS = """
import sys, pytest
sys.modules["redis"] = None
sys.exit(pytest.main(["-q", "-W", "error", "-p", "no:cacheprovider", "-p", "marram.testing"]))
"""

SUITE = """
import pytest

@pytest.mark.parametrize("_", range(2))
def test_each_has_its_own_store(marram_db, marram_clock, _):
    assert marram_db.increment(b"lasting") == 1
    marram_db.put(b"key", b"", ttl=3600)
    marram_clock.advance(3600)
    assert b"key" not in marram_db

def test_redis_names_its_extra(request):
    with pytest.raises(ModuleNotFoundError, match="needs redis-py"):
        from marram.testing import FakeRedis
    with pytest.raises(ModuleNotFoundError, match="needs redis-py"):
        request.getfixturevalue("redis")
"""


@pytest.mark.slow
def test_the_fixtures_need_no_extra(tmp_path):
    (tmp_path / "test_it.py").write_text(SUITE)
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_REDIS],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "3 passed" in done.stdout, done.stdout + done.stderr
