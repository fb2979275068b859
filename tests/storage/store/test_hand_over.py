"""Store.hand_over(): what calls, snapshots and watches see when the store moves to a new owner."""

from __future__ import annotations

import asyncio
import errno
import gc
import itertools
import os
import pathlib
import resource
import shutil
import sys
import threading
import warnings
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import marram
from marram.api.embedded.aio_watch import AsyncLocalSource
from marram.api.embedded.watch import AT_ONCE, LocalSource
from marram.api.embedded.worker import Worker
from marram.errors import Closed, Conflict, InvalidArgument, Moved, Reentered
from marram.foundation.coding.event import Scope
from marram.foundation.options import ENGINES
from marram.storage.store.commit.wait_queue import ThreadListener
from tests.machine import open_files
from tests.polling import until

pytestmark = pytest.mark.slow

PATIENCE_S = 30
ROWS = {b"k%04d" % n: b"%d." % n * (60 if n % 5 == 0 else 2) for n in range(600)}

Open = Callable[..., marram.DB]


@pytest.fixture
def path(tmp_path: pathlib.Path) -> pathlib.Path:
    return tmp_path / "db"


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def open_db(path: pathlib.Path, engine: str) -> Iterator[Open]:
    """Opens the one directory. An lsm store puts long values into blobs, and caches one table."""
    opened: list[marram.DB] = []

    def open_db(**options: Any) -> marram.DB:
        if engine == "lsm":
            options = {"blob_bytes": 64, "max_open_tables": 1, **options}
        opened.append(marram.open(path, engine=engine, **{"durability": "none", **options}))
        return opened[-1]

    yield open_db
    for db in opened:
        db.close()


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    """Threads that switch as often as the interpreter lets them."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(8) as threads:
            yield threads
    finally:
        sys.setswitchinterval(before)


def filled(open_db: Open) -> marram.DB:
    """A store with ROWS, for the lsm engine in three tables and blobs that are not open yet."""
    with open_db() as db:
        for part in range(3):
            db.put_many(list(ROWS.items())[part::3])
            db.checkpoint()
    return open_db()


def descriptors_in(path: pathlib.Path) -> list[str]:
    return [link for link in open_files().values() if link.startswith(str(path))]


def contents(path: pathlib.Path) -> dict[pathlib.Path, bytes]:
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


# -- calls -----------------------------------------------------------------------------------------


def test_moved_is_internal() -> None:
    assert issubclass(Moved, Closed)
    assert not hasattr(marram, "Moved")


def test_every_later_call_raises_moved_and_changes_no_file(
    open_db: Open, path: pathlib.Path
) -> None:
    db = filled(open_db)
    fields = db.hash(b"h")
    db.store.hand_over()
    before = contents(path.parent)
    calls: list[Callable[[], object]] = [
        lambda: db.get(b"k0001"),
        lambda: db.get_many([b"k0001"]),
        lambda: db.ttl(b"k0001"),
        lambda: db.put(b"a", b"1"),
        lambda: db.delete(b"k0001"),
        lambda: db.increment(b"n"),
        lambda: len(db),
        lambda: list(db.scan()),
        lambda: fields.get(b"f"),
        lambda: db.backup(path.parent / "copy"),
        db.clear,
        db.snapshot,
        db.transaction,
        db.watch,
        db.checkpoint,
        db.compact,
        db.verify,
        db.sync,
        db.stats,
    ]
    for call in calls:
        with pytest.raises(Moved):
            call()
    db.store.hand_over()
    db.close()
    assert contents(path.parent) == before
    assert dict(open_db().scan()) == ROWS


def test_a_hand_over_closes_cleanly_and_without_a_warning(path: pathlib.Path, engine: str) -> None:
    db = marram.open(path, engine=engine, durability="none")
    db.put(b"a", b"1")
    db.store.hand_over()
    log = db.store.group_commit.log
    assert log.synced == log.end
    assert b"closed" in (path / "LOCK").read_bytes()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        gc.collect()  # what earlier tests have left
        caught.clear()
        del db
        gc.collect()
    assert not caught


def test_a_hand_over_is_refused_within_a_call_of_the_store(open_db: Open) -> None:
    db = open_db()
    with db.store.lock, pytest.raises(Reentered):
        db.store.hand_over()
    db.put(b"a", b"1")


@pytest.mark.parametrize("durability", ["sync", "interval", "none"])
def test_a_write_has_happened_unless_it_raised_moved(
    open_db: Open, pool: ThreadPoolExecutor, durability: str
) -> None:
    def count(db: marram.DB, key: bytes, running: threading.Semaphore) -> int:
        for done in range(10**6):
            try:
                db.put(b"pad" + key, bytes(20_000))  # the log grows, so checkpoints come due
                db.increment(key)
            except Moved:
                return done
            if done == 2:
                running.release()
        raise AssertionError("the store never moved")

    acknowledged = dict.fromkeys([b"a", b"b", b"c", b"d"], 0)
    for _ in range(5):
        db = open_db(durability=durability, checkpoint_log_bytes=100_000)
        running = threading.Semaphore(0)
        writers = {key: pool.submit(count, db, key, running) for key in acknowledged}
        assert all(running.acquire(timeout=PATIENCE_S) for _ in writers)
        db.store.hand_over()
        with open_db() as following:
            for key, writer in writers.items():
                acknowledged[key] += writer.result()
                assert int(following[key]) == acknowledged[key]


def test_a_writer_that_comes_to_wait_afterwards_gets_its_answer(open_db: Open) -> None:
    db = open_db(durability="sync")
    waits: list[int] = []
    marram.DB(db.store, 0, waits.append).put(b"a", b"1")
    db.store.hand_over()
    db.store.wait(waits[0])
    assert not db.store.checkpoint_due()  # as a writer asks after its batch was applied
    assert open_db()[b"a"] == b"1"


def test_a_read_that_overlaps_a_hand_over_is_right_or_raises_moved(
    open_db: Open, pool: ThreadPoolExecutor
) -> None:
    def read(db: marram.DB, is_right: Callable[[marram.DB, bytes], bool]) -> None:
        with pytest.raises(Moved):
            for done, key in zip(range(10**7), itertools.cycle(ROWS)):
                assert is_right(db, key)
                if done == 3:
                    running.release()

    reads: list[Callable[[marram.DB, bytes], bool]] = [
        lambda db, key: db.get(key) == ROWS[key],
        lambda db, key: db.get_many([key, b"k0000"]) == [ROWS[key], ROWS[b"k0000"]],
        lambda db, key: db.ttl(key) is None,
    ]
    running = threading.Semaphore(0)
    filled(open_db).close()
    for _ in range(15):
        db = open_db()
        readers = [pool.submit(read, db, is_right) for is_right in reads]
        assert all(running.acquire(timeout=PATIENCE_S) for _ in readers)
        db.store.hand_over()
        for reader in readers:
            reader.result()


@pytest.mark.parametrize("name", ["checkpoint", "backup", "verify"])
def test_a_long_operation_gives_up_and_can_be_repeated(
    open_db: Open, path: pathlib.Path, pool: ThreadPoolExecutor, name: str, monkeypatch
) -> None:
    monkeypatch.setattr("marram.api.embedded.progress._WAIT_S", PATIENCE_S)
    db = filled(open_db)
    db.put_many(ROWS)
    began = threading.Event()

    def progress(done: int, total: int) -> None:
        began.set()
        until(db.store.generations.closing.is_set)
        if name == "backup":  # linking tables needs no lock, and ends well while it still can
            handed_over.wait(PATIENCE_S)

    def operation(db: marram.DB, **options: Any) -> object:
        target = [path.parent / "copy"] if name == "backup" else []
        return getattr(db, name)(*target, **options)

    handed_over = threading.Event()
    running = pool.submit(operation, db, progress=progress)
    assert began.wait(PATIENCE_S)
    db.store.hand_over()
    handed_over.set()
    assert type(running.exception()) is Moved
    assert os.listdir(path.parent) == ["db"]
    assert len(list(path.glob("checkpoint.*"))) == 1
    following = open_db()
    operation(following)
    assert following.verify().ok
    assert dict(following.scan()) == ROWS


@pytest.mark.parametrize("engine", ["lsm"])
def test_a_merge_is_cancelled_and_leaves_no_table(
    open_db: Open, path: pathlib.Path, pool: ThreadPoolExecutor
) -> None:
    rows = {b"%05d" % number: os.urandom(50) for number in range(20_000)}
    db = open_db(compaction_rate=1_000_000)  # a merge takes seconds
    for _ in range(2):
        db.put_many(rows)
        db.checkpoint()
    before = set(path.glob("tables/*"))
    running = pool.submit(db.compact)
    until(lambda: set(path.glob("tables/*")) - before)
    db.store.hand_over()
    assert set(path.glob("tables/*")) == before
    assert type(running.exception()) is Moved
    following = open_db()
    following.compact()
    assert dict(following.scan()) == rows


def test_a_store_that_has_failed_is_unlocked(open_db: Open) -> None:
    db = filled(open_db)
    db.store.group_commit.fail(OSError(errno.EIO, "the disk broke"))
    db.store.hand_over()
    with pytest.raises(Moved):
        db.put(b"a", b"1")
    assert dict(open_db().scan()) == ROWS


def test_nothing_is_written_where_the_files_were_removed(open_db: Open, path: pathlib.Path) -> None:
    db = filled(open_db)
    db.store.clock.ahead_ms += 60_000  # a clean close would write this down
    with db.snapshot():
        for entry in path.iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
        db.store.hand_over()
    assert os.listdir(path) == []
    assert db.store.failure is not None
    assert len(open_db()) == 0


def test_another_store_at_the_same_path_is_left_alone(open_db: Open, path: pathlib.Path) -> None:
    db = filled(open_db)
    shutil.rmtree(path)
    open_db().close()
    before = contents(path)
    db.store.hand_over()
    assert contents(path) == before
    assert descriptors_in(path) == []


# -- snapshots -------------------------------------------------------------------------------------


def test_snapshots_and_scans_outlive_the_files(open_db: Open, path: pathlib.Path) -> None:
    db = filled(open_db)
    scan, older = db.scan(), db.snapshot()
    first = next(scan)
    db.put(b"k0000", b"changed")
    db.compact()
    db.put(b"new", b"1")
    newer = db.snapshot()
    db.store.hand_over()
    old_files = set(path.glob("tables/*"))
    with open_db() as following:
        following.clear()
        following.compact()
    assert not old_files & set(path.glob("tables/*"))
    before = contents(path)

    assert [first, *scan] == list(ROWS.items())
    assert list(older.scan(reverse=True)) == list(ROWS.items())[::-1]
    assert older.get_many(ROWS) == [older.get(key) for key in ROWS] == list(ROWS.values())
    assert dict(newer.scan()) == {**ROWS, b"k0000": b"changed", b"new": b"1"}
    older.close()
    newer.close()
    with pytest.raises(InvalidArgument, match="closed"):
        older.get(b"k0000")
    assert contents(path) == before


@pytest.mark.parametrize("engine", ["lsm"])
def test_a_snapshot_says_so_if_its_files_could_not_be_kept(open_db: Open) -> None:
    db = filled(open_db)
    snapshot = db.snapshot()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/dev/fd")) + 4, limits[1]))
    try:
        db.store.hand_over()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    for read in (lambda: snapshot.get(b"k0001"), lambda: list(snapshot.scan())):
        with pytest.raises(Closed, match="ulimit -n") as caught:
            read()
        assert type(caught.value) is Closed
    assert dict(open_db().scan()) == ROWS


class Canary(set[bytes]):
    """A set that a weak reference can watch."""


def canary_in(db: marram.DB) -> weakref.ref[Canary]:
    """Return a reference that dies when the keyspace in memory is freed."""
    engine: Any = db.store.engine
    space = engine.map.tree.active.spaces[0] if engine.name == "lsm" else engine.spaces[0]
    canary = Canary()
    space.history[b"canary"] = (0, canary, None)
    return weakref.ref(canary)


@pytest.fixture
def no_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("ending", ["none", "closed", "dropped", "large"])
def test_memory_and_descriptors_are_released_though_handles_live(
    open_db: Open, path: pathlib.Path, ending: str
) -> None:
    db = filled(open_db)
    with db.snapshot() as closed:
        assert dict(closed.scan()) == ROWS
    watch, fields = db.watch(), db.hash(b"h")
    fields[b"f"] = bytes(5 << 20 if ending == "large" else 1)
    next(watch)
    snapshots = [db.snapshot()] if ending in ("closed", "dropped") else []
    canary = canary_in(db)
    db.store.hand_over()
    if snapshots:
        assert snapshots[0][b"k0005"] == ROWS[b"k0005"]
        assert canary() is not None
        snapshots[0].close() if ending == "closed" else snapshots.clear()
    if ending == "large":
        until(lambda: canary() is None)
    assert canary() is None
    assert descriptors_in(path) == []


# -- transactions and watches ----------------------------------------------------------------------


def test_a_transaction_goes_on_and_conflicts_if_it_has_writes(open_db: Open) -> None:
    db = filled(open_db)
    writing, reading = db.transaction(), db.transaction()
    db.store.hand_over()
    writing.put(b"new", b"1")
    writing.delete(b"k0000")
    assert writing.get(b"k0001") == reading.get(b"k0001") == ROWS[b"k0001"]
    assert [key for key, _ in writing.scan()] == [*list(ROWS)[1:], b"new"]
    with pytest.raises(Conflict):
        writing.commit()
    reading.commit()
    assert dict(open_db().scan()) == ROWS


def source_of(db: marram.DB, *, copies: bool = False) -> LocalSource:
    return LocalSource(db.store, Scope(0, b""), None, ThreadListener(), copies=copies)


def test_a_watch_continues_at_the_new_owner_with_each_event_once(
    open_db: Open, pool: ThreadPoolExecutor
) -> None:
    def write(db: marram.DB) -> None:
        for number in range(10**6):
            db.put_many({b"%07d.%d" % (number, part): b"" for part in range(3)})

    def read(source: LocalSource) -> None:
        while True:
            seen.extend(event.key for event in source.more(PATIENCE_S))

    db = open_db()
    source = source_of(db)
    seen: list[bytes] = []
    threads = pool.submit(write, db), pool.submit(read, source)
    until(lambda: len(seen) > 30)
    db.store.hand_over()
    assert [type(thread.exception()) for thread in threads] == [Moved, Moved]
    following = open_db()
    seen += [event.key for event in following.watch(after=source.position, timeout=0)]
    assert seen == list(following)


def test_a_sleeping_watch_wakes_up(open_db: Open, pool: ThreadPoolExecutor) -> None:
    class Listener(ThreadListener):
        def listen(self, timeout_s: float | None) -> bool:
            moves.append(pool.submit(db.store.hand_over))
            assert super().listen(PATIENCE_S)
            return True

    db = filled(open_db)
    moves: list[Any] = []
    source = LocalSource(db.store, Scope(0, b""), None, Listener(), copies=False)
    with pytest.raises(Moved):
        source.more(None)
    moves[0].result()
    assert source.position == str(db.position)


def test_a_sleeping_task_wakes_up(open_db: Open) -> None:
    async def watch() -> None:
        worker = Worker(db.store.env, "marram-commit")
        source = AsyncLocalSource(db.store, Scope(0, b""), None, worker, copies=False)
        waiting = asyncio.create_task(source.more(None))
        await asyncio.sleep(0)  # it runs until it waits
        await asyncio.to_thread(db.store.hand_over)
        with pytest.raises(Moved):
            await asyncio.wait_for(waiting, PATIENCE_S)
        worker.stop()
        assert source.position == str(db.position)

    db = filled(open_db)
    asyncio.run(watch())


def test_an_initial_copy_has_no_position_and_is_released(open_db: Open, path: pathlib.Path) -> None:
    db = filled(open_db)
    db.put_many({b"%d" % number: b"" for number in range(AT_ONCE)})
    source = source_of(db, copies=True)
    assert len(source.more(0)) == AT_ONCE
    db.store.hand_over()
    with pytest.raises(Moved):
        source.more(0)
    assert source.position == ""
    assert descriptors_in(path) == []
