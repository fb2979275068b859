"""commit/positions.py with a bound: durable here, and committed where replicas have it as well."""

from __future__ import annotations

import random
import threading

import pytest

import marram
from marram.errors import OutcomeUnknown, StoreFailed
from marram.foundation.coding.batch import put_of
from marram.foundation.native.key_hashes import KeyHashes
from marram.storage.store.commit.uncommitted import ReplicatingKeys
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.store.replicas import DIRECTORY, open_store, put
from tests.system.crash.history import VARIANTS, options_of


def test_the_committed_position_is_durable_and_within_the_bound() -> None:
    store = open_store(MemoryEnv())
    put(store, b"a")
    assert not store.group_commit.set_bound(1)
    store.write(put_of(None, 0, b"b", b"v"))
    store.write(put_of(None, 0, b"c", b"v"))
    store.wait_durable(3)

    assert (store.positions.durable, store.committed, store.last) == (3, 1, 3)
    assert store.group_commit.set_bound(2), "committed moved"
    assert (store.committed, store.has_uncommitted) == (2, True)
    assert not store.group_commit.set_bound(1)
    assert store.committed == 2, "never back"
    assert store.group_commit.set_bound(9)
    assert (store.committed, store.has_uncommitted) == (3, False)
    put(store, b"d")
    assert store.committed == 4, "within the bound nothing waits"


def test_a_key_is_unsettled_until_the_bound_is_past_its_newest_batch() -> None:
    store = open_store(MemoryEnv())
    store.group_commit.set_bound(0)
    for key in (b"a", b"b", b"a"):
        store.wait_durable(store.write(put_of(None, 0, key, b"v")))
    assert [store.committed_at(key) for key in (b"a", b"b", b"c")] == [3, 2, 0]
    store.group_commit.set_bound(2)
    assert [store.committed_at(key) for key in (b"a", b"b")] == [3, 0]
    store.write(put_of(None, 0, b"b", b"v"))
    assert store.committed_at(b"b") == 4, "in the open group"
    store.group_commit.set_bound(None)
    store.wait(4)
    assert [store.committed_at(key) for key in (b"a", b"b")] == [0, 0]


def test_a_range_holds_every_key_until_it_is_committed() -> None:
    from marram.foundation.coding.batch import Batch, delete_range, put_of

    store = open_store(MemoryEnv())
    store.group_commit.set_bound(0)
    store.wait_durable(store.write(Batch(None, [delete_range(0, b"", None)])))
    store.wait_durable(store.write(put_of(None, 0, b"a", b"v")))
    assert [store.committed_at(key) for key in (b"a", b"z")] == [2, 1]
    store.group_commit.set_bound(1)
    assert [store.committed_at(key) for key in (b"a", b"z")] == [2, 0]


def test_held_keys_are_those_of_a_plain_search() -> None:
    for seed in range(200):
        rng = random.Random(seed)
        held = ReplicatingKeys()
        groups: list[tuple[int, set[bytes], bool]] = []
        last = settled = 0
        for _ in range(30):
            if rng.random() < 0.6:
                last += rng.randrange(1, 4)
                keys = {b"%d" % rng.randrange(6) for _ in range(rng.randrange(4))}
                group = (last, keys, rng.random() < 0.1)
                groups.append(group)
                hashes = KeyHashes()
                hashes.add_all(keys)
                held.add(last, hashes, group[2])
            else:
                settled = max(settled, rng.randrange(last + 1))
                is_empty = held.forget(settled)
                assert is_empty == all(end <= settled for end, _, _ in groups)
            for number in range(6):
                key = b"%d" % number
                expected = max(
                    (end for end, keys, all_ in groups if end > settled and (all_ or key in keys)),
                    default=0,
                )
                assert held.committed_at(key) == expected
        held.forget(last)
        assert not held._positions and not held._groups, "nothing is left behind"


def test_a_wait_ends_with_the_bound_or_its_timeout() -> None:
    env = MemoryEnv(threads=True)
    store = open_store(env)
    store.group_commit.set_bound(0)
    sequence = store.write(put_of(None, 0, b"a", b"v"))
    with pytest.raises(OutcomeUnknown, match="still replicating"):
        store.wait(sequence, 0.01)
    assert store.positions.durable == sequence, "the time goes into waiting for replicas only"
    assert store.failure is None
    done = threading.Event()

    def wait() -> None:
        store.wait(sequence, 60)
        done.set()

    thread = threading.Thread(target=wait)
    thread.start()
    store.group_commit.set_bound(sequence)
    assert done.wait(60)
    thread.join()


def test_a_reader_does_not_see_a_write_before_its_bound() -> None:
    env = MemoryEnv(threads=True)
    db = marram.open(DIRECTORY, env=env)
    db.put(b"k", b"old")
    db.store.group_commit.set_bound(1)
    db.store.write(put_of(None, 0, b"k", b"new"))
    seen: list[bytes | None] = []
    reader = threading.Thread(target=lambda: seen.append(db.get(b"k")))
    reader.start()
    reader.join(0.05)
    assert seen == []
    db.store.group_commit.set_bound(2)
    reader.join(60)
    assert seen == [b"new"]
    db.close()


@pytest.mark.parametrize("engine", VARIANTS)
def test_sync_checkpoint_and_close_do_not_wait_for_replicas(engine: str) -> None:
    env = MemoryEnv()
    store = open_store(env, engine)
    put(store, b"a")
    store.group_commit.set_bound(1)
    store.write(put_of(None, 0, b"b", b"v"))
    store.checkpoint()
    store.write(put_of(None, 0, b"c", b"v"))
    store.sync()
    assert (store.committed, store.positions.durable) == (1, 3)
    pin, mark = store.marked_snapshot()
    assert (pin.position, mark) == (3, store.history.newest())
    store.release(pin)
    assert [f.first_sequence for f in store.history.tail(2).read(1000)] == [3], "replicas get it"
    store.write(put_of(None, 0, b"d", b"v"))
    store.close()
    store = open_store(env, engine)
    assert (store.committed, store.last) == (4, 4)
    store.close()


def test_after_a_failure_only_durable_batches_can_still_be_committed() -> None:
    inner = MemoryEnv()
    env = FaultyEnv(inner)
    db = marram.open(DIRECTORY, env=env, **options_of("memory"))
    store = db.store
    store.group_commit.set_bound(0)
    store.wait_durable(store.write(put_of(None, 0, b"a", b"v")))
    env.add(Fault("sync_data", "*logfile*"))
    store.write(put_of(None, 0, b"b", b"v"))
    with pytest.raises(OutcomeUnknown):
        store.wait_durable(2)
    store.group_commit.set_bound(2)
    assert (store.committed, store.positions.durable) == (1, 1)
    with pytest.raises(StoreFailed):
        store.wait(2)
    db.close()
