"""What a node reports about replication and its cluster: the names and the units.

The first half is for ROLE, INFO, stats and metrics. It uses Redis's names where there are any; an
offset is a sequence number here. A lag in bytes is a size of log, and in seconds the age of the
oldest missing batch.

The second half is for CLUSTER, SENTINEL and `marram cluster status`. A follower knows the members
and the leader; only the leader knows each member's lag.

Not here: the facts themselves (role.py, membership.py, shard.py); what is wrong (problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Any

from marram.cluster.replication.lag import Lag
from marram.cluster.replication.replica import State
from marram.foundation.coding.slots import Slots
from marram.foundation.protocol.replies import Reply
from marram.server.replication.address import read_addresses
from marram.server.replication.descriptions import GroupMember, ShardMembers, Standing
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.replication import Replication
from marram.server.replication.upstream_connection import UpstreamConnection
from marram.server.shard.membership import Membership

_LINK_STATES = {
    State.WAITING: "connect",
    State.CONNECTING: "connecting",
    State.GREETING: "handshake",
    State.DERIVING: "handshake",
    State.LOGIN: "handshake",
    State.PREPARING: "handshake",
    State.EXPECTING: "sync",
    State.SYNCING: "sync",
    State.FINISHING: "sync",
    State.STREAMING: "connected",
    State.STOPPED: "none",
}


# -- replication -----------------------------------------------------------------------------------


def role(replication: Replication) -> Reply:
    """The reply to ROLE."""
    store = replication.node.store
    if replication.is_replica:
        up = stats(replication).get("upstream", {"host": "", "port": 0, "state": "none"})
        name, state = up["host"].encode(), up["state"].encode()
        return [b"slave", name, up["port"], state, store.positions.durable]
    replicas = []
    for link in replication.replica_connections:
        if link.state == "online":
            host, _, port_text = link.address.rpartition(":")
            replicas.append([host.encode(), port_text.encode(), b"%d" % link.feed.durable])
    return [b"master", store.committed, replicas]


def link_state(upstream_connection: UpstreamConnection) -> str:
    """The state of the link to the upstream, by Redis's name for it."""
    return _LINK_STATES[upstream_connection.follower.state]


def fields(replication: Replication) -> dict[str, Any]:
    """The fields of INFO replication."""
    store = replication.node.store
    values = stats(replication)
    found: dict[str, Any] = {"role": "slave" if replication.is_replica else "master"}
    upstream = values.get("upstream")
    if upstream is not None:
        found |= {
            "master_host": upstream["host"],
            "master_port": upstream["port"],
            "master_link_status": "up" if upstream["state"] == "connected" else "down",
            "master_last_io_seconds_ago": round(upstream["heard_s"]),
            "master_sync_in_progress": int(upstream["state"] == "sync"),
            "slave_repl_offset": store.positions.durable,
            "slave_read_only": 1,
            "primary_address": " ".join(f"{n}={at}" for n, at in replication.primary.items()),
            "link_state": upstream["state"],
            "link_trouble": _line(upstream["trouble"]),
            "lag_positions": upstream["lag_positions"],
            "lag_bytes": upstream["lag_bytes"],
            "lag_seconds": f"{upstream['lag_seconds']:.3f}",
            "full_syncs_taken": upstream["full_syncs"],
        }
    replicas = values["replicas"]
    found["connected_slaves"] = sum(each["state"] == "online" for each in replicas)
    for number, each in enumerate(replicas):
        host, _, port = each["address"].rpartition(":")
        found[f"slave{number}"] = (
            f"ip={host.strip('[]')},port={port},state={each['state']},offset={each['durable']},"
            f"lag={round(each['lag_seconds'])},received={each['received']},"
            f"lag_positions={each['lag_positions']},lag_bytes={each['lag_bytes']},"
            f"lag_seconds={each['lag_seconds']:.3f}"
        )
    history = store.history.stats()
    found |= {
        "master_failover_state": "no-failover",
        "master_replid": store.store_id.hex() + "0" * 8,
        "master_replid2": "0" * 40,
        "master_repl_offset": store.committed,
        "second_repl_offset": -1,
        "repl_backlog_active": 1,
        "repl_backlog_size": history["limit_bytes"],
        "repl_backlog_first_byte_offset": history["oldest_sequence"],
        "repl_backlog_histlen": store.positions.durable - history["oldest_sequence"],
        "history_mark": values["history_mark"],
        "epoch": store.epoch,
        "deposed_by_epoch": replication.deposed_by,
        "min_acks": values["min_acks"],
        "min_acks_good_replicas": replication.levels.replicas,
        "full_syncs_given": replication.full_syncs,
        "writes_refused": _line(replication.write_refusal),
        "reads_refused": _line(replication.read_refusal),
    }
    return found


