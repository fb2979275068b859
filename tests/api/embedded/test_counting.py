"""Counts and lists of keys agree with `in`, wherever the engine keeps a value."""

from __future__ import annotations

import pytest

import marram
from marram.foundation.options import ENGINES
from marram.testing import FakeClock


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("value_bytes", [1, 10_000], ids=["small", "in a blob"])
def test_a_hash_ends_with_its_last_field(tmp_path, engine, value_bytes):
    clock = FakeClock()
    with marram.open(tmp_path, engine=engine, durability="none", env=clock.env) as db:
        for key in (b"cart/ended", b"cart/kept"):
            db.hash(key).put(b"brief", bytes(value_bytes))
            db.hash(key).expire(b"brief", 60)
        db.hash(b"cart/kept").put(b"lasting", bytes(value_bytes))
        db.checkpoint()
        assert db.keys_of("hash") == [b"cart/ended", b"cart/kept"]
        clock.advance(61)
        assert db.keys_of("hash") == db.keys_of("hash", limit=1) == [b"cart/kept"]
        assert db.count(b"cart/") == db.count(type="hash") == len(db) == 1
        assert b"cart/ended" not in db
