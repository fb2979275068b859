"""As a library: processes share a dict, a cache and tasks, and one of them is killed.

`make demo` runs this. It checks each step, in a temporary folder that it deletes at the end.
"""

import multiprocessing
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import resource_tracker
from multiprocessing.context import SpawnProcess

import marram

if __name__ == "__main__":
    signal.signal(signal.SIGINT, lambda *_: sys.exit(130))  # Ctrl-C, without a traceback
    folder = tempfile.TemporaryDirectory()
    os.chdir(folder.name)  # the other processes inherit this

# Every process runs these lines, as it would in your application.
db = marram.open("data", shared=True, linger=0)
counts = db.dict("counts", int)
jobs = db.queue("jobs", lease=2)  # a dead worker loses its job after two seconds


@db.memoize(ttl=300)
def price_of(article: str) -> int:
    counts.increment("computed")
    time.sleep(1)  # as if it asked a slow service
    return len(article)


@jobs.task
def income_from(article: str) -> int:
    return counts[article] * price_of(article)


@jobs.task(takes_job=True)
def send_report(job: marram.Job[object]) -> str:
    if job.attempt == 1:
        time.sleep(60)  # it is killed here
    return multiprocessing.current_process().name


def sell() -> None:
    price_of("tea")
    for _ in range(100):
        counts.increment("tea")


def work() -> None:
    marram.Worker(jobs).run(until_empty=True)


def start(name: str, function: Callable[[], None]) -> SpawnProcess:
    process = multiprocessing.get_context("spawn").Process(target=function, name=name, daemon=True)
    with ctrl_c_postponed():
        process.start()
    return process


@contextmanager
def ctrl_c_postponed() -> Iterator[None]:
    """This process gets a Ctrl-C after the block. One that starts in the block never gets any."""
    pressed = []
    handler = signal.signal(signal.SIGINT, lambda *_: pressed.append(True))
    resource_tracker.ensure_running()  # multiprocessing's helper, whose start unblocks the signal
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    yield
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
    signal.signal(signal.SIGINT, handler)
    if pressed:
        signal.raise_signal(signal.SIGINT)


def check(what: str, found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"   {what}: {found}, but it should be {expected}")
    print(f"   {what}: {found}")


def main() -> None:
    print("A library (examples/demo.py)")
    print("1. Three processes open one directory. Each asks for a price, and sells 100 times.")
    for seller in [start("seller", sell) for _ in range(3)]:
        seller.join()
    check("sales in the shared dict", counts["tea"], 300)
    check("times that the cached price was computed", counts["computed"], 1)

    print("2. A worker process runs a task, which multiplies the sales by the price of 3.")
    income = income_from.enqueue("tea")
    report = send_report.enqueue()
    worker = start("the first worker", work)
    check("the task's result", income.get(timeout=60), 900)

    print("3. That worker is killed in the middle of its next task, and another one starts.")
    while report.status == "READY" and worker.is_alive():
        time.sleep(0.05)
        report.refresh()
    check("the task before the kill", report.status, "RUNNING")
    worker.kill()
    worker = start("the second worker", work)
    check("the task was completed by", report.get(timeout=60), "the second worker")
    worker.join()

    print("All checks have passed.")


if __name__ == "__main__":
    with folder, db:
        try:
            main()
        finally:
            for child in multiprocessing.active_children():
                child.kill()
                child.join()
