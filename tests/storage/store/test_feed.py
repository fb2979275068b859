"""read/feed.py: events, applied in order, keep a copy equal to the store; and go on anywhere."""

from __future__ import annotations

import errno
import itertools
import random
from contextlib import closing

import pytest

import marram
from marram import DB
from marram.errors import Closed, LogGone
from marram.foundation.coding.batch import (
    OWN_KEYSPACE,
    Batch,
    Change,
    delete,
    delete_range,
    expire,
    patch,
    put,
    swap,
)
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.event import TAKEN_KEY, Event, Scope, events_of, read_feed_position
from marram.foundation.coding.slots import Slots, slot_of
from marram.storage.store.history import History
from marram.storage.store.read.feed import Feed
from marram.storage.store.store import Store
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.store.replicas import open_store
from tests.system.crash.history import VARIANTS

HISTORIES = range(4)


def some_batch(rng: random.Random) -> Batch:
    """A few changes of a few keys, in either of two keyspaces."""
    changes: list[Change] = []
    for _ in range(rng.choice((1, 1, 1, 2, 5))):
        keyspace, key = rng.choice((0, 0, 0, 1)), b"%c%d" % (rng.choice(b"ab"), rng.randrange(6))
        changes.append(
            rng.choice(
                [
                    put(keyspace, key, rng.randbytes(rng.randrange(9))),
                    put(keyspace, key, b"volatile", 10**15),
                    delete(keyspace, key),
                    expire(keyspace, key, rng.choice((0, 10**15))),
                    delete_range(keyspace, key, rng.choice((b"b", None))),
                    *[patch(keyspace, key, rng.randrange(5), rng.randbytes(3))] * 2,
                ]
            )
        )
    return Batch(None, changes)


def told(store: Store, prefix: bytes, after: str) -> list[Event]:
    feed = Feed(store, Scope(0, prefix), read_feed_position(after))
    events: list[Event] = []
    while more := feed.read(3):
        events += more
    return events


