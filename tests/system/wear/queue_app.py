"""The application of test_queue.py: `marram queue work` runs worker(), and main() is a producer.

Each job is put together with a key below open/, which its effect deletes. So the store stays small,
and yet an effect that is missing or repeated is noticed. That is recorded below faults/.
"""

from __future__ import annotations

import ctypes
import os
import random
import sys
import time
from contextlib import suppress
from pathlib import Path

import marram
from marram.foundation.coding.queue_keys import first_due_of

LEASE_S = 1.5
TICK_MS = 250
BACKLOG_MAX = 100


def opened(directory):
    """The log and the client-side cache are small, so that both reach their limits early."""
    return marram.open(
        directory, shared=True, linger=0.2, checkpoint_log_bytes=200_000, near_bytes=1_000_000
    )


def worker():
    db = opened(os.environ["QUEUE_DIRECTORY"])
    jobs = db.queue("jobs", lease=LEASE_S, time_limit=2, backoff=0.01)
    ticks = db.queue("ticks", lease=LEASE_S, attempts=1000, backoff=0.001)

    def work(job):
        kind, key = job.value["kind"], job.value["key"].encode()
        if kind == "fail":
            raise LookupError("as planned")
        if kind == "sleep" and job.attempt == 1:
            time.sleep(1000)
        if kind == "hold the GIL" and job.attempt == 1:
            ctypes.PyDLL(None).sleep(1000)
        time.sleep(random.random() / 50)

        def effect(t):
            if t.get(key) is None:
                t.put(b"faults/" + key, b"its effect happened twice")
            t.delete(key)
            job.done(on=t)

        db.run(effect)

    def tick(job):
        period = first_due_of(job.id.encode()) // TICK_MS

        def effect(t):
            last, count = map(int, (t.get(b"ticks") or b"0 0").split())
            if period <= last:
                t.put(b"faults/%d" % period, b"it fired twice")
            t.put(b"ticks", b"%d %d" % (period, count + 1))
            job.done(on=t)

        db.run(effect)

    made = marram.Worker({jobs: work, ticks: tick}, concurrency=2, grace=0.5)
    made.schedule(ticks, "tick", None, every=TICK_MS / 1000)
    return made


def put(jobs, t, key, kind):
    t.put(key.encode(), b"")
    value = {"kind": kind, "key": key, "padding": "x" * 500}
    jobs.put(value, random.choice((0, 0, 0, 0.2)), t, attempts=2 if kind == "fail" else 20)


def main(directory, name):
    """Put jobs for ever, and note in a file how many have been acknowledged."""
    db, counter = opened(directory), f"put/{name}".encode()
    jobs, note = db.queue("jobs"), os.open(Path(directory).with_name(name), os.O_RDWR | os.O_CREAT)

    def put_next(t):
        number = int(t.get(counter) or 0)
        if number < int(os.pread(note, 12, 0) or 0):
            t.put(b"faults/" + counter, b"an acknowledged job is missing")
        t.put(counter, b"%d" % (number + 1))
        put(jobs, t, f"open/{name}/{number}", "fail" if number % 200 == 7 else "plain")
        return number + 1

    while True:
        with suppress(marram.OutcomeUnknown, marram.ConnectionLost):  # the owner was killed
            if jobs.counts().ready < BACKLOG_MAX:
                os.pwrite(note, b"%12d" % db.run(put_next), 0)
        time.sleep(0.01)


if __name__ == "__main__":
    main(*sys.argv[1:])
