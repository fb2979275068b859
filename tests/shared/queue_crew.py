"""A worker on a queue in a shared directory, until there is nothing left or it is killed.

    python queue_crew.py DIRECTORY NOTES

The file NOTES gets a line for each thing that happened: `t PID ID ATTEMPT` taken, `d PID ID
ATTEMPT` done. A job adds one to a key of its own, in the transaction that
ends it.
"""

from __future__ import annotations

import os
import sys
import time

import marram

LEASE_S = 1.5
ATTEMPTS = 1000
WORK_S = 0.02
"""What a job takes, so that most are killed in the middle of one."""


def main() -> None:
    """Take jobs and do them."""
    directory, notes = sys.argv[1:]
    pid = os.getpid()
    fd = os.open(notes, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    with marram.open(directory, shared=True, linger=0.3) as db:
        jobs = db.queue("work", lease=LEASE_S, attempts=ATTEMPTS)
        while sum(jobs.counts()):
            job = jobs.take(timeout=0.2)
            if job is None:
                continue
            os.write(fd, b"t %d %s %d\n" % (pid, job.id.encode(), job.attempt))
            time.sleep(WORK_S)
            key = b"result/%d" % job.value
            try:
                with job, db.transaction() as t:
                    t.put(key, b"%d" % (int(t.get(key) or 0) + 1))
                    job.done(on=t)
            except (marram.JobLost, marram.Conflict):
                continue  # it was too slow: the job is another one's
            os.write(fd, b"d %d %s %d\n" % (pid, job.id.encode(), job.attempt))


if __name__ == "__main__":
    main()
