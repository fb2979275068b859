"""Measures replication: throughput, lag, the cost of ack levels, failover and catch-up.

Each round measures the set-ups in turn, on fresh servers with empty directories, while no other
server runs. Ratios are computed per round, because a shared machine's speed drifts.

A run's elapsed time ends with its last reply. Its CPU time is counted until every replica has all
writes on disk, so that deferred work is included.

The true cost of a replica is the primary's CPU time per 1,000 requests. Throughput overstates it
when the replicas share the primary's cores, as replicas on other machines would not.

Not here: starting the servers (replica_set.py), and printing the result (report.py).
Threading: the main thread, and the sampling thread of lag.py.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from marram.errors import Error, InvalidArgument
from marram.lab.bench.comparisons.failover import Failover, fail_over
from marram.lab.bench.comparisons.lag import POLL_S, SAMPLE_S, LagWatch
from marram.lab.bench.comparisons.replica_set import LOCAL, Level, ReplicaSet, replica_set
from marram.lab.bench.generator import Load, Measured, run_fill, run_load
from marram.lab.bench.machine import hardware
from marram.lab.bench.programs import Marram
from marram.lab.bench.results import envelope, latency_ms, spread
from marram.lab.bench.workload import Workload

PARTS: Final = ("throughput", "levels", "lag", "failover", "catch-up")
QUICK: Final = 10  # a quick run divides the work by this
REPLICAS_MAX: Final = 8
_RECORDS: Final = 100_000
_WARM_UP: Final = 5  # a warm-up divides the duration by this
_FAILOVER_S: Final = 1.0  # how long the load runs before the kill
_LARGE_BYTES: Final = 4096
_LARGE_TIMES: Final = 16  # divides the number of records for values of _LARGE_BYTES
_POLL_S: Final = 0.005
_BACK_S: Final = 300.0  # the timeout for a restarted replica to catch up
_PROCESSES: Final = 2  # load generator processes while lag is sampled
COST_MAX: Final = 0.15
"""The goal: one asynchronous replica costs at most this fraction of the throughput."""

Note = Callable[[str], None]
"""Receives progress messages, one line per call."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What to measure. Raises InvalidArgument.

    replicas: the most replicas in a set-up.
    rounds: runs of each set-up and of each failover.
    seconds: the duration of a run.
    clients, size_bytes: the connections and the value size of every load.
    rate, lag_seconds: the rate and the duration of the open loop during which lag is sampled.
    catch_up: the number of writes that a stopped replica misses.
    parts: which of PARTS to run.
    """

    replicas: int = 2
    rounds: int = 3
    seconds: float = 2.0
    clients: int = 50
    size_bytes: int = 100
    rate: float = 5000.0
    lag_seconds: float = 8.0
    catch_up: int = 300_000
    engine: str = "memory"
    durability: str = "sync"
    directory: str | None = None
    parts: tuple[str, ...] = PARTS
    is_quick: bool = False

    def __post_init__(self) -> None:
        if not 1 <= self.replicas <= REPLICAS_MAX:
            raise InvalidArgument(f"1 to {REPLICAS_MAX} replicas can be measured")
        if min(self.rounds, self.clients, self.catch_up) < 1:
            raise InvalidArgument("rounds, clients and missed writes must be at least 1")
        if min(self.rate, self.seconds, self.lag_seconds) <= 0:
            raise InvalidArgument("rate and seconds must be above 0")
        unknown = set(self.parts) - set(PARTS)
        if unknown:
            known = ", ".join(PARTS)
            raise InvalidArgument(f"there is no part {', '.join(unknown)}; there are {known}")

    def quick(self) -> Plan:
        """Return a plan for a smoke test: a tenth of the work, in one round."""
        return replace(
            self,
            rounds=1,
            seconds=self.seconds / QUICK,
            lag_seconds=self.lag_seconds / QUICK,
            catch_up=max(100, self.catch_up // QUICK),
            is_quick=True,
        )

    @property
    def levels(self) -> tuple[Level, ...]:
        """Ack levels: none, one replica, as many as make a majority with the primary, all."""
        majority = (self.replicas + 1) // 2
        counts = sorted({1, majority, self.replicas})
        return (LOCAL, *(Level(acks, on_disk) for acks in counts for on_disk in (False, True)))

    def workload(self, records: int = _RECORDS, size: int | None = None) -> Workload:
        """A workload of only SETs."""
        size = self.size_bytes if size is None else size
        return Workload(read=0, update=1, records=records, size_min=size, size_max=size)


class SetUp(NamedTuple):
    """A configuration to measure: a number of replicas and an ack level."""

    replicas: int
    level: Level = LOCAL

    @property
    def name(self) -> str:
        """The set-up's name in results."""
        if not self.replicas:
            return "alone"
        plural = "" if self.replicas == 1 else "s"
        asked = "" if self.level == LOCAL else f", {self.level.name}"
        return f"{self.replicas} replica{plural}{asked}"


