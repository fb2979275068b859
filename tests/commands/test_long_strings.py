"""A long string changes in place, unless a snapshot or a reply still has its old value."""

from __future__ import annotations

from contextlib import closing
from random import Random

import pytest

from marram import compiled
from marram.foundation.coding.entry import Stored, patched
from marram.storage.engines.lsm import batches
from marram.storage.engines.memory import space
from tests.depth import SEED
from tests.server.node import harness

on_both_engines = pytest.mark.parametrize("engine_name", harness.ENGINES)


@on_both_engines
def test_snapshots_and_replies_keep_their_values_while_a_string_changes(engine_name: str) -> None:
    random, model = Random(SEED), bytearray()
    snapshots: dict[int, bytes] = {}
    replies: list[tuple[bytes, bytes]] = []
    with closing(harness.World(engine=engine_name)) as world:
        client = world.client()
        for _ in range(400):
            data = random.randbytes(random.randint(1, 40))
            offset = max(1000, len(model) + random.randint(-60, 30))
            model = model.ljust(offset, b"\0")
            model[offset : offset + len(data)] = data
            assert client("SETRANGE", "k", offset, data) == len(model)
            assert client("GET", "k") == model
            for snapshot, value in snapshots.items():
                assert client("SNAPSHOT", "GET", snapshot, "k") == [value]
            match random.randrange(25):
                case 0 | 1 if len(snapshots) < 3:
                    snapshots[client("SNAPSHOT", "OPEN")[0]] = bytes(model)
                case 2 | 3 if snapshots:
                    client("SNAPSHOT", "CLOSE", snapshot := random.choice([*snapshots]))
                    del snapshots[snapshot]
                case 4:
                    replies.append((client("GET", "k"), bytes(model)))
                case 5:
                    client("EXPIRE", "k", 900)
                case 6:
                    client("BGSAVE")
                case 7:
                    world.settle()
                case 8:
                    client("DEL", "k")
                    model.clear()
        client("APPEND", "k", "end")
    assert all(reply == value for reply, value in replies)
    with closing(harness.World(machine=world.machine, engine=engine_name)) as reopened:
        assert reopened.client()("GET", "k") == model + b"end"


@pytest.mark.skipif(compiled.state() != "compiled", reason="interpreted, each patch is a copy")
@on_both_engines
@pytest.mark.parametrize(
    "beside",
    [
        "PING",
        "SNAPSHOT OPEN",
        "WATCH k",
        "CONFIG SET notify-keyspace-events KEA",
        "CONFIG SET maxmemory 100mb",
    ],
)
def test_neither_writes_nor_their_replay_copy_a_growing_string_each_time(
    engine_name: str, beside: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    copies: list[int] = []

    def copying(entry: Stored | None, offset: int, data: bytes) -> Stored:
        copies.append(offset)
        return patched(entry, offset, data)

    monkeypatch.setattr(space, "patched", copying)
    monkeypatch.setattr(batches, "patched", copying)
    world = harness.World(engine=engine_name)
    client = world.client()
    client("SET", "k", bytes(8192))
    world.client()(*beside.split())
    for _ in range(100):
        size = client("APPEND", "k", "x" * 50)
        size = client("SETRANGE", "k", size + 10, "y")
        client("SETBIT", "k", 8 * (size + 10), 1)
    value = client("GET", "k")
    world.store.close()
    assert len(copies) == 8, "one for each capacity from 9 to 16 KiB"
    with closing(harness.World(machine=world.machine, engine=engine_name)) as reopened:
        assert reopened.client()("GET", "k") == value
    assert len(copies) == 16


@on_both_engines
def test_growth_in_place_keeps_the_deadline_and_counts_towards_max_bytes(engine_name: str) -> None:
    with closing(harness.World(engine=engine_name, max_bytes=68_000)) as world:
        client = world.client()
        client("SET", "k", bytes(66_000), "EX", 900)
        for _ in range(30):
            client("APPEND", "k", "x" * 100)
        assert client.error("APPEND", "k", "x" * 100).startswith("OOM")
        assert 67_500 <= client("STRLEN", "k") <= 68_000
        assert client("TTL", "k") == 900


def test_one_change_of_a_string_that_is_longer_than_a_memtable_causes_no_flush() -> None:
    with closing(harness.World(engine="lsm", memtable_bytes=100_000)) as world:
        client = world.client()
        client("SET", "k", bytes(200_000))
        world.settle()
        client("SETBIT", "k", 7, 1)
        assert not world.store.engine.generation_due(0, world.store.options)
