"""Worker and AsyncWorker: slots, turns, stops, time limits, and jobs that killed a worker."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial, wraps

import pytest

import marram
from marram.api.recipes.stepping import Stepper
from marram.commands.queue_steps import DONE, DONE_AND_TAKE, READY
from tests.e2e.cluster import until
from tests.server.serving import DEADLINE_S
from tests.system import IS_WINDOWS, not_on_windows


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as found:
        yield found


send = signal.raise_signal if IS_WINDOWS else partial(os.kill, os.getpid())


@contextmanager
def working(worker):
    """Run a worker on a thread; give the future of its run()."""
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(worker.run)
        try:
            yield running
        finally:
            worker.stop()


def states(jobs):
    return [(entry.state, entry.value, entry.reason) for entry in jobs.entries()]


def test_a_worker_claims_no_more_jobs_than_it_has_slots(db):
    jobs, started, go_on = db.queue("x"), threading.Barrier(4), threading.Event()
    jobs.put_many(range(10))

    def handle(job):
        if not go_on.is_set():
            started.wait(DEADLINE_S)
            assert go_on.wait(DEADLINE_S)

    with working(marram.Worker({jobs: handle}, concurrency=3)):
        started.wait(DEADLINE_S)
        assert jobs.counts() == (7, 0, 3, 0)
        go_on.set()
        until(lambda: not any(jobs.counts()), "all jobs to be done")


def test_queues_are_served_in_turn(db):
    seen, long, short = [], db.queue("long", "str"), db.queue("short", "str")
    long.put_many(["long"] * 6)
    short.put_many(["short"] * 3)
    handlers = dict.fromkeys([long, short], lambda job: seen.append(job.value))
    marram.Worker(handlers).run(until_empty=True)
    assert seen == ["long", "short"] * 3 + ["long"] * 3


def test_a_backlog_takes_one_commit_for_each_job(db):
    jobs = db.queue("x")
    jobs.put_many(range(200))
    before = db.position.sequence
    marram.Worker({jobs: lambda job: None}).run(until_empty=True)
    assert db.count() == 0
    assert db.position.sequence - before < 220


def test_a_handler_may_end_its_job_itself_and_an_exit_is_a_failure(db, caplog):
    jobs = db.queue("x", "str", attempts=1)
    jobs.put_many(["together", "later", "exit", "awaitable"])

    def handle(job):
        if job.value == "together":
            with db.transaction() as t:
                t.put(b"effect", b"1")
                job.done(on=t)
        elif job.value == "later":
            job.release(3600)
        elif job.value == "exit":
            sys.exit("bye")
        else:
            return asyncio.Future(loop=loop)
        return None

    loop = asyncio.new_event_loop()
    marram.Worker({jobs: handle}).run(until_empty=True)
    loop.close()
    assert db[b"effect"] == b"1"
    later, exited, awaitable = states(jobs)
    assert (later, exited) == (("delayed", "later", ""), ("dead", "exit", "SystemExit: bye"))
    assert "use marram.AsyncWorker" in awaitable[2]
    assert 'sys.exit("bye")' in caplog.text


def test_a_stop_lets_jobs_finish_within_the_grace_and_releases_the_others(db):
    jobs, started = db.queue("x", "str", attempts=1), threading.Barrier(3)
    jobs.put_many(["obeys", "ignores", "waits"])
    is_over, errors = threading.Event(), []

    def handle(job):
        started.wait(DEADLINE_S)
        if job.value == "obeys":
            until(lambda: job.should_stop, "the stop")
            return
        is_over.wait(DEADLINE_S)
        with pytest.raises(marram.JobLost) as refusal:
            job.done()
        errors.append(refusal.value)

    worker = marram.Worker({jobs: handle}, concurrency=2, grace=3600)
    with working(worker) as running:
        started.wait(DEADLINE_S)
        worker.stop()
        until(lambda: jobs.counts() == (1, 0, 1, 0), "the first job's end")
        assert not running.done()
        worker._plan.stop_at_ns = 0
        running.result(DEADLINE_S)
    is_over.set()
    until(lambda: errors, "the released handler's end")
    job = jobs.take()
    assert (job.value, job.attempt, job.releases) == ("ignores", 2, 1)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_begins_the_grace_and_a_second_one_ends_it(db, number):
    jobs, before, is_over = db.queue("x"), signal.getsignal(number), threading.Event()
    jobs.put(1)

    def handle(job):
        send(number)
        until(lambda: job.should_stop, "the stop")
        send(number)
        is_over.wait(DEADLINE_S)

    marram.Worker({jobs: handle}, grace=3600).run()
    is_over.set()
    assert signal.getsignal(number) is before
    assert states(jobs) == [("ready", 1, "")]


@not_on_windows("it forks")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_sigterm_ends_a_process_that_a_handler_has_forked(db):
    jobs, codes, forks = db.queue("x"), [], multiprocessing.get_context("fork")
    jobs.put(1)

    def handle(job):
        child = forks.Process(target=signal.raise_signal, args=(signal.SIGTERM,))
        child.start()
        child.join()
        codes.append(child.exitcode)

    marram.Worker({jobs: handle}).run(until_empty=True)
    assert codes == [-signal.SIGTERM]


@not_on_windows("it forks")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_forked_child_that_leaves_its_handler_exits(tmp_path, is_async):
    ends, codes = [lambda: sys.exit(3), sys.exit, lambda: 1 / 0, lambda: None], []

    def handle(job):
        if not (pid := os.fork()):
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(5)
            ends[job.value]()
        else:
            codes.append(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))

    async def handle_async(job):
        handle(job)

    async def main(db):
        await db.queue("x").put_many(range(4))
        await marram.AsyncWorker({db.queue("x"): handle_async}).run(until_empty=True)

    if is_async:
        on_a_loop(tmp_path, main)
    else:
        with marram.open(tmp_path, durability="none") as db:
            db.queue("x").put_many(range(4))
            marram.Worker({db.queue("x"): handle}).run(until_empty=True)
    assert codes == [3, 0, 1, 0]


def test_a_handler_that_returns_soon_after_its_time_limit_keeps_its_outcome(db, caplog):
    jobs = db.queue("x", time_limit=0.01)
    jobs.put(1)

    def handle(job):
        until(lambda: "past its time limit" in caplog.text, "the worker to notice")
        assert job.should_stop

    marram.Worker({jobs: handle}, grace=3600).run(until_empty=True)
    assert db.count() == 0


def test_a_stuck_thread_fails_its_attempt_and_ends_the_run(db, caplog):
    limited, other = db.queue("x", time_limit=0.01, attempts=1), db.queue("y", attempts=1)
    is_over, deadlines = threading.Event(), []
    other.put("innocent")

    def hang_here(job):
        is_over.wait(DEADLINE_S)

    def innocent(job):
        limited.put("stuck")
        hang_here(job)

    worker = marram.Worker({limited: hang_here, other: innocent}, concurrency=2, grace=0.01)
    worker._plan.on_deadline = deadlines.append
    with pytest.raises(marram.WorkerStuck, match="of the queue 'x'"):
        worker.run()
    assert states(limited) == [("dead", "stuck", "it exceeded its time limit of 0.01 seconds")]
    assert states(other) == [("ready", "innocent", "")]
    assert "in hang_here" in caplog.text
    is_over.set()
    until(lambda: len(deadlines) == 2, "the handler's end")
    assert [type(each) for each in deadlines] == [int, type(None)]


def test_a_job_whose_worker_was_lost_runs_alone(db):
    jobs, company = db.queue("x", "str"), {}
    jobs.put("suspect")
    suspect = jobs.take()
    jobs.put_many(["early"] * 3, ahead=60)
    jobs.put_many(["late"] * 3)
    db.delete(b"marram-queues/{x}/held/%s.1" % suspect.id.encode())
    together = threading.Barrier(3)

    def handle(job):
        if job.value != "suspect":
            together.wait(DEADLINE_S)  # so the other slots are used before it, and after it
        company[job.value] = jobs.counts().taken

    marram.Worker({db.queue("x", "str"): handle}, concurrency=4).run(until_empty=True)
    assert list(company) == ["early", "suspect", "late"]
    assert company["suspect"] == 1


def test_a_job_whose_completion_is_in_doubt_does_not_run_again(db, monkeypatch, caplog):
    jobs, seen, run = db.queue("x"), [], Stepper.run
    jobs.put_many(range(4))
    failures = ["before", "after"]

    async def fail(self, step, *args):
        failure = failures.pop() if failures and step in (DONE, DONE_AND_TAKE) else None
        found = None if failure == "before" else await run(self, step, *args)
        if failure:
            raise marram.OutcomeUnknown("the owner was killed")
        return found

    monkeypatch.setattr(Stepper, "run", fail)
    marram.Worker({jobs: lambda job: seen.append((job.value, job.attempt))}).run(until_empty=True)
    assert seen == [(number, 1) for number in range(4)]
    assert "was lost" not in caplog.text


def test_closing_the_handle_ends_the_run_with_its_error(db):
    jobs, has_run = db.queue("x"), threading.Event()
    jobs.put(1)
    with working(marram.Worker({jobs: lambda job: has_run.set()})) as running:
        assert has_run.wait(DEADLINE_S)
        db.close()
        assert isinstance(running.exception(DEADLINE_S), marram.Closed)


def test_a_worker_deletes_the_unique_keys_that_an_older_one_has_left(db):
    jobs = db.queue("x")
    jobs.put(0, 3600, unique="waits")
    db.put_many({b"marram-queues/{x}/unique/%d" % number: b"gone" for number in range(70)})
    marram.Worker({jobs: print}).run(until_empty=True)
    assert db.count(b"marram-queues/{x}/unique/") == 1


def test_a_decorator_may_supply_a_handlers_other_arguments(db):
    def handle(job, seen):
        seen.append(job.value)

    jobs, seen = db.queue("x"), []
    jobs.put(7)
    marram.Worker({jobs: wraps(handle)(lambda job: handle(job, seen))}).run(until_empty=True)
    assert seen == [7]


def test_an_exception_that_cannot_be_printed_fails_only_its_job(db):
    class StatusError(Exception):
        def __str__(self):
            return self.args[0]

    def handle(job):
        raise StatusError(job.value)

    jobs = db.queue("x", attempts=1)
    jobs.put(404)
    marram.Worker({jobs: handle}).run(until_empty=True)
    assert states(jobs) == [("dead", 404, "StatusError")]


def test_an_idle_worker_logs_an_outage_once(db, monkeypatch, caplog):
    run_step, failures = Stepper.run, []

    async def away(self, step, *arguments):
        if step is READY:
            failures.append(step)
            raise marram.ConnectionLost("away")
        return await run_step(self, step, *arguments)

    monkeypatch.setattr(Stepper, "run", away)
    monkeypatch.setattr("marram.api.queues.workers.run._IDLE_S", 0.01)
    with working(marram.Worker({db.queue("x"): print})):
        until(lambda: len(failures) >= 4, "several attempts")
    assert caplog.messages == ["the worker waits for its store: away"]


def test_wrong_arguments_are_refused_at_the_start(db):
    async def coroutine(job): ...

    def generator(job):
        yield

    jobs = db.queue("x")
    for handlers, options, text in (
        (jobs, {}, "a handler for each queue"),
        ({"x": print}, {}, r"db\.queue\(\)"),
        ({jobs: None}, {}, "no function"),
        ({jobs: coroutine}, {}, "use marram.AsyncWorker"),
        ({jobs: generator}, {}, "yields"),
        ({jobs: lambda: None}, {}, "one argument, the job"),
        ({jobs: lambda to, text: None}, {}, "one argument, the job"),
        ({jobs: print}, {"concurrency": 0}, "concurrency"),
        ({jobs: print}, {"grace": -1}, "grace"),
    ):
        with pytest.raises(marram.InvalidArgument, match=text):
            marram.Worker(handlers, **options)
    with pytest.raises(marram.InvalidArgument, match=r"use marram\.Worker"):
        marram.AsyncWorker({jobs: coroutine})
    with pytest.raises(marram.InvalidArgument, match="no queue and no schedule"):
        marram.Worker({}).run()
    for option in ({"time_limit": 0}, {"backoff": -1}, {"time_limit": "1"}):
        with pytest.raises(marram.InvalidArgument, match=next(iter(option))):
            db.queue("x", **option)


# -- asyncio ---------------------------------------------------------------------------------------


def on_a_loop(tmp_path, main):
    async def run():
        async with (
            marram.open_async(tmp_path, durability="none") as db,
            asyncio.timeout(DEADLINE_S),
        ):
            await main(db)
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(run())


def test_a_coroutine_is_cancelled_at_its_time_limit_and_the_worker_goes_on(tmp_path):
    async def main(db):
        jobs = db.queue("x", "str", time_limit=0.01, attempts=1)
        await jobs.put_many(["hangs", "exits", "fine"])

        async def handle(job):
            if job.value == "hangs":
                await asyncio.Event().wait()
            if job.value == "exits":
                sys.exit(1)

        await marram.AsyncWorker({jobs: handle}).run(until_empty=True)
        assert [(entry.value, entry.reason) for entry in await jobs.entries()] == [
            ("hangs", "it exceeded its time limit of 0.01 seconds"),
            ("exits", "SystemExit: 1"),
        ]

    on_a_loop(tmp_path, main)


def test_a_time_limit_uses_an_attempt_also_inside_async_with(tmp_path):
    async def main(db):
        jobs, attempts = db.queue("x", time_limit=0.01, attempts=2, backoff=0), []
        await jobs.put(1)

        async def hang(job):
            attempts.append(job.attempt)
            async with job:
                await asyncio.Event().wait()

        await marram.AsyncWorker({jobs: hang}).run(until_empty=True)
        assert attempts == [1, 2]
        (dead,) = await jobs.entries("dead")
        assert dead.reason == "it exceeded its time limit of 0.01 seconds"

    on_a_loop(tmp_path, main)


def test_a_coroutine_that_ignores_its_cancellation_is_stuck(tmp_path, caplog):
    async def main(db):
        jobs = db.queue("x", time_limit=0.01, attempts=1)
        await jobs.put(1)

        async def stubborn(job):
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await asyncio.Event().wait()

        with pytest.raises(marram.WorkerStuck):
            await marram.AsyncWorker({jobs: stubborn}, grace=0.01).run()
        assert (await jobs.counts()).dead == 1
        assert "in stubborn" in caplog.text

    on_a_loop(tmp_path, main)


@pytest.mark.parametrize("how", ["stop", "cancel"])
def test_handlers_clean_up_before_their_jobs_are_released(tmp_path, how):
    async def main(db):
        jobs, started, taken = db.queue("x", attempts=1), asyncio.Barrier(3), []
        await jobs.put_many([1, 2])

        async def handle(job):
            try:
                await started.wait()
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0)
                taken.append((await jobs.counts()).taken)

        worker = marram.AsyncWorker({jobs: handle}, concurrency=2, grace=0)
        before = signal.getsignal(signal.SIGTERM)
        running = asyncio.create_task(worker.run(signals=False))
        await started.wait()
        assert signal.getsignal(signal.SIGTERM) is before
        worker.stop() if how == "stop" else running.cancel()
        await asyncio.wait([running])
        assert (taken, await jobs.counts()) == ([2, 2], (2, 0, 0, 0))
        assert running.cancelled() == (how == "cancel")

    on_a_loop(tmp_path, main)


def test_a_run_that_is_cancelled_at_any_turn_of_the_loop_leaves_no_job_taken(tmp_path):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            for turns in range(1, 12):
                jobs = db.queue(f"x{turns}")
                await jobs.put_many(range(20))
                worker = marram.AsyncWorker({jobs: lambda _: asyncio.sleep(0)}, concurrency=4)
                running = asyncio.create_task(worker.run(signals=False))
                for _ in range(turns):
                    await asyncio.sleep(0)
                running.cancel()
                await asyncio.wait([running])
                assert (await jobs.counts()).taken == 0

    asyncio.run(main())
