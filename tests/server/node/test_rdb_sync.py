"""SYNC on one node. tests/system/differential/test_copies.py gives its files to Redis."""

from __future__ import annotations

from contextlib import closing

from marram.foundation.coding.batch import Batch, delete
from marram.foundation.coding.slots import Slots, slot_of
from tests.server.node.harness import World


def test_a_file_lacks_the_keys_of_a_slot_that_had_left_when_it_began() -> None:
    with closing(World()) as world:
        client, store = world.client(), world.store
        client("MSET", "own", "fresh", "left", "stale")
        store.serve(Slots(1 << slot_of(b"own")).flags, 0)
        world.node.execute(client.session, [b"SYNC"])
        store.write(Batch(None, [delete(0, b"left")]))
        store.serve(None, 0)
        world.settle()
        sent = repr(client.messages)
        assert "fresh" in sent and "stale" not in sent
