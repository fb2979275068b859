"""The server's recent activity: a sample of its statistics every two seconds, for half an hour.

The samples are always taken, so they are there for an operator who opens the web console only after
something went wrong. A value in a sample either covers the time since the previous sample (a rate,
a mean or a maximum), or is the state at the time of the sample.

Not here: the counters themselves, and longer histories, which Prometheus keeps (metrics.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections import deque
from contextlib import closing
from typing import Any, Final

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.server.assembly import Node
from marram.server.listeners.connection import ConnectionRegistry
from marram.server.node.reports.process import usage
from marram.storage.log.figures import Figures
from marram.storage.store.stats import StoreStats
from marram.storage.store.store import Store

EVERY_S: Final = 2
KEPT: Final = 900

COLUMNS: Final = {
    "time_ms": "When the sample was taken, milliseconds since 1970.",
    "commands_per_s": "Commands run.",
    "errors_per_s": "Commands that returned an error.",
    "received_bytes_per_s": "Bytes of requests, except over HTTP and gRPC.",
    "sent_bytes_per_s": "Bytes of replies, except over HTTP and gRPC.",
    "sync_mean_ms": "Mean time to write and sync a commit group; null if there was none.",
    "sync_p99_ms": "Estimated 99th percentile of the time to write and sync a commit group.",
    "loop_delay_ms": "Estimate of the longest time that a request waited for the event loop.",
    "cpu_cores": "Processor time used, in cores.",
    "clients": "Connections, except those of HTTP and gRPC.",
    "keys": "Estimated number of keys.",
    "resident_bytes": "Memory in use.",
    "disk_bytes": "Size of the logs, the checkpoint, tables and blob files on disk.",
}


class Recent:
    """The last KEPT samples."""

    def __init__(
        self, store: Store, node: Node, clients: ConnectionRegistry, env: Env, tick_s: float
    ) -> None:
        """tick_s: how often tick() is called."""
        self._store = store
        self._node = node
        self._clients = clients
        self._env = env
        self._tick_ns = round(tick_s * 1e9)
        self._samples: deque[tuple[float | None, ...]] = deque(maxlen=KEPT)
        self._ticked_ns = self._sampled_ns = 0
        self._delay_ns = 0
        self._totals = self._count()
        self._syncs = _Syncs(store.group_commit.figures)

    def tick(self) -> None:
        """Measure how late the event loop is, and take a sample if one is due."""
        now_ns = self._env.monotonic_ns()
        # Start counting at the first tick, so that the first sample leaves out the startup.
        if not self._ticked_ns:
            self._ticked_ns = self._sampled_ns = now_ns
            self._totals = self._count()
        self._delay_ns = max(self._delay_ns, now_ns - self._ticked_ns - self._tick_ns)
        self._ticked_ns = now_ns
        if now_ns - self._sampled_ns >= EVERY_S * 1_000_000_000 - self._tick_ns // 2:
            self._sample((now_ns - self._sampled_ns) / 1e9)
            self._sampled_ns, self._delay_ns = now_ns, 0

    def since(self, after_ms: int) -> dict[str, Any]:
        """Return the samples taken after `after_ms`, oldest first, as a list for each column."""
        samples = [sample for sample in self._samples if (sample[0] or 0) > after_ms]
        columns = zip(*samples, strict=True) if samples else [()] * len(COLUMNS)
        return dict(zip(COLUMNS, map(list, columns), strict=True))

    # -- private -----------------------------------------------------------------------------------

    def _sample(self, elapsed_s: float) -> None:
        before, self._totals = self._totals, self._count()
        # A counter can go down: CONFIG RESETSTAT resets it.
        rates = [max(0.0, now - then) / elapsed_s for now, then in zip(self._totals, before)]  # noqa: B905
        before_syncs, self._syncs = self._syncs, _Syncs(self._store.group_commit.figures)
        figures = self._store.stats()
        self._samples.append(
            (
                self._env.wall_ms(),
                *[round(rate, 1) for rate in rates[:-1]],
                *self._syncs.since(before_syncs),
                round(self._delay_ns / 1e6, 1),
                round(rates[-1], 3),
                len(self._clients.connections),
                figures["num_keys"],
                usage(self._env).resident_bytes,
                self._disk_bytes(figures),
            )
        )

    def _disk_bytes(self, figures: StoreStats) -> int:
        """Return the size of the store's files, leaving out the small ones."""
        logs = figures["log"]["bytes"] + figures["history"]["kept_bytes"]
        if "lsm" in figures:
            lsm = figures["lsm"]
            return logs + lsm["table_bytes"] + lsm["blobs"]["bytes"]
        path = layout.checkpoint_path(self._store.directory, figures["generation"])
        try:
            with closing(self._env.open(path)) as checkpoint:
                return logs + checkpoint.size()
        except OSError:
            # There is no checkpoint yet, or a newer checkpoint has replaced this one.
            return logs

    def _count(self) -> tuple[float, ...]:
        """Return the running totals: commands, errors, bytes in, bytes out, processor time."""
        node, used = self._node, usage(self._env)
        return (
            node.commands.total_calls(),
            sum(node.errors.values()),
            node.traffic.received_bytes,
            node.traffic.sent_bytes,
            used.user_s + used.system_s,
        )


class _Syncs:
    """A copy of the histogram of how long it took to write and sync commit groups."""

    def __init__(self, figures: Figures) -> None:
        self._counts = list(figures.sync_counts)
        self._sum_ns = figures.sync_sum_ns

    def since(self, before: _Syncs) -> tuple[float | None, float | None]:
        """Return the mean and the 99th percentile in ms of the syncs after `before`, if any."""
        counts = [now - then for now, then in zip(self._counts, before._counts, strict=True)]
        total = sum(counts)
        if not total:
            return None, None
        rest, at = total * 0.99, 0
        while counts[at] < rest:
            rest -= counts[at]
            at += 1
        # Assume that the times are spread evenly within a bucket.
        bounds = (0, *Figures.BOUNDS_US, 2 * Figures.BOUNDS_US[-1])
        slow_us = bounds[at] + (bounds[at + 1] - bounds[at]) * rest / counts[at]
        return round((self._sum_ns - before._sum_ns) / total / 1e6, 3), round(slow_us / 1e3, 3)
