"""Queues, workers and locks on every kind of handle. More is in api/client/test_queue.py."""

from __future__ import annotations

import itertools
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.api.client.test_queue import plain, queue
from tests.beside import beside
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

HOUR = 3600


@dataclass
class Mail:
    to: str


def values(jobs, state=None):
    return [entry.value for entry in jobs.entries(state)]


def lose(db, job):
    """Delete a job's lease, as its expiry would."""
    assert db.delete(b"marram-queues/{x}/held/%s.%d" % (job.id.encode(), job.attempt))


def test_put_many_adds_all_jobs_in_their_order_or_none(db):
    jobs = queue(db, "x", int)
    ids = jobs.put_many(range(5))
    assert [(entry.id, entry.value) for entry in jobs.entries()] == list(
        zip(ids, range(5), strict=True)
    )
    with pytest.raises(marram.InvalidType):
        jobs.put_many([5, "six"])
    with pytest.raises(marram.InvalidType, match="list of jobs"):
        queue(db, "x", "str").put_many("text")
    with db.transaction() as t:
        jobs.put_many([5, 6], HOUR, plain(t))
    assert jobs.put_many([]) == []
    assert jobs.counts() == (5, 2, 0, 0)


def test_jobs_keep_their_order_when_the_number_in_their_ids_starts_over(db, monkeypatch):
    monkeypatch.setattr("marram.api.queues.ids._numbers", itertools.count(10**6 - 10))
    monkeypatch.setattr("marram.api.queues.ids._restarts_ms", {})
    jobs = queue(db, "x", int)
    jobs.put_many(range(20), ahead=HOUR)
    assert values(jobs) == list(range(20))


def test_a_released_job_keeps_its_attempts_and_its_old_worker_is_fenced_off(db):
    jobs = queue(db, "x", "str", attempts=2)
    jobs.put("a")
    first = jobs.take()
    first.release()
    with pytest.raises(KeyboardInterrupt), jobs.take():
        raise KeyboardInterrupt
    job = jobs.take()
    assert (job.attempt, job.releases) == (3, 2)
    for end in (first.done, first.retry, first.release):
        with pytest.raises(marram.JobLost):
            end()
    job.retry(0, "[released 9] is only text")
    assert [entry[1:] for entry in jobs.entries()] == [
        ("ready", "a", 3, "[released 9] is only text")
    ]
    jobs.take().release(HOUR)
    assert jobs.counts() == (0, 1, 0, 0)


def test_a_unique_job_waits_at_most_once_and_leaves_no_key(db):
    jobs = queue(db, "x", "str", attempts=1)
    first = jobs.put("first", unique="doc/7")
    assert jobs.put("second", HOUR, unique="doc/7") == first
    other = jobs.put("other", HOUR, unique="doc/8")
    assert jobs.put("again", unique="doc/8") == other
    running = jobs.take()
    newer = jobs.put("beside the running one", unique="doc/7")
    running.done()
    assert jobs.put("behind the newer one", unique="doc/7") == newer
    jobs.take().retry()
    last = jobs.put("beside the dead one", unique="doc/7")
    assert values(jobs) == ["beside the dead one", "other", "beside the running one"]
    assert all(map(jobs.drop, (newer, last, other)))
    assert db.count() == 0


def test_a_unique_put_in_a_transaction_conflicts_with_the_take_of_the_waiting_job(db):
    jobs = queue(db, "x", "str")
    with db.transaction() as t:
        waiting = jobs.put("old", on=plain(t), unique="k")
        assert jobs.put("twice", on=plain(t), unique="k") == waiting
    with pytest.raises(marram.Conflict), db.transaction() as t:
        t.put(b"{x}document", b"new")
        assert jobs.put("new", on=plain(t), unique="k") == waiting
        job = jobs.take()
    job.done()
    with pytest.raises(marram.InvalidArgument, match="needs a transaction"), db.batch() as batch:
        jobs.put("new", on=plain(batch), unique="k")


def test_a_unique_put_does_not_rely_on_a_job_that_has_run_since_its_transaction_began(db):
    jobs = queue(db, "x", "str")
    jobs.put("old", unique="k")
    with pytest.raises(marram.Conflict), db.transaction() as t:  # which writes nothing else
        t.get(b"{x}setting")
        beside(lambda: jobs.take().done())
        jobs.put("new", on=plain(t), unique="k")
    assert db.count() == 0


def test_a_job_that_is_ahead_overtakes_only_the_jobs_of_that_time(db):
    jobs = queue(db, "x", "str")
    for value, ahead in (("old", 2 * HOUR), ("now", 0), ("behind", -HOUR), ("ahead", HOUR)):
        jobs.put(value, ahead=ahead, attempts=1, unique=value)
    taken = [jobs.take(timeout=0) for _ in range(4)]
    assert [job.value for job in taken] == ["old", "ahead", "now", "behind"]
    for job in taken:
        job.retry()
    assert jobs.counts().dead == 4  # so the attempts were read, beside the other parts of the id


