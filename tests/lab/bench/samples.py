"""Results and loads to test with."""

from __future__ import annotations

from typing import Any

from marram.lab.bench.generator import Load, Measured
from marram.lab.bench.results import load_result
from marram.lab.bench.target import Endpoint, parse_endpoint
from marram.lab.bench.workload import READ, UPDATE, Workload

COMMAND = "marram bench --connect marram://:secret@127.0.0.1:7379 --clients 2"
ENDPOINT = parse_endpoint("127.0.0.1:7379")
READS = Workload(read=1, update=0, records=100)


def about(**more: Any) -> dict[str, Any]:
    """What a result was measured on."""
    return {
        "cpu": "Some CPU",
        "cpus": 2,
        "memory_bytes": 8 << 30,
        "file_system": "ext4 on /dev/sda",
        "kernel": "6.1",
        "python": "3.11.7",
        "marram": "0.1.0",
        "commit": "abc1234",
        "command": COMMAND,
        "started": "2026-01-01T00:00:00Z",
        "versions": {"marram (memory)": "0.1.0"},
        "durability": "sync",
        **more,
    }


def load_of(endpoint: Endpoint = ENDPOINT, workload: Workload = READS, **options: Any) -> Load:
    """A load with small defaults."""
    values: dict[str, Any] = {"clients": 2, "requests": 100, "fill": False, **options}
    return Load(endpoint, workload, **values)


def measured_sample(seconds: float = 2.0) -> Measured:
    """2,000 requests."""
    measured = Measured(
        seconds=seconds, timeline=[(0.5, 400), (1.0, 900), (2.0, 2000), (2.01, 2000)]
    )
    for number in range(1000):
        measured.latencies[READ].record(1_000_000 + 1000 * number)
        measured.latencies[UPDATE].record(2_000_000 + 1000 * number)
    return measured


def load_sample() -> dict[str, Any]:
    """A load's result."""
    mixed = Workload(records=100)
    return load_result(load_of(workload=mixed, requests=2000), measured_sample(), about())
