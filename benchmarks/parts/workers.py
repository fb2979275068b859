"""marram.Worker beside other workers: a backlog, the delay of one job, and the cost of waiting.

Threading: each turn has up to 16 child processes.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from multiprocessing import Event
from statistics import median, quantiles

import marram
from benchmarks.kit import queues
from benchmarks.kit.children import Meet, in_child, together
from benchmarks.kit.queues import QUEUES, VALUE, Jobs, Value
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, timed

_TEXT = """\
Each process runs one worker with one thread, and every commit is synced. The handlers do nothing.
marram runs `Worker` on a shared directory, huey its consumer on SQLite, and rq its `SimpleWorker`,
which does not fork, on Redis. SQLite and the Redis stream are the loops of the section above.
The workers run for two seconds on a backlog of 100,000 jobs; rq's has 10,000. huey has no
leases, so its backlog has a table of its own.

The delay is from the start of a `put()` in one process to the handler in another, with a job every
10 ms. SQLite's worker looks for a job every millisecond. huey's consumer has its default settings,
with which it sleeps for 0.1 s or longer when it finds no job. A worker that does fewer than 100
jobs a second falls behind, so its delay includes a growing backlog."""

_PEERS = ("SQLite", "Redis stream", "huey", "rq")
_WORKERS = (1, 4, 16)
_PAUSE_S = 0.01


def measure(run: Run) -> None:
    """Each backlog is written once, and each turn has a copy of it."""
    run.versions |= queues.versions("huey", "rq")
    names = "marram", *_PEERS
    with backlogs_of(run, names) as backlogs:
        for count in _WORKERS:
            run.alternate(names, partial(drain, run, backlogs, count), rounds=3)
    run.alternate(names, partial(_wait, run), rounds=3)
    with run.folder() as folder:
        jobs = run.size(1_000_000, 100)
        for name in "marram", "SQLite":
            queues.create(name, folder, jobs)
        run.alternate(
            ("marram", "SQLite"), lambda name: in_child(partial(_count, folder, jobs, name))
        )


@contextmanager
def backlogs_of(run: Run, names: Sequence[str]) -> Iterator[str]:
    """Yield a folder that has a queue full of jobs for each contender."""
    with run.folder() as backlogs:
        for name in names:
            with run.folder() as folder:
                queues.create(name, folder, _backlog(run, name))
                shutil.copytree(folder, f"{backlogs}/{name}")
        yield backlogs


def _backlog(run: Run, name: str) -> int:
    return run.size(10_000 if name == "rq" else 100_000, 20)


def drain(run: Run, backlogs: str, count: int, name: str) -> Figures:
    """The rate counts from the first job to the last, so a worker's start and stop don't."""
    workers, is_over = run.size(count, min(count, 2)), Event()
    share = _backlog(run, name) // workers

    def work(_number: int, meet: Meet) -> list[float]:
        def handle(value: Value) -> None:
            check(value == VALUE, f"a job of {name}")
            times.append(time.monotonic())
            if times[-1] - times[0] > run.seconds(2) or len(times) == share:
                is_over.set()

        times: list[float] = []
        with closing(QUEUES[name](folder, True)) as queue:
            meet()
            queue.put(VALUE)  # connects
            meet()
            queue.work(handle, is_over)
            meet()
        return times

    with run.folder() as folder:
        shutil.copytree(f"{backlogs}/{name}", folder, dirs_exist_ok=True)
        with queues.running(name, folder, True):
            times = sorted(each for found in together(workers, work) for each in found)
    return {f"drain-{count}": (len(times) - 1) / (times[-1] - times[0])}


def _wait(run: Run, name: str) -> Figures:
    """One process puts jobs, and the other is the worker. It is idle after the last one."""
    jobs, has_begun, is_over = run.size(300, 3), Event(), Event()

    def produce(queue: Jobs) -> Figures:
        queue.put({"time": 0})
        has_begun.wait()
        for _ in range(jobs):
            time.sleep(_PAUSE_S)
            queue.put({"time": time.monotonic()})
        return {}

    def consume(queue: Jobs) -> Figures:
        def handle(value: Value) -> None:
            delays.append(1000 * (time.monotonic() - float(str(value["time"]))))
            has_begun.set()
            if len(delays) > jobs:
                threading.Thread(target=watch_idle).start()

        def watch_idle() -> None:
            began = time.process_time()
            seconds, _ = timed(partial(time.sleep, run.seconds(3)))
            found["idle"] = 1000 * (time.process_time() - began) / seconds
            is_over.set()

        delays: list[float] = []
        found: Figures = {}
        queue.work(handle, is_over)
        p99 = quantiles(delays[1:], n=100, method="inclusive")[98]
        return found | {"median": median(delays[1:]), "p99": p99}

    def work(number: int, meet: Meet) -> Figures:
        with closing(QUEUES[name](folder, True)) as queue:
            meet()
            found = consume(queue) if number else produce(queue)
            meet()
        return found

    with run.folder() as folder:
        queues.create(name, folder, 0)
        with queues.running(name, folder, True):
            return together(2, work)[1]


def _count(folder: str, jobs: int, name: str) -> Figures:
    if name == "marram":
        with marram.open(f"{folder}/marram") as db:
            queue = db.queue("jobs")
            seconds, found = timed(lambda: queue.counts().ready)
    else:
        with closing(queues.sqlite(folder, True)) as sql:
            query = "SELECT count(*) FROM jobs WHERE due <= ?"
            seconds, found = timed(lambda: sql.execute(query, (time.time(),)).fetchone()[0])
    check(found == jobs, f"the count of {name}")
    return {"counts": 1000 * seconds}


_BACKLOG = [Row(f"drain-{n}", f"a backlog, {n} worker{'s' * (n > 1)}") for n in _WORKERS]
_WAITING = [
    Row("median", "from `put()` to an idle worker, median", is_time=True),
    Row("p99", "the same, 99th percentile", is_time=True),
    Row("idle", "processor time of an idle worker in a second", is_time=True),
]
_TABLES = [
    Table("jobs a second of all processes", [peer for peer in _PEERS if peer != "huey"], _BACKLOG),
    Table("jobs a second of all processes", ["huey"], _BACKLOG),
    Table("milliseconds", _PEERS, _WAITING),
    Table(
        "milliseconds", ["SQLite"], [Row("counts", "`counts()` of a million jobs", is_time=True)]
    ),
]
PART = Part("workers", "Workers", _TEXT, _TABLES, measure)
