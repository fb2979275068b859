"""Rule close-is-a-state, on every handle. Each test opens a handle of its own on a face's store."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

import marram
from marram.api.recipes.leases import _renewer
from tests.api.client.faces import LINGER_S, Blocking, Face, awaited, opened
from tests.beside import beside
from tests.machine import not_on_windows
from tests.server.serving import DEADLINE_S
from tests.system.contract.backends import BACK_END_OF, DIRECTORY, LACKS, SHARED
from tests.system.e2e.cluster import until

KEY = b"{k}"

pytestmark = pytest.mark.slow


def has(face: str, feature: str) -> bool:
    return BACK_END_OF[face] not in LACKS[feature].errors


def real(db):
    return db._db if isinstance(db, Face) else db._thing


def jobs_of(db):
    jobs = real(db).queue("jobs")
    return jobs if isinstance(db, Face) else Blocking(db._loop, jobs)


@pytest.fixture
def handle(face, db, tmp_path):
    """A second handle on the store of `db`; on another store, if that can have only one."""
    if BACK_END_OF[face] == DIRECTORY or face == "DictDB":
        options = {"engine": "lsm"} if face == "DB-lsm" else {}
        with opened(face.removesuffix("-lsm"), tmp_path, **options) as own:
            yield own
        return
    if BACK_END_OF[face] == SHARED:
        place, options = real(db)._sharing.name, {"shared": True, "linger": LINGER_S}
    else:
        place, options = real(db).target.url, {"timeout": DEADLINE_S}
    if isinstance(db, Face):
        second = Face(marram.open(place, **options))
    else:
        second = Blocking(db._loop, db._loop.run(awaited(marram.open_async(place, **options))))
    yield second
    second.close()


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(8)
    yield pool
    pool.shutdown(wait=False)


@contextmanager
def slow_job(handle, error=None):
    """Hold the job of close() back until the block ends; yield an Event for its start."""
    resource, began, may_end = real(handle)._resource, threading.Event(), threading.Event()
    release = resource._release

    def slowly():
        began.set()
        assert may_end.wait(DEADLINE_S)
        release()
        if error is not None:
            raise error

    resource._release = slowly
    try:
        yield began
    finally:
        may_end.set()
        del resource._release


def has_job(face: str) -> bool:
    """Whether close() has work for a thread. An event loop closes its own sockets."""
    return face not in ("AsyncRemoteDB", "AsyncGroupsDB")


def check_refuses(handle, face):
    for each in [handle, *([handle.keyspace(0)] if BACK_END_OF[face] == DIRECTORY else [])]:
        for call in (lambda: each.get(KEY), lambda: each.put(KEY, b"late"), each.count):  # noqa: B023
            with pytest.raises(marram.Closed):
                call()


def check_directory_is_free(face, tmp_path):
    if BACK_END_OF[face] == DIRECTORY:
        marram.open(tmp_path / "data").close()


def test_close_ends_all_that_came_from_the_handle_and_no_other_handle(handle, db, face):
    handle.put_many({KEY + b"%d" % number: b"v" for number in range(3)})
    chunks = handle.scan_chunks(KEY, chunk=1)
    next(chunks)
    snapshot, plain = handle.snapshot().__enter__(), handle.transaction().__enter__()
    plain.put(KEY + b"plain", b"")
    lock = handle.lock("lock")
    assert lock.acquire()
    calls = [lambda: snapshot.get(KEY), lambda: list(snapshot.scan(KEY)), lambda: plain.get(KEY)]
    calls += [plain.commit, lock.renew, jobs_of(handle).take]
    if BACK_END_OF[face] not in ("etcd", "PostgreSQL"):  # which have fetched all three rows
        calls.append(lambda: list(chunks))
    if has(face, "keyspaces"):
        other = handle.keyspace(1)
        assert other.get(KEY) is None
        calls.append(lambda: other.put(KEY, b""))
    if has(face, "exclusive"):
        exclusive = handle.transaction(exclusive=True).__enter__()
        exclusive.put(KEY + b"exclusive", b"")
        calls += [lambda: exclusive.get(KEY + b"0"), exclusive.commit]

    handle.close()
    handle.close()

    db.put(KEY, b"the write lock is free")
    check_refuses(handle, face)
    for call in calls:
        with pytest.raises(marram.Closed):
            call()
    snapshot.close()
    assert db.get_many([KEY + b"plain", KEY + b"exclusive"]) == [None, None]
    assert not _renewer.leases


def test_close_ends_the_calls_that_wait(handle, db, face, threads):
    if face == "DictDB":
        pytest.skip("the smallest driver has no change feed")
    assert handle.get(KEY) is None
    keeper = handle if BACK_END_OF[face] == DIRECTORY else db
    with ExitStack() as held:
        held.enter_context(suppress(marram.Closed))
        held.enter_context(keeper.lock("lock"))
        keys, events = keeper.count(), handle.watch(KEY, snapshot=True)
        next(events)
        calls = [lambda: list(events), handle.lock("lock").acquire, jobs_of(handle).take]
        waits = [threads.submit(call) for call in calls]
        until(lambda: keeper.count() > keys, "the lock's waiter to join")
        if has(face, "exclusive"):
            held.enter_context(keeper.transaction(exclusive=True))
            waits.append(
                threads.submit(lambda: handle.transaction(exclusive=True, timeout=None).__enter__())
            )
            with pytest.raises(marram.Locked):  # which gives the thread time to begin its wait
                beside(keeper.commit_if, {}, {KEY: b""}, timeout=0.05)
        handle.close()
        assert isinstance(waits[0].exception(DEADLINE_S), marram.Closed)
        assert isinstance(waits[-1].exception(DEADLINE_S), marram.Closed)
    for wait in waits:  # a step that was sent may have met the exclusive transaction
        assert isinstance(wait.exception(DEADLINE_S), marram.Closed | marram.OutcomeUnknown)


def test_every_caller_waits_for_the_job_and_gets_its_error(handle, face, threads, tmp_path):
    if not has_job(face):
        pytest.skip("it has no job")
    error = marram.BackupFailed("the bucket is down")
    with slow_job(handle, error) as began:
        first = threads.submit(handle.close)
        assert began.wait(DEADLINE_S)
        check_refuses(handle, face)
        second = threads.submit(handle.close)
        with pytest.raises(TimeoutError):
            second.result(0.1)
    assert first.exception(DEADLINE_S) is second.exception(DEADLINE_S) is error
    check_directory_is_free(face, tmp_path)
    handle.close()


def test_a_cancelled_close_goes_on_without_the_default_executor(handle, face, tmp_path):
    if not face.startswith("Async"):
        pytest.skip("a thread cannot be cancelled")
    db, error = real(handle), marram.BackupFailed("the bucket is down")

    async def cancel():
        closing = asyncio.create_task(db.close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait([closing])

    handle.put(KEY, b"v")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(handle._loop.loop, "run_in_executor", None)
        with slow_job(handle, error) as began:
            handle._loop.run(cancel())
            check_refuses(handle, face)
            assert not has_job(face) or began.wait(DEADLINE_S)
        if has_job(face):
            until(lambda: db._resource._is_closed, "the job to end by itself")
            check_directory_is_free(face, tmp_path)
            with pytest.raises(marram.BackupFailed):  # no caller has got it yet
                handle.close()
        handle.close()


CANCELS_AND_RETURNS = """
import asyncio, sys, threading, marram

