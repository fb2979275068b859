"""db.queue(), on every face."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest

import marram
from tests.api.client.faces import APART, FACES, FOREIGN, Blocking, opened
from tests.beside import beside
from tests.server.serving import DEADLINE_S


@pytest.fixture(scope="module", params=[*FACES, *FOREIGN, APART])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Any:
    with opened(request.param, tmp_path_factory.mktemp("store")) as db:
        yield db


@pytest.fixture
def db(store: Any) -> Any:
    store.clear()
    return store


@dataclass
class Mail:
    to: str
    text: str = ""


def queue(db: Any, *args: Any, **options: Any) -> Any:
    """db.queue(), with its calls waited for."""
    if isinstance(db, Blocking):
        return Blocking(db._loop, db._thing.queue(*args, **options))
    return db.queue(*args, **options)


def plain(part: Any) -> Any:
    """A transaction or batch as the queue wants it."""
    return getattr(part, "_thing", part)


def test_a_job_is_given_until_it_is_done_and_then_never_again(db):
    mails = queue(db, "mails", Mail)
    first = mails.put(Mail("ada"))
    mails.put(Mail("bob", "hello"))
    with mails.take() as job:
        assert (job.id, job.value, job.attempt) == (first, Mail("ada"), 1)
        assert tuple(mails.counts()) == (1, 0, 1, 0)
        job.renew()
    job = mails.take()
    assert job.value == Mail("bob", "hello")
    job.retry(delay=0, reason="not now")
    again = mails.take()
    assert (again.value, again.attempt) == (Mail("bob", "hello"), 2)
    again.done()
    assert mails.take(timeout=0) is None
    assert db.count() == 0
    for late in (job, again):
        with pytest.raises(marram.JobLost):
            late.done()


def test_a_job_that_failed_too_often_is_dead_until_it_is_revived(db):
    jobs = queue(db, "a/{b}", "str", attempts=2)
    id_ = jobs.put("x")
    jobs.take().retry(delay=0)
    with pytest.raises(ZeroDivisionError), jobs.take():
        raise ZeroDivisionError("by zero")
    assert jobs.take(timeout=0) is None
    dead = (id_, "dead", "x", 2, "ZeroDivisionError: by zero")
    assert [tuple(entry) for entry in jobs.entries()] == [dead]
    assert jobs.revive(id_) is True
    assert jobs.revive(id_) is False
    job = jobs.take()
    assert job.attempt == 3
    job.retry()
    assert [entry.attempts for entry in jobs.entries("dead")] == [3]
    assert jobs.drop(id_) is True
    assert jobs.drop(id_) is False
    assert db.count() == 0


def test_the_attempts_of_the_producer_count_and_else_those_of_the_worker(db):
    queue(db, "x", "str", attempts=1).put("once")
    queue(db, "x", "str", attempts=1).put("thrice", attempts=3)
    queue(db, "x", "str").put("as the worker says")
    lost = queue(db, "x", "str", attempts=1).put("its worker is lost")
    worker = queue(db, "x", "str", attempts=2, lease=timedelta(minutes=1))
    while (job := worker.take(timeout=timedelta(0))) is not None:
        if job.id == lost:
            db.delete(b"marram-queues/{x}/held/%s.1" % lost.encode())
        else:
            job.retry(delay=timedelta(0))
    assert [entry.attempts for entry in worker.entries("dead")] == [1, 3, 2, 1]


def test_a_job_is_put_and_is_over_if_and_only_if_the_data_is(db):
    jobs = queue(db, "x", "str")
    with db.batch() as batch:
        batch.put(b"{x}n", b"0")
        jobs.put("first", on=plain(batch))
    with pytest.raises(ZeroDivisionError), db.transaction() as t:
        jobs.put("never", on=plain(t))
        raise ZeroDivisionError
    with db.transaction() as t:
        t.put(b"{x}n", b"1")
        jobs.put("second", on=plain(t))
    job = jobs.take()
    assert job.value == "first"
    with pytest.raises(marram.Conflict), job, db.transaction() as t:
        t.get(b"{x}n")
        beside(db.put, b"{x}n", b"2")
        t.put(b"{x}n", b"lost")
        job.done(on=plain(t))
    assert [(entry.state, entry.value) for entry in jobs.entries()] == [
        ("ready", "second"),
        ("delayed", "first"),
    ]
    with jobs.take() as job, db.transaction() as t:
        t.put(b"{x}n", b"3")
        job.done(on=plain(t))
    assert db.get(b"{x}n") == b"3"
    assert [entry.value for entry in jobs.entries()] == ["first"]
    with pytest.raises(marram.InvalidArgument), db.batch() as batch:
        job.done(on=plain(batch))


def test_a_worker_that_lost_its_job_cannot_end_it(db):
    jobs = queue(db, "x", "str", attempts=2)
    id_ = jobs.put("a")
    lost = jobs.take()
    db.delete(b"marram-queues/{x}/held/%s.1" % id_.encode())  # as its ttl does if it hangs
    with pytest.raises(marram.JobLost):
        lost.renew()
    job = jobs.take()
    assert (job.id, job.attempt) == (id_, 2)
    for end in (lost.done, lost.retry):
        with pytest.raises(marram.JobLost):
            end()
    with pytest.raises(marram.JobLost), db.transaction() as t:
        t.put(b"{x}n", b"1")
        lost.done(on=plain(t))
    assert db.get(b"{x}n") is None
    db.delete(b"marram-queues/{x}/held/%s.2" % id_.encode())
    assert jobs.take(timeout=0) is None
    assert [(entry.state, entry.reason) for entry in jobs.entries()] == [
        ("dead", "its worker was lost")
    ]


@pytest.mark.slow
def test_those_who_wait_get_jobs_as_they_come_or_are_due(db):
    jobs = queue(db, "x", "json")
    taken: list[int] = []

    def work() -> None:
        while True:
            with jobs.take() as job:
                if job.value is None:
                    return
                taken.append(job.value)

    workers = [threading.Thread(target=work) for _ in range(3)]
    for worker in workers:
        worker.start()
    for number in range(9):
        jobs.put(number, delay=0.1 * (number % 3))
    for _ in workers:
        jobs.put(None, delay=0.4)
    for worker in workers:
        worker.join(DEADLINE_S)
        assert not worker.is_alive()
    assert sorted(taken) == list(range(9))
    assert db.count() == 0


def test_what_is_not_of_the_queues_type_is_refused_and_given_back(db):
    mails = queue(db, "x", Mail)
    with pytest.raises(marram.InvalidType):
        mails.put("text")
    queue(db, "x", "json").put("text")
    with pytest.raises(marram.WrongType):
        mails.take()
    assert tuple(mails.counts()) == (0, 1, 0, 0)


@pytest.mark.parametrize(
    ("name", "options"),
    [("", {}), (b"x", {}), ("x", {"lease": 0}), ("x", {"attempts": 0}), ("x", {"value": "no"})],
)
def test_a_queue_refuses_bad_arguments_at_once(tmp_path, name, options):
    with marram.open(tmp_path / "data") as db:
        with pytest.raises(marram.InvalidArgument):
            db.queue(name, **options)
        for delay in (-1, "1", True):
            with pytest.raises(marram.InvalidArgument):
                db.queue("x").put(1, delay=delay)


def test_a_queue_is_iterated_by_threads_and_by_tasks(tmp_path):
    for face in ("DB", "AsyncDB"):
        with opened(face, tmp_path / face) as db:
            jobs = queue(db, "x")
            for number in range(3):
                jobs.put(number)
            if isinstance(db, Blocking):

                async def main(jobs: Any = jobs._thing) -> list[int]:
                    found = []
                    async for job in jobs:
                        async with job:
                            found.append(job.value)
                        if len(found) == 3:
                            break
                    return found

                assert db._loop.run(main()) == [0, 1, 2]
            else:
                assert [next(jobs).value for _ in range(3)] == [0, 1, 2]
                assert "'x'" in repr(jobs)


def test_who_is_cancelled_while_it_takes_a_job_has_not_had_it(tmp_path):
    async def main() -> None:
        async with marram.open_async(tmp_path / "data") as db:
            jobs = db.queue("jobs", int)
            for turns in range(12):  # at each of its steps
                await jobs.put(turns)
                taker = asyncio.create_task(jobs.take())
                for _ in range(turns):
                    await asyncio.sleep(0)
                taker.cancel()
                await asyncio.wait([taker])
                job = await jobs.take(timeout=0) if taker.cancelled() else taker.result()
                assert job is not None
                assert (job.value, job.attempt) == (turns, 1)
                await job.done()

    asyncio.run(main())


def test_a_job_whose_end_is_in_doubt_is_given_again_to_the_worker_that_has_it(
    tmp_path, monkeypatch
):
    async def lost(*_: object) -> None:
        raise marram.OutcomeUnknown("nobody answers")

    with marram.open(tmp_path / "data") as db:
        jobs = db.queue("jobs", lease=0.1)
        jobs.put("x")
        job = jobs.take()
        with monkeypatch.context() as patched, pytest.raises(marram.OutcomeUnknown), job:
            patched.setattr("marram.api.recipes.stepping.Stepper.run", lost)
        again = jobs.take(timeout=DEADLINE_S)
        assert (again and again.attempt, job.attempt) == (2, 1)
