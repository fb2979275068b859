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
    every_command,
    everyday,
    failover,
    followers,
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
    every_command.PART,
    protocols.PART,
    clients.PART,
    pauses.PART,
    replicas.PART,
    cluster.PART,
    followers.PART,
    size.PART,
    network.PART,
    failover.PART,
    postgres.PART,
)

HEADLINES = (
    Headline("`db.get()`, 1 thread", embedded.PART, "get"),
    Headline("`db.put()`, unsynced, 4 processes", processes.PART, "unsynced-4-writes"),
    Headline("synced `SET`, 50 clients", server.PART, "set-50"),
    Headline(
        "median of 90 commands' workloads by processor time, 50 clients or 8 with pipelines",
        commands.PART,
        "all workloads",
    ),
    Headline("synced put over gRPC, 50 clients", protocols.PART, "grpc-put"),
    Headline("`SET` on three nodes against etcd's gRPC, 1 client", cluster.PART, "writes-1"),
    Headline("`SET` on three nodes against etcd's gRPC, 50 clients", cluster.PART, "writes-50"),
)
