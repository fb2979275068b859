"""What is measured. Each file has one section of docs/results.md: its text, rows and workload."""

from __future__ import annotations

from benchmarks.kit.report import Headline
from benchmarks.parts import (
    cache,
    clients,
    cluster,
    commands,
    dicts,
    embedded,
    everyday,
    failover,
    full_cache,
    large,
    network,
    opening,
    pauses,
    postgres,
    processes,
    protocols,
    replicas,
    server,
    size,
    tasks,
    workers,
)

PARTS = (
    embedded.PART,
    dicts.PART,
    processes.PART,
    everyday.PART,
    workers.PART,
    tasks.PART,
    cache.PART,
    full_cache.PART,
    large.PART,
    opening.PART,
    server.PART,
    commands.PART,
    protocols.PART,
    clients.PART,
    pauses.PART,
    replicas.PART,
    cluster.PART,
    size.PART,
    network.PART,
    failover.PART,
    postgres.PART,
)

HEADLINES = (
    Headline("server: synced `SET`, 50 clients", server.PART, "set-50"),
    Headline("server: median of 90 workloads, by processor time", commands.PART, "all workloads"),
    Headline("server: synced put over gRPC, 50 clients", protocols.PART, "grpc-put"),
    Headline("cluster: `SET` over RESP, 3 nodes, 50 clients", cluster.PART, "writes-50"),
    Headline("cluster: failover from a silent leader", network.PART, "silent"),
    Headline("the same for an open Python handle", network.PART, "handle"),
    Headline("`db.get()`, 1 process", embedded.PART, "get"),
    Headline("`db.put()`, synced, 1 thread", embedded.PART, "synced-1"),
    Headline("`db.put()`, unsynced, 1 process", embedded.PART, "put"),
    Headline("`db.put()`, unsynced, 4 processes", processes.PART, "unsynced-4-writes"),
)
