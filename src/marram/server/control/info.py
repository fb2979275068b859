"""The replies of INFO and MEMORY STATS.

A field that Redis has too has Redis's name and meaning. marram's own fields are in the sections
Marram, Lsm, Store, Problems, Notes and Machine, with their units in their names. Key counts are the
engine's estimates, which need no lookups; DBSIZE counts the keys.

Not here: the counters, and the fields of the sections Replication (server/replication/figures.py)
and Machine (storage/tools/machine.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import json
import platform
import sys
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final

from marram.foundation.coding.batch import DATABASES
from marram.foundation.native.freeing import BACKLOG
from marram.server.assembly import Node
from marram.server.node.command_table import CommandEntry
from marram.server.node.parameters import policy_name
from marram.server.node.reports.problems import Problem
from marram.server.node.reports.process import cpu_times_s, usage
from marram.server.node.settings import COMPATIBLE_VERSION
from marram.server.replication import figures
from marram.storage.tools import machine
from marram.version import __version__

Fields = dict[str, Any]

# This many buckets of a histogram are below 1024 us.
_SHORT_BUCKETS: Final = 11


def text(node: Node, wanted: Sequence[bytes]) -> bytes:
    """Return the reply of INFO. wanted: section names in lower case; empty for the default ones."""
    names = {name.decode("utf-8", "replace") for name in wanted} or {"default"}
    wants_all, wants_default = bool(names & {"all", "everything"}), "default" in names
    parts = []
    for title, (build, by_default) in _SECTIONS.items():
        if wants_all or (wants_default and by_default) or title.lower() in names:
            fields = build(node)
            if fields is None:
                continue
            lines = [f"{key}:{value}\r\n" for key, value in fields.items()]
            parts.append(f"# {title}\r\n{''.join(lines)}")
    return "\r\n".join(parts).encode("utf-8", "surrogateescape")


def memory(node: Node) -> dict[bytes, int | float]:
    """Return the reply of MEMORY STATS."""
    engine = node.store.engine
    used = engine.memory_bytes()
    dataset = min(engine.data_bytes(), used)
    resident = usage(node.env).resident_bytes
    keys = sum(space.estimate_count() for space in engine.spaces[:DATABASES])
    return {
        b"peak.allocated": max(node.peak_bytes, used),
        b"total.allocated": used,
        b"startup.allocated": 0,
        b"replication.backlog": 0,
        b"clients.slaves": 0,
        b"clients.normal": _clients_bytes(node),
        b"aof.buffer": 0,
        b"overhead.total": used - dataset,
        b"keys.count": keys,
        b"keys.bytes-per-key": used // keys if keys else 0,
        b"dataset.bytes": dataset,
        b"fragmentation": resident / used if used else 0.0,
        b"fragmentation.bytes": max(0, resident - used),
    }


def _clients_bytes(node: Node) -> int:
    found = 0
    for session in node.clients:
        found += sum(session.buffers()) + session.queue_bytes
    return found


def _human(size: float) -> str:
    """Return a size as Redis writes it.

    >>> _human(0), _human(1536), _human(1 << 30)
    ('0B', '1.50K', '1.00G')
    """
    if size < 1024:
        return f"{int(size)}B"
    for unit in "KMGT":
        size /= 1024
        if size < 1024 or unit == "T":
            break
    return f"{size:.2f}{unit}"


# -- sections --------------------------------------------------------------------------------------


def _server(node: Node) -> Fields:
    uptime_s = node.uptime_s()
    system = platform.uname()
    is_divided = node.member is not None and node.member.membership.shard.is_divided
    return {
        "redis_version": COMPATIBLE_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "redis_mode": "cluster" if is_divided else "standalone",
        "marram_version": __version__,
        "os": f"{system.system} {system.release} {system.machine}",
        "arch_bits": sys.maxsize.bit_length() + 1,
        "python_version": sys.version.split()[0],
        "process_id": node.env.pid(),
        "run_id": node.run_id,
        "tcp_port": node.settings.port,
        "server_time_usec": node.store.clock.wall_ms() * 1000,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86400,
        "hz": 10,
        "configured_hz": 10,
        "executable": sys.executable,
        "io_threads_active": 0,
    }


def _clients(node: Node) -> Fields:
    sessions = list(node.clients)
    buffers = [session.buffers() for session in sessions]
    return {
        "connected_clients": len(sessions),
        "cluster_connections": 0,
        "maxclients": node.settings.maxclients,
        "client_recent_max_input_buffer": max((each.unparsed for each in buffers), default=0),
        "client_recent_max_output_buffer": max((each.unsent for each in buffers), default=0),
        "blocked_clients": sum(session.blocked is not None for session in sessions),
        "tracking_clients": len(node.tracking.by_session),
        "pubsub_clients": sum(session.kind == "pubsub" for session in sessions),
        "watching_clients": sum(bool(session.watched) for session in sessions),
        "total_watched_keys": len(node.transactions.watches.by_key),
        "total_blocking_keys": len(node.waiting.by_key),
        "clients_in_timeout_table": 0,
    }


def _memory(node: Node) -> Fields:
    engine = node.store.engine
    used = engine.memory_bytes()
    node.peak_bytes = max(node.peak_bytes, used)
    resident = usage(node.env).resident_bytes
    limit, system_bytes = node.store.room.max_bytes, machine.memory_bytes()
    dataset = min(engine.data_bytes(), used)
    return {
        "used_memory": used,
        "used_memory_human": _human(used),
        "used_memory_rss": resident,
        "used_memory_rss_human": _human(resident),
        "used_memory_peak": node.peak_bytes,
        "used_memory_peak_human": _human(node.peak_bytes),
        "used_memory_peak_perc": f"{used / max(1, node.peak_bytes):.2%}",
        "used_memory_overhead": used - dataset,
        "used_memory_dataset": dataset,
        "used_memory_dataset_perc": f"{dataset / max(1, used):.2%}",
        "total_system_memory": system_bytes,
        "total_system_memory_human": _human(system_bytes),
        "number_of_cached_scripts": node.scripts.num_cached(),
        "maxmemory": limit,
        "maxmemory_human": _human(limit),
        "maxmemory_policy": policy_name(node.store.room.rules.eviction),
        "mem_not_counted_for_evict": 0,
        "mem_fragmentation_ratio": f"{resident / used if used else 0:.2f}",
        "mem_fragmentation_bytes": max(0, resident - used),
        "mem_clients_normal": _clients_bytes(node),
        "mem_allocator": "python",
        "active_defrag_running": 0,
        "lazyfree_pending_objects": len(BACKLOG),
    }


def _persistence(node: Node) -> Fields:
    """A checkpoint stands for both of Redis's background jobs, BGSAVE and BGREWRITEAOF."""
    store = node.store
    stats = store.stats()
    checkpoint = stats["checkpoint"]
    failed = store.failure is not None
    return {
        "loading": int(node.clients.is_loading),
        "async_loading": 0,
        "rdb_changes_since_last_save": stats["log"]["batches"],
        "rdb_bgsave_in_progress": int(checkpoint["running"]),
        "rdb_last_save_time": node.upkeep.last_save_s,
        "rdb_last_bgsave_status": "err" if checkpoint["last_error"] else "ok",
        "rdb_last_bgsave_time_sec": store.checkpointer.last_took_s,
        "rdb_saves": checkpoint["count"],
        "aof_enabled": 1,
        "aof_rewrite_in_progress": int(checkpoint["running"]),
        "aof_rewrite_scheduled": int(node.upkeep.is_checkpoint_awaited),
        "aof_last_rewrite_time_sec": store.checkpointer.last_took_s,
        "aof_last_bgrewrite_status": "err" if checkpoint["last_error"] else "ok",
        "aof_rewrites": checkpoint["count"],
        "aof_last_write_status": "err" if failed else "ok",
        "aof_current_size": stats["log"]["bytes"],
    }


