"""Many batches at once leave a map as one after the other does: what replaying a log rests on."""

from __future__ import annotations

import random
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from marram.foundation.coding.batch import (
    Batch,
    Change,
    Gatherer,
    delete,
    delete_range,
    encode,
    expire,
    patch,
    put,
    swap,
)
from marram.foundation.options import Options
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.space import Space
from marram.storage.store.opening import open_store
from tests.depth import deep
from tests.simulated.disk import MemoryEnv

keys = st.sampled_from([b"%d" % number for number in range(12)])
spaces = st.integers(0, 2)
deadlines = st.sampled_from([0, 0, 500, 5000])
changes = st.one_of(
    st.builds(put, spaces, keys, st.binary(max_size=4)),
    st.builds(put, spaces, keys, st.binary(max_size=4)),
    st.builds(put, spaces, keys, st.binary(max_size=4), deadlines),
    st.builds(delete, spaces, keys),
    st.builds(delete, spaces, keys),
    st.builds(expire, spaces, keys, deadlines),
    st.builds(patch, spaces, keys, st.integers(0, 6), st.binary(max_size=3)),
    st.builds(delete_range, spaces, keys | st.just(b""), st.none() | keys),
    st.builds(swap, spaces, spaces),
)
batches = st.lists(st.lists(changes, min_size=1, max_size=3), max_size=25)


def state_of_space(space: Space) -> list[Any]:
    """All that two spaces have to agree on."""
    space._check()
    rows = space.rows(b"", None, 100_000, False)
    due = sorted(space.due(10_000, 100_000))
    return [rows, space.data_bytes, space.volatile, due]


def replay(engine: MemoryEngine, logged: list[list[Change]], last: int) -> None:
    """Apply batches as recovery does."""
    gatherer, data, at = Gatherer(), b"....".join([b"", *map(encode, logged)]), 0
    for batch in logged:
        at += 4
        end = at + len(encode(batch))
        gatherer.take(data, at, end)
        at = end
    for gathered in gatherer.batches:
        engine.apply(gathered, last)


@settings(max_examples=deep(200))
@given(batches, batches, batches)
def test_the_memory_engine_is_replayed_to_the_state_that_apply_left(
    before: list[list[Change]], first: list[list[Change]], second: list[list[Change]]
) -> None:
    applied, replayed = MemoryEngine(), MemoryEngine()
    for sequence, batch in enumerate(before, 1):  # as a checkpoint would have loaded it
        applied.apply(Batch(None, batch), sequence)
        replayed.apply(Batch(None, batch), sequence)
    for sequence, batch in enumerate(first + second, len(before) + 1):
        applied.apply(Batch(None, batch), sequence)
    replay(replayed, first, len(before) + len(first))
    replay(replayed, second, len(before) + len(first) + len(second))

    assert list(map(state_of_space, replayed.spaces)) == list(map(state_of_space, applied.spaces))


def test_a_replica_leaves_few_keys_for_one_call_to_sort() -> None:
    """Rule turns-end-in-time. That call may be a checkpoint's, or a new leader's first write."""
    engine = MemoryEngine()
    for first in range(0, 10_000, 1000):
        replay(engine, [[put(0, b"%d" % number, b"")] for number in range(first, first + 1000)], 1)
        assert engine.spaces[0].map._unsorted() < 5000


def test_thousands_of_keys_are_replayed_as_one_by_one() -> None:
    rng = random.Random(5)
    engine, model = MemoryEngine(), dict[bytes, bytes]()
    engine.apply(Batch(None, [put(0, b"%05d" % number, b"", 9) for number in range(50)]), 1)
    for _ in range(3):
        logged = []
        for _ in range(9000):
            key, value = b"%05d" % rng.randrange(20_000), bytes(rng.choice((8, 9, 40, 1100)))
            logged.append([put(0, key, value)])
            model[key] = value
        replay(engine, logged, 2)
    engine.end_replay()

    space = engine.spaces[0]
    space._check()
    left = {b"%05d" % number for number in range(50)} - model.keys()
    assert [row for row in space.rows(b"", None, 10**6, False) if row[0] not in left] == sorted(
        model.items()
    )
    assert space.volatile == len(left)
    assert all(space.get(key) == value for key, value in model.items())


def test_put_many_brings_back_keys_that_only_a_snapshot_sees() -> None:
    engine = MemoryEngine()
    found = [b"%04d" % number for number in range(400)]
    engine.apply(Batch(None, [put(0, key, b"1") for key in found]), 1)
    pin = engine.snapshot(1)
    engine.apply(Batch(None, [delete(0, key) for key in found]), 2)

    replay(engine, [[put(0, key, b"2")] for key in found], 3)

    engine.spaces[0]._check()
    assert pin.get_many(0, found) == [b"1"] * 400
    assert engine.spaces[0].get_many(found) == [b"2"] * 400


def lsm_state(engine: Any, flushed: int, last: int) -> list[Any]:
    """All that two engines have to agree on; flushed: the last batch that the tables hold."""
    memtable = engine.map.tree.active
    # A replayed one may have a later batch's number: it hides what the tables hold all the same.
    assert all(flushed < deletion.sequence <= last for deletion in memtable.ranges.deletions)
    deletions = [deletion[:3] for deletion in memtable.ranges.deletions]
    found: list[Any] = [[space.number for space in engine.spaces], deletions]
    for space, tally in zip(memtable.spaces, memtable.tallies, strict=True):
        space._check()
        counts = {
            name: getattr(tally, name) for name in ("keys", "volatile", "cleared", "is_unknown")
        }
        rows = space.rows(b"", None, 1000, False)
        found.append((rows, space.data_bytes, counts, tally.unsure()))
    return found


@settings(max_examples=deep(60))
@given(batches, batches)
def test_a_memtable_is_replayed_to_the_state_that_apply_left(
    flushed: list[list[Change]], logged: list[list[Change]]
) -> None:
    options = Options(engine="lsm")
    env = MemoryEnv()
    store = open_store("/db", env, options)
    for batch in flushed:
        store.write(Batch(None, batch))
    store.checkpoint()
    for batch in logged:
        store.write(Batch(None, batch))
    last = store.last
    expected = lsm_state(store.engine, len(flushed), last)
    store.close()

    store = open_store("/db", env, options)

    assert lsm_state(store.engine, len(flushed), last) == expected
    store.close()
