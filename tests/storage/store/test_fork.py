"""fork(): in the child every use of a store raises Forked, or reads; whatever other threads had."""

from __future__ import annotations

import pathlib
import subprocess
import sys

import pytest

from marram.compiled import state
from tests.hookless import HOOKLESS

# Another thread holds the log and every lock that an open store leads to; then the process forks.
HOLD_AND_FORK = """
import asyncio, marram, os, signal, sys, threading, _thread

LOCKS = type(_thread.allocate_lock()), type(threading.RLock())

def locks_of(*roots):
    seen, found, left = set(), [], list(roots)
    while left:
        one = left.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        kind = type(one)
        if isinstance(one, LOCKS):
            found.append(one)
        elif isinstance(one, (list, tuple, set)):
            left += one
        elif isinstance(one, dict):
            left += one.values()
        elif kind.__module__.startswith("marram") and not isinstance(one, type):
            names = {name for base in kind.__mro__ for name in vars(base) if name[:2] != "__"}
            names = [n for n in names if type(vars(kind).get(n)) is not property]
            left += [getattr(one, name, None) for name in names]
            left += getattr(one, "__dict__", {}).values()
        elif isinstance(one, (threading.Event, threading.Condition)):
            left += vars(one).values()
        elif hasattr(one, "__self__"):
            left.append(one.__self__)
    return found

def hold(store, *roots):
    locks, held = locks_of(store, *roots), threading.Event()
    def work():
        store.group_commit.take_log()
        store.lock.acquire()
        for lock in locks:
            lock.acquire(blocking=False)
        held.set()
        threading.Event().wait()
    threading.Thread(target=work, daemon=True).start()
    held.wait()
    assert len(locks) >= 5, locks

def late(*_):
    raise TimeoutError("it hangs")

def raises_forked(name, use):
    signal.signal(signal.SIGALRM, late)
    signal.alarm(10)
    try:
        answer = use()
    except marram.Forked:
        return True
    except BaseException as error:
        answer = error
    print(name, repr(answer)[:200], flush=True)
    return False

def in_child(fork, uses):
    if pid := fork():
        return os.waitpid(pid, 0)[1]
    os._exit(not all([raises_forked(name, use) for name, use in uses]))

def check(uses):
    # A fork in C runs no hooks, so each use must notice it when it is the first.
    codes = [in_child(hookless_fork, [use]) for use in uses.items()]
    os._exit(any([*codes, in_child(os.fork, uses.items())]))
"""

THREADS = """
path, engine = sys.argv[1:]
db = marram.open(path, engine=engine, durability="none")
db.put(b"a", b"1")
db.checkpoint()
snapshot, transaction, other, batch = db.snapshot(), db.transaction(), db.transaction(), db.batch()
transaction.put(b"b", transaction.get(b"a"))
batch.put(b"b", b"2")
watch = db.watch(timeout=0)
hold(db.store, db, snapshot, transaction, watch)
check({
    "get": lambda: db.get(b"a"), "get_many": lambda: db.get_many([b"a"]),
    "put": lambda: db.put(b"a", b"2"), "put_many": lambda: db.put_many({b"a": b"2"}),
    "delete": lambda: db.delete(b"a"), "increment": lambda: db.increment(b"n"),
    "ttl": lambda: db.ttl(b"a"), "expire": lambda: db.expire(b"a", 5), "len": lambda: len(db),
    "in": lambda: b"a" in db, "scan": lambda: list(db.scan()), "clear": db.clear,
    "pop": lambda: db.pop(b"a"), "keyspace": lambda: db.keyspace(1).get(b"a"),
    "hash": lambda: list(db.hash(b"h")), "lock": lambda: db.lock("l").acquire(),
    "checkpoint": db.checkpoint, "compact": db.compact, "range": lambda: db.compact(b"a", b"b"),
    "sync": db.sync, "backup": lambda: db.backup(path + "-copy"), "verify": db.verify,
    "stats": db.stats, "snapshot": db.snapshot, "transaction": db.transaction,
    "watch": lambda: next(db.watch(timeout=0)), "next event": lambda: next(watch),
    "snapshot.get": lambda: snapshot.get(b"a"), "snapshot.scan": lambda: list(snapshot.scan()),
    "transaction.get": lambda: transaction.get(b"c"), "commit": transaction.commit,
    "transaction.put": lambda: other.put(b"a", b"2"), "batch": lambda: batch.end(commits=True),
    "wait": lambda: db.store.wait(db.store.last + 1), "begin": lambda: db.__enter__(),
})
"""

