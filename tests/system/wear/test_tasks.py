"""Callers wait for their tasks, while the workers are stopped, killed and replaced at any moment.

TEST_DEPTH=8 makes it ten minutes, and `-s` shows the figures.
"""

from __future__ import annotations

import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import marram
from tests.system.wear import queue_app, task_app
from tests.system.wear.measures import MB, disk_bytes
from tests.system.wear.test_queue import SECONDS, Site, wait_for

FAULTS = (
    *[("stopped", "SIGTERM"), ("stopped", "SIGINT")] * 2,
    *[("killed", "SIGTERM"), ("killed", "SIGKILL"), ("killed", "SIGSTOP")],
    ("killed", "kill the owner"),
)


def call(queue, tasks, is_over):
    """Enqueue some calls, and check what becomes of each, until the end. Return how many."""
    outcomes = Counter()
    while not is_over.is_set():
        waiting = []
        for task in random.choices(tasks, k=8):
            token = os.urandom(8).hex()
            with suppress(marram.OutcomeUnknown, marram.ConnectionLost):  # the owner was killed
                waiting.append((task.name, token, task.enqueue(token, "x" * 500)))
        for name, token, result in waiting:
            try:
                assert result.get(timeout=120) == (token, 500)
                outcomes["results"] += 1
            except marram.TaskFailed as error:
                assert name == "fail", error
                assert token in str(error) or "its worker was lost" in str(error)
                outcomes["failures"] += 1
                with suppress(marram.OutcomeUnknown, marram.ConnectionLost):
                    queue.drop(result.id)
    return outcomes


@pytest.mark.skipif(sys.platform != "linux", reason="it finds the workers in /proc")
@pytest.mark.timeout(SECONDS + 400)
def test_each_caller_gets_its_own_result_no_stop_kills_a_job_and_nothing_stays(tmp_path):
    directory, faults, disk, is_over = tmp_path / "data", Counter(), [], threading.Event()
    with ExitStack() as stack:
        db = stack.enter_context(queue_app.opened(directory))
        log = stack.enter_context(open(tmp_path / "log", "ab"))
        sites = {}
        for name in ("stopped", "killed"):
            work = f"tests.system.wear.task_app:{name} --processes 2 --max-jobs 2000"
            site = sites[name] = Site(db, directory, log, work)
            stack.callback(site.close)
            site.start("parent")
        queues = fragile, tough = task_app.fragile_queue(db), task_app.tough_queue(db)
        threads = stack.enter_context(ThreadPoolExecutor(4))
        stack.callback(is_over.set)
        callers = [threads.submit(call, *queue, is_over) for queue in queues * 2]
        wait_for(lambda: all(len(site.workers()) == 2 for site in sites.values()), "the workers")

        over_at = time.monotonic() + SECONDS
        while time.monotonic() < over_at and not any(caller.done() for caller in callers):
            for name, fault in site.random.sample(FAULTS, len(FAULTS)):
                sites[name].cause(fault)
                faults[fault] += 1
                time.sleep(site.random.uniform(0.2, 1.2))
                db.ping()
                disk.append(disk_bytes(directory))

        is_over.set()
        outcomes = sum((caller.result() for caller in callers), Counter())
        print(f"\n{dict(outcomes)}, {dict(faults)}, at most {max(disk)} bytes on disk")
        wait_for(lambda: tough[0].counts()[:3] == (0, 0, 0), "the calls that were in doubt")
        for entry in tough[0].entries("dead"):  # a caller's drop() was cut off
            assert entry.value["task"] == "fail"
            tough[0].drop(entry.id)
        assert fragile[0].counts().dead == 0
        assert outcomes["results"] > outcomes["failures"] > 0
        assert max(disk) < 16 * MB
        wait_for(lambda: not list(db.scan(limit=1)), "the results to expire")
        assert [site.end("parent", signal.SIGTERM) for site in sites.values()] == [0, 0]
    assert "\nError: " not in (tmp_path / "log").read_text(), "an error has ended a worker"
