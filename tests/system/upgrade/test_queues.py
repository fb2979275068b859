"""Programs of the last release and of this one share a queue and a lock, on a server of either."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

import marram
from tests.system.e2e.process import ServerProcess
from tests.system.upgrade.releases import NEW, released

pytestmark = pytest.mark.timeout(300)

COUNT = 40
PROGRAM = Path(__file__).with_name("jobs.py")


def run_programs(target, releases):
    """Start one program for each release, and wait until they have completed all jobs."""
    with ExitStack() as stack:
        programs = []
        for number, release in enumerate(releases):
            command = [release.python, PROGRAM, target, str(number), str(COUNT)]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            program = stack.enter_context(
                subprocess.Popen(command, env=release.environment(), **pipes)
            )
            stack.callback(program.kill)
            assert program.stdout.readline() == b"ready\n"
            programs.append(program)
        for program in programs:
            program.stdin.close()
        assert [program.wait() for program in programs] == [0] * len(programs)


def check(db, programs):
    expected = {b"done/%d:%d" % (each, at): b"x" for each in range(programs) for at in range(COUNT)}
    assert dict(db.scan(prefix=b"done/")) == expected
    assert db.get(b"count") == b"%d" % (programs * COUNT)
    assert db.queue("jobs", "str").counts() == (0, 0, 0, 0)


@pytest.fixture(params=["old", "new"])
def url(request, tmp_path):
    release = released() if request.param == "old" else NEW
    with ServerProcess(tmp_path / "data", **release.program) as server:
        yield f"marram://127.0.0.1:{server.ports['resp']}"


def test_both_releases_share_a_queue_and_a_lock_on_a_server(url):
    run_programs(url, [released(), NEW, released(), NEW])
    with marram.connect(url) as db:
        check(db, 4)


def test_both_releases_share_a_queue_and_a_lock_in_a_directory(tmp_path):
    run_programs(tmp_path / "data", [released(), released(), NEW, NEW])
    with marram.open(tmp_path / "data", shared=True) as db:
        check(db, 4)


def test_a_worker_of_the_last_release_takes_the_jobs_that_only_this_one_can_put(url):
    program = f"""if True:
        import marram
        queue = marram.connect({url!r}).queue("jobs", "str")
        for _ in range(4):
            with queue.take(timeout=60) as job:
                print(job.value, job.attempt)
    """
    with marram.connect(url) as db:
        queue = db.queue("jobs", "str")
        queue.put("released")
        queue.take().release()
        queue.put("unique", unique="key", attempts=2)
        queue.put("ahead", ahead=60)
        queue.put("delayed", delay=0.05, ahead=-60)
        old = released()
        said = subprocess.check_output(
            [old.python, "-c", program], env=old.environment(), text=True
        )
        assert said.splitlines() == ["ahead 1", "released 2", "unique 1", "delayed 1"]
        queue.put("again", unique="key")
        assert [entry.value for entry in queue.entries()] == ["again"]
