"""Scans jump over the ranges in which they found only tombstones, and still show every key."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

import pytest

from marram.api.embedded.db import DB
from marram.foundation.coding.batch import Batch, delete, delete_range
from marram.storage.engines.lsm.read.emptied import LONG_RUN, MAX_RANGES
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv
from tests.storage.engines.lsm.stores import engine_of, freeze, open_lsm

KEYS = [b"%04d" % n for n in range(8 * LONG_RUN)]


@pytest.fixture
def db() -> Iterator[DB]:
    with open_lsm(durability="none") as store:
        yield store


def remove(db: DB, keys: list[bytes]) -> None:
    db.store.write(Batch(None, [delete(0, key) for key in keys]))


def emptied(db: DB) -> list[bytes]:
    return [bound[1:] for bound in engine_of(db).map.tree.active.emptied.bounds]


@pytest.mark.parametrize("reverse", [False, True])
def test_a_long_run_is_remembered_grows_and_outlasts_a_flush(db: DB, reverse: bool) -> None:
    db.put_many(dict.fromkeys(KEYS, b""))
    db.checkpoint()
    remove(db, KEYS[1:LONG_RUN] + KEYS[100:200])
    assert len(list(db.scan(reverse=reverse))) == len(KEYS) - LONG_RUN + 1 - 100
    assert emptied(db) == [b"0100", b"0199\0"]

    db.checkpoint()
    remove(db, KEYS[200:240])
    list(db.scan(reverse=reverse))

    assert emptied(db) == [b"0100", b"0239\0"]


WRITES: dict[str, Callable[[DB, bytes], object]] = {
    "put": lambda db, key: db.put(key, b"1"),
    "many": lambda db, key: db.put_many({key: b"1", b"other": b""}),
    "hash": lambda db, key: db.hash(key).update({b"field": b"1"}),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_key_that_is_written_into_an_emptied_range_is_found(db: DB, write: str) -> None:
    remove(db, KEYS)
    assert not list(db.scan())

    WRITES[write](db, b"0100")

    assert emptied(db) == [b"0000", b"0100", b"0100\0", KEYS[-1] + b"\0"]
    assert engine_of(db).spaces[0].keys(b"", b"1", 9, False) == [b"0100"]


def test_an_expired_key_ends_a_run() -> None:
    env = MemoryEnv()
    with open_lsm(env, durability="none") as db:
        remove(db, KEYS)
        db.put(b"0100", b"", ttl=1)
        env.advance(2000)

        assert not list(db.scan())
        assert engine_of(db).spaces[0].keys(b"", None, 9, False) == [b"0100"]


@pytest.mark.parametrize("between", [DB.__len__, DB.clear, DB.checkpoint])
def test_a_scan_of_a_snapshot_hides_no_newer_key(db: DB, between: Callable[[DB], object]) -> None:
    db.put(b"first", b"")
    remove(db, KEYS)
    with db.snapshot() as snapshot:
        between(db)
        db.put(b"0100", b"new")

        assert not list(snapshot.scan(b"0"))

    assert list(db.scan(b"0")) == [(b"0100", b"new")]


def test_too_many_ranges_are_forgotten(db: DB) -> None:
    remove(db, KEYS)
    assert not list(db.scan())
    keys = [b"0100-%04d" % n for n in range(MAX_RANGES)]

    db.put_many(dict.fromkeys(keys, b""))

    assert emptied(db) == []
    assert list(db.keys()) == keys


@pytest.mark.slow
@pytest.mark.parametrize("number", range(deep(15)))
def test_scans_agree_with_a_dict_whatever_was_emptied(db: DB, number: int) -> None:
    chosen = random.Random(f"{SEED} {number}")
    model: dict[bytes, bytes] = {}
    snapshots = [(db.snapshot(), dict(model))]
    most_bounds = 0
    for step in range(150):
        start = chosen.randrange(len(KEYS) - 2)
        keys = KEYS[start : start + chosen.choice([2, 40, 100, 200])]
        kind = chosen.choice(["put", "put", "delete", "delete", "delete", "range", "other"])
        if kind == "put":
            model |= (written := dict.fromkeys(keys[:: chosen.choice([1, 70])], b"%d" % step))
            db.put_many(written)
        elif kind == "other":
            chosen.choice([DB.checkpoint, DB.checkpoint, DB.compact, freeze])(db)
        else:
            if kind == "delete":
                remove(db, keys)
            else:
                db.store.write(Batch(None, [delete_range(0, keys[0], keys[-1] + b"\0")]))
            model = {key: value for key, value in model.items() if not keys[0] <= key <= keys[-1]}
        if chosen.random() < 0.2:
            snapshots.append((db.snapshot(), dict(model)))
        if len(snapshots) > 3:
            snapshots.pop(0)[0].close()
        for view, then in (chosen.choice(snapshots), (db, model)):
            low = chosen.choice([b"", chosen.choice(KEYS)])
            limit, reverse = chosen.choice([None, 1, 5]), chosen.random() < 0.5
            rows = sorted([row for row in then.items() if row[0] >= low], reverse=reverse)
            assert list(view.scan(start=low, reverse=reverse, limit=limit)) == rows[:limit]
        most_bounds = max(most_bounds, len(emptied(db)))
    assert len(db) == len(model)
    assert most_bounds >= 4
    for snapshot, _ in snapshots:
        snapshot.close()
