"""Changes of members, by the vectors of etcd-io/raft, and which ones a leader makes."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from marram.cluster.replication.members import Change, Kind, Members, Roster, decode, due_changes
from marram.errors import InvalidArgument
from tests.cluster.replication.vectors import FOLDER, cases

FILES = sorted((FOLDER / "confchange").iterdir())
KINDS = {"v": Kind.VOTER, "l": Kind.LEARNER, "r": Kind.REMOVED}
REFUSED = ("can't", "config is", "more than one voter", "removed all voters")


def shown(members: Members) -> str:
    """As the files have it: voters=(1 2)&&(1) learners=(3) learners_next=(1)."""

    def names(found: frozenset[bytes]) -> str:
        return "(" + " ".join(sorted((each.decode() for each in found), key=int)) + ")"

    text = f"voters={names(members.voters)}"
    if members.old:
        text += f"&&{names(members.old)}"
    if members.learners - members.old:
        text += f" learners={names(members.learners - members.old)}"
    if members.learners & members.old:
        text += f" learners_next={names(members.learners & members.old)}"
    return text


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_members_change_as_in_etcds_vectors(path: Path) -> None:
    members = Members()
    for case in cases(path):
        words = " ".join(case.lines).split()
        changes: list[Change] = [  # a change of member 0 is none
            (KINDS[word[0]], word[1:].encode())
            for word in words
            if word[0] in KINDS and word[1:] != "0"
        ]
        try:
            if case.command == "enter-joint":
                members = members.enter(changes)
            elif case.command == "leave-joint":
                members = members.leave()
            else:
                members = members.change(changes)
        except InvalidArgument:
            assert case.output[0].startswith(REFUSED), case
        else:
            assert shown(members) == case.output[0].removesuffix(" autoleave"), case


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