def _marram(node: Node) -> Fields:
    store = node.store
    stats = store.stats()
    log, sync, checkpoint = stats["log"], stats["sync"], stats["checkpoint"]
    history, holder = stats["history"], node.clients.lock_holder
    stalls, backup = node.upkeep.stalls, node.upkeep.backups.figures()
    return {
        "engine": stats["engine"],
        "durability": stats["durability"],
        "data_bytes": stats["data_bytes"],
        "epoch": store.epoch,
        "last_sequence": store.last,
        "committed_sequence": store.committed,
        "unsettled_batches": stats["unsettled_batches"],
        "write_lock_s": int(node.clients.lock_held_s()),
        "write_lock_client_id": holder.id if holder else 0,
        "write_lock_client_addr": holder.address if holder else "",
        "generation": stats["generation"],
        "log_number": log["number"],
        "log_bytes": log["bytes"],
        "commit_groups": log["groups"],
        "commit_batches": log["batches"],
        "batches_per_group": f"{log['batches'] / log['groups'] if log['groups'] else 0:.2f}",
        "sync_count": sync["count"],
        "sync_mean_us": sync["mean_us"],
        "sync_max_us": sync["max_us"],
        "checkpoints": checkpoint["count"],
        "checkpoint_running": int(checkpoint["running"]),
        "history_kept_bytes": history["kept_bytes"],
        "history_limit_bytes": history["limit_bytes"],
        "history_held_by": ",".join(history["followers"]),
        "backup_interval": backup["every_s"],
        "backups": backup["count"],
        "backup_replaced": int(backup.get("replaced", False)),
        "backup_encrypted": int(bool(node.settings.backup_key_file)),
        "backup_running": int(backup["running"]),
        "backup_last_time": backup["last_ms"] // 1000,
        "backup_last_sequence": backup["last_sequence"],
        "backup_upload_ms": round(backup.get("upload_s", 0) * 1000),
        "backup_last_status": "err" if backup["last_error"] else "ok",
        "backup_last_error": backup["last_error"].replace("\n", " "),
        "checkpoint_last_error": str(checkpoint["last_error"]).replace("\n", " "),
        "recovery_replayed_batches": stats["recovery"]["replayed_batches"],
        "recovery_cut_bytes": stats["recovery"]["cut_bytes"],
        "clock_ahead_ms": store.clock.ahead_ms,
        "open_snapshots": node.snapshots.num_open(),
        "stall_count": stalls.count,
        "stall_ms": stalls.total_ms,
        "stalled": int(stalls.is_on),
        "store_failure": str(store.failure or "").replace("\n", " "),
        "failed_threads": json.dumps(dict(store.env.failed_threads)),
    }


