"""engines/memory/checkpoint.py: what the memory engine's checkpoint holds, and what it may not."""

from __future__ import annotations

import random
from collections.abc import Iterable
from contextlib import nullcontext
from typing import Any

import pytest

import marram
from marram.errors import Corruption, InvalidArgument
from marram.foundation.coding.batch import Batch, delete, delete_of, edit_of, expire, put, put_of
from marram.foundation.coding.collections import ADD, HASH
from marram.foundation.native.elements import op
from marram.foundation.options import Options
from marram.storage.engines.contract import SLICE_KEYS, Origin, rows_of
from marram.storage.engines.memory import checkpoint
from marram.storage.engines.memory.checkpoint import load_checkpoint, write_checkpoint
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.pins import Snapshot
from marram.storage.engines.sstable.block import Row
from marram.storage.engines.sstable.writer import TableWriter
from marram.storage.store.opening import open_store
from tests.depth import deep
from tests.simulated.disk import MemoryEnv

STORE_ID = bytes(range(16))
ORIGIN = Origin(STORE_ID, 3, 17, 1000)


def load(env: MemoryEnv) -> MemoryEngine:
    engine = MemoryEngine()
    assert load_checkpoint(env, "/db", 5, STORE_ID, engine.spaces) == ORIGIN
    return engine


def write(rows: Iterable[list[Row]]) -> MemoryEnv:
    env = MemoryEnv()
    env.make_dir("/db")
    write_checkpoint(env, "/db", 5, ORIGIN, rows)
    return env


def test_rows_of_all_kinds_in_several_keyspaces_come_back() -> None:
    rows = [
        (keyspace, b"%05d" % number, b"v" * (number % 7 * 200), 5000 * (number % 5 == keyspace), 0)
        for keyspace in (0, 3, 15)
        for number in range(2000)
    ]

    engine = load(write(rows[at : at + 700] for at in range(0, len(rows), 700)))

    found: list[Row] = []
    for keyspace, space in enumerate(engine.spaces):
        space._check()
        for key, held in space.rows(b"", None, 10_000, False):
            value, deadline_ms = (held, 0) if isinstance(held, bytes) else held[:2]
            found.append((keyspace, key, value, deadline_ms, 0))
    assert found == rows


def test_collections_come_back_among_strings_with_the_deadlines_of_their_fields() -> None:
    env = MemoryEnv()
    with marram.open("/db", env=env) as db:
        for size in 1, 5000:
            db.put(b"%d string" % size, bytes(size), ttl=100)
            db.set(b"%d set" % size).add(bytes(size))
            db.hash(b"%d hash" % size).put(b"field", bytes(size))
            db.hash(b"%d hash" % size).expire(b"field", 1)
        db.checkpoint()
    with marram.open("/db", env=env) as db:
        for size in 1, 5000:
            assert (db.get(b"%d string" % size), db.ttl(b"%d string" % size)) == (bytes(size), 100)
            assert db.set(b"%d set" % size) == {bytes(size)}
            assert db.hash(b"%d hash" % size).copy() == {b"field": bytes(size)}
        env.advance(2000)
        assert db.count() == 4


def test_an_unknown_keyspace_is_corruption() -> None:
    env = write([[(15, b"k", b"v", 0, 0), (17, b"k", b"v", 0, 0)]])

    with pytest.raises(Corruption, match="keyspace 17"):
        load(env)


def test_a_key_that_comes_twice_is_corruption() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    file = env.open("/db/checkpoint.5", write=True, create=True)
    writer = TableWriter(file, 5, STORE_ID)
    rows = [(0, b"k", b"new", 0, 0), (0, b"k", b"old", 0, 0)]
    writer.add_many(rows, [2, 1])
    writer.finish({"engine": b"memory", "epoch": 3, "sequence": 17, "time_ms": 1000})

    with pytest.raises(Corruption, match="ascend"):
        load(env)


