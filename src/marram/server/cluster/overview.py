"""What a member tells about its group: to CLUSTER and SENTINEL, `marram cluster status`, metrics.

Owns names, units and the advice; not the facts (membership.py). A follower knows who belongs to the
group and who leads; how far each member is, the leader knows.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from marram.cluster.replication.primary import Phase
from marram.commands.context import GroupMember, ShardMembers, Standing
from marram.foundation.coding.slots import Slots
from marram.server.cluster.address import read_addresses

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership


def members_of(membership: Membership) -> list[GroupMember]:
    """The members of this node's shard, the leader first."""
    roster, leader = membership.roster, membership.leader
    if membership.is_removed:
        leader = b""  # its knowledge goes stale: clients and `marram cluster` must ask another node
    now_ns = membership.replication.node.env.monotonic_ns()
    links = {
        link.feed.node_id: link
        for link in membership.replication.replica_connections
        if link.feed.node_id
    }
    last = membership.replication.node.store.last
    found = []
    for member in sorted(roster.members.all_nodes, key=lambda each: (each != leader, each)):
        at = membership.address_of(member)
        host, _, port = at.get("resp", ":0").rpartition(":")
        is_own = member == membership.node_id
        lag = None
        if membership.leads:
            link = links.get(member)
            has_tail = link is not None and link.feed.phase is Phase.TAIL
            lag = 0 if is_own else last - link.feed.durable if link and has_tail else None
        role = "voter" if member in roster.members.voting else "learner"
        found.append(
            GroupMember(
                member.hex(), host.strip("[]"), int(port),
                " ".join(f"{name}={address}" for name, address in at.items()),
                "leader" if member == leader else role, is_own,
                membership.is_connected(member, now_ns), lag,
            )
        )  # fmt: skip
    return found


def shards(membership: Membership) -> list[ShardMembers]:
    """All shards of the cluster, this one first; the others as gossip last described them."""
    known = membership.shard.slot_map
    found = [ShardMembers(membership.shard_id, membership.shard.own, members_of(membership))]
    for shard_id, info in known.present.items():
        members = []
        for number, (node, text) in enumerate(info.members):
            host, _, port = read_addresses(text).get("resp", ":0").rpartition(":")
            role = "voter" if number else "leader"
            members.append(
                GroupMember(node, host.strip("[]"), int(port), text, role, False, True, None)
            )
        found.append(ShardMembers(shard_id, membership.shard.slots_of(shard_id), members))
    return found


def standing(membership: Membership) -> Standing:
    """The position of this shard's change feed, and where its slots came from."""
    roster, shard = membership.roster, membership.shard
    removed = [shard_id for shard_id, about in shard.slot_map.groups.items() if not about.members]
    sources = shard.sources
    store, ids = membership.replication.node.store, (roster.shard_id, *roster.before)
    position = store.position_at(store.last)
    return Standing(ids, position, sources.origin, sources.newest, removed)


def status(membership: Membership) -> dict[str, Any]:
    """The values behind `marram cluster status`. lag: in batches; None if it is not known."""
    members = members_of(membership)
    leader = next((each for each in members if each.role == "leader"), None)
    advice = _advice(membership, members, leader)
    own = {
        "id": membership.shard_id.hex(),
        "leader": None if leader is None else leader.node,
        "epoch": membership.epoch,
        "elections": [
            {"time_ms": each.time_ms, "epoch": each.epoch, "leader": each.leader.hex()}
            for each in membership.leaderships
        ],
        **_slots_and_members(membership.shard.own, members), **membership.shard.status(),
    }  # fmt: skip
    others = [
        {"id": shard.group.hex(), "leader": shard.members[0].node if shard.members else None,
         **_slots_and_members(shard.slots, shard.members)}
        for shard in shards(membership)[1:]
    ]  # fmt: skip
    return {"healthy": not advice, "problems": advice, "groups": [own, *others]}


def _slots_and_members(slots: Slots, members: list[GroupMember]) -> dict[str, Any]:
    return {
        "slots": [list(run) for run in slots.runs],
        "members": [
            {
                "node": each.node, "address": each.address, "role": each.role, "lag": each.lag,
                "connected": each.is_heard,
            }
            for each in members
        ],
    }  # fmt: skip


def _advice(
    membership: Membership, members: list[GroupMember], leader: GroupMember | None
) -> list[str]:
    """What is wrong, and what to do about it."""
    if membership.trouble:
        return [membership.trouble]  # it takes no part, so what it knows of the others is stale
    found: list[str] = []
    if not members:
        upstream_connection = membership.replication.upstream_connection
        why = f"no server has answered at {membership.contact}"
        if upstream_connection is not None:
            why = upstream_connection.follower.trouble or "it is still copying the shard's data"
        return [f"this server is no member yet: {why}"]
    voters = [each for each in members if each.role != "learner"]
    troubles = {
        each.node: trouble for each in members
        if (trouble := membership.health.trouble_of(bytes.fromhex(each.node)))
    }  # fmt: skip
    silent = [each for each in members if not each.is_heard and each.node not in troubles]
    if leader is None:
        connected = len(voters) - len([v for v in silent if v in voters])
        advice = (
            "They elect one in a moment"
            if 2 * connected > len(voters) > 1
            else "Start the others; if they are lost for ever, see `marram cluster recover --help`"
        )
        found.append(
            f"no leader: {connected} of {len(voters)} voters are connected to this one. {advice}"
        )
    for each in silent:
        found.append(
            f"member {each.node[:8]} at {each.host}:{each.port} is silent: start it again, or "
            f"start another one with --cluster, and then `marram cluster remove {each.node[:8]}`"
        )
    for each in members:
        if each.node in troubles:
            at = f"{each.host}:{each.port}"
            found.append(f"member {each.node[:8]} at {at} {troubles[each.node]}")
        elif membership.leads and each.is_heard and each.role == "voter" and each.lag is None:
            found.append(
                f"member {each.node[:8]} at {each.host}:{each.port} votes, and does not follow the "
                "leader yet: if that lasts, its log says why"
            )
    if membership.roster.members.old:
        found.append(
            "voters are being changed: for a moment both the old and the new ones are needed"
        )
    if len(voters) == 1 and len(members) > 1:
        found.append("one member votes: a third one makes it three, and then one may fail")
    moving = membership.shard.status()
    if "arriving" in moving and "trouble" in moving:
        found.append(
            f"group {membership.shard_id.hex()[:8]} cannot take its slots: {moving['trouble']}. "
            "It tries again until that is mended, or `marram cluster rebalance --cancel` ends it"
        )
    return found