def _store(node: Node) -> Fields:
    """All of Store.stats(), for the client's stats(). Only CONFIG GET reveals the directory."""
    return {"stats": json.dumps({**node.store.stats(), "directory": None})}


def _problems(node: Node) -> Fields:
    return _numbered("problem", node.replication.problems.present())


def _notes(node: Node) -> Fields:
    return _numbered("note", node.replication.problems.notes())


def _numbered(kind: str, findings: Sequence[Problem]) -> Fields:
    return {
        f"{kind}{number}_{name}": _field(value)
        for number, finding in enumerate(findings)
        for name, value in finding.as_json().items()
    }


def _machine(node: Node) -> Fields:
    found = machine.figures(node.env, node.store.directory)
    expires_s = node.replication.problems.certificate_expires_s()
    return found | ({"certificate_expires": expires_s} if expires_s else {})


def _lsm(node: Node) -> Fields | None:
    """Return the lsm engine's nested statistics as flat fields; None for another engine."""
    figures: Mapping[str, Any] | None = node.store.engine.stats().get("lsm")
    if figures is None:
        return None
    fields: Fields = {}
    for name, value in figures.items():
        if name == "levels":
            for level in value:
                parts = [f"{part}={count}" for part, count in level.items() if part != "level"]
                fields[f"level{level['level']}"] = ",".join(parts)
        elif isinstance(value, dict):
            fields |= {f"{name}_{part}": _field(each) for part, each in value.items()}
        else:
            fields[name] = _field(value)
    return fields


def _field(value: object) -> object:
    if isinstance(value, bool):
        return int(value)
    if isinstance(value, float):
        return f"{value:.4f}"
    return value.replace("\n", " ") if isinstance(value, str) else value


