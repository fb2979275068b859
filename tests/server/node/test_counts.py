"""len() at a server counts no expired key. Nor does DBSIZE, unless that takes a long scan."""

from __future__ import annotations

from pathlib import Path

import pytest

import marram
from marram.server.control import server
from marram.storage.store.read import counting
from marram.testing import FakeClock
from tests.api.client.faces import url_of_user
from tests.server.node.harness import ENGINES, World
from tests.server.serving import serving


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("engine_name", ENGINES)
def test_dbsize_leaves_out_expired_keys_and_emptied_hashes(
    engine_name: str, is_flushed: bool
) -> None:
    world = World(engine=engine_name)
    world.node.upkeep.active_expiry = False
    client = world.client()
    client("SET", "stays", "v")
    client("SET", "brief", "v", "PX", 10)
    client("HSET", "emptied", "a", 1)
    client("HSET", "smaller", "a", 1, "b", 2)
    for key in ("emptied", "smaller"):
        client("HPEXPIRE", key, 10, "FIELDS", 1, "a")
    if is_flushed:
        world.store.checkpoint()
    assert client("DBSIZE") == 4
    world.machine.advance(1000)
    assert (client("DBSIZE"), world.stored_keys()) == (2, 4)
    world.close()


@pytest.mark.parametrize(
    ("engine_name", "brief"),
    [("lsm", "SET {} v PX 10"), ("memory", "HSETEX {} PX 10 FIELDS 1 field v")],
)
def test_other_clients_are_served_while_dbsize_passes_expired_keys(
    engine_name: str, brief: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(counting, "_DUE_FIELDS_MAX", 3)
    world = World(engine=engine_name)
    world.node.upkeep.active_expiry = False
    counter, other = world.client(), world.client()
    other("SET", "stays", "v")
    for number in range(3):
        other(*brief.format(number).split())
    world.store.checkpoint()
    world.machine.advance(1000)
    world.node.begin_turn()

    waiting = world.node.execute(counter.session, [b"DBSIZE"])
    assert other("GET", "stays") == b"v"
    assert not waiting.done
    world.settle()
    assert waiting.reply == 1
    world.close()


@pytest.mark.parametrize("engine_name", ENGINES)
def test_dbsize_does_not_scan_a_large_keyspace(
    engine_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_SCANNED_KEYS_MAX", 1)
    world = World(engine=engine_name)
    world.node.upkeep.active_expiry = False
    client = world.client()
    client("SET", "stays", "v")
    client("SET", "brief", "v", "PX", 10)
    world.store.checkpoint()
    assert (client("DBSIZE"), client("DBSIZE", "EXACT")) == (2, 2)
    world.machine.advance(1000)
    monkeypatch.delattr(counting, "key_rows")
    expected = (2, None) if engine_name == "lsm" else (1, 1)
    assert (client("DBSIZE"), client("DBSIZE", "EXACT")) == expected
    assert "wrong number of arguments" in client("DBSIZE", "OTHER").text
    world.close()


@pytest.mark.parametrize(("rules", "expected"), [(["+@all"], 1), (["+@all", "-snapshot"], 2)])
def test_len_scans_a_large_keyspace_in_steps_if_its_user_may(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rules: list[str], expected: int
) -> None:
    monkeypatch.setattr(server, "_SCANNED_KEYS_MAX", 1)
    clock = FakeClock()
    with (
        serving(tmp_path, clock.env, engine="lsm") as running,
        marram.connect(url_of_user(running, rules)) as db,
    ):
        # With a large value beside it, the expired key is not worth a compaction.
        db.put(b"stays", bytes(1000))
        db.put(b"brief", b"v", ttl=60)
        db.checkpoint()
        clock.advance(61)
        assert len(db) == expected
