"""A program that either release runs on one queue and one lock: public names of 0.4 alone.

    python jobs.py TARGET NAME COUNT

TARGET: a URL to connect to, or a directory to share. After a line on its input, it puts COUNT jobs
and completes as many, of any program. It counts each under the lock, without a transaction.
"""

from __future__ import annotations

import sys

import marram


def main(target, name, count):
    db = marram.connect(target) if "://" in target else marram.open(target, shared=True)
    queue = db.queue("jobs", "str")
    print("ready", flush=True)
    sys.stdin.readline()
    for number in range(int(count)):
        queue.put(f"{name}:{number}", delay=0.01 * (number % 3))
        job = queue.take(timeout=60)
        while job.attempt == 1 and job.value.endswith("7"):
            job.retry(reason="a seven")
            job = queue.take(timeout=60)
        with db.transaction() as t:
            t.put(f"done/{job.value}".encode(), b"x" + t.get(f"done/{job.value}".encode(), b""))
            job.done(on=t)
        with db.lock("lock") as lock:
            assert lock.token > int(db.get(b"token", b"0"))
            db.put(b"token", b"%d" % lock.token)
            db.put(b"count", b"%d" % (int(db.get(b"count", b"0")) + 1))
    db.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
