"""A program with a dict and tasks, as a workload that can be checked afterwards.

    python program.py URL work         # runs tasks and jobs until it is killed
    python program.py URL produce      # until its input ends; prints what it has found wrong

It uses only what release 0.6 has.
"""

import select
import sys
import time
from itertools import count

import marram

OUTAGES = (marram.ConnectionLost, marram.OutcomeUnknown, marram.NotLeader, marram.NoReplicas)
DRAIN_S = 90  # after the last fault. The job of a lost worker waits for the end of its lease


def patiently(call, *arguments):
    """Repeat a call until it is acknowledged, as docs/errors.md advises."""
    while True:
        try:
            return call(*arguments)
        except OUTAGES:
            time.sleep(0.2)


db = patiently(marram.connect, sys.argv[1])
users, effects = db.dict("users"), db.dict("effects")
jobs, visits = db.queue("jobs", attempts=100), db.queue("visits", attempts=100)


@db.memoize(ttl=300)
def greeting(name: str) -> str:
    return f"Hello, {name}"


@jobs.task
def welcome(user: str) -> str:
    time.sleep(0.2)  # so that faults find tasks running
    return greeting(users[user]["name"])


def record(job):
    def count_once(t):
        effects.on(t)[job.id] = effects.on(t).get(job.id, 0) + 1
        job.done(on=t)

    db.run(count_once)


def produce():
    """Yield what is wrong."""
    results, visited = [], []
    for number in count():
        user = f"user{number}"
        for name in ("draft", f"Ada {number // 3}"):  # a late write would bring the draft back
            patiently(users.__setitem__, user, {"name": name})
        results.append((user, name, patiently(welcome.enqueue, user)))
        visited.append(patiently(visits.put, user))
        if select.select([sys.stdin], [], [], 0.2)[0]:
            break
    end = time.monotonic() + DRAIN_S
    for user, name, result in results:
        if patiently(result.get, max(1, end - time.monotonic())) != f"Hello, {name}":
            yield f"overwritten: the task of {user} has seen another name"
    while set(visited) - set(patiently(list, effects)) and time.monotonic() < end:
        time.sleep(1)
    times, stored = dict(patiently(list, effects.items())), dict(patiently(list, users.items()))
    for job_id in {*visited, *times}:
        if times.get(job_id) != 1:
            yield f"effect: job {job_id} has had it {times.get(job_id, 0)} times"
    for user, name, _ in results:
        if stored.get(user) != {"name": name}:
            yield f"overwritten: {user} is {stored.get(user)}"
    print(len(results), "tasks", file=sys.stderr)


if sys.argv[2] == "work":
    marram.Worker({jobs: None, visits: record}).run()
else:
    print("started", flush=True)
    print(*produce(), sep="\n", end="")
