"""A child notices its fork, also one that runs none of Python's hooks, and its handles go on."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.hookless import HOOKLESS
from tests.machine import linux_only
from tests.system.e2e.process import ServerProcess

FORKS = pytest.mark.parametrize("fork", ["os.fork", "hookless_fork"])

PRELUDE = """
import gc, marram, os, sys, threading, traceback
from marram.foundation.env import forks
fork, place = eval(sys.argv[1]), sys.argv[2]

def start(work):
    if pid := fork():
        return pid
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)

def join(*pids):
    assert not any([os.waitpid(pid, 0)[1] for pid in pids])
"""


def check_runs(program: str, fork: str, place: object, *more: str) -> None:
    program = HOOKLESS + PRELUDE + program
    command = [sys.executable, "-W", "ignore", "-c", program, fork, str(place), *more]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr  # of a finalizer, or of a thread


@FORKS
def test_the_resets_run_once_in_each_child_and_before_any_thread_goes_on(fork):
    program = """
ran, entered, go_on = [], threading.Event(), threading.Event()
def reset():
    entered.set()
    go_on.wait()
    ran.append(os.getpid())
forks.in_child(reset)
before = forks.fork_count()
if fork is os.fork:
    go_on.set()

def child():
    seen = []
    def notice():
        forks.notice_fork()
        seen.append(list(ran))
    threads = [threading.Thread(target=notice) for _ in range(3)]
    for thread in threads:
        thread.start()
        entered.wait()
    go_on.set()
    for thread in threads:
        thread.join()
    assert seen == [[os.getpid()]] * 3 and forks.fork_count() != before
    join(start(grandchild))

def grandchild():
    forks.notice_fork()
    assert ran == [os.getppid(), os.getpid()]

join(start(child))
assert not ran and forks.fork_count() == before
"""
    check_runs(program, fork, "")


@FORKS
@pytest.mark.parametrize("end", ["sys.exit()", "del db, lock; gc.collect(); sys.exit()"])
@pytest.mark.parametrize("shared", ["", "shared"])
@pytest.mark.slow
def test_a_child_that_ends_without_a_call_leaves_its_parents_files_alone(
    tmp_path, fork, end, shared
):
    program = f"""
db = marram.open(place, shared=bool(sys.argv[3]))
lock = db.transaction(exclusive=True)
cycle = [db, lock]
cycle.append(cycle)
def files():
    return {{each.name: each.stat().st_mtime_ns for each in os.scandir(place)}}
before = files()
if not (pid := fork()):
    del cycle
    {end}
join(pid)
assert files() == before
lock.put(b"k", b"v")
lock.commit()
db.close()
"""
    check_runs(program, fork, tmp_path / "db", shared)


COUNT_TOGETHER = """
db.put_many({b"%d" % number: b"%d" % number for number in range(3)})
def work(number):
    for _ in range(30):
        assert db.get(b"%d" % number) == b"%d" % number
        db.increment(b"n")
        with db.lock("lock"):
            db.put(b"locked", b"%d" % (int(db.get(b"locked", b"0")) + 1))
    db.close()
pids = [start(lambda: work(number)) for number in range(3)]
join(*pids)
assert db.get_many([b"n", b"locked"]) == [b"90", b"90"]
db.close()
"""


@FORKS
@pytest.mark.slow
def test_children_go_on_with_their_parents_shared_handle(tmp_path: Path, fork):
    opening = "db = marram.open(place, shared=True, linger=0.1, durability='none')"
    check_runs(opening + COUNT_TOGETHER, fork, tmp_path / "db")


@FORKS
@pytest.mark.slow
def test_children_go_on_with_their_parents_remote_handle(tmp_path: Path, fork):
    with ServerProcess(tmp_path, "--durability", "none") as server:
        url = f"marram://127.0.0.1:{server.ports['resp']}"
        check_runs("db = marram.connect(place)" + COUNT_TOGETHER, fork, url)
        closing = """
db = marram.connect(place)
watch = db.watch(b"w", timeout=30)
join(start(watch.close), start(db.close))
db.put(b"w", b"1")
assert next(watch).key == b"w"
"""
        check_runs(closing, fork, url)


@linux_only("only /proc/locks tells that a child has the lock")
def test_open_waits_for_a_child_that_has_a_readers_lock_only_until_its_exec(tmp_path):
    program = """
from marram.foundation.env.posix import PosixEnv
marram.open(place).close()
db = marram.open(place, read_only=True)
waits, opens = os.pipe()
pid = start(lambda: (os.read(waits, 1), os.execvp("true", ["true"])))
db.close()
wait = PosixEnv.wait
PosixEnv.wait = lambda env, seconds: (os.write(opens, b"."), wait(env, seconds))
try:
    marram.open(place).close()
finally:
    os.write(opens, b".")
join(pid)
"""
    check_runs(program, "os.fork", tmp_path / "db")


@pytest.mark.slow
@FORKS
def test_the_lock_of_a_read_only_handle_lasts_while_any_process_can_read(tmp_path, fork):
    program = """
marram.open(place).close()
db = marram.open(place, read_only=True)
waits, opens = os.pipe()
def is_locked():
    try:
        marram.open(place)
    except marram.Locked as error:
        return str(error)
join(start(db.close))
join(start(lambda: is_locked() or os._exit(1)))
pid = start(lambda: (len(db), os.read(waits, 1)))
db.close()
assert (why := is_locked())
assert "a child that this process forked" in why or not os.path.exists("/proc/locks"), why
os.write(opens, b".")
join(pid)
marram.open(place).close()
"""
    check_runs(program, fork, tmp_path / "db")
