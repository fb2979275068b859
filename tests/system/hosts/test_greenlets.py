"""Under gevent and eventlet, waits let other greenlets run, and none meets a half-made change."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.e2e.process import ServerProcess

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
}
IMPORTS = "import marram, marram.diskcache; marram.open, marram.connect, marram.Acks\n"
PRELUDE = """
import os, subprocess, sys, threading, time
place, url = sys.argv[1:]

def together(*works):
    errors = []
    def run(work):
        try:
            work()
        except BaseException as error:
            errors.append(error)
    threads = [threading.Thread(target=run, args=(work,)) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]

def visit(**options):
    code = f"import marram; marram.open({place!r}, shared=True, **{options}).increment(b'visits')"
    subprocess.run([sys.executable, "-c", code], check=True)
"""

STARTS = pytest.mark.parametrize(
    "start",
    [
        pytest.param(start, id=f"{name}-{order}")
        for name, patch in PATCHES.items()
        for order, start in (("first", patch + IMPORTS), ("after-import", IMPORTS + patch))
    ],
)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with ServerProcess(tmp_path_factory.mktemp("server"), "--durability", "none") as server:
        yield f"marram://127.0.0.1:{server.ports['resp']}"


def check_runs(start: str, program: str, place: Path, url: str = "") -> None:
    command = [sys.executable, "-W", "ignore", "-c", start + PRELUDE + program, place / "db", url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr


@STARTS
def test_greenlets_write_beside_checkpoints_and_compactions(tmp_path: Path, start: str):
    program = """
for engine, durability in ("memory", "sync"), ("lsm", "interval"):
    small = {"memtable_bytes": 100_000} if engine == "lsm" else {}
    db = marram.open(
        place + engine, engine=engine, durability=durability, interval_ms=2,
        checkpoint_log_bytes=100_000, checkpoint_log_ratio=0, **small,
    )
    def write():
        for number in range(150):
            db.put(b"%d" % db.increment(b"n"), os.urandom(2000))
            assert len(list(db.scan(limit=5))) > 1
            time.sleep(0)
    def maintain():
        for _ in range(3):
            db.checkpoint(), db.compact(), len(db), db.stats(), db.verify()
    together(*[write] * 6, maintain)
    assert db.stats()["generation"] > 3
    db.close()
    with marram.open(place + engine) as db:
        assert (db[b"n"], len(db)) == (b"900", 901)
"""
    check_runs(start, program, tmp_path)


@STARTS
def test_a_waiting_greenlet_yields_to_the_one_that_it_waits_for(tmp_path: Path, start, url):
    program = """
def check_waits(db):
    db.clear()
    watch, queue = db.watch(b"watched", timeout=30), db.queue("jobs")
    def count():
        with db.lock("lock"):
            with db.transaction(exclusive=True) as transaction:
                before = int(transaction.get(b"n") or 0)
                time.sleep(0.001)
                transaction.put(b"n", b"%d" % (before + 1))
        db.increment(b"n")
    def take():
        with queue.take(timeout=30) as job:
            db.put(b"watched", job.value.encode())
    def see():
        assert next(watch).value == b"job"
    together(see, take, *[count] * 8, lambda: queue.put("job"))
    assert db[b"n"] == b"16"
    watch.close()
    db.close()

check_waits(marram.open(place))
check_waits(marram.connect(url, max_connections=2))
check_waits(marram.open(place, shared=True))
db = marram.open(place, shared=True, linger=0.2)
visit()
check_waits(db)
"""
    check_runs(start, program, tmp_path, url)


@STARTS
def test_greenlets_go_on_while_their_store_moves(tmp_path: Path, start: str):
    program = """
db = marram.open(place, shared=True, linger=0.2, durability="none")
counts, visited = [], []
def count():
    while not visited:
        counts.append(db.increment(b"n"))
        time.sleep(0.001)
def visit_and_wait():
    visit(durability="none")
    while "alone" not in repr(db):
        time.sleep(0.01)
    visit(durability="none")
    visited.append(True)
together(*[count] * 5, visit_and_wait)
assert sorted(counts) == list(range(1, int(db[b"n"]) + 1)) and db[b"visits"] == b"2"
db.close()
"""
    check_runs(start, program, tmp_path)


@STARTS
def test_greenlets_start_one_owner_together(tmp_path: Path, start: str):
    program = """
client = marram.redis(place, store={"linger": 0.2})
together(*[lambda: client.incr("n")] * 5)
together(lambda: client.blpop("list", 30), lambda: client.rpush("list", "a"))
import redis
assert redis.Redis.from_url(marram.redis_url(place + "-url", store={"linger": 0.2})).ping()
assert (client.get("n"), client.llen("list")) == (b"5", 0)
"""
    check_runs(start, program, tmp_path)


@STARTS
def test_each_greenlet_has_its_own_transaction_of_a_cache(tmp_path: Path, start: str):
    program = """
cache = marram.diskcache.Cache(place)
def count():
    for _ in range(5):
        with cache.transact():
            before = cache.get("n", 0)
            time.sleep(0)
            cache["n"] = before + 1
        cache.incr("n")
together(*[count] * 5)
assert cache["n"] == 50
"""
    check_runs(start, program, tmp_path)


def test_the_greenlets_that_survive_a_fork_leave_the_parents_store_alone(tmp_path: Path):
    program = """
db = marram.open(place, shared=True, linger=0.2)
db.put_many({b"%d" % number: os.urandom(100) for number in range(20_000)})
from marram.foundation.env import posix_env
steps = []
checkpoint = posix_env().start("checkpoint", lambda: db.checkpoint(lambda *_: steps.append(1)))
while not steps:  # until it is half written
    time.sleep(0)
def files():
    return {each.name: (each.stat().st_size, each.stat().st_mtime_ns) for each in os.scandir(place)}
before = files()
assert db.stats()["generation"] == 0
if not (pid := os.fork()):
    time.sleep(0.5)
    os._exit(0)
import posix
posix.waitpid(pid, 0)  # no greenlet of this process runs meanwhile
assert files() == before
checkpoint.join()
visit()
assert len(db) == 20_001
db.close()
"""
    check_runs(PATCHES["gevent"] + IMPORTS, program, tmp_path)


@STARTS
def test_a_reader_has_unlocked_the_directory_when_it_is_closed(start: str, tmp_path: Path) -> None:
    program = """
marram.open(place).close()
marram.open(place, read_only=True).close()
marram.open(place).close()
"""
    check_runs(start, program, tmp_path)