@pytest.mark.parametrize("seed", range(8))
def test_a_snapshot_by_column_is_the_snapshot_by_row(seed: int) -> None:
    """Also while its keys are changed, removed and expire, and with a clock that moves on."""
    rng = random.Random(seed)
    engine = MemoryEngine()
    keys = [b"%04d" % number for number in range(3 * SLICE_KEYS)]
    timed = seed % 2
    for sequence, key in enumerate(keys, 1):
        engine.apply(
            Batch(None, [put(rng.randrange(2), key, b"old", timed * rng.choice((0, 50, 500)))]),
            sequence,
        )
    pin = engine.snapshot(len(keys))
    if seed % 4 > 1:
        for sequence, key in enumerate(rng.sample(keys, 400), len(keys) + 1):
            change = rng.choice((put(0, key, b"new"), delete(0, key), expire(0, key, 9)))
            engine.apply(Batch(None, [change]), sequence)

    store = open_store("/db", MemoryEnv(), Options())
    expected = [row for rows in rows_of(pin, 100, store.lock, store.check_open) for row in rows]
    store.close()

    found: list[Row] = []
    for keyspace in range(2):
        start: bytes | None = b""
        while start is not None:
            columns, start = pin.stream_columns(keyspace, start, 100, 100)
            for _, batch in [(keyspace, columns)]:
                zeros = [0] * len(batch[0])
                found += zip(
                    [keyspace] * len(zeros),
                    batch[0],
                    batch[1],
                    batch[2] or zeros,
                    batch[3] or zeros,
                    strict=True,
                )

    assert found == expected


@pytest.mark.parametrize("seed", range(deep(50)))
def test_a_checkpoint_has_the_state_it_pinned_whatever_is_written_meanwhile(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Snapshots that others take in between show theirs, too."""
    monkeypatch.setattr(checkpoint, "_SLICE", 7)
    monkeypatch.setattr(checkpoint, "_COPIES", 7)
    rng, engine = random.Random(seed), MemoryEngine()
    sequence = 0
    others: list[tuple[Snapshot, list[Row]]] = []

    def write_some() -> None:
        nonlocal sequence
        for _ in range(rng.randrange(20)):
            sequence += 1
            keyspace, key = rng.randrange(2), b"%03d" % rng.randrange(150)
            value = b"%d" % sequence
            batch = rng.choice(
                (
                    put_of(None, keyspace, key, value),
                    delete_of(None, keyspace, key),
                    edit_of(None, keyspace, b"h" + key, HASH, op(ADD, [b"f", value]), False),
                    Batch(None, [put(keyspace, key, value), expire(keyspace, key, 9999)]),
                )
            )
            engine.apply(batch, sequence)

    def rows_at(pin: Snapshot) -> list[Row]:
        return [row for rows in rows_of(pin, 0, nullcontext(), lambda: None) for row in rows]

    def come_between() -> None:
        write_some()
        if rng.random() < 0.2:
            pin = engine.snapshot(sequence)
            others.append((pin, rows_at(pin)))
        while others and rng.random() < 0.2:
            pin, then = others.pop(rng.randrange(len(others)))
            assert rows_at(pin) == then
            engine.release(pin)

    for _ in range(30):
        write_some()
    context: Any = None
    pin = engine.begin_generation(context, 1, sequence)._pin
    expected = rows_at(pin)

    env = MemoryEnv()
    found = checkpoint._slices_of(pin, 0, nullcontext(), come_between, None, copies=seed % 2 == 1)
    env.make_dir("/db")
    writer = checkpoint.CheckpointWriter(env, "/db", 5, ORIGIN, "none")
    for keyspace, rows in found:
        writer.add_slice(keyspace, rows)
    writer.finish()
    engine.release(pin)

    loaded = load(env)
    assert rows_at(loaded.snapshot(0)) == expected
    for other, then in others:
        assert rows_at(other) == then
        engine.release(other)
    assert not any(space.history or space.ghosts for space in engine.spaces)


def test_a_key_that_was_deleted_during_a_checkpoint_and_written_again_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checkpoint, "_SLICE", 1)
    monkeypatch.setattr(checkpoint, "_COPIES", 1)
    store = open_store("/db", MemoryEnv(), Options())
    for key in (b"a", b"b"):
        store.write(put_of(None, 0, key, b"old"))
    deletion = [delete_of(None, 0, b"b")]
    store.checkpoint(lambda *_: [store.write(deletion.pop()) for _ in deletion[:]])  # a is read
    store.write(put_of(None, 0, b"b", b"new"))
    pin = store.snapshot()
    store.write(put_of(None, 0, b"a", b"new"))
    store.release(pin)
    assert store.engine.spaces[0].get(b"b") == b"new"
    store.close()


def test_columns_of_different_lengths_are_refused() -> None:
    env = MemoryEnv()
    writer = TableWriter(env.open("/t", write=True, create=True), 1, STORE_ID)

    with pytest.raises(InvalidArgument, match="same length"):
        writer.add_columns(0, [b"a", b"b"], [b"1"])


def test_an_empty_column_adds_no_row() -> None:
    env = MemoryEnv()
    writer = TableWriter(env.open("/t", write=True, create=True), 1, STORE_ID)

    writer.add_columns(0, [], [])
    writer.add_columns(0, [b"a", b"b"], [b"1", b"2"], [0, 5])

    assert writer.finish({}).rows == 2