def held(store: Store, prefix: bytes) -> dict[bytes, bytes]:
    rows, _ = store.engine.spaces[0].rows(b"", None, 10**6, False), None
    return {key: entry_of(value).value for key, value in rows if key.startswith(prefix)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", HISTORIES)
@pytest.mark.parametrize("engine", VARIANTS)
def test_a_copy_stays_equal_from_any_position_on(engine: str, seed: int) -> None:
    rng = random.Random(seed)
    env = MemoryEnv(seed=seed)
    store = open_store(env, engine, replica_log_bytes=1 << 30)
    copies: dict[str, dict[bytes, bytes]] = {}
    for step in range(120):
        store.wait(store.write(some_batch(rng)))
        if step % 30 == 7:
            store.checkpoint()
        if step == 50:
            store.close()
            store = open_store(env, engine, replica_log_bytes=1 << 30)
        if step % 10 == 0:
            copies[str(store.position)] = held(store, b"a")
    whole = told(store, b"a", "0-0")
    assert len({event.position for event in whole}) == len(whole)
    for position, copy in copies.items():
        events = told(store, b"a", position)
        assert whole[len(whole) - len(events) :] == events
        for event in events:
            event.apply(copy)
        assert copy == held(store, b"a")
    for at, event in enumerate(whole):  # also in the middle of a batch
        assert told(store, b"a", event.position) == whole[at + 1 :]
    store.close()


def test_no_event_is_delivered_before_it_is_committed() -> None:
    store = open_store(MemoryEnv())
    feed = Feed(store, Scope(0), None)
    store.group_commit.set_bound(0)
    store.write(Batch(None, [put(0, b"k", b"v")]))
    store.wait_durable(1)
    assert feed.read(9) == []
    store.group_commit.set_bound(1)
    assert [event.key for event in feed.read(9)] == [b"k"]
    store.close()
    with pytest.raises(Closed):
        feed.read(9)


def test_a_feed_of_slots_raises_log_gone_where_one_of_them_arrived() -> None:
    """What changed in it before was told elsewhere."""
    store = open_store(MemoryEnv())
    taken = put(OWN_KEYSPACE, TAKEN_KEY, b"a0 1-1 10-20")
    store.wait(store.write(Batch(None, [taken])))
    for slots, is_told in (("0-9,21-30", True), ("20-30", False)):
        feed = Feed(store, Scope(0, slots=Slots.read(slots).flags), read_feed_position("0-0"))
        if is_told:
            assert feed.read(9) == []
        else:
            with pytest.raises(LogGone, match="slots were moved to this shard at 1-1"):
                feed.read(9)
    store.close()


def test_the_events_of_a_batch_of_range_deletions_take_one_pass_over_it() -> None:
    class Counted(list[Change]):
        passes = 0

        def __iter__(self):
            self.passes += 1
            return super().__iter__()

    changes = Counted(delete_range(0, b"%d:" % n, b"%d;" % n) for n in range(9))
    assert len(list(events_of(changes, Scope(0), read_feed_position("1-1"), 0))) == 9
    assert changes.passes <= 1


def test_a_feed_raises_log_gone_at_swapdb_or_restarts_with_a_copy() -> None:
    store = open_store(MemoryEnv())
    store.wait(store.write(Batch(None, [put(1, b"k", b"v"), swap(0, 1)])))
    with pytest.raises(LogGone, match=r"SWAPDB .*: begin with a snapshot$"):
        told(store, b"", "0-0")  # a feed from the log's beginning would meet it again
    feed = Feed(store, Scope(0), read_feed_position("0-0"), may_copy=True)
    assert [event.kind for event in feed.read(9)] == ["delete_range", "put"]
    store.close()


@pytest.mark.parametrize("engine", VARIANTS)
def test_a_copy_that_is_read_late_has_a_key_whose_deadline_was_removed(engine: str) -> None:
    env = MemoryEnv()
    store = open_store(env, engine)
    store.wait(store.write(Batch(None, [put(0, b"k", b"v", store.now_ms() + 10)])))
    feed = Feed(store, Scope(0), None, may_copy=True)
    store.wait(store.write(Batch(None, [expire(0, b"k", 0)])))
    env.advance(20)
    copy: dict[bytes, bytes] = {}
    for event in feed.read(9):
        event.apply(copy)
    assert copy == held(store, b"k") == {b"k": b"v"}
    store.close()


def test_a_copy_that_is_read_late_lacks_the_keys_of_a_slot_that_had_left() -> None:
    store = open_store(MemoryEnv(), "memory")
    store.wait(store.write(Batch(None, [put(0, b"own", b"v"), put(0, b"left", b"stale")])))
    store.serve(Slots(1 << slot_of(b"own")).flags, 0)
    feed = Feed(store, Scope(0), None, may_copy=True)
    store.wait(store.write(Batch(None, [delete(0, b"left")])))
    store.serve(None, 0)
    assert [event.key for event in feed.read(9) if event.kind == "put"] == [b"own"]
    store.close()


@pytest.mark.parametrize("engine", VARIANTS)
def test_a_copy_has_a_key_that_a_running_command_can_still_see(engine: str) -> None:
    env = MemoryEnv()
    store = open_store(env, engine)
    began_ms = store.now_ms()
    store.wait(store.write(Batch(None, [put(0, b"k", b"v", began_ms + 10)])))
    store.expiry.began_ms = lambda: began_ms  # as a server does during a script
    env.advance(20)
    feed = Feed(store, Scope(0), None, may_copy=True)
    store.wait(store.write(Batch(None, [expire(0, b"k", 0)])))
    copy: dict[bytes, bytes] = {}
    for event in feed.read(9):
        event.apply(copy)
    assert copy == held(store, b"k") == {b"k": b"v"}
    store.close()


def test_removed_logs_are_refused_and_a_copy_holds_the_logs_it_needs() -> None:
    store = open_store(MemoryEnv(), replica_log_bytes=0)
    for number in range(600):
        store.wait(store.write(Batch(None, [put(0, b"k%03d" % number, b"v")])))
    copying = Feed(store, Scope(0), None, may_copy=True)
    first = copying.read(100)
    store.checkpoint()
    store.wait(store.write(Batch(None, [put(0, b"later", b"v")])))
    store.checkpoint()
    with pytest.raises(LogGone, match="begin with a snapshot, or after 1-600"):
        told(store, b"", "1-5")
    with pytest.raises(LogGone, match="2-601 is not in this store"):  # of a diverged history
        told(store, b"", "2-601")
    keys = [event.key for event in [*first, *copying.read(10_000)]]
    keys += [event.key for event in copying.read(10_000)]
    assert keys == [b"", *[b"k%03d" % number for number in range(600)], b"later"]
    store.close()


@pytest.mark.parametrize("operation", ["open", "read"])
def test_a_read_error_skips_no_event_and_is_raised_by_every_later_read(operation: str) -> None:
    env = FaultyEnv(MemoryEnv())
    store = open_store(env, replica_log_bytes=1 << 30)
    keys = [b"%d" % number for number in range(3)]
    for key in keys:
        store.wait(store.write(Batch(None, [put(0, key, b"v")])))
        store.checkpoint()
    for nth in itertools.count(1):
        fault = env.add(Fault(operation, "*/logfile.*", nth, errno.EMFILE))
        feed, events = Feed(store, Scope(0), read_feed_position("0-0")), list[Event]()
        try:
            while more := feed.read(9):
                events += more
        except OSError:
            with pytest.raises(OSError, match="Too many open files"):
                feed.read(9)
        env.clear()
        assert [event.key for event in events + told(store, b"", feed.position)] == keys
        if not fault.fired:
            break
    assert nth > len(keys)
    store.close()


@pytest.mark.parametrize("checkpoints", [1, 2])
@pytest.mark.parametrize("limit", [1, 9])
def test_a_feed_that_has_read_all_goes_on_after_its_log_was_removed(
    checkpoints: int, limit: int
) -> None:
    store = open_store(MemoryEnv())
    feed = Feed(store, Scope(0), read_feed_position("0-0"), holds=True)
    for key in (b"a", b"b", b"c"):
        store.wait(store.write(Batch(None, [put(0, key, b"v")])))
        assert [event.key for event in feed.read(limit)] == [key]
        for _ in range(checkpoints):
            store.checkpoint()
    store.close()


def test_a_key_that_a_compaction_has_dropped_begins_again_from_nothing_in_all_copies(monkeypatch):
    # Like 0.10.0, the store then logs no deletion for an expired row of a table.
    monkeypatch.setattr(History, "is_kept", False)
    env = MemoryEnv()
    store = open_store(env, "lsm", replica_log_bytes=1 << 30)
    db = DB(store)
    db.set(b"set").add(b"gone")
    db.expire(b"set", 1)
    db.put(b"string", b"gone", ttl=1)
    db.checkpoint()
    env.advance(2000)
    db.compact()
    assert held(store, b"") == {}
    db.set(b"set").update([b"here", b"too"])
    db.list(b"string").append(b"first")
    db.list(b"string").append(b"second")
    copy: dict[bytes, bytes] = {}
    events = told(store, b"", "0-0")
    for event in events:
        event.apply(copy)
    wanted = {key: bytes(value) for key, value in held(store, b"").items()}
    assert copy == wanted
    assert [event.kind for event in events if event.key == b"string"][1:] == ["put", "edit", "edit"]

    replica = open_store(MemoryEnv())
    with closing(store.history.tail(0)) as tail:
        for frame in tail.read(1 << 20):
            replica.write_frame(frame)
    assert {key: bytes(value) for key, value in held(replica, b"").items()} == wanted
    assert not replica.engine.spaces[0].volatile
    replica.close()
    store.close()


def test_a_read_that_close_overtakes_raises_closed(tmp_path, monkeypatch):
    with marram.open(tmp_path, durability="none") as db:

        def close_first(*_):
            monkeypatch.undo()
            db.close()
            raise OSError(errno.EBADF, "the directory's descriptor is closed")

        feed = Feed(db.store, Scope(0, b""), None)
        monkeypatch.setattr("marram.storage.store.read.feed._Cursor._checked_mark", close_first)
        with pytest.raises(Closed):
            feed.read(1)


def test_a_feed_keeps_the_empty_snapshot_of_a_new_store() -> None:
    """The first write begins an epoch, as a failover does, and an empty snapshot is false."""
    with marram.open("/db", env=MemoryEnv()) as db, db.watch(snapshot=True, timeout=0) as changes:
        db.put(b"a", b"1")
        db.delete(b"a")
        assert [event.kind for event in changes] == ["delete_range", "put", "delete"]
