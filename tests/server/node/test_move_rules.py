"""The rules under "Why nothing is lost" in slot_migration.py, each at the step where it acts.

Random faults seldom hit these steps, and one rule often hides the breach of another.
planted_moves.py breaks each rule, and these tests must notice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from marram.foundation.coding.slots import ALL_SLOTS
from marram.foundation.protocol.replies import OK
from marram.server.sharding import slot_migration
from marram.server.sharding.shard import KEYSPACES_IN_USE
from marram.server.sharding.slot_migration import SlotImporter
from marram.server.sharding.vetting import Vetting
from tests.lab.prove.planted import planted
from tests.server.node.harness import Client
from tests.server.node.planted_moves import BUGS
from tests.server.node.replicas import Net
from tests.server.node.test_moves_end import change_the_leader, delete_a_range, fill
from tests.server.node.test_shards import begin, move, net, shard, shard_leader

__all__ = ["net"]

pytestmark = pytest.mark.slow

Before = Callable[[str, Callable[[], object]], None]


@pytest.fixture
def before(monkeypatch: pytest.MonkeyPatch) -> Before:
    """before(step, action): do something just before the next call of this method of an import."""

    def arrange(step: str, action: Callable[[], object]) -> None:
        method = getattr(SlotImporter, step)

        def once(*arguments: Any) -> None:
            monkeypatch.setattr(SlotImporter, step, method)
            action()
            method(*arguments)

        monkeypatch.setattr(SlotImporter, step, once)

    return arrange


@pytest.fixture(autouse=True)
def small_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slot_migration, "_COUNT", 10)


def has(net: Net, name: str, key: str) -> bool:
    """Whether a store has a key, served or not."""
    return net.worlds[name].store.engine.spaces[0].get(key.encode()) is not None


def with_followers(net: Net, leader: str) -> tuple[Client, Client, Callable[[], None]]:
    """Two shards, one of three nodes; and a call after which that one commits nothing more."""
    a, b = begin(net, "ab").values()
    followers = {net.world(name, cluster=leader) for name in "cd"}
    net.advance(5000)
    return a, b, lambda: net.unsynced.update(followers)


def begin_slow_copy(net: Net, a: Client, b: Client) -> None:
    """Shard b has copied the first of 30 keys, and needs half a second for the others."""
    fill(a, 30)
    shard(net, "b").sync_rate = 5000
    b("CLUSTER", "TAKE", "0-16383")
    while not has(net, "b", "{moves}0"):
        net.advance(1)


def is_cancelled(net: Net) -> bool:
    net.worlds["b"].client()("CLUSTER", "TAKE", "NOTHING")
    return "arriving" not in shard(net, "b").status()


def test_each_planted_mistake_still_fits_the_code() -> None:
    for bug in BUGS.values():
        assert compile(planted(bug), bug.file, "exec")


# -- what is committed -----------------------------------------------------------------------------


def test_a_copy_has_no_key_that_the_source_has_not_committed(net: Net) -> None:
    a, b, stop_commits = with_followers(net, "a")
    stop_commits()
    a("SET", "uncommitted", "v")
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    assert shard(net, "b").moves.arrival and not has(net, "b", "uncommitted")


def test_a_copy_that_has_waited_for_its_commit_does_not_start_over(
    net: Net, before: Before
) -> None:
    a, b, stop_commits = with_followers(net, "a")
    stop_commits()
    a("SET", "slow", "v")
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(300)
    before("restart", lambda: pytest.fail("the copy has started over"))
    net.unsynced.clear()
    net.advance(3000)
    assert shard(net, "b").own == ALL_SLOTS and has(net, "b", "slow")


def test_no_change_arrives_that_the_source_has_not_committed(net: Net) -> None:
    a, b, stop_commits = with_followers(net, "a")
    begin_slow_copy(net, a, b)
    a("SET", "committed", "v")
    net.settle()
    stop_commits()
    a("SET", "uncommitted", "v")
    net.advance(900)
    assert has(net, "b", "committed") and not has(net, "b", "uncommitted")


@pytest.mark.parametrize("has_committed_copy", [False, True])
def test_the_target_asks_only_once_its_copy_and_its_promise_are_committed(
    net: Net, before: Before, monkeypatch: pytest.MonkeyPatch, has_committed_copy: bool
) -> None:
    _, b, stop_commits = with_followers(net, "b")
    target, promise = shard(net, "b"), SlotImporter._promise

    def promise_later(importer: SlotImporter, arrival: Any) -> None:
        target.later(0.1, stop_commits)
        target.later(0.2, lambda: promise(importer, arrival))

    if has_committed_copy:
        monkeypatch.setattr(SlotImporter, "_promise", promise_later)
    else:
        before("_apply", stop_commits)
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(800)
    assert target.moves.promised and shard(net, "a").own == ALL_SLOTS


def test_the_source_keeps_the_keys_until_the_target_has_taken_them(
    net: Net, before: Before
) -> None:
    a, b = begin(net, "ab").values()
    a("SET", "k", "v")
    before("_was_given", lambda: net.cut(a.world, b.world))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(3000)
    assert not shard(net, "a").own and has(net, "a", "k")


def test_a_short_reply_is_no_proof_that_the_last_change_has_arrived(
    net: Net, before: Before
) -> None:
    a, b = begin(net, "ab").values()
    importer = shard_leader(net, "b").importer

    def answer_without_changes(arrival: Any) -> None:
        del importer._fetch
        importer._fetched(arrival, [importer._after, []])

    before("_ask", lambda: a("SET", "last", "v"))
    before("_was_given", lambda: setattr(importer, "_fetch", answer_without_changes))
    move(net, b, "0-16383")
    assert b("GET", "last") == b"v"


# -- an import that is interrupted -----------------------------------------------------------------


def test_a_new_leader_continues_after_the_last_change_that_it_has(net: Net, before: Before) -> None:
    a, b = begin(net, "ab").values()
    a("MSET", "{k}kept", "v", "{k}deleted", "v")
    before("_ask", lambda: net.cut(a.world, b.world))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    a("DEL", "{k}deleted")
    change_the_leader(net)
    net.heal()
    net.advance(15_000)
    assert b("KEYS", "*") == [b"{k}kept"]


def test_an_import_does_not_continue_where_an_earlier_one_has_ended(net: Net) -> None:
    a, b = begin(net, "ab").values()
    a("SET", "moving", "v")
    move(net, b, "0-8191")
    move(net, b, "8192-16383")
    assert b("GET", "moving") == b"v"


def test_the_keys_of_an_unfinished_copy_are_deleted_before_the_next_one(net: Net) -> None:
    a, b = begin(net, "ab").values()
    begin_slow_copy(net, a, b)
    change_the_leader(net)
    a("DEL", "{moves}0")
    net.advance(6000)
    assert (b("DBSIZE"), b("GET", "{moves}0")) == (29, None)


@pytest.mark.parametrize(("at", "value"), [("a", None), ("b", b"v")])
def test_a_range_deletion_without_a_tag_deletes_the_keys_of_its_own_shard(
    net: Net, before: Before, at: str, value: bytes | None
) -> None:
    a, b = begin(net, "ab").values()
    move(net, b, "0")
    a("SET", "x1", "v")
    before("_ask", lambda: delete_a_range(net, at))
    move(net, b, "0-16383")
    assert b("GET", "x1") == value


# -- slots that move on, or come back --------------------------------------------------------------


def test_a_shard_is_not_copied_while_it_imports_the_same_slots(net: Net, before: Before) -> None:
    a, b, c = begin(net, "abc").values()
    before("_was_given", lambda: net.cut(a.world, b.world))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(3000)
    c("CLUSTER", "TAKE", "0-16383")
    net.advance(1000)
    assert "not all keys of these slots are here" in shard(net, "c").status()["trouble"]


def test_an_import_has_the_writes_that_its_slots_got_in_a_third_shard(
    net: Net, before: Before
) -> None:
    a, b, c = begin(net, "abc").values()
    a("SET", "k", "old")
    before("_ask", lambda: [net.cut(b.world, other.world) for other in (a, c)])
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    move(net, c, "0-16383")
    c("SET", "k", "new")
    move(net, a, "0-16383")
    net.advance(1000)
    net.heal()
    net.advance(15_000)
    assert b("GET", "k") == b"new"


def test_slots_come_back_only_after_their_receiver_has_confirmed_them(
    net: Net, before: Before
) -> None:
    a, b = begin(net, "ab").values()
    before("_was_given", lambda: net.cut(a.world, b.world))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    a("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    moves = shard(net, "a").moves
    assert moves.unconfirmed == moves.wanted == ALL_SLOTS and moves.arrival is None


def test_slots_come_back_only_after_their_old_keys_are_deleted(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slot_migration, "_SLICE_KEYS", 1)
    a, b = begin(net, "ab").values()
    fill(a, 300)
    move(net, b, "0-16383")
    assert shard(net, "a").moves.orphaned
    move(net, a, "0-16383")
    net.advance(1000)
    assert a("DBSIZE") == 300


@pytest.mark.parametrize("heir", "bc")
def test_slots_are_not_taken_from_a_source_that_was_given_up_a_moment_ago(
    net: Net, before: Before, monkeypatch: pytest.MonkeyPatch, heir: str
) -> None:
    clients, source = begin(net, "abc"), shard(net, "a").shard_id
    for name in "ab":
        net.cut(net.worlds["c"], net.worlds[name])
    monkeypatch.setattr(Vetting, "is_heard", lambda *_: False)

    def give_up() -> None:
        assert clients[heir]("CLUSTER", "REMOVE", source.hex(), "FORCE") == OK
        if heir == "c":
            gossip = shard(net, "c").shard_id, shard_leader(net, "c")._gossip_text()
            shard_leader(net, "b")._merge_gossip(*gossip, is_reply=False)

    before("_take", give_up)
    clients["b"]("CLUSTER", "TAKE", "0-99")
    net.advance(500)
    assert source not in shard(net, "b").slot_map.present
    assert source not in shard(net, "b").sources.newest


# -- cancelling ------------------------------------------------------------------------------------


@pytest.mark.parametrize("then", ["a new leader", "a restart of the copy", "a refusal"])
def test_an_import_that_has_asked_is_not_cancelled(net: Net, before: Before, then: str) -> None:
    """The request is lost here, but the target cannot know that."""
    a, b = begin(net, "ab").values()
    before("_ask", lambda: net.cut(a.world, b.world))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    if then == "a new leader":
        change_the_leader(net)
        net.advance(6000)
    elif then == "a restart of the copy":
        shard_leader(net, "b").importer.restart()
    else:
        a("SELECT", 1)
        a("SET", "k", "v")
        net.heal()
        net.advance(12_000)
        assert shard(net, "b").trouble == KEYSPACES_IN_USE
    assert not is_cancelled(net)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_whole_copy_is_not_cancelled_after_a_leader_that_logs_no_promise(
    net: Net, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    """The copy is empty, so the log has only the record that it is whole."""
    _, b = begin(net, "ab").values()
    monkeypatch.setattr(SlotImporter, "_promise", lambda *_: None)
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    with monkeypatch.context() as like_0_9:
        like_0_9.setattr(SlotImporter, "advance", lambda _: None)
        change_the_leader(net)
        net.advance(6000)
    change_the_leader(net)
    net.advance(6000)
    if restarts:
        shard_leader(net, "b").importer.restart()
    assert not is_cancelled(net)
