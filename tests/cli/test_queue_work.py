"""`marram queue work`: real worker processes that are stopped, killed and stuck."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice

import pytest

import marram
from tests.system.e2e.cluster import until
from tests.system.e2e.process import ServerProcess

pytestmark = pytest.mark.slow

APP = """
import asyncio, ctypes, os, subprocess, sys, time
import marram

def handle(job):
    db[b"pid"] = b"%d" % os.getpid()
    if job.value == "hold the GIL":
        db[b"helper"] = b"%d" % subprocess.Popen(["sleep", "120"]).pid
        ctypes.PyDLL(None).sleep(120)
    elif job.value == "sleep":
        time.sleep(120)
    elif job.value == "wait for the stop":
        while not job.should_stop:
            time.sleep(0.01)
    elif job.value == "stop":
        made.stop()
    elif job.value == "wait for the others":
        while db.get(b"done") != b"2":
            time.sleep(0.01)
    db.increment(b"done")
    db.increment(b"by/%d" % os.getpid())

def worker(grace=100, time_limit=None, **options):
    global db, made
    db = marram.open("data", shared=True, linger=0)
    queue = db.queue("jobs", lease=3, time_limit=time_limit)
    made = marram.Worker({queue: handle}, grace=grace, **options)
    return made

def limited():
    return worker(0.1, 2)

def on_the_main_thread():
    return worker(0.1, 2, same_thread=True)

def two_slots():
    return worker(0.1, concurrency=2)

async def for_asyncio():
    db = await marram.open_async("data", shared=True, linger=0)

    async def handle(job):
        while job.value == "sleep":
            try:
                await asyncio.sleep(120)
            except asyncio.CancelledError:
                pass
        await db.increment(b"done")

    return marram.AsyncWorker({db.queue("jobs", time_limit=2): handle}, grace=0.1)

def closed():
    with marram.open("data", shared=True, linger=0) as db:
        return marram.Worker({db.queue("jobs"): handle})

async def closed_async():
    async with marram.open_async("data", shared=True, linger=0) as db:
        return marram.AsyncWorker({db.queue("jobs"): asyncio.sleep})

def nothing(): pass
def idle(): return marram.Worker({})
def wrong_option(): return worker(grace=-1)
def exits(): sys.exit()
def faulty(): return 1 / 0
"""


@pytest.fixture
def db(tmp_path):
    """A server owns the directory, so that no worker waits for the store to move, and logs that."""
    (tmp_path / "app.py").write_text(APP)
    directory = tmp_path / "data"
    with ServerProcess(directory), marram.open(directory, shared=True, linger=0) as db:
        yield db


@contextmanager
def working(folder, *arguments):
    command = [sys.executable, "-m", "marram.cli.main", "queue", "work", *arguments]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def outcome(process):
    """The exit code and the log. The log ends only once every child has ended."""
    log = process.communicate(timeout=60)[1]
    return process.returncode, log


def number_at(db, key):
    until(lambda: key in db, f"a handler to write {key}")
    return int(db[key])


@pytest.mark.parametrize("function", ["worker", "for_asyncio"])
def test_processes_empty_the_queue(db, tmp_path, function):
    db.queue("jobs").put_many(range(20))
    with working(tmp_path, f"app:{function}", "--processes", "2", "--until-empty") as process:
        code, log = outcome(process)
    assert (code, log.count(" is done; it ran ")) == (0, 20), log
    assert all(" INFO " in line for line in log.splitlines()), log
    assert (db[b"done"], db.queues()) == (b"20", [])


TASKS = """
import marram

jobs = marram.open("data", shared=True, linger=0).queue("jobs")

@jobs.task
def double(number: int) -> int:
    return 2 * number

worker = marram.Worker(jobs, concurrency=2)

async def for_asyncio():
    jobs = (await marram.open_async("data", shared=True, linger=0)).queue("jobs")

    @jobs.task(name="double")
    async def double(number: int) -> int:
        return 2 * number

    return jobs

if __name__ == "__main__":
    print(double.enqueue(21).get(60))
