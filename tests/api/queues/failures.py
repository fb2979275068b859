"""The same failures, for plain jobs and tasks (test_failures.py) and for Django (tests/adapters).

Each test takes a fixture `site`, which has
    db, queue           the store, and the queue that has the jobs. A job has at least two attempts
    put(function)       adds a job that calls the function, and returns its id
    worker(**options)   returns a Worker
    is_done(id)         whether the job has succeeded
    failure(id)         what its failure has left of its traceback
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading

import pytest

import marram
from marram.api.recipes.stepping import Stepper
from marram.commands import queue_steps as steps
from marram.foundation.coding.queue_keys import root_of
from tests.machine import not_on_windows
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

FUNCTIONS = []
ENDING_STEPS = (steps.DONE, steps.DONE_AND_TAKE, steps.SUCCEED, steps.SUCCEED_AND_TAKE)


def number_of(function):
    """What a job carries in place of its function."""
    FUNCTIONS.append(function)
    return len(FUNCTIONS) - 1


def call(number):
    FUNCTIONS[number]()


def raising(kind):
    def fail_here():
        raise kind("as planned")

    return fail_here


@pytest.mark.parametrize("same_thread", [False, True])
def test_any_exception_fails_only_its_job(site, same_thread):
    kinds = LookupError, SystemExit, asyncio.CancelledError, GeneratorExit, StopIteration
    failing, fine = [site.put(raising(kind)) for kind in kinds], site.put(int)
    site.worker(same_thread=same_thread).run(until_empty=True)
    assert site.is_done(fine)
    for kind, id_ in zip(kinds, failing, strict=True):
        assert f"{kind.__name__}: as planned" in site.failure(id_)
        assert "in fail_here" in site.failure(id_)


def test_an_exception_that_cannot_be_formatted_fails_only_its_job(site, monkeypatch):
    class Reply(Exception):
        def __getattr__(self, name):
            return {"status": 500}[name]

    monkeypatch.setattr(logging.Formatter, "formatException", lambda *_: "")
    failing, fine = site.put(raising(Reply)), site.put(int)
    site.worker().run(until_empty=True)
    assert site.is_done(fine)
    assert "Reply: as planned" in site.failure(failing)
    assert "in fail_here" in site.failure(failing)


@pytest.mark.parametrize(
    ("error", "has_committed"),
    [
        (marram.ConnectionLost("the server restarts"), False),
        (marram.OutcomeUnknown("the owner was killed"), False),
        (marram.OutcomeUnknown("the owner was killed"), True),
        (marram.ServerError("BUSY a script is running"), False),
    ],
)
def test_an_outage_at_a_jobs_end_repeats_only_the_commit(site, monkeypatch, error, has_committed):
    runs, run, errors = [], Stepper.run, [error] * 2

    async def fail(self, step, *args):
        if step not in ENDING_STEPS or not errors:
            return await run(self, step, *args)
        if has_committed:
            await run(self, step, *args)
        raise errors.pop()

    monkeypatch.setattr(Stepper, "run", fail)
    ids = [site.put(lambda: runs.append("first")), site.put(lambda: runs.append("second"))]
    site.worker().run(until_empty=True)
    assert (runs, errors) == (["first", "second"], [])
    assert all(map(site.is_done, ids))


def test_a_job_whose_worker_was_lost_runs_again(site):
    id_ = site.put(int)
    lost = site.queue.take()
    assert site.db.delete(root_of(site.queue.name) + b"held/%s.1" % id_.encode())
    site.worker().run(until_empty=True)
    assert site.is_done(id_)
    with pytest.raises(marram.JobLost):
        lost.retry()


def test_a_job_that_outlasts_the_grace_period_keeps_its_attempts(site):
    worker, is_over = site.worker(grace=0), threading.Event()
    id_ = site.put(lambda: worker.stop() or is_over.wait(DEADLINE_S))
    worker.run()
    job = site.queue.take(timeout=0)
    is_over.set()
    assert (job.id, job.attempt, job.releases) == (id_, 2, 1)
    job.release()
    site.worker().run(until_empty=True)
    until(lambda: not any(site.queue.counts()), "the job's end")


def test_a_job_that_is_dropped_while_it_runs_leaves_nothing(site):
    ids = [site.put(lambda: site.queue.drop(ids[0])), site.put(int)]
    site.worker().run(until_empty=True)
    assert site.is_done(ids[1])
    assert not [key for key in site.db if ids[0].encode() in key]


@not_on_windows("it forks")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_that_returns_does_not_end_the_job(site):
    seen = []

    def fork():
        if pid := os.fork():
            seen.append((os.waitpid(pid, 0)[1], site.queue.counts().taken))

    id_ = site.put(fork)
    site.worker().run(until_empty=True)
    assert (seen, site.is_done(id_)) == ([(0, 1)], True)
