"""What an adapter needs to run another library's tasks as jobs with results.

Such a library has its own registry, its own encoding and its own kind of result, and may have work
to do once a result is stored. So its handler gets each job's bytes, and completes the job itself.
adapters/django_tasks.py is the only user.

Threading: as the queue, the job or the worker that is passed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from marram.api.queues import deliveries, moving
from marram.api.queues.queue import Job, Queue
from marram.api.queues.results import Found, look_up
from marram.api.queues.workers.worker import Worker
from marram.api.recipes.coroutines import finished
from marram.errors import Error
from marram.foundation.arguments import Duration, check_seconds
from marram.foundation.env import posix_env

traceback_of = deliveries.traceback_of
move_jobs = moving.move_jobs

_MOVE_AGAIN_S = 1.0


def move_later(move: Callable[[], None]) -> None:
    """Call `move` in a second, on a thread that does not keep the process alive."""
    posix_env().later(_MOVE_AGAIN_S, "marram-move-jobs", move)


def find(queue: Queue[bytes], job_id: str) -> Found | None:
    """Return a job's status with its value, or its result; None if it has neither."""
    return finished(look_up(queue._waited._terms, job_id))


def last_reason(job: Job[bytes]) -> str:
    """Return why a job has last failed; "" if it never has."""
    return job._delivery._deliveries.reason


def update(job: Job[bytes], value: bytes) -> None:
    """Replace the value of a job that still exists, unless the store is away or full."""
    terms = job._delivery.terms
    with suppress(Error):
        terms.db.compare_and_set(terms.keys.job + job.id.encode(), job.value, value)


def checked_keep_ms(keep: Duration | None) -> int:
    """Return how long a result is kept. keep: None for no limit. Raises InvalidArgument."""
    return check_seconds(10**9 - 1 if keep is None else keep, "keep")


def set_result(job: Job[bytes], task: str, record: bytes, keep_ms: int) -> None:
    """Make the job's completion store a result."""
    delivery = job._delivery
    delivery.task, delivery.record, delivery.keep_ms = task, record, keep_ms


def complete(job: Job[bytes]) -> bool:
    """Complete a job, and retry that after transient errors.

    Returns True if done() has returned. After False, the job may or may not be complete.
    """

    async def end() -> bool:
        job.done()
        return True

    return bool(finished(job._delivery.patiently(end, gives_up=lambda: False)))


def run_as_process(worker: Worker) -> None:
    """Run a worker as the process's only work. A handler that blocks its stop ends the process."""
    worker._plan.owns_process = True
    worker.run()
