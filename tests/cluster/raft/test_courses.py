"""Courses that the tests of etcd-io/raft take (testdata/*.txt there): the same leaders and logs.
Their members 1 to 7 are a to g here.
"""

from __future__ import annotations

from marram.cluster.raft.election import Role
from marram.cluster.raft.members import Change, Kind
from marram.foundation.coding.batch import put
from tests.cluster.raft.elected import id_of
from tests.cluster.raft.steered import SteeredWorld

# By epoch: who leads, who votes for it, and who takes each of its batches. The first one is empty.
FIGURE_7 = [
    ("a", "bcdefg", ["bcdefg", "bcdefg", "bcdefg"]),
    ("b", "efg", ["eg", "g", "g"]),
    ("g", "abcdef", ["", "", "", "", ""]),
    ("f", "abcde", ["abcde", "abde", "", ""]),
    ("e", "abd", ["abd", "abd"]),
    ("d", "abe", ["abe", "ab", "a", ""]),
    ("e", "acfg", ["", "", "", ""]),
]
LOGS = {
    "a": "1114455666",
    "b": "111445566",
    "c": "1114",
    "d": "11144556666",
    "e": "111445567777",
    "f": "1114444",
    "g": "11122233333",
}


def test_probe_and_replicate() -> None:
    """The logs of figure 7 in Raft's paper, from which one is elected."""
    world = SteeredWorld(names=tuple(LOGS))
    for leader, voters, batches in FIGURE_7:
        elect(world, leader, voters)
        for number, takers in enumerate(batches):
            if number:
                write(world, leader)
            world.give(leader, takers)
    assert {name: log(world, name) for name in LOGS} == LOGS
    elect(world, "a", "bcdefg")
    world.give("a", "bcdefg")
    assert {log(world, name) for name in LOGS} == {LOGS["a"] + "8"}


def test_slow_follower_after_compaction() -> None:
    world = SteeredWorld()
    elect(world, "a", "bc")
    world.give("a", "bc")
    for _ in range(4):
        write(world, "a")
    world.give("a", "b")
    world.member("a").store.checkpoint(0)
    world.give("a", "c")
    assert world.counts["full sync"] == 1
    assert world.member("c").store.rows_now(0) == world.member("a").store.rows_now(0)


def test_lagging_commit() -> None:
    """A member whose acknowledgement was lost hears soon what is committed."""
    world = SteeredWorld()
    elect(world, "a", "bc")
    world.give("a", "bc")
    write(world, "a")
    third, newest = world.member("c"), world.member("a").tip.sequence
    world.follow("c", "a", lambda: third.tip.sequence == newest)
    third.flush()  # the leader does not hear of it
    world.give("a", "b")
    assert world.member("a").store.committed == newest > third.uplink.follower.committed
    world.follow("c", "a", lambda: third.uplink.follower.committed == newest)
    assert third.uplink.follower.committed == newest


def test_campaign_learner_must_vote() -> None:
    """It is a voter for whoever asks it, and does not know that yet."""
    world = SteeredWorld()
    elect(world, "a", "bc")
    world.give("a", "bc")
    change(world, "a", (Kind.LEARNER, "c"), takers="bc")
    change(world, "a", (Kind.VOTER, "c"), takers="b")
    assert world.member("c").members.voting == {id_of("a"), id_of("b")}
    elect(world, "b", "c")
    world.give("b", "c")
    assert log(world, "b") == log(world, "c") == "111112"
    assert world.member("b").rules.is_known


def test_confchange_v2_replace_leader() -> None:
    """The new member takes over while both sets count; the old leader cannot come back."""
    world = SteeredWorld(names=("a", "b", "c", "d"))
    elect(world, "a", "bcd")
    world.give("a", "bcd")
    change(world, "a", (Kind.LEARNER, "d"), takers="bcd")
    enter(world, "a", (Kind.REMOVED, "a"), (Kind.VOTER, "d"))
    world.give("a", "bcd")
    elect(world, "d", "abc")
    leave(world, "d")
    world.give("d", "abc")
    assert world.member("d").members.voting == {id_of("b"), id_of("c"), id_of("d")}
    world.stand("a")
    world.vote("b", "a")
    world.hear_answers("a")
    assert not world.member("a").is_primary


# -- steps -----------------------------------------------------------------------------------------


def elect(world: SteeredWorld, name: str, voters: str) -> None:
    world.stand(name)
    for voter in voters:
        world.vote(voter, name)
    world.hear_answers(name)
    assert world.member(name).election.role is Role.LEADER
    world.sync(name)


def write(world: SteeredWorld, name: str) -> None:
    world.member(name).append([put(1, b"key", b"value")])
    world.sync(name)


def enter(world: SteeredWorld, name: str, *changes: tuple[Kind, str]) -> None:
    """The row with both sets of voters."""
    wanted: list[Change] = [(kind, id_of(each)) for kind, each in changes]
    world.write_members(world.member(name), world.member(name).members.enter(wanted))
    world.sync(name)


def leave(world: SteeredWorld, name: str) -> None:
    """The row with the new set alone."""
    world.write_members(world.member(name), world.member(name).members.leave())
    world.sync(name)


def change(world: SteeredWorld, name: str, *changes: tuple[Kind, str], takers: str) -> None:
    enter(world, name, *changes)
    world.give(name, takers)
    leave(world, name)
    world.give(name, takers)
    for taker in takers:
        world.member(taker).look_at_members()


def log(world: SteeredWorld, name: str) -> str:
    """The epochs of its batches, as Raft's paper draws them."""
    return "".join(map(str, world.standing(name)[1][1:]))
