"""A task's own attempts and backoff, and DoNotRetry."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

import marram


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as found:
        yield found


def work(jobs):
    marram.Worker(jobs).run(until_empty=True)


def time_out():
    raise TimeoutError


def attempts_of_the_dead(jobs):
    return [entry.attempts for entry in jobs.entries("dead")]


def test_a_call_overrides_the_attempts_of_its_task_and_a_task_those_of_its_queue(db):
    jobs = db.queue("x", attempts=2, backoff=0)
    usual, patient = jobs.task(time_out), jobs.task(name="patient", attempts=7)(time_out)
    usual.enqueue()
    patient.enqueue()
    patient.using(attempts=3).enqueue()
    work(jobs)
    assert attempts_of_the_dead(jobs) == [2, 7, 3]


def test_a_job_whose_producer_gave_no_attempts_gets_those_of_the_workers_task(db):
    db.queue("x").task(time_out).enqueue()
    jobs = db.queue("x", backoff=0)
    jobs.task(time_out, attempts=8)
    work(jobs)
    assert attempts_of_the_dead(jobs) == [8]


def test_a_task_waits_for_its_own_backoff(db):
    jobs = db.queue("x", attempts=2, backoff=0)
    jobs.task(time_out, name="slow", backoff=timedelta(hours=2)).enqueue()
    jobs.task(time_out).enqueue()
    work(jobs)
    (delayed,) = jobs.entries("delayed")
    assert timedelta(hours=1) < delayed.due_at - datetime.now(UTC) <= timedelta(hours=2)
    assert attempts_of_the_dead(jobs) == [2]


@pytest.mark.parametrize("options", [{"attempts": 0}, {"attempts": "3"}, {"backoff": -1}])
def test_a_task_with_a_bad_option_is_not_registered(db, options):
    jobs = db.queue("x")
    with pytest.raises(marram.InvalidArgument, match=next(iter(options))):
        jobs.task(time_out, **options)
    jobs.task(print, name="time_out")


def decline(*_):
    raise marram.DoNotRetry("the card was declined")


def in_a_task(jobs):
    result = jobs.task(decline).enqueue()
    work(jobs)
    with pytest.raises(marram.TaskFailed, match="the card was declined"):
        result.get(timeout=0)


def in_a_handler(jobs):
    jobs.put(1)
    work({jobs: decline})


def in_a_block(jobs):
    jobs.put(1)
    with pytest.raises(marram.DoNotRetry), jobs.take():
        decline()


@pytest.mark.parametrize("run", [in_a_task, in_a_handler, in_a_block])
def test_do_not_retry_makes_a_job_dead_at_once(db, run):
    jobs = db.queue("x", backoff=0)
    run(jobs)
    (dead,) = jobs.entries()
    assert dead[1::2] == ("dead", 1)
    assert dead.reason == "DoNotRetry: the card was declined"
    assert jobs.revive(dead.id)


def test_do_not_retry_counts_also_from_a_task_group(tmp_path):
    async def charge():
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.to_thread(decline))

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            jobs = db.queue("x")
            await jobs.task(charge, attempts=9, backoff=0).enqueue()
            await marram.AsyncWorker(jobs).run(until_empty=True)
            return [entry.attempts for entry in await jobs.entries("dead")]

    assert asyncio.run(main()) == [1]
