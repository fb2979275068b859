"""Two producers and `marram queue work` with four processes, on a shared directory, under faults.

Three quarters of the time have faults. The last quarter has none, so that the memory of the same
processes can be compared. TEST_DEPTH=8 makes it ten minutes, and `-s` shows the figures.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.depth import SEED
from tests.polling import until
from tests.shared.test_processes import owner_of
from tests.system.wear import queue_app
from tests.system.wear.measures import MB, disk_bytes, rounds

SECONDS = rounds(15)
FAULTS = (
    *("SIGKILL", "SIGTERM", "SIGSTOP") * 2,
    *("sleep", "hold the GIL"),
    *("kill the owner", "kill a producer", "kill the parent"),
)


class Site:
    """The processes. Those that this test kills and nothing else restarts, it restarts."""

    def __init__(self, db, directory, log, work="tests.system.wear.queue_app:worker --processes 4"):
        self.db, self.directory, self.log, self.work = db, directory, log, work
        self.random = random.Random(SEED)
        self.processes = {}
        self.stuck = 0

    def start(self, name):
        arguments = ["tests.system.wear.queue_app", self.directory, name]
        if name == "parent":
            arguments = ["marram.cli.main", "queue", "work", *self.work.split()]
        self.processes[name] = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            cwd=Path(__file__).parents[3],
            env={**os.environ, "QUEUE_DIRECTORY": str(self.directory)},
            stderr=self.log,
        )

    def end(self, name, number=signal.SIGKILL):
        with self.processes.pop(name) as process:
            process.send_signal(number)
        return process.returncode

    def close(self):
        for name in list(self.processes):
            self.end(name)

    def workers(self):
        """The pids of the workers that have opened the store."""
        parent, found = self.processes["parent"].pid, []
        for pid in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
            with suppress(OSError):
                if len(os.listdir(f"/proc/{pid}/task")) > 3:
                    found.append(int(pid))
        return found

    def cause(self, fault):
        if fault.startswith("SIG"):
            pid = self.random.choice(wait_for(self.workers, "a worker"))
            with suppress(ProcessLookupError):
                os.kill(pid, getattr(signal, fault))
                if fault == "SIGSTOP":
                    time.sleep(self.random.uniform(0.5, 2) * queue_app.LEASE_S)
                    os.kill(pid, signal.SIGCONT)
        elif fault == "kill the owner":
            self.db.ping()
            os.kill(owner_of(self.directory), signal.SIGKILL)
        elif fault.startswith("kill"):
            name = "parent" if "parent" in fault else self.random.choice(("one", "two"))
            assert self.end(name) == -signal.SIGKILL, f"{name} has ended by itself"
            self.start(name)
        else:
            self.stuck += 1
            jobs, key = self.db.queue("jobs"), f"open/stuck/{self.stuck}"
            self.db.run(lambda t: queue_app.put(jobs, t, key, fault))

    def resident_bytes(self):
        pids = [each.pid for each in self.processes.values()]
        found = {}
        for pid in (*pids, *self.workers(), owner_of(self.directory)):
            with suppress(OSError):
                pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
                found[pid] = pages * os.sysconf("SC_PAGE_SIZE")
        return found


wait_for = partial(until, within_s=90, pause_s=0.05)


@pytest.mark.skipif(sys.platform != "linux", reason="it finds the workers in /proc")
@pytest.mark.timeout(SECONDS + 400)
def test_every_job_has_its_effect_once_or_is_dead_and_nothing_grows(tmp_path):
    directory, faults, disk = tmp_path / "data", Counter(), []
    with ExitStack() as stack:
        db = stack.enter_context(queue_app.opened(directory))
        site = Site(db, directory, stack.enter_context(open(tmp_path / "log", "ab")))
        stack.callback(site.close)
        jobs = db.queue("jobs")
        for name in ("parent", "one", "two"):
            site.start(name)
        wait_for(lambda: len(site.workers()) == 4 and b"ticks" in db, "the workers")

        calm_at = time.monotonic() + SECONDS * 3 / 4
        while time.monotonic() < calm_at:
            for fault in site.random.sample(FAULTS, len(FAULTS)):
                site.cause(fault)
                faults[fault] += 1
                time.sleep(site.random.uniform(0.2, 1.2))
                disk.append(disk_bytes(directory))

        wait_for(lambda: not list(db.scan(b"open/stuck/")), "the stuck jobs to be run again")
        wait_for(lambda: len(site.workers()) == 4, "all workers to be restarted")
        before = site.resident_bytes()
        for _ in range(SECONDS):
            time.sleep(1 / 4)
            disk.append(disk_bytes(directory))
        growth = [now - before[pid] for pid, now in site.resident_bytes().items() if pid in before]

        assert [site.end(name) for name in ("one", "two")] == [-signal.SIGKILL] * 2
        wait_for(lambda: jobs.counts()[:3] == (0, 0, 0), "every job to be done or dead")
        assert site.end("parent", signal.SIGTERM) == 0
        put, fired = sum(int(n) for _, n in db.scan(b"put/")), int(db[b"ticks"].split()[1])
        dead = [entry.value for entry in jobs.entries("dead", put)]
        print(f"\n{put} jobs, {len(dead)} dead, {fired} firings, {dict(faults)}")
        print(f"at most {max(disk)} bytes on disk; growth of memory in bytes: {growth}")

        assert list(db.scan(b"faults/")) == []
        assert [key.decode() for key, _ in db.scan(b"open/")] == sorted(v["key"] for v in dead)
        assert {value["kind"] for value in dead} == {"fail"}
        assert put > 10 * len(dead)
        assert fired > 1
        assert db.count(b"marram-queues/{jobs}/") == 2 * len(dead)
        assert max(disk) < 8 * MB
        assert len(growth) >= 4
        assert max(growth) < 8 * MB
    assert "\nError: " not in (tmp_path / "log").read_text(), "an error has ended a worker"
