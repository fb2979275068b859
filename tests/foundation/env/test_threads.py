"""marram's threads import nothing, and none is left after the last close().

Each program runs in a new process, where nothing is loaded yet. tests/conftest.py has the audit.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.foreign.postgres_server import postgres
from tests.system.e2e.process import ServerProcess

PRELUDE = """
import _thread, marram, os, sys, threading, time
place = sys.argv[1]

def use(db):
    db.put_many({b"%d" % number: os.urandom(3000) for number in range(300)}, ttl=100)
    db.hash(b"h")[b"f"] = b"v"
    db.increment(b"n"), len(db), list(db.scan()), db.stats()
    with db.lock("lock"), db.transaction(exclusive=True) as transaction:
        transaction.put(b"k", b"v")
    with db.watch(timeout=30) as watch:
        db.queue("jobs").put(1)
        db.put(b"k", b"w")
        next(watch)
    db.checkpoint(), db.compact(), db.verify()
    other = db.keyspace(1).lock(os.urandom(8).hex(), ttl=1000)
    other.acquire()
    return db.queue("jobs").take(), other  # whose leases are still held at the close

def check_no_thread():
    assert threading.enumerate() == [threading.main_thread()], threading.enumerate()
    for _ in range(10_000):  # a helper thread wakes its caller, and then returns
        if not _thread._count():
            return
        time.sleep(0.001)
    raise AssertionError("a helper thread is left")
"""

PROGRAMS = {
    "exclusive": """
for engine, more in ("memory", {}), ("lsm", {"memtable_bytes": 100_000, "compression": "zstd"}):
    with marram.open(place + engine, engine=engine, durability="interval", **more) as db:
        job = use(db)
        db.backup(place + engine + "-copy")
    check_no_thread()
""",
    "reopened": """
import subprocess
code = "import marram, sys; db = marram.open(sys.argv[1], engine='lsm', compression='zstd');"
code += "db[b'k'] = bytes(9999); db.checkpoint(); db.close()"
subprocess.run([sys.executable, "-c", code, place], check=True)
with marram.open(place, read_only=True) as db:
    assert db[b"k"] == bytes(9999)
check_no_thread()
""",
    "bucket": """
os.makedirs(place + "-bucket/once")
os.mkdir(place + "-bucket/always")
with open(place + "-key", "w") as key:
    key.write("0" * 64)
with marram.open(place) as db:
    db.backup(f"file://{place}-bucket/once", key_file=place + "-key")
with marram.open(place, backup_to=f"file://{place}-bucket/always") as db:
    job = use(db)
check_no_thread()
""",
    "shared": """
import subprocess
with marram.open(place, shared=True, linger=0.1) as db:
    job = use(db)
check_no_thread()
with marram.open(place, shared=True, linger=0.1) as db:
    code = "import marram, sys; marram.open(sys.argv[1], shared=True).close()"
    subprocess.run([sys.executable, "-c", code, place], check=True)
    job = use(db)
check_no_thread()
""",
    "cache": """
from marram.diskcache import Cache
with Cache(place) as cache:
    assert cache.memoize()(abs)(-1) == cache.incr("n")
check_no_thread()
""",
    "asyncio": """
import asyncio
async def main():
    async with marram.open_async(place, engine="lsm") as db:
        async with db.lock("lock"):
            await db.put(b"k", b"v")
        await db.checkpoint(), await db.verify(), await db.count()
        os.mkdir(place + "-bucket"), os.mkdir(place + "-other")
        await db.backup(place + "-copy"), await db.backup(f"file://{place}-bucket")
    async with marram.open_async(place + "-new", backup_to=f"file://{place}-other") as db:
        await db.put(b"k", b"v")
    async with marram.open_async(place, shared=True) as db, db.lock("lock"):
        other = db.keyspace(1)
        await other.put(b"k", b"v")
    return other  # which refers to the thread that syncs
other = asyncio.run(main())
check_no_thread()
""",
}


def check_runs(program: str, place: object) -> None:
    command = [sys.executable, "-W", "ignore", "-c", PRELUDE + program, str(place)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_thread_is_left_after_the_last_close(tmp_path: Path, program: str):
    check_runs(PROGRAMS[program], tmp_path / "db")


@pytest.mark.slow
def test_a_helper_thread_is_not_listed_once_its_call_has_returned(tmp_path: Path):
    program = """
with marram.open(place) as db:
    assert db.store.env.uninterrupted(threading.current_thread) is not threading.main_thread()
    assert threading.enumerate() == [threading.main_thread()], threading.enumerate()
"""
    check_runs(program, tmp_path / "db")


@pytest.mark.slow
def test_no_thread_is_left_after_the_close_of_a_remote_handle(tmp_path: Path):
    program = """
with marram.connect(place) as db:
    job = use(db)
check_no_thread()
"""
    with ServerProcess(tmp_path) as server:
        check_runs(program, f"marram://127.0.0.1:{server.ports['resp']}")


@pytest.mark.slow
def test_an_asynchronous_open_imports_nothing_on_the_loops_executor(tmp_path: Path):
    program = """
import asyncio
importers = set()
sys.addaudithook(lambda event, _: event == "import" and importers.add(_thread.get_ident()))
async def main():
    async with marram.open_async(place, shared=True) as db:
        await db.put(b"k", b"v")
asyncio.run(main())
assert importers == {_thread.get_ident()}
"""
    check_runs(program, tmp_path / "db")


@pytest.mark.slow
def test_no_thread_is_left_after_the_close_of_a_handle_on_postgresql():
    program = """
with marram.connect(place) as db:
    assert not list(db.watch(timeout=0.3))  # which starts the listener
    job = db.queue("jobs").put(1) and db.queue("jobs").take()
check_no_thread()
"""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with postgres("fsync=off", port=port):
        check_runs(program, f"postgresql://marram@localhost:{port}/postgres")  # a name to resolve


@pytest.mark.parametrize("work", ["__import__", "importlib.import_module"])
def test_the_audit_records_an_import_on_a_thread(thread_imports: Path, work: str):
    if sys.platform == "darwin":
        pytest.skip("the simulation of macOS takes the audit's place in new processes")
    program = f"""
import importlib
from marram.foundation.env import posix_env
posix_env().start("imports", lambda: {work}("colorsys")).join()
"""
    check_runs(program, "")
    assert "<string>" in thread_imports.read_text()
    thread_imports.unlink()
