"""Rule turns-end-in-time at the listeners, by a clock that only writes advance."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from itertools import pairwise
from statistics import median

import pytest

from marram.foundation.protocol.frames import Op, encode_ok, encode_request
from marram.server.commit import TURN_NS
from tests.server.serving import GatedEnv, serving, wire

CLIENTS, REQUESTS = 4, 200


class SlowWrites(GatedEnv):
    """A machine on which so many writes take the time of a turn."""

    def __init__(self, writes_a_turn: int) -> None:
        super().__init__()
        self.store = None
        self._write_ns = TURN_NS // writes_a_turn

    def monotonic_ns(self) -> int:
        return 1 + (self.store.last * self._write_ns if self.store else 0)


@pytest.mark.parametrize(
    ("listener", "command", "reply", "untimed"),
    [
        ("resp", wire(b"SET", b"k", b"v"), b"+OK\r\n", 16),
        ("resp", wire(b"MSET", b"k", b"v"), b"+OK\r\n", 1),
        ("frame", encode_request(Op.PUT, b"k", b"v"), encode_ok(), 16),
    ],
    ids=["quick", "slow", "frames"],
)
def test_all_pipelines_together_keep_to_the_time_of_a_turn(
    tmp_path, listener, command, reply, untimed
):
    env, positions = SlowWrites(32), []

    def note_each_turn(server) -> None:
        positions.append(server.store.last)
        if positions[-1] < CLIENTS * REQUESTS:
            asyncio.get_running_loop().call_soon(note_each_turn, server)

    with serving(tmp_path, env, frame_port=0) as running, ExitStack() as stack:
        env.store = running.server.store
        clients = [stack.enter_context(running.connect(listener)) for _ in range(CLIENTS)]
        for client in clients:
            client.send(command)
            assert client.read(len(reply)) == reply
        running.call(note_each_turn)
        running.in_one_turn([(client, command * REQUESTS) for client in clients])
        for client in clients:
            assert client.read(len(reply) * REQUESTS) == reply * REQUESTS
    turns = [after - before for before, after in pairwise(positions) if after > before]
    assert max(turns) <= 32 + CLIENTS * untimed
    # Each turn has its time anew. A few end sooner, where the requests of one read end.
    assert median(turns) >= 32