def measure(plan: Plan, command: str, note: Note) -> dict[str, Any]:
    """Run the measurements and return the result. Raises Error if a server fails or won't start."""
    program = Marram(plan.engine)
    with tempfile.TemporaryDirectory(prefix="marram-bench-", dir=plan.directory) as scratch:
        about = {
            **hardware(scratch, command),
            "versions": {f"marram ({plan.engine})": program.version()},
            "durability": f"{plan.durability}, of the primary and of every replica",
        }
        steps: dict[str, Callable[[Plan, str, Note], Any]] = {
            "set_ups": _set_ups,
            "lag": _lag,
            "failover": _failovers,
            "catch_up": _catch_ups,
        }
        found = {name: step(plan, scratch, note) for name, step in steps.items()}
    settings = {
        name: value for name, value in asdict(plan).items() if name not in ("directory", "is_quick")
    }
    settings |= {"parts": list(plan.parts), "quick": plan.is_quick}
    return envelope("replication", about, settings, **found)


def lost_writes(result: Mapping[str, Any]) -> list[str]:
    """A line for each ack level that lost writes it had promised to keep; the bench fails then."""
    return [
        f"{row['lost']} acknowledged writes were lost at the level {row['level']}"
        for row in result["failover"]
        if row["acks"] and row["lost"]
    ]


@contextmanager
def _servers(plan: Plan, scratch: str, replicas: int, level: Level = LOCAL) -> Iterator[ReplicaSet]:
    """Run a fresh primary and its replicas, on empty directories."""
    with (
        tempfile.TemporaryDirectory(prefix="set-", dir=scratch) as directory,
        replica_set(directory, plan.engine, plan.durability, replicas, level) as servers,
    ):
        yield servers


# -- throughput, and the cost of ack levels --------------------------------------------------------


def _set_ups(plan: Plan, scratch: str, note: Note) -> list[dict[str, Any]]:
    """Measure every set-up once per round; return a row for each."""
    chosen: list[SetUp] = []
    if "throughput" in plan.parts:
        chosen += [SetUp(count) for count in range(plan.replicas + 1)]
    if "levels" in plan.parts:
        chosen += [SetUp(plan.replicas, level) for level in plan.levels]
    chosen = list(dict.fromkeys(chosen))
    rounds: list[dict[str, dict[str, float]]] = []
    for number in range(plan.rounds if chosen else 0):
        rounds.append({one.name: _run(plan, scratch, one) for one in chosen})
        shown = "; ".join(
            f"{name} {figures['requests_per_s']:,.0f}/s" for name, figures in rounds[-1].items()
        )
        note(f"set-ups, round {number + 1} of {plan.rounds}: {shown}")
    return [_row(one, rounds, SetUp(0).name, SetUp(plan.replicas).name) for one in chosen]


def _run(plan: Plan, scratch: str, set_up: SetUp) -> dict[str, float]:
    """Run a set-up once, and return its figures."""
    with _servers(plan, scratch, *set_up) as servers:
        endpoint = servers.primary.running.endpoint
        load = Load(
            endpoint,
            plan.workload(),
            clients=plan.clients,
            requests=None,
            seconds=plan.seconds,
            fill=False,
        )
        run_load(replace(load, seconds=plan.seconds / _WARM_UP))
        servers.wait_caught_up()
        before = servers.cpu_seconds()
        measured = _checked(run_load(load))
        behind_s = servers.wait_caught_up()  # so that the CPU time includes deferred work
        spent = [now - then for now, then in zip(servers.cpu_seconds(), before, strict=True)]
    thousands = max(1, measured.requests) / 1000
    latency = latency_ms(measured.overall)
    return {
        "requests_per_s": round(measured.requests_per_s, 1),
        "p50_ms": latency["p50"],
        "p99_ms": latency["p99"],
        "primary_cpu_ms": round(1e3 * spent[0] / thousands, 3),
        "replica_cpu_ms": round(1e3 * sum(spent[1:]) / thousands / max(1, len(spent) - 1), 3),
        "caught_up_ms": round(1e3 * behind_s, 3),
    }


