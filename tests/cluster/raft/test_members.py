"""Changes of members, against a plain model, and which ones a leader makes."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from marram.cluster.raft.members import Kind, Members, Roster, decode, due_changes
from marram.errors import InvalidArgument
from tests.depth import SEED, deep

NODES = [name.encode() for name in "abcde"]


def having(kinds, *wanted):
    return frozenset(node for node, kind in kinds.items() if kind in wanted)


def modelled(kinds, old, call, changes):
    """Each node's kind and the old voters after a call; None if the call must be refused."""
    if call == "leave":
        return (kinds, frozenset()) if old else None
    changed = kinds | {node: kind for kind, node in changes}
    before, after = having(kinds, Kind.VOTER), having(changed, Kind.VOTER)
    if old or not after:
        return None
    if call == "enter":
        return (changed, before) if before else None
    return (changed, old) if len(before ^ after) <= 1 else None


def test_members_change_as_their_model_does() -> None:
    draw = random.Random(SEED)
    for _ in range(max(50, deep(1000))):
        members, kinds, old = Members(), {}, frozenset()
        for _ in range(30):
            call = draw.choice(["change", "enter", "leave"])
            changes = [
                (draw.choice([*Kind]), draw.choice(NODES)) for _ in range(draw.randint(0, 4))
            ]
            method, arguments = getattr(members, call), [] if call == "leave" else [changes]
            if (expected := modelled(kinds, old, call, changes)) is None:
                with pytest.raises(InvalidArgument):
                    method(*arguments)
                continue
            members, (kinds, old) = method(*arguments), expected
            voters, learners = having(kinds, Kind.VOTER), having(kinds, Kind.LEARNER, Kind.LEAVING)
            assert members == Members(voters, old, learners, having(kinds, Kind.LEAVING))
            assert {*members.sets} == {voters, old} - {frozenset()}
            assert (members.voting, members.all_nodes) == (voters | old, voters | old | learners)


def ids(text: str) -> frozenset[bytes]:
    return frozenset(each.encode() for each in text)


@pytest.mark.parametrize(
    ("voters", "learners", "ready", "lost", "then"),
    [
        ("a", "b", "b", "", "a"),  # two of two would have to be there
        ("a", "bc", "b", "", "a"),
        ("a", "bc", "bc", "", "abc"),
        ("abc", "d", "d", "", "abc"),
        ("abc", "d", "d", "b", "acd"),
        ("abc", "", "", "b", "abc"),
        ("abc", "de", "de", "bc", "ade"),
        ("ab", "c", "c", "", "abc"),
        ("abc", "de", "de", "", "abcde"),
        ("abcdefg", "hi", "hi", "", "abcdefg"),
    ],
)
def test_voters_are_an_odd_number_and_the_lost_are_replaced(
    voters: str, learners: str, ready: str, lost: str, then: str
) -> None:
    members = Members(ids(voters), learners=ids(learners))
    changes = due_changes(members, ids(ready), ids(lost))
    changed = members.enter(changes).leave() if changes else members
    assert changed.voters == ids(then)
    assert changed.all_nodes == members.all_nodes


def test_a_roster_survives_its_row() -> None:
    members = Members(ids("ab"), ids("a"), ids("c"))
    roster = Roster(b"g" * 16, members, {b"a": "resp=h:1"}, (b"x",), (b"x",))
    for each in (roster, replace(roster, replaced=()), replace(roster, removed=(b"d", b"e"))):
        assert decode(each.encode()) == each
    for value in (b"", b"[]", b"{}", roster.encode().replace(b"61", b"zz")):
        with pytest.raises(ValueError):
            decode(value)


def test_a_member_goes_out_of_the_row_for_good() -> None:
    addresses = {b"a": "resp=h:1", b"b": "resp=h:2"}
    members = Members(ids("b"), learners=ids("a"), leaving=ids("a"))
    roster = Roster(b"g" * 16, members, addresses).without(b"a")
    assert roster.members == Members(ids("b"))
    assert roster.addresses == {b"b": "resp=h:2"}
    assert roster.removed == (b"a",)
