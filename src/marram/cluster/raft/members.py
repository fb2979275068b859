"""The members of a shard: voters and learners, and how they change (Raft's configuration).

A shard keeps its members in its own log, as the value of one key: the *membership row*. Members
is the sets of node ids, Roster is the whole row.

Rule joint-consensus: voters change in two steps. From enter() to leave(), every decision needs a
majority of the old voters and a majority of the new ones. Only one change runs at a time.

Rule members-from-log: a membership row counts as soon as it is in the log, committed or not. If its
batch is rolled back, or replaced by a full sync, the row before it counts again. So the members are
a function of the log. A pending removal is in the row too, so a later leader finishes it.

Rule recovery-changes-id: a shard keeps its id for as long as its majority decides. A shard that is
recovered without its majority gets a new id, so that lost members that return notice it.

Rule removed-for-good: a node id that was removed is never a member again. The row that leaves the
node out is written only after the row that marks it as leaving is committed, so no later leader can
undo the removal. A node that reads such a row, even an uncommitted one, therefore knows that it was
removed. To come back it needs a new id (rule removed-node-stays-out).

Not here: when the members are changed (server/raft/reconfiguration.py); counting
(cluster/quorum.py).
Threading: frozen values, pure functions. Source: Raft thesis, section 4.3.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import cached_property
from typing import Any, Final

from marram.errors import InvalidArgument

VOTERS_MAX: Final = 7
# The membership row keeps the ids of this many of the most recently removed nodes.
_REMOVED_MAX: Final = 64

_EMPTY: Final[frozenset[bytes]] = frozenset()


class Kind(Enum):
    """The status that a membership change gives a member."""

    VOTER = "voter"
    LEARNER = "learner"
    # A leaving member is a learner that is about to be removed.
    LEAVING = "leaving"
    REMOVED = "gone"


Change = tuple[Kind, bytes]


@dataclass(frozen=True)
class Members:
    """The node ids of a shard's members.

    old: during a joint consensus, the previous voters. They vote until it ends, even those that
    have become learners. leaving: the learners that are about to be removed.

    Methods return a new value, and raise InvalidArgument if the change is not allowed.
    """

    voters: frozenset[bytes] = _EMPTY
    old: frozenset[bytes] = _EMPTY
    learners: frozenset[bytes] = _EMPTY
    leaving: frozenset[bytes] = _EMPTY

    @property
    def sets(self) -> tuple[frozenset[bytes], ...]:
        """The sets of voters, each of which needs its own majority; see quorum.reached()."""
        return (self.voters, self.old) if self.old else (self.voters,)

    @property
    def voting(self) -> frozenset[bytes]:
        """All members that vote now."""
        return self.voters | self.old

    @cached_property
    def all_nodes(self) -> frozenset[bytes]:
        """Voters and learners."""
        return self.voters | self.old | self.learners

    def enter(self, changes: Iterable[Change]) -> Members:
        """Enter a joint consensus of the present voters and the changed ones."""
        if self.old:
            raise InvalidArgument("the voters are being changed already")
        if not self.voters:
            raise InvalidArgument("a shard without voters cannot change them")
        return replace(self._changed(changes), old=self.voters)

    def leave(self) -> Members:
        """Leave the joint consensus. Call it once the row of enter() is committed."""
        if not self.old:
            raise InvalidArgument("no change of voters is in progress")
        return replace(self, old=_EMPTY)

    def change(self, changes: Iterable[Change]) -> Members:
        """Change any learners, and at most one voter, in one step."""
        if self.old:
            raise InvalidArgument("the voters are being changed already")
        changed = self._changed(changes)
        if len(changed.voters ^ self.voters) > 1:
            raise InvalidArgument("a change of more than one voter must use a joint consensus")
        return changed

    def _changed(self, changes: Iterable[Change]) -> Members:
        voters, learners, leaving = set(self.voters), set(self.learners), set(self.leaving)
        for kind, member in changes:
            for ids in (voters, learners, leaving):
                ids.discard(member)
            if kind is Kind.VOTER:
                voters.add(member)
            elif kind is not Kind.REMOVED:
                learners.add(member)
            if kind is Kind.LEAVING:
                leaving.add(member)
        if not voters:
            raise InvalidArgument("no voter would be left, and a shard must have at least one")
        return Members(frozenset(voters), self.old, frozenset(learners), frozenset(leaving))


def due_changes(members: Members, ready: Iterable[bytes], lost: Iterable[bytes]) -> list[Change]:
    """The changes of voters that are due; [] if there are none.

    ready: learners that have caught up. lost: members that have been silent for long.

    A learner replaces a lost voter. Other learners are promoted only if that leaves an odd number
    of voters: with two voters both would have to be up, where one was enough before.
    """
    learners = sorted((members.learners - members.leaving) & set(ready))
    silent = sorted(members.voters & set(lost))
    swapped = list(zip(silent, learners, strict=False))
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
    """The content of the membership row.

    shard_id: the shard's id, 16 bytes.
    addresses: where each member is reached, "frame=host:port resp=host:port ...".
    before: the ids of the shards whose data this one began with.
    replaced: the shards that this one replaces: those of `before` that it was recovered from (rule
    recovery-changes-id), and lost ones whose slots it has taken over. Their members stop serving.
    removed: the node ids that were removed most recently.
    """

    shard_id: bytes
    members: Members
    addresses: Mapping[bytes, str] = field(default_factory=dict)
    before: tuple[bytes, ...] = ()
    replaced: tuple[bytes, ...] = ()
    removed: tuple[bytes, ...] = ()

    def without(self, member: bytes) -> Roster:
        """Return a roster without `member`.

        The row that marks the member as leaving must already be committed (rule removed-for-good).
        """
        addresses = {each: at for each, at in self.addresses.items() if each != member}
        return replace(
            self,
            members=self.members.change([(Kind.REMOVED, member)]),
            addresses=addresses,
            removed=(*self.removed, member)[-_REMOVED_MAX:],
        )

    def encode(self) -> bytes:
        """The row's value: JSON, with ids in hex. Fields with decode()'s default are left out."""
        sets = {
            name: sorted(member.hex() for member in getattr(self.members, name))
            for name in ("voters", "old", "learners", "leaving")
        }
        addresses = {member.hex(): at for member, at in sorted(self.addresses.items())}
        lists = {"before": self.before}
        lists |= {} if self.replaced == self.before else {"replaced": self.replaced}
        lists |= {"removed": self.removed} if self.removed else {}
        found = {"group": self.shard_id.hex(), **sets, "addresses": addresses}
        found |= {name: [each.hex() for each in ids] for name, ids in lists.items()}
        return json.dumps(found).encode()


def decode(value: bytes) -> Roster:
    """The inverse of Roster.encode(). Raises ValueError if this is no membership row.

    The first releases wrote neither `removed` nor `replaced`. A missing `replaced` equals `before`.
    """
    try:
        found: dict[str, Any] = json.loads(value)
        names = ("voters", "old", "learners", "leaving")
        sets = [frozenset(map(bytes.fromhex, found[name])) for name in names]
        addresses = {bytes.fromhex(member): str(at) for member, at in found["addresses"].items()}
        lists = [found["before"], found.get("replaced", found["before"]), found.get("removed", ())]
        before, replaced, removed = (tuple(map(bytes.fromhex, ids)) for ids in lists)
        shard_id = bytes.fromhex(found["group"])
        return Roster(shard_id, Members(*sets), addresses, before, replaced, removed)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"this is not a membership row: {error}") from None
