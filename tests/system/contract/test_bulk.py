"""load() and count() on every kind of handle."""

from __future__ import annotations

import asyncio
import weakref

import pytest

import marram
from marram.api.handles import loading
from marram.server.control import snapshots
from tests.api.client.faces import FOREIGN

ROWS = 9000  # more than one batch


@pytest.mark.slow
def test_load_stores_what_a_generator_yields_and_count_finds_any_range(db, face, monkeypatch):
    monkeypatch.setattr(snapshots, "_COUNTED_KEYS", 1)
    rows = 300 if face.removeprefix("Async") in FOREIGN else ROWS

    assert db.load((b"%04d" % n, b"v%d" % n) for n in range(rows)) == rows

    assert db.get(b"%04d" % (rows - 1)) == b"v%d" % (rows - 1)
    assert db.count() == db.count(start=b"0") == rows
    assert db.count(b"01") == db.count(b"01", type="string") == 100
    assert db.count(start=b"0010", stop=b"0020") == 10
    assert db.count(b"01", stop=b"0150") == 50
    assert db.count(b"x") == db.count(stop=b"") == db.count(start=b"1", stop=b"0") == 0


def test_load_takes_a_mapping_a_ttl_and_buffers_that_are_reused(db):
    def reused():
        buffer = bytearray(1)
        for buffer[0] in b"ab":
            yield buffer, buffer

    assert db.load({}) == 0
    assert db.load({b"k": b"v"}, ttl=60) == 1
    assert db.load(reused()) == 2

    assert dict(db.scan()) == {b"a": b"a", b"b": b"b", b"k": b"v"}
    assert 0 < db.ttl(b"k") <= 61
    with pytest.raises(marram.InvalidType, match="encode"):
        db.load([("text", b"v")])


def check_only_pairs_are_taken(store) -> None:
    for item in (None, 7, b"key", (b"k",), (b"k", b"v", 60)):
        with pytest.raises(marram.InvalidType, match=r"^item 3 is not a pair: .*give a mapping"):
            store(iter([(b"a", b"1"), (b"b", b"2"), item]))
    with pytest.raises(marram.InvalidType, match="of type int; give a mapping"):
        store(7)


def test_an_item_that_is_no_pair_is_refused_with_its_number(db, face):
    check_only_pairs_are_taken(db.load)
    check_only_pairs_are_taken(db.put_many)
    if not face.startswith("Async"):  # their views have to be awaited
        check_only_pairs_are_taken(db.typed(bytes, bytes).load)

    assert db.count() == 0


def test_a_load_refuses_keys_and_values_that_put_refuses(tmp_path):
    with marram.open(tmp_path, max_key_bytes=4, max_value_bytes=4) as db:
        for pair, why in ((b"", b""), "empty"), ((b"12345", b""), "key"), ((b"k", bytes(5)), "val"):
            with pytest.raises(marram.InvalidArgument, match=why):
                db.load([(b"1234", b"1234"), pair])
        assert db.load([(b"1234", b"1234")]) == len(db) == 1


def test_the_items_of_a_load_are_numbered_across_its_batches():
    items = [(b"k", b"v")] * 9 + [(b"k", "text")]

    async def slowly():
        for item in items:
            yield item

    async def cut():
        return [batch async for batch in loading.async_batches(slowly(), loading.Portion(4, 99))]

    with pytest.raises(marram.InvalidType, match=r"^item 10: the value is a str"):
        list(loading.batches(items, loading.Portion(4, 99)))
    with pytest.raises(marram.InvalidType, match=r"^item 10: the value is a str"):
        asyncio.run(cut())


def test_count_tells_the_types_apart(db, face):
    db.put(b"k1", b"v" * 100)
    if face.removeprefix("Async") not in FOREIGN:
        db.set(b"k2").add(b"m" * 100)
    if face == "DB-lsm":
        db.checkpoint()  # both values are in a blob now
    sets = int(face.removeprefix("Async") not in FOREIGN)

    assert [db.count(b"k", type=name) for name in (None, "string", "set", "hash")] == [
        1 + sets,
        1,
        sets,
        0,
    ]
    with pytest.raises(marram.InvalidArgument, match="choose from: string"):
        db.count(type="text")


def test_a_batch_of_load_is_bounded_in_rows_and_in_bytes():
    pairs = [(b"k", b"")] * 5 + [(b"k", b"v" * 6)] * 3

    sizes = [len(batch) for batch in loading.batches(pairs, loading.Portion(4, 10))]

    assert sizes == [4, 3, 1]


@pytest.mark.slow
def test_load_keeps_no_pair_that_it_has_written(tmp_path):
    class Value(bytearray):
        pass

    alive = weakref.WeakValueDictionary()

    def pairs(db):
        for number in range(3 * ROWS):
            assert number - len(db) <= loading.PORTION.rows
            assert len(alive) < 3
            alive[number] = value = Value(b"v")
            yield b"%d" % number, value

    with marram.open(tmp_path, durability="none") as db:
        assert db.load(pairs(db)) == len(db) == 3 * ROWS


def test_an_asynchronous_load_reads_an_asynchronous_iterable_and_lets_other_tasks_run(tmp_path):
    async def pairs():
        for number in range(2 * ROWS):
            yield b"%d" % number, b"v"

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            loader = asyncio.create_task(db.load(pairs()))
            await asyncio.sleep(0)
            assert 0 < await db.count() < 2 * ROWS
            assert await loader == await db.count() == 2 * ROWS

    asyncio.run(main())


def test_an_asynchronous_dict_loads_the_items_of_another_and_not_its_keys(tmp_path):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            await (old := db.dict("old")).put_many({"de": 49, "dk": 45})
            async with db.snapshot() as snapshot:
                for number, source in enumerate((old, old.on(snapshot), old.items())):
                    new = db.dict(f"new{number}")
                    assert await new.load(source) == 2
                    assert [item async for item in new.items()] == [("de", 49), ("dk", 45)]

    asyncio.run(main())


def test_other_tasks_run_between_the_chunks_of_a_scan_in_this_process(tmp_path):
    async def check(reader):
        turns = []
        async for ((key, _),) in reader.scan_chunks(chunk=1):
            assert len(turns) == int(key)
            asyncio.get_running_loop().call_soon(turns.append, key)
        assert len(turns) == 2  # a scan does not suspend at its end, so a short one never does

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            await db.put_many({b"0": b"", b"1": b"", b"2": b""})
            async with db.snapshot() as snapshot, db.transaction() as transaction:
                for reader in (db, snapshot, transaction):
                    await check(reader)

    asyncio.run(main())
