"""What a node reports about replication and its cluster: names, units, and advice to the operator.

The first half is for ROLE, INFO, stats and metrics. It uses Redis's names where there are any; an
offset is a sequence number here. A lag in bytes is a size of log, and in seconds the age of the
oldest missing batch.

The second half is for CLUSTER, SENTINEL and `marram cluster status`. A follower knows the members
and the leader; only the leader knows each member's lag.

Not here: the facts themselves (role.py, membership.py, shard.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from marram.cluster.replication.primary import Phase
from marram.cluster.replication.replica import State
from marram.foundation.coding.slots import Slots
from marram.server.cluster.address import read_addresses
from marram.server.cluster.descriptions import GroupMember, ShardMembers, Standing

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership
    from marram.server.cluster.replica_connection import ReplicaConnection
    from marram.server.cluster.role import Replication
    from marram.server.cluster.upstream_connection import UpstreamConnection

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


def role(replication: Replication) -> list[Any]:
    """The reply to ROLE."""
    store, upstream_connection = replication.node.store, replication.upstream_connection
    if replication.is_replica:
        host, port = (
            (upstream_connection.host, upstream_connection.port)
            if upstream_connection is not None
            else ("", 0)
        )
        state = "none" if upstream_connection is None else link_state(upstream_connection)
        return [b"slave", host.encode(), port, state.encode(), store.positions.durable]
    replicas = []
    for link in replication.replica_connections:
        if link.state == "online":
            host, port_text = _address(link)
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
    return found


def _replica(link: ReplicaConnection) -> dict[str, Any]:
    host, port = _address(link)
    lag = link.lag()
    return {
        "address": f"{host}:{port}",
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


def _address(link: ReplicaConnection) -> tuple[str, str]:
    """A replica's host and port: where it serves RESP, or else where it connected from."""
    came_from = link.peer.rpartition(":")[0]
    announced = dict(word.partition("=")[::2] for word in link.feed.address.split() if "=" in word)
    host, _, port = announced.get("resp", link.peer).rpartition(":")
    return (came_from if host in ("", "0.0.0.0", "[::]") else host), port


def _line(text: str) -> str:
    return text.replace("\r", " ").replace("\n", " ")


# -- the cluster -----------------------------------------------------------------------------------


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
            f"shard {membership.shard_id.hex()[:8]} cannot take its slots: {moving['trouble']}. "
            "It tries again until that is mended, or `marram cluster rebalance --cancel` ends it"
        )
    return found
