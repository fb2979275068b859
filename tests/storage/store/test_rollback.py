"""Store.truncate: what was never committed is taken back, and nothing else."""

from __future__ import annotations

import errno
import itertools
from contextlib import closing

import pytest

from marram.api.embedded.db import DB
from marram.errors import InvalidArgument, LogGone, OutcomeUnknown, StoreFailed, StoreFull
from marram.foundation.coding.batch import Batch, expire, patch, put_of, swap
from marram.storage.log.decoder import LogDecoder, read_header
from marram.storage.store.history import Mark
from marram.storage.store.replica.rollback import truncate
from marram.storage.store.store import Store
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.engines.lsm.stores import open_lsm
from tests.storage.store.replicas import State, batches_of, open_store, put, read_all, state_of
from tests.system.crash.history import VARIANTS

KEPT = 12  # the position of the checkpoint
LAST = 40

States = dict[int, tuple[Mark, State]]


def written(engine: str, env: MemoryEnv, monkeypatch: pytest.MonkeyPatch) -> tuple[Store, States]:
    """A store with batches 1 to LAST in frames of several; and what it was at each position."""
    store = open_store(env, engine, replica_log_bytes=1 << 30)
    states: States = {}
    for number in range(1, LAST + 1):
        key = b"k%d" % (number % 7)
        if number % 11 == 5:
            store.write(Batch(None, [swap(0, 1)]))
        elif number % 11 == 6:
            changes = [patch(0, key, 2, b"patched"), expire(0, b"k1", store.now_ms() + 10**6)]
            store.write(Batch(None, changes))
        else:
            store.write(put_of(None, 0, key, b"%d" % number * (1 + number % 50)))
        pin, mark = store.marked_snapshot()
        store.release(pin)
        states[number] = (mark, state_of(store))
        if number % 5 == 0 or number == KEPT:
            store.wait(store.last)
        if number == KEPT:
            store.checkpoint()
        if number == 26:  # a checkpoint that finds no room begins a log all the same
            with monkeypatch.context() as patched:
                patched.setattr(store.generations, "_write_checkpoint", _no_room)
                with pytest.raises(StoreFull):
                    store.checkpoint()
    store.wait(store.last)
    return store, states


def _no_room(*_: object) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.slow
@pytest.mark.parametrize("engine", VARIANTS)
@pytest.mark.parametrize("after", [KEPT, 13, 15, 24, 25, 26, 27, 33, LAST - 1])
def test_a_store_rolls_back_to_any_position_since_its_checkpoint(
    engine: str, after: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    env = MemoryEnv(seed=after)
    store, states = written(engine, env, monkeypatch)
    before = store.snapshot()
    old = {key: before.get(0, key) for key in (b"k1", b"k2", b"k3")}
    path = truncate(store, after)

    assert path is not None
    file = env.open(path)
    header = read_header(file)
    assert header is not None
    assert [batch.sequence for batch in LogDecoder(file, header)] == [*range(after + 1, LAST + 1)]
    file.close()
    assert {key: before.get(0, key) for key in old} == old, "who reads goes on"
    store.release(before)
    for _ in range(2):
        assert store.last == after
        assert (store.history.newest(), state_of(store)) == states[after]
        store.close()
        store = open_store(env, engine, replica_log_bytes=1 << 30)
    put(store, b"own", b"again")
    truncate(store, after + 1)
    store.checkpoint()
    assert [number for number, *_ in batches_of(read_all(store, after))] == [after + 1]
    report = DB(store).verify()
    assert report.ok, report.problems
    store.close()
    store = open_store(env, engine)
    assert state_of(store) == {**states[after][1], (0, b"own"): (b"v", 0, 0)}
    store.close()


def test_an_impossible_rollback_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    store, states = written("memory", MemoryEnv(), monkeypatch)
    with pytest.raises(LogGone, match="at 12 already"):
        truncate(store, KEPT - 1)
    with pytest.raises(InvalidArgument):
        truncate(store, LAST + 1)
    assert truncate(store, LAST) is None
    assert (store.history.newest(), state_of(store)) == states[LAST]
    store.close()


def test_a_waiter_for_a_batch_that_is_rolled_back_gets_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store, _ = written("memory", MemoryEnv(), monkeypatch)
    store.group_commit.set_bound(LAST)
    position = store.write(put_of(None, 0, b"k", b"v"))
    truncate(store, LAST, is_committed=False)
    with pytest.raises(OutcomeUnknown):
        store.wait(position)
    assert store.positions.committed == LAST - 1, "the primary says when it is committed"
    store.group_commit.set_bound(LAST)
    assert store.positions.committed == LAST
    store.close()


@pytest.mark.parametrize("durability", ["sync", "none"])
@pytest.mark.parametrize("after", [3, 5])
def test_a_store_that_was_closed_and_then_cut_opens_after_a_power_cut(
    after: int, durability: str
) -> None:
    env = MemoryEnv()
    store = open_store(env)
    store.wait(store.write(put_of(None, 0, b"first", b"v")))
    put(store, *(b"%d" % number for number in range(8)))
    store.close()
    store = open_store(env, replica_log_bytes=1 << 30, durability=durability)
    put(store, b"more")
    truncate(store, after)
    with closing(open_store(env.crash_clone(0.0, 1))) as again:
        assert again.last == after, "what LOCK says of the earlier close is not so any more"
    put(store, b"new")
    store.checkpoint()
    store.close()
    with closing(open_store(env, replica_log_bytes=1 << 30)) as again:
        kept = [number for number, *_ in batches_of(read_all(again, 0))]
        assert kept == [*range(1, after + 2)], "a log that was cut is of use to replicas, too"


@pytest.mark.parametrize(
    ("operation", "code"),
    [("allocate", errno.ENOSPC), ("open", errno.EMFILE), ("sync*", errno.EIO), ("re*", errno.EIO)],
)
def test_a_rollback_that_fails_changes_nothing_or_stops_the_store(
    operation: str, code: int
) -> None:
    for nth in itertools.count(1):
        disk = MemoryEnv()
        env = FaultyEnv(disk)
        store = open_store(env)
        put(store, b"kept")
        kept = state_of(store)
        put(store, b"diverged")
        whole = state_of(store)
        fault = env.add(Fault(operation, nth=nth, error=code))
        try:
            truncate(store, 1)
        except StoreFailed:
            env.clear()
            store.close()
            store = open_store(disk.crash_clone(0.0, nth))
            assert state_of(store) in (kept, whole)
        except (StoreFull, OSError):
            assert state_of(store) == whole
        env.clear()
        truncate(store, 1)
        put(store, b"kept")
        assert state_of(store) == kept
        assert DB(store).verify().problems == []
        store.close()
        if not fault.fired:
            break
    assert nth > 1


def test_a_hash_that_a_rollback_brings_back_is_not_counted_once_its_fields_expire() -> None:
    env = MemoryEnv()
    with open_lsm(env) as db:
        for key in (b"in a table", b"in the log"):
            db.checkpoint()
            db.hash(key)[b"f"] = b"v"
            db.hash(key).expire(b"f", 10)
        kept = db.store.last
        db.clear()
        db.store.follow()
        truncate(db.store, kept)
        assert len(db) == 2
        db.store.clock.hear(db.store.now_ms() + 20_000)
        assert len(db) == 0
