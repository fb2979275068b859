"""The application of test_tasks.py. `marram queue work` runs stopped() and killed()."""

from __future__ import annotations

import os
import random
import time

import marram
from tests.system.wear.queue_app import LEASE_S, opened

KEEP_S = 15


def echo(token: str, padding: str) -> tuple[str, int]:
    time.sleep(random.random() / 100)
    return token, len(padding)


def flaky(job, token: str, padding: str) -> tuple[str, int]:
    if job.attempt == 1:
        raise LookupError("at first")
    return echo(token, padding)


def fail(token: str, padding: str) -> None:
    raise LookupError(token)


def fragile_queue(db):
    """Its jobs have one attempt, and its workers are only stopped. So none of them may die."""
    queue = db.queue("fragile", attempts=1)
    return queue, [queue.task(echo, keep=KEEP_S)]


def tough_queue(db):
    """Its workers are also killed and paused."""
    queue = db.queue("tough", attempts=20, lease=LEASE_S, backoff=0.001)
    tasks = queue.task(echo, keep=KEEP_S), queue.task(flaky, keep=KEEP_S, takes_job=True)
    return queue, [*tasks, queue.task(fail, keep=KEEP_S).using(attempts=2)]


def stopped():
    queue, _ = fragile_queue(opened(os.environ["QUEUE_DIRECTORY"]))
    return marram.Worker(queue, concurrency=4, grace=0)


def killed():
    queue, _ = tough_queue(opened(os.environ["QUEUE_DIRECTORY"]))
    return marram.Worker(queue, concurrency=2, grace=0.01)
