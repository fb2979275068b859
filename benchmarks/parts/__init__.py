"""What is measured. Each file has one section of docs/results.md: its text, rows and workload."""

from __future__ import annotations

from benchmarks.kit.report import Headline
from benchmarks.parts import (
    cache,
    cluster,
    dicts,
    embedded,
    everyday,
    full_cache,
    large,
    network,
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
    replicas.PART,
    cluster.PART,
    network.PART,
    postgres.PART,
)

HEADLINES = (
    Headline("dict: random reads of bytes, 1 process", embedded.PART, "get"),
    Headline(
        "dict: JSON, 90 % reads, synced, 4 processes",
        everyday.PART,
        "a JSON view, 90 % reads-synced-4",
    ),
    Headline("dict: unsynced writes of bytes, 4 processes", processes.PART, "unsynced-4-writes"),
    Headline(
        "cache: a hit of `memoize()`, 4 processes", everyday.PART, "a hit of `memoize()`-unsynced-4"
    ),
    Headline("cache: a short program's first `set()`", cache.PART, "first set"),
    Headline("queue: a job, synced, 4 processes", everyday.PART, "a job-synced-4"),
    Headline("queue: a job, unsynced, 4 processes", everyday.PART, "a job-unsynced-4"),
    Headline("tasks with results: a backlog, synced, 4 workers", tasks.PART, "drain-4"),
)
