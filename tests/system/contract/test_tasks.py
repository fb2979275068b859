"""Tasks on every kind of handle. More is in api/queues/test_tasks.py."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from inspect import isawaitable

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.server.serving import DEADLINE_S


class Site:
    """A queue with one task, whose first attempt fails."""

    def __init__(self, db):
        self.db, is_async = db, isinstance(db, Blocking)
        self.jobs = (db._thing if is_async else db).queue("x", attempts=2, backoff=0, lease=3600)

        def invert(job, number: int) -> float:
            assert job.attempt > 1
            return 1 / number

        async def invert_async(job, number: int) -> float:
            return invert(job, number)

        self.task = self.jobs.task(invert_async if is_async else invert, takes_job=True)
        self.worker = (marram.AsyncWorker if is_async else marram.Worker)(self.jobs, concurrency=2)

    def __call__(self, result):
        """Wait for what a call has returned."""
        return self.db._loop.run(result) if isawaitable(result) else result


def test_get_waits_through_retries_for_a_result_a_dead_job_or_a_drop(db):
    site = Site(db)
    results = [site(site.task.enqueue(number)) for number in (4, 0)]
    results.append(site(site.task.using(delay=3600, unique="key").enqueue(1)))
    with pytest.raises(marram.ResultTimeout, match="still READY"):
        site(results[0].get(0.01))
    with ThreadPoolExecutor(3) as threads:
        fine, dead, dropped = [
            threads.submit(lambda result: site(result.get(DEADLINE_S)), each) for each in results
        ]
        site(site.worker.run(until_empty=True))
        assert site(site.jobs.drop(results[2].id))
        assert fine.result() == 0.25
        assert isinstance(dead.exception(), marram.TaskFailed)
        assert "return 1 / number" in str(dead.exception())
        assert isinstance(dropped.exception(), marram.NotFound)
    assert 86_000 < db.ttl(b"marram-queues/{x}/result/" + results[0].id.encode()) <= 86_500
    assert db.count() == 3  # the result, and the two keys of the dead job


def test_the_status_follows_the_job(db):
    site = Site(db)
    id_ = site(site.task.enqueue(1)).id

    def status():
        return site(site.task.get_result(id_)).status

    statuses = [status()]
    job = site(site.jobs.take())
    statuses.append(status())
    site(job.retry())
    statuses.append(status())
    job = site(site.jobs.take())
    assert db.delete(b"marram-queues/{x}/held/%s.2" % id_.encode())
    statuses.append(status())
    assert site(site.jobs.revive(id_))
    site(site.worker.run(until_empty=True))
    assert [*statuses, status()] == ["READY", "RUNNING", "READY", "FAILED", "SUCCESSFUL"]