async def serve(has_written):
    async with marram.open_async(sys.argv[1], backup_to=sys.argv[2]) as db:
        release = db._resource._release

        def release_during_the_exit():
            threading.main_thread().join()
            release()
            print("closed", flush=True)

        db._resource._release = release_during_the_exit
        await db.put(b"k", b"v")
        has_written.set()
        await asyncio.Future()

async def main():
    task = asyncio.create_task(serve(has_written := asyncio.Event()))
    await has_written.wait()
    task.cancel()  # asyncio.run() cancels it once more, while it closes

asyncio.run(main())
"""


def test_the_exit_waits_for_a_cancelled_close(tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    command = [sys.executable, "-c", CANCELS_AND_RETURNS, tmp_path / "data", bucket]
    assert subprocess.check_output(command, text=True, timeout=DEADLINE_S) == "closed\n"
    with marram.open(tmp_path / "restored", restore_from=str(bucket)) as db:
        assert dict(db) == {b"k": b"v"}


CLOSES_IN_A_FINALIZER = """
import asyncio, os, sys, threading, marram

class Wrapper:
    def __del__(self):
        run(db.close())
        os.write(1, b"closed")

options = {"durability": "none", "shared": "shared" in sys.argv}
if "asyncio" in sys.argv:
    run = asyncio.new_event_loop().run_until_complete
    db = run(marram.open_async(sys.argv[1], **options))