def _checked(measured: Measured) -> Measured:
    if measured.errors:
        raise Error(f"the primary refused {measured.errors} requests: {measured.last_error}")
    return measured


def _row(
    set_up: SetUp, rounds: Sequence[Mapping[str, Mapping[str, float]]], alone: str, local: str
) -> dict[str, Any]:
    """A set-up as JSON, with its ratios to a primary alone and to asynchronous replication."""
    own = [one[set_up.name] for one in rounds]
    ratios = {
        against: {
            figure: spread(
                [one[set_up.name][figure] / max(one[other][figure], 1e-9) for one in rounds]
            )
            for figure in ("requests_per_s", "primary_cpu_ms")
        }
        for against, other in (("alone", alone), ("local", local))
        if other in rounds[0] and other != set_up.name
    }
    return {
        "name": set_up.name,
        "replicas": set_up.replicas,
        "level": set_up.level.name,
        "acks": set_up.level.acks,
        "on_disk": set_up.level.on_disk,
        "rounds": own,
        "medians": {name: spread([one[name] for one in own])["median"] for name in own[0]},
        "ratios": {
            against: {
                figure: {key: round(value, 4) for key, value in found.items()}
                for figure, found in figures.items()
            }
            for against, figures in ratios.items()
        },
    }


# -- lag -------------------------------------------------------------------------------------------


def _lag(plan: Plan, scratch: str, note: Note) -> dict[str, Any] | None:
    """Measure replication lag under an open loop; return None if the plan leaves that out."""
    if "lag" not in plan.parts:
        return None
    with _servers(plan, scratch, plan.replicas) as servers:
        endpoint = servers.primary.running.endpoint
        load = Load(
            endpoint,
            plan.workload(),
            clients=plan.clients,
            requests=None,
            seconds=plan.lag_seconds,
            rate=plan.rate,
            processes=min(_PROCESSES, plan.clients),
            fill=False,
        )
        with LagWatch(servers) as watch:
            measured = _checked(run_load(load, in_workers=True))
        if watch.error is not None:
            raise watch.error
        servers.wait_caught_up()
    result = {
        "rate_per_s": plan.rate,
        "requests": measured.requests,
        "unsent": measured.unsent,
        "requests_per_s": round(measured.requests_per_s, 1),
        "latency_ms": latency_ms(measured.overall),
        "samples": watch.seen.count,
        "every_ms": SAMPLE_S * 1e3,
        "resolution_ms": POLL_S * 1e3,
        "reported_ms": latency_ms(watch.reported),
        "seen_ms": latency_ms(watch.seen),
        "reported_bytes": {"p50": watch.bytes.percentile(50), "max": watch.bytes.maximum},
        "histograms": {"reported": watch.reported.as_json(), "seen": watch.seen.as_json()},
    }
    seen, reported = latency_ms(watch.seen), latency_ms(watch.reported)
    note(
        f"lag at {plan.rate:,.0f}/s, p50/p99/max ms: seen {seen['p50']:.2f}/{seen['p99']:.2f}/"
        f"{seen['max']:.2f}, reported {reported['p50']:.2f}/{reported['p99']:.2f}/"
        f"{reported['max']:.2f}"
    )
    return result


# -- failover --------------------------------------------------------------------------------------