def _stats(node: Node) -> Fields:
    hits, misses = node.commands.lookups()
    exceeded_ms, current_ms = node.store.room.exceeded_ms()
    rates, denials = node.upkeep.rates.per_second(), node.users.denials
    return {
        "total_connections_received": node.clients.opened,
        "total_commands_processed": node.commands.total_calls(),
        "instantaneous_ops_per_sec": round(rates.commands),
        "total_net_input_bytes": node.traffic.received_bytes,
        "total_net_output_bytes": node.traffic.sent_bytes,
        "instantaneous_input_kbps": f"{rates.received_bytes / 1024:.2f}",
        "instantaneous_output_kbps": f"{rates.sent_bytes / 1024:.2f}",
        "rejected_connections": node.traffic.rejected_connections,
        "sync_full": node.replication.full_syncs,
        "sync_partial_ok": 0,
        "sync_partial_err": 0,
        "expired_keys": node.store.expiry.count - node.expired_before[0],
        "expired_subkeys": node.store.expiry.field_count - node.expired_before[1],
        "evicted_keys": node.store.room.evicted_keys,
        "evicted_clients": 0,
        "total_eviction_exceeded_time": exceeded_ms,
        "current_eviction_exceeded_time": current_ms,
        "keyspace_hits": hits,
        "keyspace_misses": misses,
        "pubsub_channels": len(node.channels.names()),
        "pubsub_patterns": node.channels.num_patterns(),
        "pubsubshard_channels": len(node.shard_channels.names()),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        **node.tracking.figures(),
        "total_error_replies": sum(node.errors.values()),
        "acl_access_denied_auth": denials["auth"],
        "acl_access_denied_cmd": denials["command"],
        "acl_access_denied_key": denials["key"],
        "acl_access_denied_channel": denials["channel"],
    }


def _replication(node: Node) -> Fields:
    return figures.fields(node.replication)


def _cpu(node: Node) -> Fields:
    user_s, system_s = cpu_times_s()
    return {
        "used_cpu_sys": f"{system_s:.6f}",
        "used_cpu_user": f"{user_s:.6f}",
        "used_cpu_sys_children": "0.000000",
        "used_cpu_user_children": "0.000000",
    }


def _modules(node: Node) -> Fields:
    return {}


def _command_stats(node: Node) -> Fields:
    found = {}
    for entry in node.commands.statistics():
        if entry.calls or entry.rejected:
            total_us = entry.usec + (entry.calls - entry.timed_calls) * _typical_us(entry)
            mean_us = total_us / entry.calls if entry.calls else 0
            found[f"cmdstat_{entry.name}"] = (
                f"calls={entry.calls},usec={round(total_us)},usec_per_call={mean_us:.2f},"
                f"rejected_calls={entry.rejected},failed_calls={entry.failed}"
            )
    return found


def _typical_us(entry: CommandEntry) -> float:
    """Estimate the duration of an untimed call, as the median of the short timed calls.

    A mean would let one HSET of 100,000 fields stand for thousands of small ones.
    """
    counts = entry.histogram_us[:_SHORT_BUCKETS]
    for bucket, so_far in enumerate(accumulate(counts)):
        if so_far and 2 * so_far >= sum(counts):
            middle_us = 0.75 * (1 << bucket)  # a bucket is [2**(bucket - 1), 2**bucket)
            return min(middle_us, entry.usec / entry.timed_calls)
    return 0


def _error_stats(node: Node) -> Fields:
    return {f"errorstat_{code}": f"count={count}" for code, count in sorted(node.errors.items())}


def _cluster(node: Node) -> Fields:
    return {"cluster_enabled": int(node.router.shows_cluster(node.session))}


def _keyspace(node: Node) -> Fields:
    return {
        f"db{number}": f"keys={space.estimate_count()},expires={space.volatile},avg_ttl=0"
        for number, space in enumerate(node.store.engine.spaces[:DATABASES])
        if space.estimate_count()
    }


_SECTIONS: Final[dict[str, tuple[Callable[[Node], Fields | None], bool]]] = {
    "Server": (_server, True),
    "Clients": (_clients, True),
    "Memory": (_memory, True),
    "Persistence": (_persistence, True),
    "Marram": (_marram, True),
    "Lsm": (_lsm, True),
    "Store": (_store, False),
    "Problems": (_problems, False),
    "Notes": (_notes, False),
    "Machine": (_machine, False),
    "Stats": (_stats, True),
    "Replication": (_replication, True),
    "CPU": (_cpu, True),
    "Modules": (_modules, True),
    "Commandstats": (_command_stats, False),
    "Errorstats": (_error_stats, True),
    "Cluster": (_cluster, True),
    "Keyspace": (_keyspace, True),
}
"""For each section, in order: the function that builds it, and whether a plain INFO includes it."""
