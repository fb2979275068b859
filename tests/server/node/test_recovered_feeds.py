"""A change feed over several shards, which are recovered, given up or removed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.errors import LogGone
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.replies import OK
from marram.server.raft.recover import recover
from tests.server.node.harness import PENDING
from tests.server.node.lives import vanish
from tests.server.node.replicas import Net
from tests.server.node.test_lost_shards import VOTE_MS, backup_of, bring_back, give_up
from tests.server.node.test_shards import begin, move, shard
from tests.server.node.watching import Watcher
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    begin(made, "ab")
    yield made
    for world in made.worlds.values():
        world.store.close()


def recover_shard(net: Net, name: str, survivor: MemoryEnv | None = None) -> None:
    net.stop(name)
    machine = survivor or net.worlds[name].machine
    recover(machine, "/data", is_sure=True)
    net.world(name, cluster="new", machine=machine)
    net.advance(VOTE_MS)


def move_and_write(net: Net, to: str) -> None:
    """Move the counter's slot to a shard, and increment it there."""
    client = net.worlds[to].client()
    move(net, client, str(slot_of(b"k")))
    net.advance(2000)
    assert client("INCR", "k") > 0
    net.advance(100)


def counts(watcher: Watcher) -> list[int]:
    watcher.read()
    return [int(event.value or b"") for event in watcher.events]


def remove_b(net: Net) -> None:
    assert net.worlds["a"].client()("CLUSTER", "REMOVE", shard(net, "b").shard_id.hex()) == OK
    net.advance(100)


@pytest.mark.parametrize("steps", ["bBab", "baBba", "bBaBba", "BbAa", "bABab"])
def test_a_feed_delivers_each_change_once_across_recoveries(net: Net, steps: str) -> None:
    """A small letter moves the counter to that shard, and a capital recovers the shard."""
    prompt, late = Watcher(net, "a"), Watcher(net, "a")
    assert counts(prompt) == counts(late) == []
    written: list[int] = []
    for step in steps:
        if step.isupper():
            recover_shard(net, step.lower())
        else:
            move_and_write(net, step)
            written.append(len(written) + 1)
        assert counts(prompt) == written
    assert counts(late) == written
    assert prompt.position.count(":") == late.position.count(":") == 2
    for event in prompt.events + late.events:
        assert counts(Watcher(net, "a", event.position)) == written[int(event.value or b"") :]


def test_a_feed_does_not_wait_for_changes_that_a_recovery_has_lost(net: Net) -> None:
    watcher = Watcher(net, "a")
    watcher.read()
    move_and_write(net, "b")
    survivor = net.worlds["b"].machine.crash_clone(1.0, 1)
    for _ in range(30):
        net.worlds["b"].client()("INCR", "k")
    move_and_write(net, "a")
    recover_shard(net, "b", survivor)
    assert counts(watcher) == [1, 32]


@pytest.mark.parametrize("elections", [0, 1, 2, 3])
def test_a_feed_ends_at_a_position_that_the_survivor_never_had(net: Net, elections: int) -> None:
    watcher = Watcher(net, "a")
    watcher.read()
    move_and_write(net, "b")
    survivor = net.worlds["b"].machine.crash_clone(1.0, 1)
    for _ in range(elections):
        net.restart("b")
        net.advance(VOTE_MS)
    assert net.worlds["b"].client()("INCR", "k") == 2
    net.advance(100)
    assert counts(watcher) == [1, 2]
    recover_shard(net, "b", survivor)
    for _ in range(30):
        net.worlds["b"].client()("INCR", "k")
    net.advance(100)
    with pytest.raises(LogGone):
        Watcher(net, "a", watcher.position).read()


def test_a_feed_goes_on_without_a_recovered_shard_that_was_removed(net: Net) -> None:
    watcher = Watcher(net, "a")
    watcher.read()
    move_and_write(net, "b")
    recover_shard(net, "b")
    move_and_write(net, "a")
    assert counts(watcher) == [1, 2]
    remove_b(net)
    for _ in range(2):  # as when a shard is unreachable
        watcher._feeds._refresh()
        watcher.read()
    net.worlds["a"].client()("INCR", "k")
    net.advance(100)
    assert counts(watcher) == [1, 2, 3]


def test_a_move_that_names_a_former_id_of_a_removed_shard_raises(net: Net) -> None:
    watcher = Watcher(net, "a")
    watcher.read()
    without_b = watcher.position.split(",")[0]
    move_and_write(net, "b")
    move_and_write(net, "a")
    recover_shard(net, "b")
    remove_b(net)
    with pytest.raises(LogGone, match="removed"):
        Watcher(net, "a", without_b).read()