else:
    run, db = bool, marram.open(sys.argv[1], **options)
run(db.put(b"k", b"v"))
checkpoint = getattr(db, "blocking", db).store.generations.held()
(begins := threading.Thread(target=checkpoint.__enter__)).start()
begins.join()
threading.Thread(target=threading.Event().wait, daemon=True).start()
sys.last_value = Wrapper()  # the exit drops this before the other objects
"""


@pytest.mark.parametrize("how", ["threads", "threads shared", "asyncio", "asyncio shared"])
def test_close_at_the_exit_waits_for_no_thread_that_python_has_stopped(tmp_path, how):
    command = [sys.executable, "-c", CLOSES_IN_A_FINALIZER, tmp_path / "data", *how.split()]
    assert subprocess.check_output(command, text=True, timeout=DEADLINE_S) == "closed"
    with marram.open(tmp_path / "data") as db:
        assert dict(db) == {b"k": b"v"}


WRITES_IN_A_FINALIZER = """
import asyncio, os, sys, threading, marram

class Wrapper:
    def __del__(self):
        for number in range(40):
            run(db.put(b"%d" % number, bytes(1 << 15)))
        run(db.sync())
        run(db.checkpoint())
        os.write(1, b"done")

options = {"engine": "lsm", "memtable_bytes": 1 << 16}
if "asyncio" in sys.argv:
    run = asyncio.new_event_loop().run_until_complete
    db = run(marram.open_async(sys.argv[1], **options))
else:
    run, db = bool, marram.open(sys.argv[1], **options)
run(db.put(b"k", b"v"))
run(db.checkpoint())
# If the exit stopped this work, the finalizer could fail (docs/limits-library.md).
for thread in threading.enumerate():
    if thread.name == "marram-compaction":
        thread.join()
sys.last_value = Wrapper()
"""


@pytest.mark.parametrize("how", ["threads", "asyncio"])
def test_a_call_at_the_exit_waits_for_no_thread_that_cannot_run(tmp_path, how):
    command = [sys.executable, "-c", WRITES_IN_A_FINALIZER, tmp_path / "data", how]
    assert subprocess.check_output(command, text=True, timeout=DEADLINE_S) == "done"
    with marram.open(tmp_path / "data") as db:
        assert len(db) == 41


@not_on_windows("it sends a signal")
def test_an_interrupt_comes_after_the_end_of_close(handle, face, tmp_path):
    if face.startswith("Async"):
        pytest.skip("asyncio turns it into a cancellation")
    resource, steps = real(handle)._resource, []
    release, handled = resource._release, threading.Event()

    def interrupt(*_):
        handled.set()
        raise KeyboardInterrupt

    def interrupted():
        while not handled.wait(0.05):  # a signal just before the caller sleeps does not wake it
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        release()
        steps.append("released")

    resource._release, before = interrupted, signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            handle.close()
    finally:
        signal.signal(signal.SIGUSR1, before)
        del resource._release
    assert steps == ["released"]
    check_refuses(handle, face)
    check_directory_is_free(face, tmp_path)


def test_another_event_loop_changes_nothing_but_can_close_the_handle(handle, face, tmp_path):
    if not face.startswith("Async") or BACK_END_OF[face] in ("etcd", "PostgreSQL"):
        pytest.skip("it belongs to no event loop")
    db, _ = real(handle), handle.put(KEY, b"1")

    async def write():
        for call in (
            lambda: db.put(KEY, b"2"),
            lambda: db.increment(KEY),
            lambda: db.commit_if({}, {KEY: b"2"}),
            lambda: db.list(KEY + b"list").append(b"2"),
            lambda: db.queue("jobs").put(2),
        ):
            with pytest.raises(marram.InvalidArgument, match="another event loop"):
                await call()

    for name in (b"list", b"jobs"):  # so that it is connected to their shards
        jobs_of(handle).take(timeout=0), handle.get(KEY + name)
    before = handle.count()
    asyncio.run(write())
    assert (handle.get(KEY), handle.count()) == (b"1", before)
    asyncio.run(db.close())
    check_refuses(handle, face)
    check_directory_is_free(face, tmp_path)
