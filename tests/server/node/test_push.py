"""replication/push.py: which replica gets a commit group when; whole nodes, without sockets."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.cluster.replication.messages import Code
from marram.server.replication.push import STREAK_GROUPS
from tests.server.node.harness import World
from tests.server.node.replicas import PUSH_MS, Net, Wire


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def shard(net: Net) -> list[World]:
    """The leader and its two followers."""
    worlds = [net.world("a", cluster="new"), *(net.world(name, cluster="a") for name in "bc")]
    net.advance(2000)
    assert len(worlds[0].node.member.membership.roster.members.voters) == 3
    return worlds


def write_unsynced(net: Net, world: World) -> int:
    """SET k, and let all happen that does not need this node's sync. Returns the position."""
    net.unsynced.add(world)
    world.client()("SET", "k", "v")
    world.node.replication.send_ahead()
    net.run()
    return world.store.last


def write(net: Net, leader: World) -> int:
    """SET k, and let all happen that takes no time. Returns the position."""
    leader.client()("SET", "k", "v")
    net.run()
    return leader.store.last


def wires_of(net: Net, world: World) -> list[Wire]:
    return [wire for wire in net.wires if wire.host is world]


def leave_behind(net: Net, leader: World, follower: World) -> int:
    """Two writes, which the follower receives only when they are committed."""
    for wire in wires_of(net, follower):
        wire.pause()
    write(net, leader)
    position = write(net, leader)
    for wire in wires_of(net, follower):
        wire.resume()
    net.run()
    return position


def test_followers_sync_beside_the_leader_which_commits_only_after_its_own_sync(net: Net) -> None:
    leader, *followers = shard(net)
    position = write_unsynced(net, leader)
    assert [each.store.positions.durable for each in followers] == [position] * 2
    assert leader.store.positions.durable < position
    assert all(each.store.committed < position for each in (leader, *followers))
    net.unsynced.clear()
    net.settle()
    assert all(each.store.committed == position for each in (leader, *followers))


def test_a_primary_without_elections_sends_nothing_before_its_sync(net: Net) -> None:
    primary, replica = net.world("a", min_acks=1), net.world("b", of="a")
    net.advance(500)
    position = write_unsynced(net, primary)
    assert replica.store.last == position - 1
    net.unsynced.clear()
    net.run()
    assert primary.store.committed == position


def test_a_leader_that_lost_what_it_sent_does_not_lead_in_that_epoch_again(net: Net) -> None:
    leader, *followers = shard(net)
    epoch, position = leader.store.epoch, write_unsynced(net, leader)
    restarted = net.crash("a", 0.0, 1)
    assert restarted.store.last == position - 1
    net.advance(5000)
    (newest,) = {each.store.history.newest() for each in (restarted, *followers)}
    assert newest.epoch > epoch
    assert restarted.store.history.mark(position).epoch == epoch, "a majority had it"


def test_a_follower_that_reconnects_keeps_what_the_leader_has_not_synced_yet(net: Net) -> None:
    leader, follower, _ = shard(net)
    position = write_unsynced(net, leader)
    for link in list(leader.node.replication.replica_connections):
        link.stop(Code.RESTART, "a test")
    net.advance(300)
    assert follower.node.replication.upstream_connection.is_streaming
    assert follower.store.last == position
    assert not follower.node.replication.intake.diverged_files


def test_every_follower_shows_each_write_at_once_though_it_was_slow_before(net: Net) -> None:
    leader, quick, slow = shard(net)
    leave_behind(net, leader, slow)
    for _ in range(5):
        position = write(net, leader)
        assert [each.store.committed for each in (leader, quick, slow)] == [position] * 3


def write_closely(net: Net, leader: World) -> int:
    """Write until the leader expects a next commit group. Returns the last position."""
    return [write(net, leader) for _ in range(STREAK_GROUPS + 1)][-1]


def test_among_close_writes_each_carries_the_commit_of_the_one_before(net: Net) -> None:
    leader, *followers = shard(net)
    write_closely(net, leader)
    for _ in range(3):
        position = write(net, leader)
        assert leader.store.committed == position
        assert [each.store.committed for each in followers] == [position - 1] * 2
    net.advance(1)
    assert [each.store.committed for each in followers] == [position] * 2
    position = write(net, leader)
    assert [each.store.committed for each in followers] == [position] * 2, "a pause ends that"


def test_a_leader_that_stops_first_notifies_its_followers_of_the_last_commit(net: Net) -> None:
    leader, *followers = shard(net)
    position = write_closely(net, leader)
    # A follower that lost its leader's heartbeats first would close the link for the log unread.
    leader.node.member.membership.mesh.close_all = lambda why: None
    leader.node.replication.stop(lambda: None)
    net.run()
    assert [each.store.committed for each in followers] == [position] * 2


def test_a_leader_that_hands_over_first_notifies_its_followers_of_the_last_commit(net: Net) -> None:
    leader, *followers = shard(net)
    position = write_closely(net, leader)
    membership = leader.node.member.membership
    membership.election.transfer_leadership = lambda member: []  # TimeoutNow is lost
    membership.hand_over()
    net.run()
    membership.leadership.transfer._advance()  # its next poll, before the notice is due
    net.run()
    assert [each.store.committed for each in followers] == [position] * 2


@pytest.mark.parametrize("stalled", [0, 1])
def test_a_follower_that_stalls_delays_no_commit(net: Net, stalled: int) -> None:
    leader, *followers = shard(net)
    leave_behind(net, leader, followers[1])
    net.cut(leader, followers[stalled])
    assert write(net, leader) == leader.store.committed


def test_with_min_acks_also_the_replicas_beyond_them_get_each_write_at_once(net: Net) -> None:
    primary, *replicas = net.world("a", min_acks=1), net.world("b", of="a"), net.world("c", of="a")
    net.advance(500)
    leave_behind(net, primary, replicas[1])
    position = write_closely(net, primary)
    assert [each.store.committed for each in replicas] == [position] * 2


def test_writes_that_wait_for_no_replica_are_sent_together_after_a_pause(net: Net) -> None:
    primary, replica = net.world("a", min_acks=0), net.world("b", of="a")
    net.advance(550)
    first = write(net, primary)
    syncs = replica.store.positions.group_count
    for _ in range(5):
        position = write(net, primary)
    assert replica.store.committed == first
    net.advance(PUSH_MS)
    assert (replica.store.committed, replica.store.positions.group_count) == (position, syncs + 1)
