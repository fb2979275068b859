"""Processor time of a new memoized result, of holding many jobs, and of scans in a transaction.

python -m benchmarks.recipes [JOBS] [LEASE_S]
"""

from __future__ import annotations

import sys
import tempfile
import threading
import time
from contextlib import suppress

import marram


def memoize(db: marram.DB, count: int = 2000) -> str:
    """Compute results that are not stored yet."""
    same = db.memoize(name="same")(lambda number: number)
    same(-1)
    began = time.process_time()
    for number in range(count):
        same(number)
    return f"a new result: {(time.process_time() - began) / count * 1e6:.0f} us"


def scan(db: marram.DB, count: int = 8000) -> str:
    """Alternate a put and a scan of one row."""
    began = time.process_time()
    with db.transaction() as transaction:
        for number in range(count):
            transaction.put(b"t%08d" % (number * 7919 % count), b"")
            list(transaction.scan(b"t", limit=1))
    return f"{count} puts and scans in a transaction: {time.process_time() - began:.2f} s"


def hold(db: marram.DB, count: int, lease_s: float) -> str:
    """Take jobs, keep them for two leases, and count those that were lost."""
    queue = db.queue("held", int, lease=lease_s)
    with db.batch() as batch:
        for number in range(count):
            queue.put(number, on=batch)
    jobs = [queue.take() for _ in range(count)]
    began, commits = time.process_time(), db.position.sequence
    time.sleep(2 * lease_s)
    spent_s, commits = time.process_time() - began, db.position.sequence - commits
    threads, kept = threading.active_count(), 0
    for job in jobs:
        with suppress(marram.JobLost):
            job.renew()
            kept += 1
    cost = f"{threads} threads, {commits} commits, {spent_s:.2f} s"
    return f"{count} jobs held: {count - kept} lost; {cost}"


def main(jobs: int, lease_s: float) -> None:
    """Print a line for each."""
    for durability in ("none", "sync"):
        with (
            tempfile.TemporaryDirectory() as root,
            marram.open(root, durability=durability) as db,
        ):
            print(f"{durability}: {memoize(db)}; {scan(db)}", flush=True)
            if jobs and durability == "sync":
                print(hold(db, jobs, lease_s), flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 5000, float(sys.argv[2]) if sys.argv[2:] else 10)
