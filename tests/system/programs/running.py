"""Runs a program on a test host of its own, restarts it if it ends, and counts what it reports.

A program has a *sender*, and perhaps a *worker*. The sender reads lines such as `stored 7`, makes
one call for each, and prints `ok`, or `failed` and the reason. A `stored` number must be in the
store at the end. A `worked` number is a job, for which the worker prints `done 7`.

Both get these variables: SERVERS (the proxy's address, or those of the sentinels), PASSWORD, which
may be empty, and DB.

Not here: the programs (catalog.py and apps/), and the servers (setups.py).
Threading: a thread feeds the sender, and another reads the worker's output.
"""

from __future__ import annotations

import os
import re
import subprocess
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.system.network.hosts import within

ROOT = Path(__file__).parents[3]
PATIENCE_S = 60
"""A program that has not resumed by then counts as hung, and is restarted."""

_CALLS_MAX = 50_000


class Figures(NamedTuple):
    """What became of a program. `lost` and `doubled` count stored writes, and `jobs_*` jobs."""

    acknowledged: int
    lost: int
    doubled: int
    jobs: int
    jobs_not_run: int
    jobs_doubled: int
    ended: int
    hung: int
    failed_calls: int
    longest_pause_s: float


class Running:
    """One program, by one way to the leader."""

    def __init__(self, net, setup, program, way, db):
        self.program, self.way, self.db, self.host = program, way, db, net.boot()
        self.name = f"{program.name} by {way}"
        self.folder = net.folder / re.sub(r"\W+", "-", self.name)
        self.folder.mkdir()
        self.variables = {
            "SERVERS": " ".join(setup.addresses(way)),
            "PASSWORD": setup.password,
            "DB": str(db),
            "FOLDER": str(self.folder),
            **program.variables(),
        }
        self.failures = []
        self.logs_of_ended = []  # the log of each process that has ended by itself
        self.hung = 0
        self._accepted = {"stored": {}, "worked": {}}  # the time, by number
        self._done = []  # number, time
        self._number = 0  # of the newest call
        self._processes = {}  # by role
        self._killed = set()
        self._began = 0
        self._stops_sending, self._is_over = threading.Event(), threading.Event()
        self._threads = [threading.Thread(target=self._send)]
        if program.worker:
            self._threads.append(threading.Thread(target=self._work))

    def start(self):
        for thread in self._threads:
            thread.start()

    def stop(self):
        self._is_over.set()
        self._stops_sending.set()
        for thread in self._threads:
            while thread.is_alive():
                self._kill()
                thread.join(0.1)

    def begin_counting(self):
        """Forget the failures of the program's start, such as calls before its worker listened."""
        self.failures.clear()
        self._began = time.monotonic()

    def resumption(self):
        """Return a function that says whether a call made after now has succeeded, with its job."""
        in_flight = self._number

        def has_resumed():
            newest = [max(list(self._accepted["stored"]), default=0)]
            if self.program.has_jobs:
                newest.append(self._newest_done())
            return min(newest) > in_flight

        return has_resumed

    def restart_as_hung(self):
        self.hung += 1
        self._kill()

    def stop_sending(self):
        self._stops_sending.set()

    def has_run_all_jobs(self):
        return {*list(self._accepted["worked"])} <= {number for number, _ in self._done}

    def figures(self, setup):
        """Compare what was acknowledged with what the store has now."""
        accepted, jobs = dict(self._accepted["stored"]), set(self._accepted["worked"])
        with setup.client(self.db) as client:
            stored = Counter(map(int, self.program.stored(client, self)))
        done = Counter(number for number, _ in self._done)
        progress = [accepted.values(), [at for _, at in self._done]]
        pauses = [b - a for times in progress for a, b in pairwise(times) if b > self._began]
        return Figures(
            acknowledged=len(accepted),
            lost=len(accepted.keys() - stored.keys()),
            doubled=sum(count > 1 for count in stored.values()),
            jobs=len(jobs),
            jobs_not_run=len(jobs - done.keys()),
            jobs_doubled=sum(count > 1 for count in done.values()),
            ended=len(self.logs_of_ended),
            hung=self.hung,
            failed_calls=len(self.failures),
            longest_pause_s=round(max(pauses), 1),
        )

    def _send(self):
        while not self._stops_sending.is_set():
            with self._process("sender", self.program.sender) as sender, suppress(BrokenPipeError):
                while not self._stops_sending.wait(self.program.interval_s):
                    self._number += 1
                    assert self._number < _CALLS_MAX
                    kinds = ("stored", "worked") if self._wants_job() else ("stored",)
                    if not all(self._call(sender, kind) for kind in kinds):
                        break
                else:
                    self._is_over.wait()

    def _wants_job(self):
        """A slow worker gets no backlog, because the wait for its end would look like a hang."""
        if not self.program.has_jobs:
            return False
        newest = self._newest_done()
        waiting = [at for number, at in self._accepted["worked"].items() if number > newest]
        # The worker may be down, or may have lost those jobs, so it still gets one now and then.
        return len(waiting) < 2 or time.monotonic() - waiting[-1] > 2 * len(waiting)

    def _newest_done(self):
        return max(self._done, default=(0,))[0]

    def _call(self, sender, kind):
        """Return whether the sender still runs."""
        sender.stdin.write(f"{kind} {self._number}\n".encode())
        for line in sender.stdout:
            if line == b"ok\n":
                self._accepted[kind][self._number] = time.monotonic()
                return True
            if line.startswith(b"failed "):
                self.failures.append(line.decode(errors="replace")[7:].strip())
                return True
        return False

    def _work(self):
        while not self._is_over.is_set():
            with self._process("worker", self.program.worker) as worker:
                for line in worker.stdout:
                    if done := re.fullmatch(rb"done (\d+)\n", line):
                        self._done.append((int(done[1]), time.monotonic()))
                    else:
                        self._log("worker", line)

    @contextmanager
    def _process(self, role, command):
        """Start a process. If it ends by itself, record why, and wait as a supervisor would."""
        with self._log_of(role).open("ab") as log:
            self._processes[role] = process = self.host.spawn(
                # In a namespace of its own, a process takes its children along when it ends.
                *("unshare", "--pid", "--kill-child", *command),
                cwd=ROOT,
                env=os.environ | self.variables,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        yield process
        process.wait()
        if process not in self._killed:
            self.logs_of_ended.append(self._log_of(role).read_text(errors="replace"))
            self._log_of(role).rename(self.folder / f"{role}-{len(self.logs_of_ended)}.txt")
            self._is_over.wait(0.5)

    def _kill(self):
        for process in list(self._processes.values()):
            self._killed.add(process)
            process.kill()

    def _log_of(self, role):
        return self.folder / f"{role}.txt"

    def _log(self, role, line):
        with self._log_of(role).open("ab") as log:
            log.write(line)


class Programs:
    """Several programs at once. ways: pairs of a program and its way to the leader."""

    def __init__(self, net, setup, ways):
        # Programs that would use the same keys get different databases.
        dbs = Counter()
        self.each = []
        for program, way in ways:
            dbs[program.stored] += 1
            self.each.append(Running(net, setup, program, way, dbs[program.stored]))

    def __enter__(self):
        for running in self.each:
            running.start()
        try:
            late = self._late_after(3 * PATIENCE_S)
            assert not late, f"these have never worked: {[str(each.folder) for each in late]}"
        except BaseException:
            self.__exit__()
            raise
        for running in self.each:
            running.begin_counting()
        return self

    def __exit__(self, *_):
        for running in self.each:
            running.stop()

    def await_all(self):
        """Wait until all programs have resumed, and restart those that hang."""
        if hung := self._late_after(PATIENCE_S):
            for running in hung:
                running.restart_as_hung()
            late = self._late_after(3 * PATIENCE_S)
            assert not late, f"a restart has not helped: {[str(each.folder) for each in late]}"

    def finish(self):
        """Stop sending, and give the workers some time for the jobs that are left."""
        self.await_all()
        for running in self.each:
            running.stop_sending()
        with suppress(AssertionError):
            within(15, lambda: all(running.has_run_all_jobs() for running in self.each))

    def _late_after(self, seconds):
        checks = {running: running.resumption() for running in self.each}
        with suppress(AssertionError):
            within(seconds, lambda: all(check() for check in checks.values()))
        return [running for running, check in checks.items() if not check()]
