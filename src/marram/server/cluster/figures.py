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

from marram.cluster.replication.replica import State

if TYPE_CHECKING:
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
