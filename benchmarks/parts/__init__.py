"""What is measured. Each file has one section of docs/results.md: its text, rows and workload."""

from __future__ import annotations

from benchmarks.kit.report import Headline
from benchmarks.parts import (
    cache,
    cluster,
    embedded,
    everyday,
    full_cache,
    large,
    opening,
    postgres,
    processes,
    replicas,
    server,
    tasks,
    workers,
)

PARTS = (
    embedded.PART,
    processes.PART,
    everyday.PART,
    workers.PART,
    tasks.PART,
    cache.PART,
    full_cache.PART,
    large.PART,
    opening.PART,
    server.PART,
    replicas.PART,
    cluster.PART,
    postgres.PART,
)

HEADLINES = (
    Headline("dict: random reads of bytes, 1 process", embedded.PART, "get"),
    Headline("dict: unsynced writes of bytes, 1 process", embedded.PART, "put"),
    Headline(
        "dict: JSON, 90 % reads, synced, 4 processes",
        everyday.PART,
        "a JSON view, 90 % reads-synced-4",
    ),
    Headline("dict: unsynced writes of bytes, 4 processes", processes.PART, "unsynced-4-writes"),
    Headline(
        "cache: a hit of `memoize()`, 4 processes", everyday.PART, "a hit of `memoize()`-unsynced-4"
    ),
    Headline("cache: `Cache.set()`, 1 process", cache.PART, "1-set"),
    Headline("cache: a transaction, 4 processes", cache.PART, "4-transact"),
    Headline("cache: a short program's first `set()`", cache.PART, "first set"),
    Headline("queue: a job, synced, 1 process", everyday.PART, "a job-synced-1"),
    Headline(
        "queue: the same, beside a peer without leases", everyday.PART, "a job-synced-1", "huey"
    ),
    Headline("queue: a job, synced, 4 processes", everyday.PART, "a job-synced-4"),
    Headline("queue: a job, unsynced, 4 processes", everyday.PART, "a job-unsynced-4"),
    Headline("queue: a backlog, synced, 4 workers", workers.PART, "drain-4"),
    Headline("lock: unsynced, 4 processes contend", everyday.PART, "one lock-unsynced-4"),
    Headline("server: synced `SET`, 50 clients", server.PART, "set-50"),
    Headline("server: its processor time for that `SET`", server.PART, "set-50-cpu"),
    Headline("server: `GET`, 50 clients", server.PART, "get-50"),
    Headline("server: its processor time for that `GET`", server.PART, "get-50-cpu"),
    Headline("three nodes on one disk: synced writes, 50 clients", cluster.PART, "writes-50"),
)
