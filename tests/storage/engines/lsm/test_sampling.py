"""Samples of a small keyspace whose tables are mostly deleted rows."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.storage.engines.contract import ANY, VOLATILE
from marram.storage.engines.lsm import sampling

LIVE = [b"%03d" % number for number in range(40)]


@pytest.fixture
def space(tmp_path: Path) -> Iterator[Any]:
    """240 rows, of which 40 are live. The first four keys have a deadline."""
    with marram.open(tmp_path, engine="lsm", durability="none") as db:
        for number in range(140):
            db.put(b"%03d" % number, b"v", ttl=1000 if number < 4 else None)
        db.checkpoint()
        for number in range(40, 140):
            db.delete(b"%03d" % number)
        yield db._store.engine.spaces[0]


@pytest.mark.parametrize(("among", "wanted"), [(ANY, LIVE), (VOLATILE, LIVE[:4])])
def test_a_sample_of_all_keys_looks_each_live_one_up_once(
    space: Any, monkeypatch: pytest.MonkeyPatch, among: int, wanted: list[bytes]
) -> None:
    candidates, looked_up = sampling._candidates, []
    monkeypatch.setattr(
        sampling, "_candidates", lambda *at: looked_up.extend(candidates(*at)) or looked_up
    )
    found = space.sample(50, random.Random(1).randrange, among)
    assert sorted(looked_up) == LIVE
    assert sorted(key for key, _ in found) == wanted


def test_a_sample_of_most_keys_prefers_none(space: Any) -> None:
    draw = random.Random(1).randrange
    seen = Counter(key for _ in range(200) for key, _ in space.sample(30, draw, ANY))
    assert all(125 < seen[key] < 175 for key in LIVE)
