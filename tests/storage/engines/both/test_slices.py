"""Reads that go beyond one slice of keys, or one read of values, miss nothing at the seams."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import marram
from marram.storage.engines.contract import SLICE_KEYS
from tests.simulated.disk import MemoryEnv

KEYS = [b"%04d" % number for number in range(2 * SLICE_KEYS + 1)]


@pytest.fixture(params=["memory", "lsm"])
def db(request: pytest.FixtureRequest) -> Iterator[marram.DB]:
    with marram.open("/data", env=MemoryEnv(), engine=request.param) as opened:
        yield opened


@pytest.mark.parametrize("change", ["put", "delete", "delete_range"])
def test_a_change_anywhere_in_a_long_range_that_was_read_is_a_conflict(
    db: marram.DB, change: str
) -> None:
    db.put_many(dict.fromkeys(KEYS, b"old"))
    for key in (KEYS[SLICE_KEYS - 1], KEYS[SLICE_KEYS], KEYS[-1]):
        transaction = db.transaction()
        transaction.put(b"count", b"%d" % len(list(transaction.scan(start=b"0", stop=b"9"))))
        with db.batch() as batch:
            operands = {"put": [b"new"], "delete": [], "delete_range": [key + b"\0"]}[change]
            getattr(batch, change)(key, *operands)
        with pytest.raises(marram.Conflict):
            transaction.commit()


def test_a_snapshot_keeps_its_versions_when_older_ones_are_closed(db: marram.DB) -> None:
    snapshots = []
    for number in range(6):
        with db.batch() as batch:
            batch.put(b"changes", b"%d" % number)
            batch.put(b"comes and goes", b"v") if number % 2 else batch.delete(b"comes and goes")
            batch.put(b"first", b"v") if number == 0 else batch.delete(b"first")
        snapshots.append((db.snapshot(), dict(db.scan())))
    while snapshots:
        assert all(dict(snapshot.scan()) == data for snapshot, data in snapshots)
        snapshots.pop(0)[0].close()
        db.put(b"later", b"v")
    assert list(db) == [b"changes", b"comes and goes", b"later"]


def test_a_range_deletion_removes_a_hash_that_has_fields_with_deadlines(db: marram.DB) -> None:
    db.hash(b"h").put(b"f", b"old")
    assert db.hash(b"h").expire(b"f", 1)
    with db.batch() as batch:
        batch.delete_range(b"a", b"z")
    db.hash(b"h").put(b"f", b"new")
    db.store.env.advance(2000)
    db.checkpoint()
    assert dict(db.hash(b"h")) == {b"f": b"new"}


def test_values_of_more_than_one_read_are_scanned_and_compacted_whole(db: marram.DB) -> None:
    data = {b"%02d" % number: b"%02d" % number * 100_000 for number in range(20)}
    db.put_many(data)
    db.checkpoint()
    assert dict(db.scan()) == data
    for key in list(data)[:13]:
        del db[key], data[key]
    db.compact()
    assert dict(db.scan(reverse=True)) == data
