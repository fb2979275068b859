"""The Prometheus metrics: their names, types and help texts.

To add a metric for a figure that exists, yield it from one of the _about_*() functions. The table
in docs/metrics.md is generated from them.

* Metrics are read from plain counters at each scrape. No code here runs while a command does.
* No name or label contains a key.

Not here: the counters, which belong to the parts that count, and the gauges of job queues
(listeners/http/queues.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)

from marram.foundation.coding.batch import DATABASES
from marram.foundation.env.api import Env
from marram.server.assembly import Node
from marram.server.listeners.connection import ConnectionRegistry
from marram.server.node.command_table import CommandEntry
from marram.server.node.reports.problems import REASONS
from marram.server.node.reports.process import usage
from marram.server.replication.figures import lags
from marram.server.replication.figures import stats as replication_stats
from marram.storage.log.figures import Figures
from marram.storage.store.store import Store
from marram.storage.tools.machine import files
from marram.version import __version__

if TYPE_CHECKING:
    from marram.server.listeners.forward import Forwarder
    from marram.server.raft.by_election import ByElection

_DURATIONS: Final = "marram_command_duration_seconds"
# The last bucket ends at 2^24 us, which is 17 s.
_LONGEST: Final = 25
# These are the samples of one command's durations. Bucket bounds grow by a factor of 4.
_DURATION_LINES: Final = "".join(
    [
        *(
            f'{_DURATIONS}_bucket{{command="NAME",le="{bound}"}} %d.0\n'
            for bound in (*((1 << n) / 1e6 for n in range(0, _LONGEST, 2)), "+Inf")
        ),
        f'{_DURATIONS}_count{{command="NAME"}} %d.0\n',
        f'{_DURATIONS}_sum{{command="NAME"}} %r\n',
    ]
)


class Metrics:
    """The collector of a server's metrics. requests: HTTP responses, counted by (route, status)."""

    def __init__(
        self,
        store: Store,
        node: Node,
        clients: ConnectionRegistry,
        requests: Mapping[tuple[str, int], int],
        env: Env,
    ) -> None:
        self._store = store
        self._node = node
        self._clients = clients
        self._requests = requests
        self._env = env
        self.grpc_requests: Mapping[str, int] = {}
        """gRPC requests so far, by method. The server sets this if gRPC is on."""
        self.forwarder: Forwarder | None = None
        """The server sets this at a node of a cluster."""
        self._started_ns = env.monotonic_ns()
        self._started_s = env.wall_ms() / 1000
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)

    def text(self) -> bytes:
        """Return all metrics in Prometheus's text format."""
        return generate_latest(self._registry) + _duration_lines(self._node.commands.statistics())

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics. The registry of prometheus-client calls this."""
        yield from self._about_store()
        yield from self._about_problems()
        yield from self._about_backups()
        yield from self._about_stalls()
        yield from _about_lsm(self._store.engine.stats().get("lsm"))
        yield from self._about_commits()
        yield from self._about_replication()
        yield from self._about_commands()
        yield from self._about_clients()
        yield from self._about_process()
        # This must be the last one, because text() appends its samples.
        yield HistogramMetricFamily(
            _DURATIONS,
            "Time to run a command, without the wait for the disk. "
            "Fast ones are sampled every 0.1 s.",
        )

    # -- private -----------------------------------------------------------------------------------

    def _about_store(self) -> Iterator[Metric]:
        store = self._store
        figures = store.stats()
        yield InfoMetricFamily(
            "marram",
            "The version, engine and durability of the server.",
            {
                "version": __version__,
                "engine": store.engine.name,
                "durability": store.options.durability,
            },
        )
        yield _gauge(
            "failed",
            "1 once a durable write failed and the store must be reopened.",
            float(store.failure is not None),
        )
        keys = GaugeMetricFamily("marram_keys", "Estimated number of keys.", labels=["keyspace"])
        volatile = GaugeMetricFamily(
            "marram_volatile_keys", "Keys with a time to live.", labels=["keyspace"]
        )
        data = GaugeMetricFamily(
            "marram_data_bytes", "Size of keys and values, without overhead.", labels=["keyspace"]
        )
        for number, space in enumerate(store.engine.spaces[:DATABASES]):
            if space.estimate_count() or number == 0:
                keys.add_metric([str(number)], space.estimate_count())
                volatile.add_metric([str(number)], space.volatile)
                data.add_metric([str(number)], space.data_bytes)
        yield from (keys, volatile, data)
        yield _counter("expired_keys", "Keys deleted because they expired.", store.expiry.count)
        yield _gauge("log_bytes", "Bytes a recovery would replay.", figures["log"]["bytes"])
        yield _gauge("generation", "The active generation.", figures["generation"])
        checkpoint = figures["checkpoint"]
        yield _counter("checkpoints", "Checkpoints made.", checkpoint["count"])
        yield _gauge(
            "checkpoint_running", "1 while a checkpoint is being made.", checkpoint["running"]
        )
        yield _gauge(
            "checkpoint_failed",
            "1 if the last checkpoint failed.",
            float(bool(checkpoint["last_error"])),
        )
        yield _gauge(
            "last_checkpoint_timestamp_seconds",
            "When the last checkpoint ended; 0 for none.",
            checkpoint["last_ms"] / 1000,
        )

    def _about_problems(self) -> Iterator[Metric]:
        replication = self._node.replication
        present = replication.problems.present()
        family = GaugeMetricFamily(
            "marram_problem",
            "Problems that `marram doctor` names; refuses: all, writes or none.",
            labels=["reason", "refuses"],
        )
        for reason, refuses in REASONS.items():
            count = sum(each.reason == reason for each in present)
            family.add_metric([reason, refuses or "none"], count)
        yield family
        is_refused = bool(replication.write_refusal) or any(each.refuses for each in present)
        yield _gauge(
            "writes_refused", "1 on a replica, and while a problem makes writes fail.", is_refused
        )
        # This fails if the directory is missing, which is already reported as a full disk.
        with suppress(OSError):
            yield _gauge(
                "disk_free_bytes",
                "Free space on the store's disk.",
                self._env.free_bytes(self._store.directory),
            )
        yield _gauge(
            "certificate_expiry_timestamp_seconds",
            "When the TLS certificate in use, or another of its chain, expires; 0 for none.",
            replication.problems.certificate_expires_s(),
        )

    def _about_backups(self) -> Iterator[Metric]:
        backup = self._node.upkeep.backups.figures()
        yield _gauge(
            "backup_interval_seconds",
            "Time between scheduled backups; 0 for none.",
            backup["every_s"],
        )
        yield _counter("backups", "Scheduled backups made.", backup["count"])
        yield _counter("backup_failures", "Scheduled backups that failed.", backup["failures"])
        yield _gauge("backup_failed", "1 if the last backup failed.", bool(backup["last_error"]))
        yield _gauge(
            "last_backup_timestamp_seconds",
            "The newest backup has all writes acknowledged before this time; 0 for none.",
            backup["last_ms"] / 1000,
        )
        yield _gauge(
            "backup_replaced",
            "1 if another server has taken over the URL of backup_to.",
            backup.get("replaced", False),
        )
        waiting = self._store.committed - backup["last_sequence"] if backup["every_s"] else 0
        yield _gauge("backup_waiting_batches", "Batches that no backup has yet.", max(0, waiting))
        yield _counter(
            "backup_uploaded_bytes",
            "Size of the batches uploaded to backup_to.",
            backup.get("uploaded_bytes", 0),
        )
        yield _gauge(
            "backup_upload_seconds",
            "How long the last upload to backup_to took.",
            backup.get("upload_s", 0),
        )

    def _about_stalls(self) -> Iterator[Metric]:
        stalls = self._node.upkeep.stalls
        yield _counter("stalls", "How often writes were stalled.", stalls.count)
        yield _counter("stall_seconds", "Total time of write stalls.", stalls.total_ms / 1000)
        yield _gauge("stalled", "1 while writes are stalled.", stalls.is_on)

    def _about_commits(self) -> Iterator[Metric]:
        positions, group_commit = self._store.positions, self._store.group_commit
        yield _gauge("epoch", "The epoch new batches are written in.", positions.epoch)
        yield _gauge("last_sequence", "The newest batch applied.", positions.last)
        yield _gauge("committed_sequence", "The newest batch committed.", positions.committed)
        first = self._store.recovered.last_sequence
        yield _counter("batches", "Batches committed.", positions.committed - first)
        yield _counter(
            "groups",
            "Commit groups written; batches per group is their ratio.",
            positions.group_count,
        )
        yield _gauge(
            "pending_bytes",
            "Size of the batches applied and not yet being written.",
            positions.open_bytes,
        )
        log = group_commit.log
        yield _gauge(
            "unsynced_bytes",
            "Bytes written to the log and not yet synced.",
            max(0, log.end - log.synced),
        )
        unsynced_ns = (
            self._env.monotonic_ns() - group_commit.synced_ns if log.end > log.synced else 0
        )
        yield _gauge(
            "unsynced_age_seconds",
            "Upper bound on the age of the oldest unsynced write.",
            unsynced_ns / 1e9,
        )
        yield _sync_histogram(group_commit.figures)

    def _about_replication(self) -> Iterator[Metric]:
        part, member = self._node.replication, self._node.member
        if member is not None:
            yield from _about_shard(member)
        figures = replication_stats(part)
        yield _gauge("is_replica", "1 if the store is a replica.", part.is_replica)
        yield _gauge(
            "reads_refused",
            "1 while it is unknown what is committed, so reads fail.",
            bool(part.read_refusal),
        )
        yield _gauge("min_acks", "Replicas that every write has to reach.", figures["min_acks"])
        yield _gauge(
            "awaited_replicas",
            "Replicas that a primary's writes wait for now; by default 1 while any keeps up.",
            figures["awaited_replicas"],
        )
        yield _gauge(
            "acknowledging_replicas",
            "Replicas that are connected and acknowledge.",
            part.levels.replicas,
        )
        yield _gauge(
            "durable_sequence", "The newest batch on this disk.", self._store.positions.durable
        )
        yield _counter("full_syncs_given", "Full copies sent.", figures["full_syncs_given"])
        yield _counter(
            "replicated_batches", "Batches that came from upstream.", figures["received_batches"]
        )
        yield _counter(
            "replicated_bytes",
            "Size of the batches that came from upstream.",
            figures["received_bytes"],
        )
        behind = lags(part) | ({} if member is None else member.figures.lags_of_unlinked())
        for name, help in _LAGS.items():
            family = GaugeMetricFamily(f"marram_replica_{name}", help, labels=["replica"])
            for address, lag in behind.items():
                family.add_metric([address], getattr(lag, name.removeprefix("lag_")))
            yield family
        upstream = figures.get("upstream")
        if upstream is not None:
            yield _gauge(
                "upstream_connected",
                "1 while connected to the upstream.",
                upstream["state"] == "connected",
            )
            yield _counter("full_syncs_taken", "Full copies taken.", upstream["full_syncs"])
            for name, help in _LAGS.items():
                yield _gauge(f"upstream_{name}", help, upstream[name])

    def _about_commands(self) -> Iterator[Metric]:
        calls = CounterMetricFamily("marram_commands", "Commands run.", labels=["command"])
        failed = CounterMetricFamily(
            "marram_commands_failed", "Commands that returned an error.", labels=["command"]
        )
        for entry in self._node.commands.statistics():
            if entry.calls or entry.failed or entry.rejected:
                calls.add_metric([entry.name], entry.calls)
                failed.add_metric([entry.name], entry.failed + entry.rejected)
        yield from (calls, failed)
        hits, misses = self._node.commands.lookups()
        yield _counter("keyspace_hits", "Lookups that found their key.", hits)
        yield _counter("keyspace_misses", "Lookups that did not find their key.", misses)
        requests = CounterMetricFamily(
            "marram_http_requests", "HTTP requests answered.", labels=["route", "status"]
        )
        for (route, status), count in sorted(self._requests.items()):
            requests.add_metric([route, str(status)], count)
        yield requests
        called = CounterMetricFamily(
            "marram_grpc_requests", "gRPC requests received.", labels=["method"]
        )
        for method, count in sorted(self.grpc_requests.items()):
            called.add_metric([method], count)
        yield called

    def _about_clients(self) -> Iterator[Metric]:
        clients = self._clients
        traffic = self._node.traffic
        yield _gauge("connected_clients", "RESP and framed connections.", len(clients.connections))
        yield _counter("connections", "Connections accepted.", clients.accepted)
        yield _counter(
            "connections_refused", "Connections refused at the limit.", traffic.rejected_connections
        )
        yield _counter(
            "connections_timed_out", "Connections closed by a timeout.", clients.timed_out
        )
        yield _counter(
            "connections_cut_off", "Connections closed for unread output.", clients.cut_off
        )
        yield _counter(
            "protocol_errors", "Connections closed for a protocol error.", clients.protocol_errors
        )
        yield _counter("received_bytes", "Bytes of requests.", traffic.received_bytes)
        yield _counter("sent_bytes", "Bytes of replies.", traffic.sent_bytes)
        forwarder = self.forwarder
        yield _counter(
            "forwarded_requests",
            "HTTP and gRPC requests that this node has run at the leaders.",
            0 if forwarder is None else forwarder.requests,
        )
        yield _gauge(
            "forwarded_connections",
            "Connections to the leaders for those requests.",
            0 if forwarder is None else forwarder.count_connections(),
        )

    def _about_process(self) -> Iterator[Metric]:
        # These have the standard names of Prometheus's clients, so that any dashboard finds them.
        used, (open_files, max_files) = usage(self._env), files(self._env)
        yield CounterMetricFamily(
            "process_cpu_seconds", "Processor time used.", value=used.user_s + used.system_s
        )
        for name, help, value in (
            ("resident_memory_bytes", "Memory in use.", used.resident_bytes),
            ("virtual_memory_bytes", "Address space in use.", used.virtual_bytes),
            ("open_fds", "File descriptors in use.", open_files),
            ("max_fds", "Limit on file descriptors.", max_files),
            ("start_time_seconds", "When the server started, since 1970.", self._started_s),
        ):
            yield GaugeMetricFamily(f"process_{name}", help, value=float(value))
        yield _gauge(
            "memory_fill_ratio",
            "Share of the control group's memory limit that is used or reserved; 0 without one.",
            self._node.replication.room.memory.fill_ratio,
        )
        uptime_s = (self._env.monotonic_ns() - self._started_ns) / 1e9
        yield _gauge("uptime_seconds", "Time since the listeners were started.", uptime_s)


_LAGS: Final = {
    "lag_positions": "Batches that the replica does not have on disk.",
    "lag_bytes": "Estimated size of the batches that the replica does not have on disk.",
    "lag_seconds": "Estimated age of the oldest batch that is not on the replica's disk.",
}
_LEVELS: Final = {
    "tables": "Tables of a level.",
    "bytes": "Size of a level's table files.",
    "rows": "Rows of a level, including tombstones.",
    "tombstones": "Tombstones of a level.",
}
_LSM_GAUGES: Final = {
    "table_bytes": "Size of all table files.",
    "obsolete_tables": "Tables kept only for readers of an older state.",
    "space_amplification": "Size of all tables, divided by that of the deepest level.",
    "write_amplification": "Bytes flushed and compacted per byte flushed, since the start.",
    "compaction_debt_bytes": "Estimated bytes that compactions have yet to write.",
    "level0_depth": "Tables of level 0 that a key may be in.",
    "throttle": "Pressure to slow writes down, from 0; at 1 or more they are stalled.",
}
_COMPACTION_COUNTERS: Final = {
    "read_bytes": "Bytes of tables that compactions read.",
    "written_bytes": "Bytes of tables that compactions wrote.",
    "rows_read": "Rows that compactions read.",
    "rows_written": "Rows that compactions wrote.",
    "expired_rows": "Expired keys that compactions dropped.",
    "failures": "Compactions that failed.",
}
_CACHE_COUNTERS: Final = {
    "hits": "Lookups that found their block or table in the cache.",
    "misses": "Lookups that missed the cache.",
    "evictions": "Entries evicted from the cache.",
}


def _about_shard(member: ByElection) -> Iterator[Metric]:
    membership, members = member.membership, member.figures.members()
    yield _gauge("group_leads", "1 if this node leads its shard, and serves.", membership.leads)
    yield _gauge("group_epoch", "The newest epoch known here.", membership.epoch)
    yield _gauge("group_members", "Voters and learners of the shard.", len(members))
    connected = [each for each in members if each.is_heard and each.is_following is not False]
    yield _gauge(
        "group_connected",
        "Nodes that this one reaches; at the leader, that follow it.",
        len(connected),
    )
    yield _counter("elections", "Elections that this node won.", membership.elections)


def _about_lsm(figures: Mapping[str, Any] | None) -> Iterator[Metric]:
    """Yield the metrics for Store.stats()["lsm"]; none for another engine."""
    if figures is None:
        return
    for name, help in _LEVELS.items():
        levels = GaugeMetricFamily(f"marram_lsm_level_{name}", help, labels=["level"])
        for level in figures["levels"]:
            levels.add_metric([str(level["level"])], level[name])
        yield levels
    for name, help in _LSM_GAUGES.items():
        if name in figures:
            yield _gauge(f"lsm_{name}", help, figures[name])
    memtable, memory = figures["memtable"], figures["memory"]
    yield _gauge("lsm_memtable_bytes", "Size of the unflushed memtables.", memtable["bytes"])
    yield _gauge("lsm_memtables_frozen", "Memtables being flushed.", memtable["frozen"])
    yield _gauge(
        "lsm_memory_bytes", "Memory of memtables, block cache and open tables.", memory["bytes"]
    )
    yield _gauge(
        "lsm_memory_limit_bytes", "The limit on marram_lsm_memory_bytes.", memory["limit_bytes"]
    )
    blobs = figures["blobs"]
    yield _gauge("lsm_blobs", "Blob files, which hold large values.", blobs["files"])
    yield _gauge("lsm_blob_bytes", "Size of the blob files.", blobs["bytes"])
    yield _gauge("lsm_blob_live_bytes", "Live data in the blob files.", blobs["live_bytes"])
    yield _counter(
        "lsm_flushed_bytes",
        "Bytes of tables and blobs that flushes wrote.",
        figures["flushed_bytes"],
    )
    caches = {"block": figures["block_cache"], "table": figures["table_cache"]}
    for name, help in _CACHE_COUNTERS.items():
        counter = CounterMetricFamily(f"marram_lsm_cache_{name}", help, labels=["cache"])
        for cache, stats in caches.items():
            counter.add_metric([cache], stats[name])
        yield counter
    sizes = GaugeMetricFamily("marram_lsm_cache_bytes", "Size of the cache.", labels=["cache"])
    for cache, stats in caches.items():
        sizes.add_metric([cache], stats["bytes"])
    yield sizes
    yield from _about_compactions(figures.get("compaction"))


def _about_compactions(figures: dict[str, Any] | None) -> Iterator[Metric]:
    if figures is None:
        return
    done = CounterMetricFamily("marram_lsm_compactions", "Compactions done.", labels=["kind"])
    for kind in ("merge", "move", "drop"):
        done.add_metric([kind], figures[f"{kind}s"])
    yield done
    yield _gauge("lsm_compaction_running", "1 while a compaction runs.", bool(figures["running"]))
    yield _gauge(
        "lsm_compaction_silent_seconds",
        "Time since the compaction process last reported on its job.",
        figures["silent_s"],
    )
    yield _gauge("lsm_compaction_paused", "1 after COMPACT PAUSE.", figures["paused"])
    for name, help in _COMPACTION_COUNTERS.items():
        yield _counter(f"lsm_compaction_{name}", help, figures[name])


def _duration_lines(entries: Iterable[CommandEntry]) -> bytes:
    """Return the samples of the timed calls' durations, by command.

    HOT: there can be 4,000 lines, for which prometheus-client would hold the event loop for 30 ms.
    """
    lines = []
    for entry in entries:
        if entry.timed_calls:
            # totals[n] is the number of calls below 2^n us.
            totals = list(accumulate(entry.histogram_us))
            values = *totals[:_LONGEST:2], totals[-1], totals[-1], entry.usec / 1e6
            lines.append((_DURATION_LINES % values).replace("NAME", entry.name))
    return "".join(lines).encode()


def _sync_histogram(times: Figures) -> HistogramMetricFamily:
    total = 0
    buckets: list[tuple[str, float]] = []
    for bound_us, count in zip(times.BOUNDS_US, times.sync_counts, strict=False):
        total += count
        buckets.append((repr(bound_us / 1e6), total))
    buckets.append(("+Inf", times.syncs))
    return HistogramMetricFamily(
        "marram_log_sync_duration_seconds",
        "Time to write and sync a commit group.",
        buckets=buckets,
        sum_value=times.sync_sum_ns / 1e9,
    )


def _gauge(name: str, help: str, value: Any) -> Metric:
    return GaugeMetricFamily(f"marram_{name}", help, value=float(value))


def _counter(name: str, help: str, value: Any) -> Metric:
    return CounterMetricFamily(f"marram_{name}", help, value=float(value))
