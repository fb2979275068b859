"""Containers that share a volume: the end or the pause of one costs the others only a wait."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from marram.shared.backups import expecting_backup
from tests.server.serving import DEADLINE_S
from tests.shared.crowd import owners

pytestmark = pytest.mark.slow

UNSHARE = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
PROGRAM = """
import asyncio, sys, threading, traceback, marram, marram.shared.connect as connect

def opened():
    return marram.open(sys.argv[1], shared=True, durability="none")

def add(transaction):
    transaction.put(b"t", b"%d" % (int(transaction.get(b"t") or 0) + 1))

def exclusive():
    with db.transaction(exclusive=True, timeout=60) as transaction:
        add(transaction)

def locked():
    with db.lock("lock"):
        db.increment(b"n")

async def awaited():
    async with marram.open_async(sys.argv[1], shared=True, durability="none") as handle:
        async with handle.transaction(exclusive=True, timeout=60) as transaction:
            await transaction.get(b"t")
        await handle.increment(b"n")

def repeat(call):
    for _ in range(10**6):
        is_last = stop.is_set()
        try:
            call()
            done.append(1)
        except Exception:
            errors.append(traceback.print_exc() or "see stderr")
        if is_last:
            return

stop, done, errors = threading.Event(), [], []
calls = [lambda: db.increment(b"n"), lambda: db.run(add, 1000), exclusive, locked]
calls += [lambda: asyncio.run(awaited()), lambda: (list(db.scan()), db.increment(b"n"))]
threads = [threading.Thread(target=repeat, args=(call,)) for call in calls]
for line in sys.stdin:
    try:
        exec(line)
        print("ok")
    except Exception as error:
        print(repr(error))
"""


class Container(subprocess.Popen):
    """Its first process runs the lines that it gets. When that exits, the others are killed."""

    def run(self, line):
        print(line, file=self.stdin, flush=True)
        return self.stdout.readline().strip()

    def first_pid(self):
        return int(Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text())


@pytest.fixture
def containers(data):
    """The first one has the store."""
    has_unshare = sys.platform == "linux" and shutil.which("unshare")
    if not has_unshare or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("this user cannot make PID namespaces")
    command = [*UNSHARE, sys.executable, "-uc", PROGRAM, data]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with ExitStack() as started:
        both = [Container(command, start_new_session=True, **pipes) for _ in range(2)]
        for each in both:
            started.callback(started.enter_context(each).kill)
        assert both[0].run("db = opened()") == "ok"
        yield both


@pytest.mark.parametrize("last_line", ["db.close()", "pass"])
def test_the_orderly_stop_of_the_owners_container_fails_no_call_in_another(containers, last_line):
    first, second = containers
    assert second.run("db = opened(); [each.start() for each in threads]") == "ok"
    assert first.run(last_line) == "ok"
    first.stdin.close()
    assert first.wait(DEADLINE_S) == 0
    assert second.run("stop.set(); [each.join() for each in threads]") == "ok"
    assert second.run("assert not errors, errors") == "ok"
    assert second.run("assert int(db[b'n']) + int(db[b't']) == len(done)") == "ok"


def test_the_owner_stays_while_its_container_has_another_program(containers, data):
    first, second = containers
    assert second.run("db = opened()") == "ok"
    before = owners(str(data))
    visit = "import marram, sys; marram.open(sys.argv[1], shared=True, durability='none').close()"
    line = (
        f"import subprocess; subprocess.check_call([sys.executable, '-c', {visit!r}, sys.argv[1]])"
    )
    assert first.run(line) == "ok"
    assert owners(str(data)) == before != []


def test_a_paused_program_that_has_the_store_costs_a_bounded_wait(containers):
    first, second = containers
    os.kill(first.first_pid(), signal.SIGSTOP)
    said = second.run("connect.LIMIT_S = 0.1; opened()")
    assert said.startswith("Locked") and "another container" in said


def test_a_container_that_is_opening_the_store_is_not_taken_for_a_paused_one(containers):
    first, second = containers
    wait = "lambda *args, **options: print('opening') or sys.stdin.readline()"
    line = f"db.close(); marram.shared.sharing.open_db = {wait}; opened()"
    assert first.run(line) == "opening"
    assert second.run("connect.LIMIT_S = connect._LOOK_S = 0.01") == "ok"
    assert second.run("with connect.connecting_within(0.5): opened()").startswith("TimeIsUp")


def test_a_paused_owner_costs_a_bounded_wait_and_serves_again_afterwards(containers, data):
    first, second = containers
    assert first.run("db._sharing.call_owner(); db.get(b'a'); keeps = db.snapshot()") == "ok"
    assert second.run("connect.LIMIT_S = 2; db = opened(); db[b'a'] = b'1'") == "ok"
    (owner,) = owners(str(data))
    os.kill(owner, signal.SIGSTOP)
    assert second.run("db[b'a'] = b'2'").startswith("OutcomeUnknown")
    assert second.run("connect.LIMIT_S = 0.1; db[b'a'] = b'3'").startswith("Locked")
    os.kill(owner, signal.SIGCONT)
    assert second.run("connect.LIMIT_S = 60; db[b'a'] = b'4'") == "ok"
    assert first.run("assert db[b'a'] == b'4'") == "ok"


@pytest.mark.parametrize("has_older_backup", [False, True])
def test_a_backup_that_lands_in_the_owners_container_is_no_success(
    containers, data, tmp_path, has_older_backup
):
    second = containers[1]
    (own := tmp_path / "own").mkdir()
    mount = f"import subprocess; subprocess.check_call(['mount', '-t', 'tmpfs', 'own', '{own}'])"
    assert second.run(f"{mount}; db = opened(); db.backup('{tmp_path}/common')") == "ok"
    if has_older_backup:
        assert second.run(f"marram.open('{own}/a').close()") == "ok"
    assert "another container" in second.run(f"db.backup('{own}/a')")
    command = f"{sys.executable} -m marram backup --dir {data} {own}/b"
    assert second.run(f"code, said = subprocess.getstatusoutput({command!r})") == "ok"
    assert second.run("assert code and 'another container' in said, said") == "ok"


def test_a_backup_that_lands_in_a_servers_container_is_logged(tmp_path, caplog):
    (tmp_path / "owner.lock").write_text('{"programs": {}}')
    with expecting_backup(str(tmp_path), str(tmp_path / "elsewhere")):
        pass
    assert "another container" in caplog.text