def test_entries_say_when_a_job_is_due_and_which_worker_has_it(db):
    jobs, now = queue(db, "x", "str"), datetime.now(UTC)
    jobs.put_many(["running", "lost"])
    running, lost = jobs.take(), jobs.take()
    lose(db, lost)
    jobs.put("ready", ahead=HOUR)
    jobs.put("delayed", HOUR)
    ready, delayed, taken, abandoned = jobs.entries()
    minute = timedelta(minutes=1)
    assert abs(ready.due_at - now) < minute
    assert abs(delayed.due_at - now - timedelta(hours=1)) < minute
    assert abs(taken.taken_at - now) < minute
    assert taken.worker == f"{socket.gethostname()}:{os.getpid()}"
    assert tuple(taken) == (running.id, "taken", "running", 1, "")
    assert (abandoned.state, abandoned.worker, ready.worker) == ("taken", None, None)


def test_a_job_of_an_older_class_is_listed_and_does_not_end_the_iteration(db, caplog):
    queue(db, "x", "json").put_many([{"address": "ada"}, {"to": "bob"}])
    mails = queue(db, "x", Mail)
    old, new = values(mails)
    assert (old.data, type(old.error), new) == (b'{"address":"ada"}', marram.WrongType, Mail("bob"))
    job = mails.__getattr__("__anext__")() if isinstance(db, Blocking) else next(mails)
    assert job.value == Mail("bob")
    assert "cannot be decoded" in caplog.text
    (entry,) = mails.entries("delayed")
    assert entry.due_at > datetime.now(UTC) + timedelta(seconds=30)


def test_drop_finds_a_job_in_each_state(db):
    jobs = queue(db, "x", "str")
    ids = [jobs.put("retried"), jobs.put("dead", attempts=1), jobs.put("taken")]
    jobs.take().retry(HOUR)
    jobs.take().retry()
    taken = jobs.take()
    ids += [jobs.put("ready"), jobs.put("delayed", HOUR, ahead=-5)]
    assert jobs.counts() == (1, 2, 1, 1)
    assert [jobs.drop(id_) for id_ in (*ids, ids[0], "", "x" * 5000)] == [True] * 5 + [False] * 3
    assert db.count() == 0
    with pytest.raises(marram.JobLost):
        taken.done()


def test_queues_lists_each_name_once(db):
    names = ["a", "a/{b}", "ab", "é 1"]
    for name in names:
        queue(db, name).put_many([1, 2])
    db.put_many({b"marram-queues/stray": b"", b"marram-queues/{a": b"", b"other": b""})
    assert db.queues() == names


def test_counts_describe_one_state_of_a_busy_queue(db):
    jobs, is_over = queue(db, "x", "str"), threading.Event()
    jobs.put("the only one")

    def work():
        while not is_over.is_set():
            jobs.take().release()

    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(work)
        try:
            assert {sum(jobs.counts()) for _ in range(25)} == {1}
        finally:
            is_over.set()
        working.result()


def test_a_waiting_take_gets_a_new_job_and_then_one_whose_lease_ends(db):
    jobs = queue(db, "x", "str", lease=HOUR)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(jobs.take, DEADLINE_S)
        id_ = jobs.put("a")
        job = waiting.result()
    job._delivery.lease.end()
    assert db.expire(b"marram-queues/{x}/held/%s.1" % id_.encode(), 0.05)
    again = jobs.take(DEADLINE_S)
    assert (again.id, again.attempt) == (id_, 2)
    assert [entry.reason for entry in jobs.entries()] == ["its worker was lost"]


def test_a_worker_runs_retries_and_schedules_jobs(db, caplog):
    mails, reports = queue(db, "x", int, attempts=2, backoff=0), queue(db, "y", "str")
    mails.put_many([0, 1, 2, 3])
    db.put(b"marram-queues/{y}/schedule/nightly", b"1 ")  # it has been due since 1970
    seen = []

    def handle(job):
        seen.append(job.value)
        assert job.value != 0

    async def handle_async(job):
        handle(job)

    kind, handler = (
        (marram.AsyncWorker, handle_async) if isinstance(db, Blocking) else (marram.Worker, handle)
    )
    worker = kind({plain(mails): handler, plain(reports): handler}, concurrency=2)
    worker.schedule(plain(reports), "nightly", "report", every=10**9)
    running = worker.run(until_empty=True)
    if isinstance(db, Blocking):
        db._loop.run(running)
    assert sorted(seen, key=str) == [0, 0, 1, 2, 3, "report"]
    assert (values(mails), reports.counts()) == ([0], (0, 0, 0, 0))
    assert caplog.text.count("has failed") == 2


def test_callers_that_share_a_lock_object_take_turns(db):
    lock = db.lock("x")
    with ThreadPoolExecutor(1) as thread:
        assert lock.acquire()
        first = lock.token
        second = thread.submit(lock.acquire, DEADLINE_S)
        until(lambda: db.count(b"marram-locks/{x}/") == 2, "the second caller to wait")
        assert lock.token == first
        lock.release()
        assert second.result()
    assert lock.token > first
    lock.release()
    assert (db.count(b"marram-locks/{x}/"), lock.key, lock.token) == (0, b"", 0)
