"""What is measured. Each file has one section of docs/results.md: its text, rows and workload."""

from __future__ import annotations

from benchmarks.kit.report import Headline
from benchmarks.parts import (
    cache,
    cluster,
    embedded,
    everyday,
    large,
    opening,
    postgres,
    processes,
    replicas,
    server,
    workers,
)

PARTS = (
    embedded.PART,
    processes.PART,
    everyday.PART,
    workers.PART,
    cache.PART,
    large.PART,
    opening.PART,
    server.PART,
    replicas.PART,
    cluster.PART,
    postgres.PART,
)

HEADLINES = (
    Headline("random reads, one process", embedded.PART, "get"),
    Headline("synced writes, 4 processes on one directory", processes.PART, "synced-4-writes"),
    Headline("unsynced writes, 4 processes on one directory", processes.PART, "unsynced-4-writes"),
    Headline("synced `SET`, 50 clients, no pipelining", server.PART, "set-50"),
    Headline("synced `SET`, 50 clients, pipelines of 16", server.PART, "set-pipelined"),
    Headline("synced writes, a cluster of three, 50 clients", cluster.PART, "writes-50"),
)