"""


@pytest.mark.parametrize("name", ["jobs", "worker", "for_asyncio"])
def test_a_script_gets_the_result_of_a_task_that_the_command_runs(db, tmp_path, name):
    (tmp_path / "shop.py").write_text(TASKS)
    with working(tmp_path, f"shop:{name}") as process:
        assert subprocess.check_output([sys.executable, "shop.py"], cwd=tmp_path) == b"42\n"
        process.terminate()
        code, log = outcome(process)
    assert (code, "(double, attempt 1) is done" in log) == (0, True), log


def jobs_by_process(db):
    return sorted(int(count) for _, count in db.scan(b"by/"))


def test_a_process_is_replaced_after_its_jobs_and_after_a_stop_of_its_own(db, tmp_path):
    db.queue("jobs").put_many(["stop", *range(5)])
    with working(tmp_path, "app:worker", "--max-jobs", "3", "--until-empty") as process:
        code, log = outcome(process)
    assert (code, jobs_by_process(db), db.queues()) == (0, [1, 2, 3], []), log


def test_the_last_job_of_a_process_is_not_cut_off_and_holds_up_no_others(db, tmp_path):
    db.queue("jobs").put_many(["wait for the others", 1, 2])
    with working(tmp_path, "app:two_slots", "--max-jobs", "2", "--until-empty") as process:
        code, log = outcome(process)
    assert (code, jobs_by_process(db), db.queues()) == (0, [1, 2], []), log


def test_a_mistake_ends_the_command_with_one_error(db, tmp_path):
    for function, code, message in [
        ("app.py", 2, "is not MODULE:NAME"),
        ("ap:worker", 2, "no module 'ap'"),
        ("app:work", 2, "has no queue or worker 'work'"),
        ("app:handle", 2, "needs arguments"),
        ("app:nothing", 2, "must return a marram.Worker"),
        ("app:idle", 1, "no queue and no schedule"),
        ("app:closed", 1, "without `with`"),
        ("app:closed_async", 1, "without `with`"),
        ("app:wrong_option", 1, "grace must be"),
        ("app:exits", 1, "before it has returned a Worker"),
        ("app:faulty", 1, "ZeroDivisionError"),
    ]:
        with working(tmp_path, function, "--processes", "3") as process:
            found, log = outcome(process)
        assert (found, log.count(message)) == (code, 1), log
        assert log.count("\n") == 1 or function == "app:faulty", log


def test_sigterm_lets_the_job_finish_also_if_the_child_gets_one_too(db, tmp_path):
    db.queue("jobs").put("wait for the stop")
    with working(tmp_path, "app:worker") as process:
        child = number_at(db, b"pid")
        process.terminate()
        os.killpg(os.getpgid(child), signal.SIGTERM)
        assert outcome(process)[0] == 0
    assert (db[b"done"], db.queues()) == (b"1", [])


def test_a_second_signal_releases_the_running_job(db, tmp_path):
    queue = db.queue("jobs")
    queue.put("sleep")
    with working(tmp_path, "app:worker") as process:
        number_at(db, b"pid")
        began = time.monotonic()
        with ThreadPoolExecutor(1) as thread:
            logged = thread.submit(any, ("at once" in line for line in process.stderr))
            until(lambda: logged.done() or process.send_signal(signal.SIGINT), "the second stop")
        assert time.monotonic() - began > 1  # until then, the signals were repeats of the first
        process.wait(60)
    assert queue.take(0).releases == 1


@pytest.mark.parametrize(
    ("function", "value", "logged", "reason"),
    [
        ("limited", "sleep", "exited with code 1", "time limit"),
        ("on_the_main_thread", "sleep", "exited with code 1", "time limit"),
        ("for_asyncio", "sleep", "exited with code 1", "time limit"),
        ("limited", "hold the GIL", "time limit; killing it", "its worker was lost"),
    ],
)
def test_a_stuck_process_is_replaced(db, tmp_path, function, value, logged, reason):
    queue = db.queue("jobs", attempts=1)
    queue.put_many([value, "quick"])
    with working(tmp_path, f"app:{function}", "--until-empty") as process:
        code, log = outcome(process)
    assert (code, logged in log) == (0, True), log
    (dead,) = queue.entries()
    assert (dead.state, reason in dead.reason, db[b"done"]) == ("dead", True, b"1")


def test_no_process_outlives_a_killed_parent(db, tmp_path):
    db.queue("jobs").put("hold the GIL")
    with working(tmp_path, "app:worker", "--processes", "2") as process:
        number_at(db, b"helper")
        process.kill()
        assert outcome(process)[0] == -signal.SIGKILL


def test_the_pause_before_a_restart_grows(db, tmp_path):
    db.queue("jobs").put("quick")
    with working(tmp_path, "app:worker") as process:
        child = number_at(db, b"pid")
        (tmp_path / "app.py").write_text("raise SystemExit(7)")
        os.kill(child, signal.SIGKILL)
        lines = list(islice((line for line in process.stderr if " INFO " not in line), 3))
        process.terminate()
        assert outcome(process)[0] == 0
    assert "was ended by signal 9; starting another in 0.25 s" in lines[0]
    assert "exited with code 7; starting another in 1 s" in lines[2]