ASYNCIO = """
path, engine = sys.argv[1:]

async def opened():
    db = await marram.open_async(path, engine=engine, durability="none")
    await db.put(b"a", b"1")
    return db, await db.snapshot(), await db.transaction()

loop = asyncio.new_event_loop()
db, snapshot, transaction = loop.run_until_complete(opened())
hold(db.blocking.store, db)
uses = {
    "get": lambda: db.get(b"a"), "put": lambda: db.put(b"a", b"2"), "count": db.count,
    "checkpoint": db.checkpoint, "compact": db.compact, "sync": db.sync, "verify": db.verify,
    "backup": lambda: db.backup(path + "-copy"), "stats": db.stats, "clear": db.clear,
    "increment": lambda: db.increment(b"n"), "snapshot.get": lambda: snapshot.get(b"a"),
    "transaction.get": lambda: transaction.get(b"a"),
}
async def awaited(use):
    return await use()
check({name: lambda use=use: loop.run_until_complete(awaited(use)) for name, use in uses.items()})
"""

# In the parent a write would now wait, or start a checkpoint.
HELD_BACK = """
path, engine = sys.argv[1:]
db = marram.open(path, engine=engine, durability="none")
store, transaction = db.store, db.transaction()
transaction.put(b"b", b"1")
{}
check(dict(
    increment=lambda: db.increment(b"n"), put=lambda: db.put(b"a", b"2"),
    put_many=lambda: db.put_many([(b"a", b"2")]), delete=lambda: db.delete(b"a"), clear=db.clear,
    pop=lambda: db.pop(b"a"), hash=lambda: db.hash(b"h").clear(), get=lambda: db.get(b"a"),
    commit=transaction.commit, exclusive=lambda: db.transaction(exclusive=True, timeout=60),
    commit_if=lambda: db.commit_if(dict(), dict([(b"a", b"2")]), timeout=60),
))
"""
DISK_FULL = HELD_BACK.format("""
store.checkpointer.run = threading.Event().wait
assert store.checkpointer.start()
store.reserve.is_short = store.room.is_behind = True
""")
LOCKED = HELD_BACK.format("holder = db.transaction(exclusive=True)")
CHECKPOINT_DUE = HELD_BACK.format("""
with store.lock:
    store.writer.reserve(4 << 20, None)
store.room.pace.is_checkpoint_due = lambda _: True
store.checkpointer.start = lambda: sys.exit("a checkpoint in the parent's directory")
""")

READ_ONLY = """
import faulthandler, pickle
path, engine = sys.argv[1:]
with marram.open(path, engine=engine) as db:
    db.keyspace(1).put_many({b"a": b"1", b"long": bytes(100_000)})
    db.checkpoint()
db = marram.open(path, read_only=True).keyspace(1)
snapshot = db.snapshot()
hold(db.store, db, snapshot)

def reads():
    assert (db[b"a"], db[b"long"], len(db), len(list(db.scan()))) == (b"1", bytes(100_000), 2, 2)
    assert snapshot.get(b"a") == b"1" and db.stats()["read_only"] and db.verify().ok
    with pickle.loads(pickle.dumps(db)) as copy:
        assert copy[b"a"] == b"1" and copy.stats()["read_only"]
    os._exit(0)

for fork in os.fork, hookless_fork:
    if not (pid := fork()):
        faulthandler.dump_traceback_later(20, exit=True)
        reads()
    assert os.waitpid(pid, 0)[1] == 0
os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize(
    "program",
    [THREADS, ASYNCIO, READ_ONLY, DISK_FULL, LOCKED, CHECKPOINT_DUE],
    ids=["threads", "asyncio", "read-only", "disk-full", "locked", "checkpoint-due"],
)
def test_p5_after_fork_every_use_raises_or_only_reads_whatever_other_threads_had(
    tmp_path: pathlib.Path, program: str, engine: str
) -> None:
    program = HOOKLESS + HOLD_AND_FORK + program
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program, tmp_path / "db", engine],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, f"{state()}: {done.stdout}{done.stderr}"
