"""Workers of the last release and of this one share a queue; tasks run on a server of either."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack, contextmanager

import pytest

import marram
from tests.system.e2e.cluster import until
from tests.system.upgrade.releases import NEW, released
from tests.system.upgrade.test_queues import url  # noqa: F401 - a fixture

pytestmark = pytest.mark.timeout(300)

WORKER = """
import logging, marram, sys, time
logging.disable()
db = marram.connect(sys.argv[1])

def handle(job):
    db.put(b"seen/" + marram.__version__.encode(), b"")
    while db.count(b"seen/") < 2:  # so that the workers of both releases get jobs
        time.sleep(0.01)
    if job.value % 10 == 7:
        raise LookupError(job.value)
    if job.value % 10 == 3 and not job.releases:
        return job.release(0.01)

    def effect(t):
        t.put(b"done/%d" % job.value, b"x" + t.get(b"done/%d" % job.value, b""))
        job.done(on=t)

    db.run(effect)

marram.Worker({db.queue("jobs", backoff=0.01): handle}, concurrency=2).run()
"""


@contextmanager
def workers(target):
    with ExitStack() as stack:
        for release in (released(), NEW):
            command = [release.python, "-c", WORKER, target]
            worker = stack.enter_context(subprocess.Popen(command, env=release.environment()))
            stack.callback(worker.terminate)
        yield


def test_workers_of_both_releases_share_lost_released_and_dead_jobs(url):  # noqa: F811
    with marram.connect(url) as db:
        jobs = db.queue("jobs", attempts=3)
        jobs.put_many(range(60))
        for _ in range(2):  # so the first ten are suspects
            taker = db.queue("jobs")
            for job in [taker.take() for _ in range(10)]:
                db.delete(b"marram-queues/{jobs}/held/%s.%d" % (job.id.encode(), job.attempt))
        jobs.put(107, attempts=1, ahead=60)
        with pytest.raises(LookupError), jobs.take() as job:
            raise LookupError("with a traceback, which the last release has to read")
        assert jobs.revive(job.id)
        with workers(url):
            until(lambda: jobs.counts() == (0, 0, 0, 7), "each job to be done or dead")
        assert dict(db.scan(b"done/")) == {b"done/%d" % n: b"x" for n in range(60) if n % 10 != 7}
        assert all(dead.reason == f"LookupError: {dead.value}" for dead in jobs.entries())


def test_tasks_and_their_results_work_on_a_server_of_either_release(url):  # noqa: F811
    with marram.connect(url) as db:
        jobs = db.queue("tasks", attempts=2, backoff=0)
        invert = jobs.task(lambda number: 1 / number, name="invert")
        results = [invert.enqueue(number) for number in range(20)]
        with pytest.raises(marram.ResultTimeout):
            results[0].get(0.05)
        marram.Worker(jobs, concurrency=4).run(until_empty=True)
        assert [result.get() for result in results[1:]] == [1 / n for n in range(1, 20)]
        with pytest.raises(marram.TaskFailed, match="Traceback"):
            results[0].get()
