"""How a leader changes the members of its shard: nodes join, are promoted, replaced or removed.

Each step is one new membership row. The leader's own steps wait until the row before is committed.

* A new node joins as a learner. It gets a vote only while it is close to the leader, because
  writes may then have to wait for it. Learners become voters together, so that the number of voters
  is odd. That takes two rows: one enters the joint consensus, one leaves it.
* A node that is to be removed, voter or not, is first marked as leaving. Only when that is
  committed is it left out of the row (rule removed-for-good).
* A voter is removed only if a majority of the others is up. Otherwise the row could be neither
  committed nor undone (rule members-from-log), and the shard would have no leader.

Not here: the sets and their rules (cluster/raft/members.py); what a removed node does
(membership.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from marram.cluster.quorum import reached
from marram.cluster.raft.member_messages import Introduction
from marram.cluster.raft.members import Kind, Members, Roster, due_changes
from marram.commands.spec import CommandError
from marram.server.raft.address_book import AddressBook
from marram.server.raft.leadership import Leadership
from marram.server.raft.member import MemberState

_logger = logging.getLogger("marram.server.node")

# A voter that is silent for this long may be replaced.
_LOST_NS: Final = 10 * 10**9


class Reconfiguration:
    """Changes the membership row. Only a leader uses it."""

    def __init__(
        self,
        state: MemberState,
        addresses: AddressBook,
        write: Callable[[Roster], None],
        resign: Callable[[str], None],
    ) -> None:
        """write: writes a new membership row. resign: starts a transfer of leadership."""
        self._state = state
        self._addresses = addresses
        self._write = write
        self._resign = resign
        self._store = state.replication.node.store

    def advance(self, leadership: Leadership, now_ns: int) -> None:
        """Take the next step that is due, if the last one is committed. Raises StoreFull."""
        state = self._state
        members = state.roster.members
        if self._store.committed < leadership.row_at:
            return
        self._note_addresses()
        # A leader does not remove itself. It hands over, and the next leader removes it.
        leaving = members.leaving - {state.node_id}
        if members.old:
            self._change(members.leave())
        elif leaving:
            self._remove(min(leaving))
        elif state.node_id not in members.voters:
            self._resign("because this node no longer votes")
        else:
            others = members.voters - {state.node_id}
            lost = [each for each in others if leadership.silent_ns(each, now_ns) > _LOST_NS]
            changes = due_changes(members, self._ready(), lost)
            if changes:
                self._change(members.enter(changes))

    def admit(self, message: Introduction) -> None:
        """Add a node that asks to join, as a learner."""
        roster = self._state.roster
        if message.node_id in roster.members.all_nodes or roster.members.old:
            # A node that is not admitted now repeats its request.
            return
        members = roster.members.change([(Kind.LEARNER, message.node_id)])
        addresses = {**roster.addresses, message.node_id: message.address}
        _logger.info("node %s joins, at %s", message.node_id.hex()[:8], message.address)
        self._write(replace(roster, members=members, addresses=addresses))

    def find(self, node: str) -> bytes:
        """The member whose id, in hex, begins with `node`. Raises CommandError."""
        all_nodes = self._state.roster.members.all_nodes
        found = [each for each in all_nodes if each.hex().startswith(node)]
        if len(found) != 1:
            raise CommandError(f"ERR {len(found)} nodes have an id that begins with {node!r}")
        return found[0]

    def remove(self, node: str) -> None:
        """Begin to remove a member. node: as for find(). Raises CommandError."""
        member = self.find(node)
        # If the member is already leaving, advance() completes the removal.
        if member not in self._stable_members().leaving:
            self._remove(member)

    def replace(self, old: str, new: str) -> None:
        """Begin to remove a member, and give its vote to a learner in the same joint consensus.

        So the shard never has fewer voters. Raises CommandError; with TRYAGAIN if waiting helps.
        """
        leaving, joining = self.find(old), self.find(new)
        members, name = self._stable_members(), self._addresses.name_of(joining)
        if leaving == joining or joining in members.leaving:
            raise CommandError(f"ERR {name} is being removed, so it cannot replace a node")
        if leaving not in members.voters:
            # The old node has no vote to pass on, for example because it was silent for too long.
            self.remove(old)
        elif joining in members.voters:
            raise CommandError(f"ERR {name} votes already: use `marram cluster remove {old}`")
        elif joining not in self._ready():
            raise CommandError(f"TRYAGAIN {name} has not caught up yet")
        else:
            self._change(members.enter([(Kind.LEAVING, leaving), (Kind.VOTER, joining)]))

    # -- private -----------------------------------------------------------------------------------

    def _stable_members(self) -> Members:
        """The members, unless the voters are being changed. Raises CommandError otherwise."""
        members = self._state.roster.members
        if members.old:
            raise CommandError("TRYAGAIN the voters are being changed: try again in a moment")
        return members

    def _remove(self, member: bytes) -> None:
        """Take the next step of a removal. Raises CommandError, but only for a voter."""
        state = self._state
        members = state.roster.members
        if member in members.voting:
            # Demote the voter to a learner first: its vote may be needed until that is committed.
            joint = members.enter([(Kind.LEAVING, member)])
            following = {each: 1 for each in joint.voters if state.is_followed_by(each)}
            if not reached(following | {state.node_id: 1}, joint.voters):
                raise CommandError(
                    f"TRYAGAIN without {self._addresses.name_of(member)}, the shard would have no "
                    "majority. First start or remove the voters that do not follow the leader: "
                    "`marram cluster status` names them"
                )
            self._change(joint)
        elif member not in members.leaving:
            self._change(members.change([(Kind.LEAVING, member)]))
        elif member != state.node_id:
            # A leader never removes itself: it hands over, and its successor removes it.
            _logger.info("%s is removed", self._addresses.name_of(member))
            self._write(state.roster.without(member))

    def _change(self, members: Members) -> None:
        names = [member.hex()[:8] for member in sorted(members.voters)]
        _logger.info(
            "this shard's voters %s: %s", "change to" if members.old else "are", ", ".join(names)
        )
        self._write(replace(self._state.roster, members=members))

    def _ready(self) -> list[bytes]:
        """The nodes that are close enough now to get a vote (rule caught-up-in-time)."""
        now_ns, links = self._store.env.monotonic_ns(), self._state.replication.replica_connections
        return [link.feed.node_id for link in links if link.feed.is_close(now_ns)]

    def _note_addresses(self) -> None:
        roster, announced = self._state.roster, self._addresses.announced()
        addresses = {each: announced[each] for each in roster.members.all_nodes & announced.keys()}
        if addresses != roster.addresses:
            self._write(replace(roster, addresses=addresses))
