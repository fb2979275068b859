"""The memory engine counts a range in its map, and gets what a scan would get."""

from __future__ import annotations

import itertools

import pytest

import marram
from marram.storage.store.read import counting
from marram.storage.store.read.counting import Counted, count_at_once
from tests.simulated.disk import MemoryEnv


def test_a_range_is_counted_at_once_as_by_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    env = MemoryEnv()
    with marram.open("/db", env=env) as db:
        db.put_many({b"%03d" % number: b"v" for number in range(300)})
        db.put(b"100-expired", b"v", ttl=1)
        db.hash(b"100-hash").put(b"field", b"v")
        db.set(b"100-set").add(b"member")
        with db.snapshot():
            db.delete(b"101")
            env.advance(2000)
            bounds = itertools.product((b"0", b"100", b"4"), (b"05", b"102", None))
            cases = [
                Counted(0, start, stop, counting.type_number(name))
                for (start, stop), name in itertools.product(bounds, (None, "string", "hash"))
            ]
            at_once = [count_at_once(db.store, each) for each in cases]
            monkeypatch.setattr(counting, "_count_in_map", lambda *_: None)
            assert at_once == [counting.count(db.store, each)[0] for each in cases]


def test_a_long_range_is_left_to_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counting, "_RANGE_KEYS_MAX", 200)
    with marram.open("/db", env=MemoryEnv()) as db:
        db.put_many({b"%03d" % number: b"v" for number in range(300)})
        assert count_at_once(db.store, Counted(0, b"100")) == 200
        assert count_at_once(db.store, Counted(0, b"099")) is None
        assert db.count(start=b"099") == 201


def test_a_hash_whose_fields_have_expired_is_not_counted() -> None:
    env = MemoryEnv()
    with marram.open("/db", env=env) as db:
        db.hash(b"h").put(b"field", b"v")
        db.hash(b"h").expire(b"field", 1)
        assert db.count(b"h") == 1
        env.advance(2000)
        assert db.count(b"h") == 0
