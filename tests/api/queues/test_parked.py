"""An idle worker's claim waits at the server. A stop or a lost reply undoes that claim."""

from __future__ import annotations

import asyncio
import queue
import threading

import pytest

import marram
from marram.api.queues.claims import Claims
from marram.api.queues.workers import run
from marram.api.queues.workers.slots import Slots
from marram.api.recipes.coroutines import done
from tests.api.client.faces import url_of
from tests.api.queues.test_worker import working
from tests.server.serving import DEADLINE_S, serving
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow


@pytest.fixture
def server(tmp_path, monkeypatch):
    # A claim stays parked, and a stop waits for its undo, however slow this machine is.
    monkeypatch.setattr(run, "_IDLE_S", DEADLINE_S)
    monkeypatch.setattr(run, "_UNPARK_S", DEADLINE_S)
    with serving(tmp_path) as running:
        yield running


@pytest.fixture
def db(server):
    with marram.connect(url_of(server)) as found:
        yield found


@pytest.fixture
def jobs(db):
    return db.queue("x", attempts=1, lease=3600)


def until_parked(server, count=1):
    def parked(there):
        return len(there.node.waiting.by_key)

    until(lambda: server.call(parked) == count, "the worker to wait")


def assert_never_delivered(jobs):
    assert jobs.counts() == (1, 0, 0, 0)
    job = jobs.take()
    assert (job.attempt, job.releases) == (1, 0)
    job.done()


def after_a_claim(monkeypatch, then):
    """Call then() when a parked claim has got a job, before the worker sees the reply."""
    claim_as = Claims.claim_as

    async def claim(self, *arguments):
        if claimed := await claim_as(self, *arguments):
            then()
        return claimed

    monkeypatch.setattr(Claims, "claim_as", claim)


@pytest.mark.parametrize("same_thread", [False, True])
def test_the_claim_of_an_idle_worker_shares_the_sync_of_the_put(server, db, jobs, same_thread):
    def syncs():
        return db.stats()["sync"]["count"]

    seen = queue.SimpleQueue()
    with working(marram.Worker({jobs: lambda job: seen.put(syncs())}, same_thread=same_thread)):
        for _ in range(3):
            until_parked(server)
            before = syncs()
            jobs.put(1)
            assert seen.get(timeout=DEADLINE_S) == before + 1


def test_a_worker_with_two_queues_claims_no_job_without_a_free_slot(server, db, jobs):
    other, started, go_on = db.queue("y"), threading.Event(), threading.Event()

    def handle(job):
        started.set()
        assert go_on.wait(DEADLINE_S)

    with working(marram.Worker({jobs: handle, other: handle})):
        until_parked(server, 2)
        jobs.put(1)
        assert started.wait(DEADLINE_S)
        other.put(1)
        assert other.counts() == (1, 0, 0, 0)
        go_on.set()


def test_a_stopped_worker_takes_no_later_job(server, db, jobs):
    with working(marram.Worker({jobs: print})):
        until_parked(server)
    before = db.position.sequence
    jobs.put(1)
    assert db.position.sequence == before + 1
    assert_never_delivered(jobs)


def test_a_stop_undoes_a_claim_whose_reply_has_not_arrived(server, jobs, monkeypatch):
    has_stopped = threading.Event()
    after_a_claim(monkeypatch, lambda: has_stopped.wait(DEADLINE_S))
    with working(marram.Worker({jobs: print})):
        until_parked(server)
        jobs.put(1)
        assert jobs.counts() == (0, 0, 1, 0)
    assert_never_delivered(jobs)
    has_stopped.set()


def test_a_cancelled_worker_undoes_its_claim(server, jobs):
    async def main():
        async with marram.connect_async(url_of(server)) as db:
            worker = marram.AsyncWorker({db.queue("x"): asyncio.sleep})
            running = asyncio.create_task(worker.run(signals=False))
            await asyncio.to_thread(until_parked, server)
            # This blocks the loop, so the worker cannot read the reply before it is cancelled.
            jobs.put(1)
            assert jobs.counts() == (0, 0, 1, 0)
            worker.stop()
            running.cancel()
            await asyncio.wait([running])

    asyncio.run(main())
    assert_never_delivered(jobs)


def test_a_claim_whose_reply_is_lost_costs_no_attempt(server, jobs, monkeypatch):
    def lose():
        raise marram.OutcomeUnknown("the connection broke")

    after_a_claim(monkeypatch, lose)
    seen = queue.SimpleQueue()
    with working(marram.Worker({jobs: lambda job: seen.put(job.attempt)})):
        until_parked(server)
        jobs.put(1)
        assert seen.get(timeout=DEADLINE_S) == 1


def test_a_claim_is_undone_if_another_job_is_late_by_now(server, jobs, monkeypatch):
    with working(marram.Worker({jobs: print})):
        until_parked(server)
        monkeypatch.setattr(Slots, "is_any_late", True)
        jobs.put(1)
        until(lambda: jobs.counts() == (1, 0, 0, 0), "the undo")
        assert_never_delivered(jobs)


def test_a_silent_server_does_not_keep_an_idle_worker_from_stopping(server, jobs, monkeypatch):
    monkeypatch.setattr(run, "_UNPARK_S", 0.01)
    has_stopped = threading.Event()
    monkeypatch.setattr(Claims, "untake", lambda *_: done(has_stopped.wait()))
    worker = marram.Worker({jobs: print})
    with working(worker) as running:
        until_parked(server)
        worker.stop()
        try:
            running.result(DEADLINE_S)
        finally:
            has_stopped.set()
