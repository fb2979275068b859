"""The world of elected.py, where members are removed for good while all that goes wrong.

* A node whose removal is committed leads in no later epoch, though it was down or cut off and
  knows nothing of it.
* Once any log has the row that leaves a node out, committed or not, no leader takes it back
  (rule removed-for-good): so a node that reads that row knows that it was removed.

In the end every removed node knows it, from its log or from a member that it asked for a vote.
"""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import permutations
from typing import Any

from marram.cluster.replication.election import Effect, ElectionMessage, RequestVote, Role
from marram.cluster.replication.members import Kind, Members, Roster, decode
from marram.foundation.coding.batch import OWN_KEYSPACE, put
from marram.server.replication.shard_copy import MEMBERS_KEY
from tests.cluster.replication.elected import GROUP_ID, ElectedWorld, Member
from tests.cluster.replication.network import MS
from tests.cluster.replication.shell import Node
from tests.cluster.replication.world import Op

NAMES = ("a", "b", "c", "d", "e")
_STAY = 3  # as many voters are left


class Removable(Member):
    """A member that stops once it knows that it was removed."""

    world: RemovingWorld
    is_removed = False  # on its disk

    def look_at_members(self) -> None:
        super().look_at_members()
        if self.world.is_founded:
            gone = self.world.all_nodes - self.roster().members.all_nodes
            self.world.excluded |= gone
            if self.node_id in gone:
                self.be_removed("read it in its log")

    def roster(self) -> Roster:
        return Roster(GROUP_ID, Members()) if self.row is None else decode(self.row)

    def be_removed(self, how: str) -> None:
        if not self.is_removed:
            self.is_removed = True
            self.world.counts[how] += 1
            self.later(self.now + 1, lambda: self.crash(1.0))

    def start(self) -> None:
        if not self.is_removed:
            super().start()

    def elect(self, todo: list[Effect]) -> None:
        if not self.is_removed:
            super().elect(todo)

    def heard(self, sender: bytes, word: ElectionMessage) -> None:
        self.look_at_members()
        if (
            isinstance(word, RequestVote)
            and sender in self.roster().removed
            and not self.is_removed
        ):
            asks = self.world.nodes[self.world.name_of(sender)]
            assert isinstance(asks, Removable)
            asks.later(self.now + MS, lambda: asks.be_removed("learned it from a member"))
        elif not self.is_removed:
            super().heard(sender, word)


class RemovingWorld(ElectedWorld):
    """One history. is_hasty: plant that a node is left out before the others agreed on that."""

    node_class = Removable

    def __init__(self, seed: int, *, is_hasty: bool = False, **options: Any) -> None:
        self.excluded: set[bytes] = set()  # by some log
        self.removed_in: dict[bytes, int] = {}  # by node, the epoch in which that was committed
        self.is_hasty = is_hasty
        self.whims = random.Random(seed)
        super().__init__(seed, names=NAMES, **options)
        self.all_nodes = {node.node_id for node in self.nodes.values()}
        self.has_changes = False

    def live(self) -> list[Node]:
        return [node for node in super().live() if not getattr(node, "is_removed", False)]

    def write_members(self, node: Member, members: Members) -> None:
        assert isinstance(node, Removable)
        self.write_roster(node, replace(node.roster(), members=members))

    def write_roster(self, node: Member, roster: Roster) -> None:
        node.append([put(OWN_KEYSPACE, MEMBERS_KEY, roster.encode())])
        if node.election is not None:
            node.look_at_members()

    def change_members(self, leader: Member) -> None:
        """As server/shard/reconfiguration.py does it."""
        super().change_members(leader)
        members, store = leader.members, leader.store
        is_settled = leader.is_primary and leader.rules.is_known and store.committed == store.last
        if not is_settled or not self.is_founded or members is None or members.old:
            return
        if leader.election.role is not Role.LEADER:
            return
        assert isinstance(leader, Removable)
        for node in leader.roster().removed:
            self.removed_in.setdefault(node, leader.election.epoch)
        leaving = members.leaving - {leader.node_id}
        if leaving:
            self.write_roster(leader, leader.roster().without(min(leaving)))
        elif len(members.voters) > _STAY and self.whims.random() < 0.05:
            away = [n.node_id for n in self.nodes.values() if not n.alive or n.paused]
            node = self.whims.choice(sorted(members.voters & set(away)) or sorted(members.voters))
            self.counts["removed"] += 1
            if self.whims.random() < 0.5:  # the row may be lost, or its node may never read it
                self.isolate(self.whims.choice((leader.name, self.name_of(node))))
            if self.is_hasty and node != leader.node_id:
                self.write_roster(leader, leader.roster().without(node))
            else:
                self.write_members(leader, members.enter([(Kind.LEAVING, node)]))

    def isolate(self, name: str) -> None:
        """Cut a node off from all others, for a few election timeouts."""
        links = {pair for pair in permutations(NAMES, 2) if name in pair}
        self.network.cut |= links
        mended_ns = self.loop.now_ns + 8 * self.timeout_ns
        self.loop.at(mended_ns, lambda: self.network.cut.difference_update(links))

    def check_leader(self, node: Member, epoch: int) -> None:
        super().check_leader(node, epoch)
        removed_in = self.removed_in.get(node.node_id, epoch)
        assert epoch <= removed_in, f"{node.name} leads in {epoch}, removed in {removed_in}"

    def check_end(self, current: Node, final: Op | None) -> None:
        current = current if current in self.live() else self.live()[0]
        assert isinstance(current, Removable)
        current.look_at_members()  # it may be a follower by now, which looks only at its ticks
        back = self.excluded & current.roster().members.all_nodes
        assert not back, f"removed nodes are members again: {back}"
        super().check_end(current, final)
