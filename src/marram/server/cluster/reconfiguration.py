"""The members of a shard, as its leader changes them: nodes that join, leave, or are replaced.

Owns the group's row and its steps; not what a set of members means (replication/members.py), nor
what a removed node does (membership.py).

R1  voters change in one step to an odd number, once the new ones have caught up; the row that
    ends a change is written when the one that began it is committed.
R2  a member is leaving, by a committed row, before it is removed (members.py J4): voter or not.

Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.member_messages import Introduction
from marram.cluster.replication.members import Kind, Members, wanted
from marram.cluster.replication.primary import Phase
from marram.commands.spec import CommandError

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership

_logger = logging.getLogger("marram.server.node")

_LOST_NS: Final = 10 * 10**9  # a voter that is silent for so long may be replaced
_CAUGHT_UP: Final = 1000  # batches; a learner that lacks no more is fit to vote


class Reconfiguration:
    """A leader's part."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._store = membership.part.node.store

    def go_on(self, now_ns: int) -> None:
        """End a change that is committed, or begin one that is wanted (R1). Raises StoreFull."""
        membership = self._membership
        members = membership.roster.members
        if self._store.committed < membership.row_at:
            return
        self._note_addresses()
        leaving = members.leaving - {membership.node_id}  # the next leader removes this one
        if members.old:
            self._change(members.leave())
        elif leaving:
            self._remove(min(leaving))
        elif membership.node_id not in members.voters:
            membership.leave_to_others()
        else:
            changes = wanted(members, self._ready(), self._lost(now_ns))
            if changes:
                self._change(members.enter(changes))

    def admit(self, message: Introduction) -> None:
        """A server asks to become a member: it learns first."""
        roster = self._membership.roster
        if message.node_id in roster.members.everybody or roster.members.old:
            return  # it asks again
        members = roster.members.change([(Kind.LEARNER, message.node_id)])
        addresses = {**roster.addresses, message.node_id: message.address}
        _logger.info("member %s joins, at %s", message.node_id.hex()[:8], message.address)
        self._membership.write(replace(roster, members=members, addresses=addresses))

    def remove(self, node: str) -> None:
        """Have a member leave. node: the start of its id. Raises CommandError."""
        members = self._membership.roster.members
        found = [each for each in members.everybody if each.hex().startswith(node)]
        if len(found) != 1:
            raise CommandError(f"ERR {len(found)} members have an id that begins with {node!r}")
        if members.old:
            raise CommandError("ERR the members are being changed: try again in a moment")
        if found[0] not in members.leaving:  # else the next step comes by itself (R2)
            self._remove(found[0])

    # -- private -----------------------------------------------------------------------------------

    def _remove(self, member: bytes) -> None:
        """The next step of it (R2)."""
        membership = self._membership
        members = membership.roster.members
        if member in members.voting:
            # First a learner: until all know that it votes no more, its vote may be needed.
            self._change(members.enter([(Kind.LEAVING, member)]))
        elif member not in members.leaving:
            self._change(members.change([(Kind.LEAVING, member)]))
        elif member != membership.node_id:  # a leader that is leaving is about to hand over
            _logger.info("member %s is removed", member.hex()[:8])
            membership.write(membership.roster.without(member))

    def _change(self, members: Members) -> None:
        names = [member.hex()[:8] for member in sorted(members.voters)]
        _logger.info("voters %s: %s", "change to" if members.old else "are", ", ".join(names))
        self._membership.write(replace(self._membership.roster, members=members))

    def _ready(self) -> list[bytes]:
        """Learners that have caught up."""
        last = self._store.last
        return [
            link.feed.node_id
            for link in self._membership.part.replica_connections
            if link.feed.phase is Phase.TAIL and last - link.feed.durable <= _CAUGHT_UP
        ]

    def _lost(self, now_ns: int) -> list[bytes]:
        """Voters that were not heard of for long."""
        membership = self._membership
        return [
            member
            for member in membership.roster.members.voters - {membership.node_id}
            if now_ns - membership.heard_ns.setdefault(member, now_ns) > _LOST_NS
        ]

    def _note_addresses(self) -> None:
        roster, announced = self._membership.roster, self._membership.whereabouts.announced()
        addresses = {each: announced[each] for each in roster.members.everybody & announced.keys()}
        if addresses != roster.addresses:
            self._membership.write(replace(roster, addresses=addresses))
