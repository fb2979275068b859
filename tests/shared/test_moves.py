"""A shared store moves to a background owner and back, and the handles go on."""

from __future__ import annotations

import asyncio
import gc
import itertools
import json
import logging
import os
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from pathlib import Path

import pytest

import marram
from marram.foundation.coding.batch import delete, delete_range, put
from marram.foundation.env import posix_env
from marram.server.replication.record import Record, write_record
from marram.shared import connect as place
from marram.shared import local_host, sharing
from marram.storage.store.room.pace import Pace
from tests.api.client.faces import LINGER_S, url_of, visit, wait_ended
from tests.api.queues.waiters import waiting
from tests.beside import beside
from tests.depth import DEPTH, SEED, drawn
from tests.machine import IS_WINDOWS, SIGKILL
from tests.server.serving import DEADLINE_S, serving
from tests.shared.crowd import owners
from tests.shared.test_processes import PATIENCE_S, owner_of, until

ROOT = Path(__file__).parents[2]
ENGINES = ("memory", "lsm")


def shared(data, **options):
    return marram.open(data, shared=True, linger=LINGER_S, **options)


def is_here(data):
    return owner_of(data) == os.getpid()


def come_back(db, data):
    until(lambda: db.ping() or is_here(data))


@contextmanager
def program(data, code, **options):
    """Another process with the handle `db`. It has run `code` up to its first print()."""
    first = "import marram, os, sys\n"
    first += f"db = marram.open(sys.argv[1], shared=True, linger=0.1, **{options!r})\n"
    with subprocess.Popen(
        [sys.executable, "-c", first + code, str(data)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout.readline()
            yield process
        finally:
            process.kill()


def test_a_process_that_is_alone_starts_no_other_and_leaves_no_socket(data):
    with shared(data) as db, shared(data) as second:
        db[b"k"] = b"v"
        assert second[b"k"] == b"v"
        assert is_here(data)
        assert not owners(str(data))
        assert isinstance(db, marram.RemoteDB)
        with pytest.raises(marram.Locked):
            marram.open(data)
        db.close()
        assert second[b"k"] == b"v"
    assert not (data / "owner.sock").exists()
    with marram.open(data) as db:
        assert db[b"k"] == b"v"


@pytest.mark.slow
def test_handles_that_are_never_closed_release_the_directory(data):
    with shared(data).transaction() as transaction:
        gc.collect()
        sharing._directories[os.path.realpath(data)].host.check()
        transaction.put(b"k", b"v")
    del transaction
    gc.collect()
    until(lambda: not (data / "owner.sock").exists())
    with program(data, "print(db[b'k'], flush=True)") as forgets:
        assert forgets.wait(DEADLINE_S) == 0
    assert not (data / "owner.sock").exists()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_threads_count_on_without_a_gap_while_the_store_moves(data, engine):
    with shared(data, engine=engine) as db:
        counts, ends = [], threading.Event()

        def count():
            while not ends.is_set():
                counts.append(db.increment(b"n"))
                db.hash(b"h")[b"f"] = b"v"
                db.put(b"k", b"v")
                assert db.get(b"k") == b"v"

        def goes_on():
            seen = len(counts)
            until(lambda: len(counts) > seen + 8)

        threads = [threading.Thread(target=count) for _ in range(4)]
        for thread in threads:
            thread.start()
        try:
            for _ in range(2):
                goes_on()
                with visit(data):
                    goes_on()
                    assert not is_here(data)
                until(lambda: is_here(data))
            goes_on()
            assert all(thread.is_alive() for thread in threads)
        finally:
            ends.set()
            for thread in threads:
                thread.join(DEADLINE_S)
        assert sorted(counts) == list(range(1, len(counts) + 1))


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_operations_begun_before_a_move_continue_after_it(data, engine):
    with shared(data, engine=engine) as db:
        db.put_many({b"%04d" % n: b"old" for n in range(3000)})
        users, jobs = db.typed(str, int, "users/"), db.queue("jobs")
        users["ann"] = 1
        jobs.put("work")
        square = db.memoize(name="square")(lambda n: calls.append(n) or n * n)
        calls = []
        assert square(3) == 9
        rows, visitors = db.scan(stop=b"9"), []
        assert next(rows) == (b"0000", b"old")

        def pairs():
            yield b"w/1", b"before"
            visitors.append(visit(data))
            yield b"w/2", b"after"

        with (
            db.lock("lock") as lock,
            jobs.take() as job,
            db.snapshot() as snapshot,
            db.watch(b"w/", timeout=DEADLINE_S) as watch,
        ):
            db[b"w/0"] = b""
            with pytest.raises(marram.Conflict), db.transaction() as transaction:
                transaction.put(b"t", transaction.get(b"0000"))
                with db.batch() as batch:
                    batch.put(b"2999", b"new")
                    beside(db.put_many, pairs())
            assert not is_here(data)
            assert (db.get(b"t"), db[b"2999"], snapshot.get(b"2999")) == (None, b"new", b"old")
            assert {value for _, value in rows} == {b"old"}
            assert [next(watch).key for _ in range(3)] == [b"w/0", b"w/1", b"w/2"]
            db[b"w/3"] = b""
            assert next(watch).key == b"w/3"
            lock.renew()
            visitors.pop().close()
            come_back(db, data)
            db[b"w/4"] = b""
            assert next(watch).key == b"w/4"
            job.renew()
            assert not db.lock("lock").acquire(timeout=0)
        assert (users["ann"], square(3), calls) == (1, 9, [3])
        assert not any(jobs.counts())


def test_a_caller_that_waits_is_woken_on_the_other_side(data):
    with shared(data) as db, db.watch(timeout=DEADLINE_S) as watch:
        found = []
        takes = threading.Thread(target=lambda: found.append(db.queue("q").take().value))
        takes.start()
        with program(data, "db.queue('q').put(7); print()"):
            assert next(watch)
            takes.join(DEADLINE_S)
        assert found == [7]


def test_a_snapshot_at_the_owner_keeps_the_store_there(data):
    with shared(data) as db:
        with visit(data):
            db[b"k"] = b"old"
            snapshot = db.snapshot()
        db[b"k"] = b"new"
        with snapshot, pytest.raises(marram.Unsupported, match="another process"):
            assert snapshot.get(b"k") == b"old"
            _ = db.store
        come_back(db, data)
        assert db.store.directory == data.as_posix()


@pytest.mark.slow
def test_a_watch_s_copy_at_the_owner_keeps_the_store_there(data):
    with shared(data) as db:
        db.put_many({b"%d" % number: b"" for number in range(2500)})
        with visit(data):
            watch = db.watch(snapshot=True, timeout=0)
            assert next(watch).kind == "delete_range"
        assert list(db.watch(timeout=1)) == []  # time enough for the store to come back
        assert not is_here(data)
        assert [event.kind for event in watch] == ["put"] * 2500
        come_back(db, data)


@pytest.mark.slow
def test_every_member_of_either_kind_of_handle_is_there(data):
    with shared(data) as db:
        for kind in (marram.DB, marram.RemoteDB):
            assert [name for name in dir(kind) if name[0] != "_" and not hasattr(db, name)] == []
        db[b"k"] = b"v"
        db.backup("here")
        copy(db).close()
        alone = db.stats()
        with pytest.raises(marram.ServerError, match="not empty"):
            db.backup("here")
        with visit(data):
            with pytest.raises(marram.InvalidArgument, match="not empty"):
                db.backup("here")
            for section, figures in db.stats().items():
                assert not isinstance(figures, dict) or figures.keys() <= alone[section].keys()
            db.backup("there")
            db.backup(target=data.parent / "path")
    for name in ("here", "there", "path"):
        with marram.open(data.parent / name) as backup:
            assert dict(backup.items()) == {b"k": b"v"}


def test_a_scan_refuses_bad_arguments_at_the_call_on_either_side(data):
    with shared(data) as db:
        with pytest.raises(marram.InvalidType):
            db.scan("text")
        with visit(data), pytest.raises(marram.InvalidType):
            db.scan("text")


@pytest.mark.slow
def test_coroutines_go_on_while_the_store_moves(data):
    async def main():
        async with (
            marram.open_async(data, shared=True, linger=LINGER_S) as db,
            db.watch(b"n", timeout=DEADLINE_S) as watch,
        ):
            counts, ends = [], asyncio.Event()

            async def count():
                while not ends.is_set():
                    counts.append(await db.increment(b"n"))
                    await asyncio.sleep(0.001)

            async with asyncio.TaskGroup() as tasks:
                await db.put(b"n", b"0")
                assert (await anext(watch)).value == b"0"
                for _ in range(3):
                    tasks.create_task(count())
                with await asyncio.to_thread(visit, data):
                    await db.ping()
                    assert not is_here(data)
                await asyncio.to_thread(until, lambda: is_here(data))
                await db.ping()
                ends.set()
            assert sorted(counts) == list(range(1, len(counts) + 1))
            assert [int((await anext(watch)).value) for _ in counts] == sorted(counts)

    asyncio.run(main())


def test_threads_are_held_back_by_the_engine_also_beside_an_event_loop(data, monkeypatch):
    held = []
    monkeypatch.setattr(Pace, "wait", lambda *_: held.append(1))

    async def main():
        async with marram.open_async(data, shared=True) as db:
            await db.put(b"k", b"v")
            assert not held
            await asyncio.to_thread(db.blocking.put, b"k", b"v")
            assert held

    asyncio.run(main())


# -- the failure table of docs/processes.md --------------------------------------------------------

DIES_AT = {
    "launch": "from marram.shared import local_host as at; at.launch_owner = die",
    "loading": "from marram.shared import local_host as at; at.LocalHost._shorten_log = die",
    "closing": "from marram.shared import local_host as at; at.LocalHost._end = die",
    "closed": "from marram.shared import local_host as at; at.LocalHost._remove_socket = die",
}


@pytest.mark.slow
@pytest.mark.parametrize("step", drawn(list(DIES_AT), "dies"))
def test_a_process_that_is_killed_while_it_hands_over_loses_nothing(data, step):
    code = f"die = lambda *_: os.kill(os.getpid(), 9)\n{DIES_AT[step]}\n"
    with program(data, code + "db[b'k'] = b'v'; print(flush=True); input()") as first:
        with shared(data) as db:
            assert db[b"k"] == b"v"
        assert first.wait(DEADLINE_S) == (SIGKILL if IS_WINDOWS else -SIGKILL)


def test_a_stopped_process_that_has_the_store_is_named(data):
    with program(data, "print(flush=True); input()") as first:
        first.send_signal(signal.SIGSTOP)
        os.waitpid(first.pid, os.WUNTRACED)
        with pytest.raises(marram.Locked, match=f"kill -CONT {first.pid}"):
            shared(data)


HOLDS_THE_GIL = """
import ctypes, sys
libc = ctypes.PyDLL(None)
write, pause = libc.write, libc.pause
sys.setswitchinterval(1000)  # or another thread may run between the two calls
write(1, b"\\n", 1), pause()
"""


@pytest.mark.slow
def test_c_code_that_holds_the_gil_gets_a_warning_and_a_time_limit(data, monkeypatch, caplog):
    monkeypatch.setattr(place, "WARN_S", 0.5)
    monkeypatch.setattr(place, "LIMIT_S", 1.0)
    with program(data, HOLDS_THE_GIL) as first, caplog.at_level(logging.WARNING):
        with pytest.raises(marram.Locked, match="holds the GIL") as caught:
            shared(data)
        assert caught.value.owner_pid == first.pid
        assert "Still waiting" in caplog.text


@pytest.mark.slow
def test_if_no_owner_can_start_the_second_process_gets_the_cause_and_the_store_stays(
    data, monkeypatch
):
    with shared(data) as db:
        with monkeypatch.context() as patched:

            def fail(*about):
                raise OSError(12, "Cannot allocate memory")

            patched.setattr(local_host, "launch_owner", fail)
            with pytest.raises(marram.Locked, match=r"cannot share it: .*allocate memory"):
                visit(data)
            db[b"k"] = b"v"
            assert is_here(data)
        with visit(data):
            assert db[b"k"] == b"v"


@pytest.mark.slow
@pytest.mark.parametrize("starter", [local_host, place])
def test_an_owner_that_is_killed_while_it_starts_is_started_again(data, monkeypatch, starter):
    launches = [place.launch_owner, lambda *_: None]  # the first one's pipe just closes
    monkeypatch.setattr(starter, "launch_owner", lambda *about: launches.pop()(*about))
    with shared(data) as db:
        db[b"k"] = b"v"
        if starter is place:
            db.close()
        with visit(data), shared(data) as other:
            assert other[b"k"] == b"v"
    assert not launches


FORKS = """
children = []
for _ in range(3):
    if not (pid := os.fork()):
        db.increment(b"n")
        sys.exit()
    children.append(pid)
assert all(os.waitpid(pid, 0)[1] == 0 for pid in children)
print(db.increment(b"n"), flush=True)
input()
"""


@pytest.mark.slow
def test_children_of_a_process_that_has_the_store_use_its_handle(data):
    with program(data, FORKS), shared(data) as db:
        assert db[b"n"] == b"4"


FORKS_MEANWHILE = """
import posix, threading, time
spawn, forks = posix.posix_spawn, threading.Thread(target=lambda: os.fork() or os.read(0, 1))
def fork_first(*arguments, **options):
    forks.start()
    forks.join()  # its child must keep none of the owner's pipes
    return spawn(*arguments, **options)
posix.posix_spawn = fork_first
print(flush=True)
time.sleep(100)
"""


@pytest.mark.slow
def test_a_child_that_is_forked_while_the_owner_starts_does_not_hold_the_move_up(data, monkeypatch):
    monkeypatch.setattr(place, "LIMIT_S", DEADLINE_S)
    with program(data, FORKS_MEANWHILE), shared(data) as db:
        assert len(db) == 0


def test_frequent_opens_by_other_processes_keep_the_store_at_the_owner(monkeypatch):
    now_s = iter([0, 60, 200, 5000])
    monkeypatch.setattr(type(posix_env()), "monotonic_ns", lambda _: next(now_s) * 10**9)
    directory = sharing._Directory("data")
    waits_s = [directory.hand_back_s() for _ in range(4)]
    monkeypatch.undo()
    assert waits_s == [place.HAND_BACK_S, 120, 280, place.HAND_BACK_S]


def test_an_owner_that_is_ended_with_its_control_group_fails_no_call(data):
    with shared(data) as db, visit(data):
        assert db.increment(b"n") == 1
        os.kill(owner_of(data), signal.SIGTERM)
        until(lambda: not owners(str(data)))
        assert db.increment(b"n") == 2


def test_an_open_directory_can_be_copied(data):
    with shared(data) as db:
        db[b"k"] = b"v"
        subprocess.run(["cp", "-r", data, data.parent / "cp"], check=True)
        shutil.copytree(data, data.parent / "tree", ignore=shutil.ignore_patterns("owner.sock"))
        for name in ("cp", "tree"):
            with shared(data.parent / name) as other:
                other[b"only"] = b"here"
                assert other[b"k"] == b"v"
        assert list(db) == [b"k"]
    wait_ended(data)


def test_open_takes_a_url(tmp_path, monkeypatch):
    async def read(url):
        async with marram.open_async(url, shared=True) as db:
            return await db.get(b"k")

    monkeypatch.chdir(tmp_path)
    with serving(tmp_path) as running:
        with marram.open(url_of(running), shared=True, durability="none") as db:
            db[b"k"] = b"v"
        assert asyncio.run(read(url_of(running))) == b"v"
    with pytest.raises(marram.InvalidArgument, match="the URL is not marram"):
        marram.open("ftp://host/data")
    assert [path.name for path in tmp_path.iterdir()] == ["data"]


WAYS = list(itertools.product(ENGINES, ("sync", "interval", "none")))


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "durability"), drawn(WAYS, "crowd"))
def test_nothing_is_lost_or_refused_as_processes_come_go_and_are_killed(
    tmp_path, engine, durability
):
    """TEST_DEPTH=14 takes 10,000 processes in all; -s shows the counts."""
    processes = max(48, round(120 * DEPTH))
    arguments = [tmp_path / "data", engine, durability, processes, SEED]
    done = subprocess.run(
        [sys.executable, "-m", "tests.shared.crowd", *map(str, arguments)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S + processes,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    counts = json.loads(done.stdout)
    print(engine, durability, counts)
    assert counts["left"] + counts.get("killed", 0) == processes


@pytest.mark.slow
def test_commit_writes_the_same_on_either_side(data):
    later_ms = posix_env().wall_ms() + 1_000_000

    def check_commit(db):
        db.put_many(dict.fromkeys([b"a", b"b", b"c", b"d"], b"old"))
        db.commit([delete(0, b"a"), delete_range(0, b"b", b"d"), put(0, b"c", b"new", later_ms)])
        assert dict(db.scan()) == {b"c": b"new", b"d": b"old"}
        assert 800 < db.ttl(b"c") <= 1001

    with shared(data) as db:
        check_commit(db)
        with visit(data):
            check_commit(db)
            with pytest.raises(marram.Unsupported):
                db.commit([delete(0, b"d"), put(1, b"of another keyspace", b"v")])
            assert b"d" in db


@pytest.mark.slow
def test_an_asynchronous_handle_makes_backups_on_either_side(data):
    async def main():
        async with marram.open_async(data, shared=True, linger=LINGER_S) as db:
            await db.put(b"k", b"here")
            await db.backup("here")
            with await asyncio.to_thread(visit, data):
                await db.put(b"k", b"there")
                await db.backup(data.parent / "there")

    asyncio.run(main())
    for name in ("here", "there"):
        with marram.open(data.parent / name, read_only=True) as backup:
            assert backup[b"k"] == name.encode()


def test_the_directory_of_a_replica_cannot_be_shared(data):
    """A program's writes would not be in the primary's history."""
    marram.open(data).close()
    write_record(posix_env(), str(data), Record("primary:7381"))
    with pytest.raises(marram.InvalidArgument, match="belongs to a replica"):
        shared(data)


@pytest.mark.slow
def test_a_watch_that_is_not_read_keeps_its_log_wherever_the_store_is(data):
    def write(handle, key):
        handle[key] = b""
        handle.checkpoint()

    with shared(data) as db, db.watch(timeout=0) as watch:
        write(db, b"alone")
        with visit(data):
            write(db, b"at an owner")
            os.kill(owner_of(data), SIGKILL)
            until(lambda: not owners(str(data)))
        db.ping()
        come_back(db, data)
        write(db, b"back")
        assert [event.key for event in watch] == [b"alone", b"at an owner", b"back"]
        write(db, b"read")
        assert [event.key for event in watch] == [b"read"]
        db.checkpoint()
        assert db.stats()["history"]["kept_logs"] == 0


@pytest.mark.slow
def test_the_watch_of_a_killed_process_keeps_no_log(data):
    with shared(data) as db:
        with program(data, "watch = db.watch()\nprint('open', flush=True)\nsys.stdin.read()"):
            assert len(list(data.glob("owner.watch.*"))) == 1
            db[b"k"] = b""
        come_back(db, data)
        db.checkpoint()
        assert db.stats()["history"]["kept_logs"] == 0
        assert not list(data.glob("owner.watch.*"))


@pytest.mark.slow
def test_gets_from_before_a_move_do_not_depend_on_those_that_the_owner_has_parked(data):
    with ThreadPoolExecutor(4) as threads, shared(data) as db:
        jobs = db.queue("q", lease=3600)
        results = [jobs.task(name=str(number))(print).enqueue() for number in range(4)]
        gets = [threads.submit(results[0].get)]
        until(lambda: db._local.store.group_commit.wait_queue.listeners)
        gets.append(threads.submit(results[1].get))
        until(lambda: waiting() == 2)
        with visit(data):
            gets += [threads.submit(result.get) for result in results[2:]]
            until(lambda: waiting() == 4)
            for result, get in zip(results, gets, strict=True):
                jobs.drop(result.id)
                assert isinstance(get.exception(DEADLINE_S), marram.NotFound)


def test_a_wait_for_a_job_makes_no_file_to_keep_the_log(data, monkeypatch):
    monkeypatch.delattr("marram.shared.following._LogHold")
    with shared(data) as db:
        assert db.queue("q").take(timeout=0.01) is None