def test_a_feed_may_be_opened_at_a_removed_shard_that_still_runs(net: Net) -> None:
    remove_b(net)
    watcher = Watcher(net, "b")
    watcher.read()
    net.worlds["a"].client()("INCR", "k")
    net.advance(100)
    assert counts(watcher) == [1]


def test_a_feed_does_not_ask_a_removed_shard_again(net: Net) -> None:
    remove_b(net)
    watcher = Watcher(net, "b")
    watcher.read()
    watcher._feeds._refresh()  # as when a shard is unreachable
    assert [question.route.target.host for question in watcher._feeds.questions(0)] == ["a"]


def keep_trying(watcher: Watcher) -> list[int]:
    """Like counts(), whose read() ends at the first request that fails."""
    for _ in range(5):
        watcher.read()
    return counts(watcher)


@pytest.mark.parametrize("at", "ab")
def test_an_open_feed_finds_a_shard_that_comes_back_at_another_address(net: Net, at: str) -> None:
    watcher = Watcher(net, at)
    watcher.read()
    move_and_write(net, "b")
    assert counts(watcher) == [1]
    backup = backup_of(net, "b")
    vanish(net, "b")
    keep_trying(watcher)
    client = bring_back(net, backup, "c")
    net.advance(5000)
    assert client("INCR", "k") == 2
    net.advance(100)
    assert keep_trying(watcher) == [1, 2]


@pytest.mark.parametrize("at", "ab")
def test_an_open_feed_ends_when_a_shard_is_given_up(net: Net, at: str) -> None:
    move_and_write(net, "b")
    watcher, lost = Watcher(net, at), shard(net, "b").shard_id
    watcher.read()
    vanish(net, "b")
    keep_trying(watcher)
    give_up(net, net.worlds["a"].client(), lost)
    net.advance(3000)
    with pytest.raises(LogGone):
        keep_trying(watcher)


def test_a_feed_ends_if_its_slots_have_passed_through_two_removed_shards(net: Net) -> None:
    watcher = Watcher(net, "b")
    watcher.read()
    for old, new in ("ac", "cd"):
        client = net.world(new, cluster="new", beside="b").client()
        net.advance(5000)
        move(net, client, "0-16383")
        assert client("INCR", "k") > 0
        net.advance(5000)
        assert client("CLUSTER", "REMOVE", shard(net, old).shard_id.hex()) == OK
    net.advance(5000)
    with pytest.raises(LogGone, match="removed"):
        Watcher(net, "d", watcher.position).read()


@pytest.mark.parametrize("is_open", [False, True])
def test_a_feed_ends_if_it_has_never_read_a_shard_that_was_removed(net: Net, is_open: bool) -> None:
    """Only the removed shard's feed would have led to the shard that has the slot now."""
    watcher = Watcher(net, "a")
    watcher.read()
    for name in "cd":
        net.world(name, cluster="new", beside="a")
        net.advance(5000)
        move_and_write(net, name)
    assert net.worlds["a"].client()("CLUSTER", "REMOVE", shard(net, "c").shard_id.hex()) == OK
    net.advance(5000)
    with pytest.raises(LogGone):
        (watcher if is_open else Watcher(net, "a", watcher.position)).read()


def test_a_position_without_a_shard_resumes_only_before_that_shard_got_slots(net: Net) -> None:
    """A reply has a bare position while some member may be of the previous release."""
    store = net.worlds["a"].store
    before = str(store.position)
    move_and_write(net, "b")
    assert counts(Watcher(net, "a", before)) == [1]
    with pytest.raises(LogGone, match="lacks the shard"):
        Watcher(net, "a", str(store.position)).read()
    copier = Watcher(net, "a", str(store.position), copies=True)
    copier.read()
    assert [event.key for event in copier.events] == [b"", b"k"]


def test_a_removed_shard_lets_no_stored_user_in(net: Net) -> None:
    """It would never learn of that user's deletion, and its log can still be read."""
    admin = net.worlds["a"].client()
    admin("ACL", "SETUSER", "eve", "on", ">pw", "~*", "+@all")
    net.advance(500)
    assert net.worlds["b"].client()("AUTH", "eve", "pw") == OK
    remove_b(net)
    net.advance(2000)
    client = net.worlds["b"].client()
    assert client("AUTH", "eve", "pw") is PENDING
    net.advance(500)
    assert client.result().code == "CLUSTERDOWN" and "shard was removed" in client.result().text
    assert net.worlds["b"].client()("AUTH", "default", "any") == OK
