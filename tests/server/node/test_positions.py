"""A position names its shard or store: no other one waits for it, or resumes a feed from it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.api.client import calls
from marram.api.client.ack_levels import reached
from marram.api.client.feeds import places_of
from marram.errors import Error, LogGone
from marram.foundation.coding.event import read_places, without_marks
from marram.foundation.coding.position import PartPosition, Positions
from marram.foundation.protocol.replies import ErrorReply
from tests.server.node.harness import PENDING, Client
from tests.server.node.replicas import Net
from tests.server.node.test_shards import move, shard


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def two_shards(net: Net) -> dict[str, Client]:
    """The leaders a and b, a's follower f, and a's replica r. The key "k" moves to b.

    The replica is cut off before the move, so it believes that it has all slots.
    """
    net.world("a", cluster="new")
    net.world("f", cluster="a")
    net.world("r", of="a")
    net.advance(3000)
    for _ in range(50):
        net.worlds["a"].client()("SET", "k", "old")
        net.settle()
    net.advance(300)
    net.cut(net.worlds["a"], net.worlds["r"])
    net.world("b", cluster="new", beside="a")
    net.advance(3000)
    clients = {name: world.client() for name, world in net.worlds.items()}
    move(net, clients["b"], "0-8191")
    net.advance(300)
    clients["b"]("SET", "k", "new")
    net.advance(300)
    return clients


def test_only_a_leader_serves_the_position_of_another_shard(net: Net) -> None:
    clients = two_shards(net)
    own, other = (clients[name]("POSITION", "NAMED").decode() for name in "ab")
    bare, _, name = other.partition("@")
    assert name == shard(net, "b").name
    assert net.worlds["b"].node.router.position_text(net.worlds["b"].store.committed) == other
    assert clients["r"]("GET", "k") == b"old"
    for position in other, f"{name}:{bare}", f"{bare}@":
        assert clients["r"].error("WAITPOS", position, 1).startswith("READONLY "), position
    for position in other, f"{name}:{bare}", bare:
        assert clients["f"].error("WAITPOS", position, 1) == "MOVED 0 a:7379", position
    for position in other, "7-1000000", f"7-1000000@{name}":
        assert clients["a"]("WAITPOS", position, 1) == 1, position
    merged = f"{name}:{bare},{shard(net, 'a').name}:{own.partition('@')[0]}"
    assert [clients["f"]("WAITPOS", position, 1) for position in (own, merged)] == [1, 1]

    # A handle sends the names too, and still works at a server that refuses them.
    for given in Positions(f"{name}:{bare}"), PartPosition(1, 1):
        call = reached(calls.ping(), given, 10)
        with pytest.raises(Error, match="does not name its shard"):
            call.read([clients["r"](*command) for command in call.commands])
        call.read([ErrorReply("ERR a position must be written epoch-sequence"), 1, b"PONG"])

    assert clients["b"]("CHANGES", other, "MOVES")[1] == []
    assert clients["a"].error("CHANGES", other, "MOVES").startswith("LOGGONE ")


def test_a_replys_position_is_no_position_of_the_merged_feed() -> None:
    with pytest.raises(LogGone, match="only one of several shards"):
        places_of("2-9@212f86574017")
    assert places_of("2-9@212f86574017", copies=True) is None


def test_a_store_without_other_shards_gives_bare_positions_and_refuses_names(net: Net) -> None:
    for world in net.world("a", cluster="new"), net.world("p"):
        net.advance(3000)
        client = world.client()
        client("SET", "k", "v")
        net.settle()
        assert world.node.router.position_text(1) == f"{world.store.epoch}-1"
        assert client("WAITPOS", client("POSITION", "NAMED"), 1) == 1
        assert client.error("WAITPOS", "1-1@212f86574017", 1).startswith("NOPOSITION ")


def test_a_marked_cursor_resumes_only_in_its_own_store(net: Net) -> None:
    ours, theirs = (net.world(name).client() for name in "pq")
    ours("SET", "k", "ours")
    theirs("SET", "k", "theirs")
    net.settle()
    first, _ = ours("CHANGES", "$", "MARKED")
    for client in ours, theirs:
        client("SET", "k", "again")
    net.settle()
    second, events = ours("CHANGES", first, "MARKED")
    assert events[0] == second
    for cursor in first, second:
        assert theirs.error("CHANGES", cursor, "MARKED").startswith("LOGGONE "), cursor
    assert theirs("CHANGES", without_marks(first.decode()))[1][3] == b"again"


def test_a_leader_waits_for_no_position_that_it_has_not_written(net: Net) -> None:
    """Such a position is of another store, as after the cluster was founded again."""
    leader, follower = net.world("a", cluster="new"), net.world("f", cluster="a")
    net.advance(3000)
    for epoch in leader.store.epoch, leader.store.epoch + 1:
        ahead = f"{epoch}-1000"
        assert leader.client().error("CHANGES", ahead).startswith("LOGGONE ")
        assert leader.client()("CHANGES", ahead, "SNAPSHOT")[1][1] == b"delete_range"
        client = follower.client()
        client("READONLY")
        assert client("CHANGES", ahead, "BLOCK", 0) is PENDING


def test_a_node_gives_no_names_until_it_has_met_every_member(net: Net) -> None:
    """A member that is down may be of the previous release."""
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(3000)
    net.stop("c")
    assert net.worlds["b"].node.router.peers_read_names
    router = net.restart("b", cluster="a").node.router
    net.advance(1000)
    assert not router.peers_read_names
    net.world("c", cluster="a", machine=net.worlds["c"].machine)
    net.advance(1000)
    assert router.peers_read_names


def test_a_malformed_position_is_refused() -> None:
    for text in "", "1", "1-2@x", "1-2@a@b", ":1-2", "a:1-2,1-2", "a:1-2,a:1-3", "a:1-2@a", "1-2,":
        with pytest.raises(ValueError, match="a position must"):
            read_places(text)