def stats(replication: Replication) -> dict[str, Any]:
    """The state of replication as nested values, for stats and metrics."""
    found: dict[str, Any] = {
        "role": "replica" if replication.is_replica else "primary",
        "history_mark": "{}-{}-{:08x}".format(*replication.node.store.history.newest()),
        "deposed_by": replication.deposed_by,
        "min_acks": replication.node.settings.replication.min_acks,
        "full_syncs_given": replication.full_syncs,
        "received_batches": replication.received_batches,
        "received_bytes": replication.received_bytes,
        "set_aside": list(replication.diverged_files),
        "replicas": [
            _replica(link) for link in replication.replica_connections if link.feed.node_id
        ],
    }
    if replication.upstream_connection is not None:
        found["upstream"] = _upstream(replication, replication.upstream_connection)
    elif replication.bucket_link is not None:
        found["upstream"] = replication.bucket_link.figures()
    return found


def _replica(link: ReplicaConnection) -> dict[str, Any]:
    lag = link.lag()
    return {
        "address": link.address,
        "node_id": link.feed.node_id.hex(),
        "state": link.state,
        "received": link.feed.received,
        "durable": link.feed.durable,
        "lag_positions": lag.positions,
        "lag_bytes": lag.bytes,
        "lag_seconds": round(lag.seconds, 6),
    }


def _upstream(replication: Replication, upstream_connection: UpstreamConnection) -> dict[str, Any]:
    follower, store = upstream_connection.follower, replication.node.store
    positions = max(0, follower.upstream_newest - store.positions.durable)
    heard_s = max(0, replication.node.env.monotonic_ns() - follower.heard_ns) / 1e9
    return {
        "host": upstream_connection.host,
        "port": upstream_connection.port,
        "state": link_state(upstream_connection),
        "trouble": follower.trouble,
        "heard_s": round(heard_s, 3) if follower.links else 0.0,
        "primary": dict(replication.primary),
        "lag_positions": positions,
        "lag_bytes": follower.behind.bytes if positions else 0,
        "lag_seconds": upstream_connection.lag_seconds(),
        "full_syncs": follower.full_syncs,
    }


def lags(replication: Replication) -> dict[str, Lag]:
    """The lag of each replica, by its address. A leader also counts the nodes that have no link."""
    links, membership = replication.replica_connections, replication.membership
    found = {link.address: link.lag() for link in links if link.feed.node_id}
    if membership is not None and membership.leads:
        now_ns = replication.node.env.monotonic_ns()
        for member in membership.roster.members.all_nodes - {membership.node_id}:
            if membership.link_to(member) is None:
                address = membership.address_of(member).get("resp", member.hex())
                found[address] = replication.timeline.behind(membership.position_of(member), now_ns)
    return found


def _line(text: str) -> str:
    return text.replace("\r", " ").replace("\n", " ")


# -- the cluster -----------------------------------------------------------------------------------


def members_of(membership: Membership) -> list[GroupMember]:
    """The members of this node's shard, the leader first."""
    roster, leader = membership.roster, membership.leader
    if membership.is_removed:
        leader = b""  # its knowledge goes stale: clients and `marram cluster` must ask another node
    now_ns = membership.replication.node.env.monotonic_ns()
    store = membership.replication.node.store
    found = []
    for member in sorted(roster.members.all_nodes, key=lambda each: (each != leader, each)):
        at = membership.address_of(member)
        host, _, port = at.get("resp", ":0").rpartition(":")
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
                host.strip("[]"),
                int(port),
                " ".join(f"{name}={address}" for name, address in at.items()),
                "leader" if member == leader else role,
                is_own,
                membership.is_connected(member, now_ns),
                lag,
                position,
                is_following,
            )
        )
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
            members.append(GroupMember(node, host.strip("[]"), int(port), text, role, False, True))
        found.append(ShardMembers(shard_id, membership.shard.slots_of(shard_id), members))
    return found


def standing(membership: Membership) -> Standing:
    """The position of this shard's change feed, and where its slots came from."""
    roster, shard = membership.roster, membership.shard
    removed = [shard_id for shard_id, about in shard.slot_map.groups.items() if about.is_removed]
    sources = shard.sources
    store, ids = membership.replication.node.store, (roster.shard_id, *roster.before)
    position = store.position_at(store.last)
    return Standing(ids, position, sources.origin, sources.newest, removed)


def status(membership: Membership) -> dict[str, Any]:
    """The values behind `marram cluster status`. lag: in batches; None if it is not known.

    `problems` has a sentence or two for each problem, and `details` has its fields. `slot_map` is
    the text that gossip sends.
    """
    members = members_of(membership)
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
        for shard in shards(membership)[1:]
    ]
    return {
        "healthy": not problems,
        "problems": [str(each) for each in problems],
        "details": [each.as_json() for each in problems],
        "node": membership.node_id.hex(),
        "groups": [own, *others],
        "slot_map": membership.shard.whole_map().encode().decode(),
    }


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
