"""A quick estimate may be off, but it never hides a keyspace that has keys."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

import marram
from marram.storage.engines.contract import ANY
from marram.storage.engines.lsm.write import flush_steps

ENGINES = pytest.mark.parametrize("engine", ["memory", "lsm"])


@pytest.fixture(autouse=True)
def few_keys_make_the_count_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flush_steps, "_RESOLVE_ALWAYS", 20)


@ENGINES
def test_keyspaces_that_share_a_table_have_their_own_figures(tmp_path: Path, engine: str) -> None:
    sizes = {0: 1, 1: 300, 15: 2}
    with marram.open(tmp_path, engine=engine, durability="none") as db:
        for number, size in sizes.items():
            db.keyspace(number).put_many({b"%d/%d" % (number, n): b"v" for n in range(size)})
        db.checkpoint()

        figures = db.stats()["keyspaces"]
        assert {int(number): each["keys"] for number, each in figures.items()} == sizes
        assert figures["1"]["data_bytes"] > 50 * figures["0"]["data_bytes"] > 0
        for number, size in sizes.items():
            sample = db.store.engine.spaces[number].sample(2, random.Random(1).randrange, ANY)
            assert [key.split(b"/")[0] for key, _ in sample] == [b"%d" % number] * min(2, size)


@ENGINES
@pytest.mark.slow
def test_a_keyspace_with_keys_is_never_taken_for_empty(tmp_path: Path, engine: str) -> None:
    draw = random.Random(1)
    with marram.open(tmp_path, engine=engine, durability="none") as db:
        for _ in range(150):
            space, first = db.keyspace(draw.choice([0, 1, 2, 15])), draw.randrange(60)
            keys = [b"%03d" % n for n in range(first, first + draw.choice([1, 30]))]
            step = draw.randrange(10)
            if step < 4:
                space.put_many(dict.fromkeys(keys, b"v"))
            elif step < 6:
                for key in keys:
                    space.delete(key)
            elif step == 6:
                with space.batch() as batch:
                    batch.delete_range(keys[0], b"1")
            elif step == 7:
                space.clear()
            else:
                db.checkpoint()

            listed = db.stats()["keyspaces"]
            for number in (0, 1, 2, 15):
                present = {key for key, _ in db.keyspace(number).scan()}
                assert not present or listed[str(number)]["data_bytes"] > 0
                assert db.store.reader(number).random_key(first) in (present or {None})


def test_eviction_reaches_a_keyspace_that_shares_its_tables(tmp_path: Path) -> None:
    with marram.open(tmp_path, engine="lsm", durability="none") as db:
        db.put(b"setting", b"v")
        db.keyspace(1).put_many({b"%d" % n: random.Random(n).randbytes(500) for n in range(400)})
        db.checkpoint()
    bound = {"max_bytes": 250_000, "eviction": "random"}
    with marram.open(tmp_path, durability="none", **bound) as db:
        db.keyspace(2).put(b"large", bytes(150_000))
        assert 0 < db.keyspace(1).count() < 400