def _failovers(plan: Plan, scratch: str, note: Note) -> list[dict[str, Any]]:
    """Measure failovers at each on-disk ack level, in turn.

    The `received` levels would do no worse here: the replicas survive, and sync what they have.
    """
    if "failover" not in plan.parts:
        return []
    levels = [level for level in plan.levels if level.on_disk]
    found: dict[Level, list[Failover]] = {level: [] for level in levels}
    seconds = _FAILOVER_S / (2 if plan.is_quick else 1)
    for number in range(plan.rounds):
        for level in levels:
            with _servers(plan, scratch, plan.replicas, level) as servers:
                one = fail_over(servers, level, plan.clients, plan.size_bytes, seconds)
            found[level].append(one)
            note(
                f"failover, {level.name}, {number + 1} of {plan.rounds}: written after"
                f" {one.written_ms:.1f} ms, {one.lost} of {one.acknowledged:,} lost"
            )
    return [_failover_row(level, rounds) for level, rounds in found.items()]


def _failover_row(level: Level, rounds: Sequence[Failover]) -> dict[str, Any]:
    times = ("noticed_ms", "promoted_ms", "written_ms", "leveled_ms")
    figures = {name: [getattr(one, name) for one in rounds] for name in times}
    return {
        "level": level.name,
        "acks": level.acks,
        "rounds": [asdict(one) for one in rounds],
        "acknowledged": sum(one.acknowledged for one in rounds),
        "lost": sum(one.lost for one in rounds),
        **{
            name: None
            if None in found
            else {key: round(value, 3) for key, value in spread(found).items()}
            for name, found in figures.items()
        },
    }


# -- catching up -----------------------------------------------------------------------------------


def _catch_ups(plan: Plan, scratch: str, note: Note) -> list[dict[str, Any]]:
    """Measure how fast a restarted replica catches up, with small values and with larger ones."""
    if "catch-up" not in plan.parts:
        return []
    rows = []
    sizes = {plan.size_bytes: plan.catch_up, _LARGE_BYTES: max(1, plan.catch_up // _LARGE_TIMES)}
    for size, records in sizes.items():
        with _servers(plan, scratch, 1) as servers:
            row = _catch_up(servers, plan.workload(records, size))
        rows.append(row)
        note(
            f"catching up, {records:,} writes of {size} bytes: {row['mb']:.1f} MB in"
            f" {row['seconds']:.2f} s, {row['mb_per_s']:.1f} MB/s"
        )
    return rows


def _catch_up(servers: ReplicaSet, workload: Workload) -> dict[str, Any]:
    """Stop the replica, write, and restart it; measure how fast it receives the log's bytes.

    The rate leaves out the start of the process. It counts from when the replica is first seen
    receiving batches until the last batch is on its disk.
    """
    away = servers.replicas.pop()
    before = away.probe.durable()
    away.stop()
    run_fill(servers.primary.running.endpoint, workload)
    wanted = servers.primary.probe.committed()
    started = time.perf_counter()
    replica = servers.follow(Path(away.directory))
    first = (time.perf_counter(), replica.probe.replication()["received_bytes"])
    opened = first[0]
    deadline = started + _BACK_S
    while replica.probe.durable() < wanted:
        if time.perf_counter() > deadline:
            raise Error(f"the replica is not back after {_BACK_S:g} s")
        time.sleep(_POLL_S)
        if not first[1]:
            first = (time.perf_counter(), replica.probe.replication()["received_bytes"])
    ended = time.perf_counter()
    stats = replica.probe.replication()
    total = stats["received_bytes"]
    window_s, window = ended - first[0], total - first[1]
    # If most bytes arrived before the first poll, only the time since the start is usable.
    rate = window / window_s if window > total / 2 else total / (ended - started)
    return {
        "writes": wanted - before,
        "size_bytes": workload.size_max,
        "by": "a full copy" if stats["upstream"]["full_syncs"] else "the log",
        "mb": round(total / 1e6, 3),
        "seconds": round(ended - started, 4),
        "ready_s": round(opened - started, 4),
        "mb_per_s": round(rate / 1e6, 2),
        "writes_per_s": round((wanted - before) * rate / max(1, total), 1),
    }


def shared_cores(cores: int, replicas: int) -> str:
    """A warning if the replicas must share the primary's cores; "" if there are enough cores."""
    if cores >= replicas + 2:
        return ""
    return (
        f"{cores} cores for a primary, {replicas} replicas and the load: the replicas take from the"
        " primary what those on other machines would not. What they cost it is its processor time"
        " for 1,000 requests."
    )
