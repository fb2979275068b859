"""Who belongs to a group, who of them votes, and how that changes.

Owns the sets, their changes, and the row in which a group keeps them in its own log; not when a
change is made (server/cluster/membership.py), nor how votes count (quorum.py).

J1  voters change by joint consensus: from enter() to leave() a majority of the old voters and one
    of the new ones is needed for everything. One change at a time.
J2  a row counts from the moment it is in the log, committed or not; if its batch is taken back, or
    replaced by a copy, the row before it counts again. So members are a function of the log.
    That somebody is to go is in it, too: a later leader ends what was begun.
J3  a group keeps its id for as long as its majority decides. Who repairs a group without its
    majority gives it a new one, and members of the old one can tell.
J4  removed-for-good: a node id that was removed is never a member again. The row that leaves it out
    is written only once the row by which it is leaving is committed, so no later leader takes the
    removal back: a node that reads such a row, even an uncommitted one, was removed. To come back,
    a node draws another id (server/cluster/membership.py G5).

Threading: frozen values, pure functions. Source: Raft thesis, section 4.3.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any, Final

from marram.errors import InvalidArgument

MEMBERS_KEY: Final = b"members"
VOTERS_MAX: Final = 7
_REMOVED_MAX: Final = 64  # ids that the row keeps, the newest

_NOBODY: Final[frozenset[bytes]] = frozenset()


class Kind(Enum):
    """What a change makes of a member."""

    VOTER = "voter"
    LEARNER = "learner"
    LEAVING = "leaving"  # a learner that is soon to be gone
    GONE = "gone"


Change = tuple[Kind, bytes]


@dataclass(frozen=True, slots=True)
class Members:
    """Node ids. old: while voters change, those from before; a learner among them votes until then.
    leaving: learners that are to be gone.

    Methods return a new value and raise InvalidArgument where the change is not allowed.
    """

    voters: frozenset[bytes] = _NOBODY
    old: frozenset[bytes] = _NOBODY
    learners: frozenset[bytes] = _NOBODY
    leaving: frozenset[bytes] = _NOBODY

    @property
    def sets(self) -> tuple[frozenset[bytes], ...]:
        """The sets of which a majority each is needed; see quorum.reached()."""
        return (self.voters, self.old) if self.old else (self.voters,)

    @property
    def voting(self) -> frozenset[bytes]:
        """Everybody who votes now."""
        return self.voters | self.old

    @property
    def everybody(self) -> frozenset[bytes]:
        """Voters and learners."""
        return self.voters | self.old | self.learners

    def enter(self, changes: Iterable[Change]) -> Members:
        """Begin to change voters (J1)."""
        if self.old:
            raise InvalidArgument("the members are being changed already")
        if not self.voters:
            raise InvalidArgument("a group without voters cannot change them")
        return replace(self._changed(changes), old=self.voters)

    def leave(self) -> Members:
        """End it, once the row of enter() is committed."""
        if not self.old:
            raise InvalidArgument("no change of members is under way")
        return replace(self, old=_NOBODY)

    def change(self, changes: Iterable[Change]) -> Members:
        """Change learners, and one voter at the most, in one step."""
        if self.old:
            raise InvalidArgument("the members are being changed already")
        changed = self._changed(changes)
        if len(changed.voters ^ self.voters) > 1:
            raise InvalidArgument("more than one voter changes: that takes two steps")
        return changed

    def _changed(self, changes: Iterable[Change]) -> Members:
        voters, learners, leaving = set(self.voters), set(self.learners), set(self.leaving)
        for kind, member in changes:
            for group in (voters, learners, leaving):
                group.discard(member)
            if kind is Kind.VOTER:
                voters.add(member)
            elif kind is not Kind.GONE:
                learners.add(member)
            if kind is Kind.LEAVING:
                leaving.add(member)
        if not voters:
            raise InvalidArgument("no voter would be left")
        return Members(frozenset(voters), self.old, frozenset(learners), frozenset(leaving))


def wanted(members: Members, ready: Iterable[bytes], lost: Iterable[bytes]) -> list[Change]:
    """How the voters should change now; [] where they are well as they are.

    ready: learners that have caught up; lost: members not heard of for long. A learner takes the
    place of a voter that is lost. Others become voters so that their number stays odd: two of two
    would have to be there where one of one was enough.
    """
    learners = sorted((members.learners - members.leaving) & set(ready))
    gone = sorted(members.voters & set(lost))
    swapped = list(zip(gone, learners, strict=False))
    changes: list[Change] = []
    for old, new in swapped:
        changes += [(Kind.LEARNER, old), (Kind.VOTER, new)]
    if swapped:
        return changes
    room = min(VOTERS_MAX - len(members.voters), len(learners))
    if (len(members.voters) + room) % 2 == 0:
        room -= 1
    return [(Kind.VOTER, member) for member in learners[: max(0, room)]]


@dataclass(frozen=True, slots=True)
class Roster:
    """A group as its row has it.

    group_id: 16 bytes; before: the ids of the groups whose data it began with. addresses: where
    each member is reached: "frame=host:port resp=host:port ...". replaced: those of `before` whose
    place it took, because they were repaired (J3): their members stop. removed: the node ids
    that were removed last (J4).
    """

    group_id: bytes
    members: Members
    addresses: Mapping[bytes, str] = field(default_factory=dict)
    before: tuple[bytes, ...] = ()
    replaced: tuple[bytes, ...] = ()
    removed: tuple[bytes, ...] = ()

    def without(self, member: bytes) -> Roster:
        """Once it is committed that a member is leaving: remove it (J4)."""
        addresses = {each: at for each, at in self.addresses.items() if each != member}
        return replace(
            self, members=self.members.change([(Kind.GONE, member)]), addresses=addresses,
            removed=(*self.removed, member)[-_REMOVED_MAX:],
        )  # fmt: skip

    def encode(self) -> bytes:
        """The row's value: JSON, ids in hex. What decode() takes for granted is left out."""
        sets = {
            name: sorted(member.hex() for member in getattr(self.members, name))
            for name in ("voters", "old", "learners", "leaving")
        }
        addresses = {member.hex(): at for member, at in sorted(self.addresses.items())}
        lists = {"before": self.before}
        lists |= {} if self.replaced == self.before else {"replaced": self.replaced}
        lists |= {"removed": self.removed} if self.removed else {}
        found = {"group": self.group_id.hex(), **sets, "addresses": addresses}
        found |= {name: [each.hex() for each in ids] for name, ids in lists.items()}
        return json.dumps(found).encode()


def decode(value: bytes) -> Roster:
    """The other way. Raises ValueError: this is no row of a group.

    The first releases wrote neither `replaced`, which was all of `before` then, nor `removed`.
    """
    try:
        found: dict[str, Any] = json.loads(value)
        names = ("voters", "old", "learners", "leaving")
        sets = [frozenset(map(bytes.fromhex, found[name])) for name in names]
        addresses = {bytes.fromhex(member): str(at) for member, at in found["addresses"].items()}
        lists = [found["before"], found.get("replaced", found["before"]), found.get("removed", ())]
        before, replaced, removed = (tuple(map(bytes.fromhex, ids)) for ids in lists)
        group_id = bytes.fromhex(found["group"])
        return Roster(group_id, Members(*sets), addresses, before, replaced, removed)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"this is no row of a group: {error}") from None
