"""With --min-acks, restarted replicas and the lists of users show nothing below its level."""

from __future__ import annotations

import pytest

from tests.server.node.harness import World
from tests.server.node.replicas import Net, told

pytestmark = pytest.mark.slow


def below_its_level(net: Net, *command: str) -> World:
    """Primary `a` has a write that `b` and its replica `d` have, and that still needs `c`."""
    primary = net.world("a", min_acks=2)
    silent, _ = net.world("c", "a"), net.world("b", "a")
    net.settle()
    primary.client()("SET", "k", "old")
    net.settle()
    last = net.world("d", "b")
    net.advance(300)
    net.cut(primary, silent)
    primary.client()(*command)
    net.settle()
    assert primary.store.committed < last.store.last
    return primary


@pytest.mark.parametrize("name", ["b", "d"])
def test_a_restarted_replica_shows_no_write_below_its_primarys_level(name: str) -> None:
    net = Net()
    below_its_level(net, "SET", "k", "new")
    client = net.crash(name, 0.0, 1).client()
    assert client.error("GET", "k").startswith("MASTERDOWN")
    net.advance(500)
    assert client.error("GET", "k").startswith("MASTERDOWN")
    net.heal()
    net.advance(3000)
    assert told(client, "GET", "k") == b"new"


@pytest.mark.parametrize("min_acks", [0, 1])
def test_below_a_lower_level_a_restarted_replica_serves_without_its_primary(min_acks: int) -> None:
    net = Net()
    below_its_level(net, "SET", "k", "new")
    net.restart("a", min_acks=min_acks)
    net.advance(3000)
    net.stop("a")
    for name in "db":
        assert told(net.restart(name).client(), "GET", "k") == b"new"


def test_a_promotion_ends_the_level_of_the_former_primary() -> None:
    net = Net()
    below_its_level(net, "SET", "k", "new")
    net.stop("a")
    client = net.restart("b").client()
    client("REPLICAOF", "NO", "ONE")
    net.settle()
    assert told(client, "GET", "k") == b"new"
    assert told(net.restart("b", "a").client(), "GET", "k") == b"new"


def test_the_lists_of_users_wait_for_a_change_that_is_below_its_level() -> None:
    net = Net()
    primary = below_its_level(net, "ACL", "SETUSER", "ann", "on")
    questions = ["LIST", "USERS", "GETUSER ann", "DRYRUN ann GET k"]
    for name in "abd":
        for question in questions:
            client = net.worlds[name].client()
            client("ACL", *question.split())
            assert client.reply_position == primary.store.last, (name, question)
    net.heal()
    net.advance(3000)
    net.cut(primary, net.worlds["c"])
    primary.client()("SET", "k", "new")
    net.settle()
    assert told(primary.client(), "ACL", "USERS") == [b"ann", b"default"]
