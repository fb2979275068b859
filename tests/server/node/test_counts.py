"""DBSIZE, which len() of a handle sends, counts no expired key, and lets other clients go on."""

from __future__ import annotations

import pytest

from marram.storage.store.read import counting
from tests.server.node.harness import ENGINES, World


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
