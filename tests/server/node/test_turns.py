"""The work of a follower that catches up, and of a new leader, does not grow with the log."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from marram.server.commit import TURN_NS
from tests.server.node.harness import World, defaults
from tests.server.node.replicas import Net
from tests.server.node.test_push import shard, wires_of

TURN_MS = TURN_NS // 1_000_000


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def frame_times(world: World, after: int) -> list[int]:
    with closing(world.store.history.tail(after)) as tail:
        return [frame.time_ms for frame in tail.read(1 << 20)]


@pytest.mark.parametrize("is_one_read", [True, False])
def test_a_replica_returns_to_its_loop_while_it_catches_up(net, monkeypatch, is_one_read):
    primary, replica = net.world("a"), net.world("b", of="a")
    net.settle()
    (wire,) = wires_of(net, replica)
    wire.pause()
    before = primary.store.last
    for number in range(30):
        primary.client()("SET", "k", number)
        net.advance(100)
    if is_one_read:
        data = b"".join(data for _, data in wire.inbox)
        wire.inbox.clear()
        wire.arrives(data)
    write_frame = replica.node.replication.intake.write_frame

    def write_slowly(frame):
        replica.machine.advance(TURN_MS // 4)
        write_frame(frame)

    monkeypatch.setattr(replica.node.replication.intake, "write_frame", write_slowly)
    wire.resume()
    # Like uvloop, this turn reads the socket until it is empty or paused.
    while wire.deliver():
        pass
    assert replica.store.last == before + 4
    net.settle()
    assert replica.store.history.newest() == primary.store.history.newest()
    assert frame_times(replica, before) == frame_times(primary, before)


def test_a_new_leader_reads_only_the_end_of_its_log(net, monkeypatch):
    # Without this, the lsm engine of these tests would begin a new log after each write.
    monkeypatch.delitem(defaults, "memtable_bytes", raising=False)
    leader, successor, behind = shard(net)
    for _ in range(100):
        leader.client()("SET", "k", bytes(10_000))
        net.run()
    net.cut(leader, behind)
    leader.client()("SET", "k", "last")
    net.run()
    successor.store.env.read_bytes = 0
    leader.client()("CLUSTER", "HANDOVER", successor.node.replication.node_id.hex())
    net.advance(500)
    assert successor.node.member.membership.leads
    assert behind.store.committed == successor.store.last
    assert 0 < successor.store.env.read_bytes < 400_000
