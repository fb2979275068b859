"""What a node reports about its cluster, for CLUSTER, SENTINEL and `marram cluster status`.

A follower knows the members and the leader; only the leader knows each member's lag.

Not here: the facts themselves (membership.py, sharding/shard.py); what is wrong (problems.py); the
figures of the links (replication/figures.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Any

from marram.cluster.replication.lag import Lag
from marram.foundation.coding.slots import Slots
from marram.foundation.env.host_port import split_address
from marram.server.raft.descriptions import GroupMember, ShardMembers, Standing
from marram.server.raft.membership import Membership
from marram.server.replication.address import read_addresses
from marram.server.sharding.shard import DOWN


class Figures:
    """Describes the nodes and the shards, as one member knows them."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    def members(self) -> list[GroupMember]:
        """The members of this node's shard, the leader first."""
        membership = self._membership
        roster, leader = membership.roster, membership.leader
        if membership.trouble:
            # This node has withdrawn, as after its removal or a failure of its store. It names no
            # leader, so that clients and `marram cluster` ask a node with current knowledge.
            leader = b""
        now_ns = membership.replication.node.env.monotonic_ns()
        store = membership.replication.node.store
        found = []
        for member in sorted(roster.members.all_nodes, key=lambda each: (each != leader, each)):
            at = membership.address_of(member)
            host, port = split_address(at.get("resp", ""))
            is_own = member == membership.node_id
            lag = is_following = None
            position = store.positions.durable if is_own else 0
            link = membership.replication.upstream_connection
            if membership.leads:
                position = position if is_own else membership.position_of(member)
                lag = 0 if is_own else store.last - position
                is_following = is_own or membership.is_followed_by(member)
            elif member == leader and link is not None:
                position = link.follower.upstream_newest
            role = "voter" if member in roster.members.voting else "learner"
            found.append(
                GroupMember(
                    member.hex(),
                    host,
                    port,
                    " ".join(f"{name}={address}" for name, address in at.items()),
                    "leader" if member == leader else role,
                    is_own,
                    membership.is_connected(member, now_ns),
                    lag,
                    position,
                    is_following,
                    leader in (b"", member) or membership.health.is_sound(member),
                )
            )
        return found

    def shards(self) -> list[ShardMembers]:
        """All shards of the cluster, this one first; the others as gossip last described them."""
        membership = self._membership
        known = membership.shard.slot_map
        found = [ShardMembers(membership.shard_id, membership.shard.own, self.members())]
        for shard_id, info in known.present.items():
            members = []
            for number, (node, text) in enumerate(info.members):
                host, port = split_address(read_addresses(text).get("resp", ""))
                role = "voter" if number else "leader"
                address, is_up = text.removesuffix(DOWN), not text.endswith(DOWN)
                members.append(GroupMember(node, host, port, address, role, False, is_up))
            found.append(ShardMembers(shard_id, membership.shard.slots_of(shard_id), members))
        return found

    def standing(self) -> Standing:
        """The position of this shard's change feed, and where its slots came from."""
        membership = self._membership
        roster, shard = membership.roster, membership.shard
        sources = shard.sources
        store, ids = membership.replication.node.store, (roster.shard_id, *roster.before)
        position = store.position_at(store.last)
        return Standing(ids, position, sources.origin, sources.newest, shard.slot_map.removed)

    def status(self) -> dict[str, Any]:
        """The values behind `marram cluster status`. lag: in batches; None if it is not known.

        `problems` has a sentence or two for each problem, and `details` has its fields. `notes`
        has the fields of each note. `slot_map` is the text that gossip sends.
        """
        membership = self._membership
        members = self.members()
        leader = next((each for each in members if each.role == "leader"), None)
        problems = membership.problems.present()
        own = {
            "id": membership.shard_id.hex(),
            "leader": None if leader is None else leader.node,
            "epoch": membership.epoch,
            "elections": [
                {"time_ms": each.time_ms, "epoch": each.epoch, "leader": each.leader.hex()}
                for each in membership.election_log.leaderships
            ],
            **_slots_and_members(membership.shard.own, members),
            **membership.shard.status(),
        }
        others = [
            {
                "id": shard.group.hex(),
                "leader": shard.members[0].node if shard.members else None,
                **_slots_and_members(shard.slots, shard.members),
            }
            for shard in self.shards()[1:]
        ]
        return {
            "healthy": not problems,
            "problems": [str(each) for each in problems],
            "details": [each.as_json() for each in problems],
            "notes": [each.as_json() for each in membership.problems.notes()],
            "node": membership.node_id.hex(),
            "groups": [own, *others],
            "slot_map": membership.shard.whole_map().encode().decode(),
        }

    def lags_of_unlinked(self) -> dict[str, Lag]:
        """At the leader, the lag of each node that has no link, by its address."""
        membership, found = self._membership, {}
        if membership.leads:
            timeline = membership.replication.timeline
            now_ns = membership.replication.node.env.monotonic_ns()
            for member in membership.roster.members.all_nodes - {membership.node_id}:
                if membership.link_to(member) is None:
                    address = membership.address_of(member).get("resp", member.hex())
                    found[address] = timeline.behind(membership.position_of(member), now_ns)
        return found


def _slots_and_members(slots: Slots, members: list[GroupMember]) -> dict[str, Any]:
    return {
        "slots": [list(run) for run in slots.runs],
        "members": [
            {
                "node": each.node,
                "address": each.address,
                "role": each.role,
                "lag": each.lag,
                "connected": each.is_heard,
                "following": each.is_following,
            }
            for each in members
        ],
    }
