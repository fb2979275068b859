"""Results as JSON. Both kinds share one envelope, so they can be saved, compared and plotted later.

    {"marram_bench": 1, "kind": "load" | "beside",
     "about": {"cpu", "cpus", "memory_bytes", "file_system", "kernel", "python", "marram", "commit",
               "command", "started", "versions": {name: version}, "durability": text},
     "settings": {...}, ...}

The other members are the figures, which docs/benchmarks.md lists.

A result records the machine and the command line that produced it, but never a password.

Threading: pure functions.
"""

from __future__ import annotations

import re
import statistics
from collections.abc import Mapping, Sequence
from typing import Any

from marram.lab.bench.generator import Load, Measured
from marram.lab.bench.histogram import Histogram
from marram.lab.bench.workload import KINDS

FORMAT = 1
PERCENTILES = (50.0, 90.0, 95.0, 99.0, 99.9, 99.99)

_SECRET = re.compile(r"(://)[^@/\s]*:[^@/\s]*@")


def masked(text: str) -> str:
    """Mask the passwords in the URLs of a command line."""
    return _SECRET.sub(r"\1***@", text)


def envelope(
    kind: str, about: Mapping[str, Any], settings: Mapping[str, Any], **members: Any
) -> dict[str, Any]:
    """Build a result: the common envelope, plus the members of this kind."""
    return {
        "marram_bench": FORMAT,
        "kind": kind,
        "about": {**about, "command": masked(about["command"])},
        "settings": dict(settings),
        **members,
    }


def spread(values: Sequence[float]) -> dict[str, float]:
    """The median, minimum and maximum of at least one value."""
    return {"median": statistics.median(values), "min": min(values), "max": max(values)}


# -- a load ----------------------------------------------------------------------------------------


def load_result(load: Load, measured: Measured, about: Mapping[str, Any]) -> dict[str, Any]:
    """The result of a load."""
    overall, workload = measured.overall, load.workload
    kinds = {
        name: {"requests": one.count, "latency_ms": latency_ms(one)}
        for name, one in zip(KINDS, measured.latencies, strict=True)
        if one.count
    }
    shares = dict(zip(KINDS, workload.shares, strict=True))
    settings = {
        "clients": load.clients,
        "pipeline": load.depth,
        "processes": load.processes,
        "seed": load.seed,
        "records": workload.records,
        "distribution": workload.distribution,
        "theta": workload.theta,
        "size_bytes": [workload.size_min, workload.size_max],
        "mix": {name: share for name, share in shares.items() if share},
        "rate_per_s": load.rate,
    }
    filled: dict[str, Any] | None = None
    if measured.fill_s:
        filled = {
            "records": workload.records,
            "seconds": round(measured.fill_s, 3),
            "records_per_s": round(workload.records / measured.fill_s, 1),
        }
    return envelope(
        "load",
        about,
        settings,
        target=str(load.endpoint),
        requests=measured.requests,
        errors=measured.errors,
        last_error=measured.last_error,
        misses=measured.misses,
        unsent=measured.unsent,
        seconds=round(measured.seconds, 3),
        requests_per_s=round(measured.requests_per_s, 1),
        latency_ms=latency_ms(overall),
        kinds=kinds,
        fill=filled,
        timeline=[[round(seconds, 3), done] for seconds, done in measured.timeline],
        histogram=overall.as_json(),
    )


def latency_ms(found: Histogram) -> dict[str, float]:
    """Return a histogram's minimum, PERCENTILES, maximum and mean, in milliseconds."""
    figures = {f"p{percent:g}": found.percentile(percent) for percent in PERCENTILES}
    figures = {"min": found.minimum, **figures, "max": found.maximum, "mean": found.mean}  # type: ignore[dict-item]
    return {name: round(value / 1e6, 4) for name, value in figures.items()}


def beside_result(
    loads: Sequence[Load], rounds: Sequence[Sequence[Measured]], about: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the result of one load on several servers.

    Its `ratios` are the first server's figures divided by each other server's.
    """
    settings = load_result(loads[0], rounds[0][0], about)["settings"]
    servers = {
        str(load.endpoint): {
            "requests_per_s": [round(turn[at].requests_per_s, 1) for turn in rounds],
            "p50_ms": [turn[at].overall.percentile(50) / 1e6 for turn in rounds],
            "p99_ms": [turn[at].overall.percentile(99) / 1e6 for turn in rounds],
        }
        for at, load in enumerate(loads)
    }
    first = str(loads[0].endpoint)
    ours = servers[first]
    ratios = {
        server: {
            name: spread([a / max(b, 1e-9) for a, b in zip(ours[name], found, strict=True)])
            for name, found in figures.items()
        }
        for server, figures in servers.items()
        if server != first
    }
    return envelope("beside", about, settings, servers=servers, ratios=ratios)
