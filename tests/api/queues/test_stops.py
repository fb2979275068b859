"""A stop reaches every worker of a process and its host, and returns many jobs at once."""

from __future__ import annotations

import asyncio
import signal
import threading

import pytest

import marram
from marram.api.queues.deliveries import Delivery
from tests.api.queues.test_worker import working
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

JOBS = 8


@pytest.fixture
def received():
    """Handle SIGTERM as a web server does; give the list of the signals that reach it."""
    found = []
    former = signal.signal(signal.SIGTERM, lambda number, _: found.append(number))
    yield found
    signal.signal(signal.SIGTERM, former)


@pytest.mark.parametrize("stopped_before", [None, 0, 1])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_all_workers_of_a_loop_and_then_their_host(
    tmp_path, received, number, stopped_before
):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            before = signal.getsignal(number)
            workers = [marram.AsyncWorker({db.queue(name): asyncio.sleep}) for name in "ab"]
            runs = [asyncio.create_task(worker.run()) for worker in workers]
            await asyncio.sleep(0)
            if stopped_before is not None:
                workers[stopped_before].stop()
                await runs[stopped_before]
            signal.raise_signal(number)
            assert not received
            await asyncio.wait_for(asyncio.gather(*runs), DEADLINE_S)
            assert signal.getsignal(number) is before

    # The handler of asyncio.run() for SIGINT is no host: it would cancel main().
    asyncio.run(main())
    assert received == ([number] if number == signal.SIGTERM else [])


def test_a_workers_end_keeps_a_handler_that_was_installed_after_its_start(tmp_path, received):
    with marram.open(tmp_path, durability="none") as db:
        jobs = db.queue("x")
        jobs.put(1)
        handlers = {jobs: lambda job: signal.signal(signal.SIGTERM, print)}
        marram.Worker(handlers, same_thread=True).run(until_empty=True)
    assert signal.getsignal(signal.SIGTERM) is print


def test_a_workers_handler_that_is_put_back_after_its_end_swallows_no_signal(tmp_path, received):
    replaced = []

    def start_server(job):
        replaced.append(signal.signal(signal.SIGTERM, print))

    with marram.open(tmp_path, durability="none") as db:
        jobs = db.queue("x")
        jobs.put(1)
        marram.Worker({jobs: start_server}, same_thread=True).run(until_empty=True)
    # A server's handler that calls the one it has replaced stays installed.
    replaced[0](signal.SIGTERM, None)
    assert (signal.signal(signal.SIGTERM, replaced[0]), received) == (print, [])
    signal.raise_signal(signal.SIGTERM)
    assert received == [signal.SIGTERM]


def test_a_signal_stops_a_worker_on_another_thread_too(tmp_path, received):
    with marram.open(tmp_path, durability="none") as db:
        first, second = db.queue("a"), db.queue("b")
        second.put(1)
        beside = marram.Worker({second: lambda job: first.put(1)})
        with working(beside) as running:
            marram.Worker({first: lambda job: signal.raise_signal(signal.SIGTERM)}).run()
            running.result(DEADLINE_S)
    assert not received


def test_a_stop_returns_the_running_jobs_together_so_that_they_share_syncs(tmp_path, monkeypatch):
    together, is_over = threading.Barrier(JOBS), threading.Event()
    give_back = Delivery.give_back

    async def meet(job):
        together.wait(DEADLINE_S)
        await give_back(job)

    monkeypatch.setattr(Delivery, "give_back", meet)
    with marram.open(tmp_path, durability="none") as db:
        jobs, started = db.queue("x"), []
        jobs.put_many(range(JOBS))
        handlers = {jobs: lambda job: (started.append(job), is_over.wait(2 * DEADLINE_S))}
        with working(marram.Worker(handlers, concurrency=JOBS, grace=0)) as running:
            until(lambda: len(started) == JOBS, "all jobs to run")
        is_over.set()
        running.result()
        assert jobs.counts() == (JOBS, 0, 0, 0)


def test_a_cancelled_worker_returns_its_running_jobs_together(tmp_path, monkeypatch):
    together, give_back = asyncio.Barrier(JOBS), Delivery.give_back

    async def meet(job):
        await asyncio.wait_for(together.wait(), DEADLINE_S)
        await give_back(job)

    async def main():
        started = asyncio.Barrier(JOBS + 1)

        async def hang(job):
            await started.wait()
            await asyncio.Event().wait()

        async with marram.open_async(tmp_path, durability="none") as db:
            jobs = db.queue("x")
            await jobs.put_many(range(JOBS))
            running = asyncio.create_task(marram.AsyncWorker({jobs: hang}, concurrency=JOBS).run())
            await started.wait()
            running.cancel()
            await asyncio.wait([running])
            assert await jobs.counts() == (JOBS, 0, 0, 0)

    monkeypatch.setattr(Delivery, "give_back", meet)
    asyncio.run(main())
