"""What is imported on first use comes from one release, and is not imported by a background thread.

Each program runs in a new process, since that of the tests has long imported everything.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import marram
from tests.repo.test_start import bare

pytestmark = pytest.mark.slow

# It sees more than tests/audited: also the threads of a Worker, and those of asyncio.
WATCHED = """
import sys, threading, marram

class Spy:
    def find_spec(name, path, target=None):
        if threading.current_thread() is not threading.main_thread():
            print(threading.current_thread().name, "imports", name)

sys.meta_path.insert(0, Spy)
directory = sys.argv[1] + "/store"

def move(store=directory):
    "Visit the store as another process would, without any of the client."
    from marram.shared.connect import OwnerConnector
    OwnerConnector(store, {}, 0.1, 0).connect().close()
"""

PROGRAMS = {}
for shared in False, True:
    PROGRAMS[f"a worker, shared={shared}"] = f"""
db = marram.open(directory, shared={shared}, durability="none")
queue = db.queue("jobs", attempts=1)

def handle(job):
    if job.value == "move" and {shared}:
        move()
    if job.value == "fail":
        raise KeyError(job.value)
    if job.value == "last":
        worker.stop()

for value in "fail", "move":
    queue.put(value)
queue.put("last", delay=0.3)  # for which it has to wait
worker = marram.Worker({{queue: handle}})
worker.schedule(queue, "daily", "scheduled", every=86400)
worker.run()
assert queue.counts().dead == 1
db.close()
"""
PROGRAMS["a worker of tasks"] = """
db = marram.open(directory, shared=True, durability="none")
queue = db.queue("tasks")

@queue.task
def double(number: int) -> int:
    return 2 * number

result = double.enqueue(2)
marram.Worker(queue).run(until_empty=True)
assert result.get(0) == 4
db.close()
"""
PROGRAMS["asynchronous backups"] = """
import asyncio

async def main(name, **options):
    async with marram.open_async(directory + name, **options) as db:
        await db.put(b"k", b"v")
        assert (await db.verify()).ok
        await db.backup(f"{directory}{name}.backup")

asyncio.run(main("1"))
asyncio.run(main("2", shared=True, engine="lsm"))
"""
PROGRAMS["an asynchronous client"] = """
import asyncio

async def main():
    marram.open(directory).close()
    async with marram.open_async(directory, shared=True, linger=0.1) as db:
        await db.put(b"k", b"v")
        move()
        assert await db.get(b"k") == b"v"

asyncio.run(main())
"""
PROGRAMS["a lease that is renewed after a move"] = """
with marram.open(directory, shared=True, linger=0.1) as db, db.lock("lock", ttl=600):
    move()
    renewal = threading.Thread(target=db.expire, args=(b"key", 600))
    renewal.start()
    renewal.join()
    assert db.owner_calls is not None
"""
PROGRAMS["an asynchronous cache after a move"] = """
import asyncio
from marram.diskcache import AsyncCache, Cache

with Cache(directory) as cache:
    cache.set("a", 1)
    wrapped = AsyncCache(cache)
    move(directory + "/marram.store")
    assert asyncio.run(wrapped.get("a")) == 1
"""


@pytest.mark.parametrize("name", PROGRAMS)
def test_only_the_main_thread_imports(tmp_path, name):
    done = bare(WATCHED + PROGRAMS[name], tmp_path)

    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork()")
def test_a_forked_child_inherits_the_client(tmp_path):
    program = """
import os, sys, marram
with marram.open(sys.argv[1], shared=True):
    print("marram.api.client.direct" in sys.modules, flush=True)
    if not os.fork():
        print("marram.api.client.direct" in sys.modules, flush=True)
        os._exit(0)
    os.wait()
"""
    done = bare(program, tmp_path)

    assert (done.stdout, done.stderr) == ("False\nTrue\n", "")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork()")
def test_a_fork_waits_for_a_thread_that_is_importing_the_client(tmp_path):
    program = """
import os, signal
importing, forking = threading.Event(), threading.Event()

def find_spec(name, path, target=None):
    if name == "marram.api.client.pool":
        importing.set()
        forking.wait()

with marram.open(directory, shared=True, linger=0.1) as db:
    db[b"k"] = b"v"
    move()
    Spy.find_spec = find_spec
    os.register_at_fork(before=forking.set)  # it runs before marram's
    reader = threading.Thread(target=db.get, args=(b"k",))
    reader.start()
    importing.wait()
    if not os.fork():
        signal.alarm(60)
        print(db[b"k"], flush=True)
        os._exit(0)
    os.wait()
    reader.join()
"""
    done = bare(WATCHED + program, tmp_path)

    assert done.stdout == "b'v'\n", done.stderr


def test_a_signal_handler_that_interrupts_the_import_of_the_client_does_no_harm(tmp_path):
    program = """
import signal

def handle(*_):
    try:
        db[b"k"] = b"by the handler"
    except marram.Reentered as error:
        print(error)
    raise KeyboardInterrupt

def find_spec(name, path, target=None):
    if name == "marram.api.client.pool":
        sys.meta_path.remove(Spy)
        signal.raise_signal(signal.SIGINT)

with marram.open(directory, shared=True, linger=0.1) as db:
    db[b"k"] = b"v"
    move()
    Spy.find_spec = find_spec
    signal.signal(signal.SIGINT, handle)
    try:
        db.get(b"k")
    except KeyboardInterrupt:
        print(db[b"k"])
"""
    done = bare(WATCHED + program, tmp_path)

    assert (done.returncode, done.stderr) == (0, "")
    refusal, value = done.stdout.splitlines()
    assert "signal handler" in refusal
    assert value == "b'v'"


def test_a_late_import_is_refused_while_the_files_are_not_of_this_release(tmp_path):
    shutil.copytree(Path(marram.__file__).parent, tmp_path / "marram")
    program = """
import os, marram

def deploy(text):
    with open("marram/new", "w") as file:
        file.write(text)
    os.replace("marram/new", "marram/version.py")

def attempt(call):
    try:
        print(call())
    except ImportError as error:
        print(error)

with open("marram/version.py") as file:
    own = file.read()
with marram.open("store", shared=True) as db:
    deploy(own.replace(marram.__version__, "99.0.0"))
    attempt(db.verify)
    db[b"k"] = b"needs no import"
    print(db[b"k"].decode())
    deploy(own)
    attempt(lambda: db.verify().ok)
    os.rename("marram", "removed")
    attempt(lambda: db.hash(b"h"))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False
    )

    assert (done.returncode, done.stderr) == (0, "")
    replaced, stored, reinstalled, removed = done.stdout.splitlines()
    assert (stored, reinstalled) == ("needs no import", "True")
    for text in replaced, removed:
        assert f"{tmp_path / 'marram'} were removed, or replaced by another release" in text
        assert text.endswith("Restart it")
