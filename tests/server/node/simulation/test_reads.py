"""A leader that is cut off answers no read, on paths that the steady clients do not take."""

from __future__ import annotations

import asyncio
from contextlib import closing
from itertools import islice

import pytest

from marram.errors import OutcomeUnknown
from tests.server.node.simulation.events import isolate
from tests.server.node.simulation.shard import Shard


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_read_by_http_or_grpc_waits_for_a_majority(is_cut_off: bool) -> None:
    with Shard(1, election_timeout_ms=300) as shard, closing(asyncio.new_event_loop()) as loop:
        shard.found(3)
        assert shard.leader is not None and shard.leader.server is not None
        server = shard.leader.server
        server.world.loop.create_future = loop.create_future
        if is_cut_off:
            isolate(shard, [shard.leader])
        waiting = server.replication.hooks.gate.wait(0)
        awaited = []
        server.run(lambda: awaited.extend(islice(waiting.__await__(), 1)))
        assert awaited, "confirm-reads-by-heartbeat: it is answered at once"
        shard.time.advance(1000)
        with pytest.raises(OutcomeUnknown if is_cut_off else StopIteration):
            waiting.send(None)
