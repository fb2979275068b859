"""What a node reports about replication, for ROLE, INFO, stats and metrics.

It uses Redis's names where there are any; an offset is a sequence number here. A lag in bytes is a
size of log, and in seconds the age of the oldest missing batch.

Not here: the facts themselves (replication.py, and the links); what is wrong (problems.py); the
figures of a cluster (raft/figures.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Any

from marram.cluster.replication.lag import Lag
from marram.foundation.env.host_port import split_address
from marram.foundation.protocol.replies import Reply
from marram.server.replication.replication import Replication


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
            host, port = split_address(link.address)
            replicas.append([host.encode(), b"%d" % port, b"%d" % link.feed.durable])
    return [b"master", store.committed, replicas]


def fields(replication: Replication) -> dict[str, Any]:
    """The fields of INFO replication."""
    store = replication.node.store
    values = stats(replication)
    found: dict[str, Any] = {"role": "slave" if replication.is_replica else "master"}
    upstream = values.get("upstream")
    if upstream is not None:
        link = replication.upstream_connection
        found |= {
            "master_host": upstream["host"],
            "master_port": upstream["port"],
            "master_link_status": "up" if upstream["state"] == "connected" else "down",
            "master_last_io_seconds_ago": round(upstream["heard_s"]),
            "master_sync_in_progress": int(upstream["state"] == "sync"),
            "slave_repl_offset": store.positions.durable,
            "slave_read_only": 1,
            "primary_address": " ".join(f"{n}={at}" for n, at in replication.primary.items()),
            "links_to_primary": 0 if link is None else len(link.follower.route),
            "link_state": upstream["state"],
            "link_trouble": _line(upstream["trouble"]),
            "may_lack_writes": "" if link is None else _line(link.follower.why_behind),
            "lag_positions": upstream["lag_positions"],
            "lag_bytes": upstream["lag_bytes"],
            "lag_seconds": f"{upstream['lag_seconds']:.3f}",
            "full_syncs_taken": upstream["full_syncs"],
        }
    replicas = values["replicas"]
    found["connected_slaves"] = sum(each["state"] == "online" for each in replicas)
    for number, each in enumerate(replicas):
        host, port = split_address(each["address"])
        found[f"slave{number}"] = (
            f"ip={host},port={port},state={each['state']},offset={each['durable']},"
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
        "own_address": replication.address,
        "history_mark": values["history_mark"],
        "epoch": store.epoch,
        "deposed_by_epoch": replication.deposed_by,
        "min_acks": values["min_acks"],
        "awaited_replicas": values["awaited_replicas"],
        "min_acks_good_replicas": replication.levels.replicas,
        "full_syncs_given": replication.full_syncs,
        "writes_refused": _line(replication.write_refusal),
        "reads_refused": _line(replication.read_refusal),
    }
    return found


def stats(replication: Replication) -> dict[str, Any]:
    """The state of replication as nested values, for stats and metrics."""
    rules = replication.levels.rules
    found: dict[str, Any] = {
        "role": "replica" if replication.is_replica else "primary",
        "history_mark": str(replication.node.store.history.newest()),
        "deposed_by": replication.deposed_by,
        "min_acks": replication.node.settings.replication.min_acks,
        "awaited_replicas": rules.need or int(rules.awaits_any),
        "full_syncs_given": replication.full_syncs,
        "received_batches": replication.intake.received_batches,
        "received_bytes": replication.intake.received_bytes,
        "set_aside": list(replication.intake.diverged_files),
        "replicas": [
            link.figures() for link in replication.replica_connections if link.feed.node_id
        ],
    }
    if replication.upstream_connection is not None:
        found["upstream"] = replication.upstream_connection.figures(dict(replication.primary))
    elif replication.bucket_link is not None:
        found["upstream"] = replication.bucket_link.figures()
    return found


def lags(replication: Replication) -> dict[str, Lag]:
    """The lag of each replica that has logged in, by its address."""
    links = replication.replica_connections
    return {link.address: link.lag() for link in links if link.feed.node_id}


def _line(text: str) -> str:
    return text.replace("\r", " ").replace("\n", " ")
