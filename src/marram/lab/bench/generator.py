"""Runs a load from start to end: fill, connect, run, add up the results.

The fill phase writes all records before the clock starts, over a few connections with deep
pipelines. If the server sends no reply for `silence_s`, the run fails instead of hanging.

A load can be shared by several worker processes. They start together once all are connected. Their
histograms and counts are added up, and the slowest worker's time is the run's time. A worker gets
the password on its standard input, never in its arguments.

Not here: the connections and their pacing (driver.py).

Threading: run_load() makes its own event loop and ends it.
"""

from __future__ import annotations

import asyncio
import gc
import json
import sys
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import Any

import uvloop

from marram.api.client.tls import Tls, arguments, reason
from marram.api.client.url import Target
from marram.errors import ConnectionLost, InvalidArgument, ServerError
from marram.lab.bench.driver import (
    SECOND_NS,
    Clock,
    ClosedLoop,
    Connection,
    OpenLoop,
    Pace,
    Tally,
)
from marram.lab.bench.histogram import Histogram
from marram.lab.bench.pacing import Alarms, make_alarm
from marram.lab.bench.protocols import make_wire
from marram.lab.bench.target import Endpoint
from marram.lab.bench.wire import Wire
from marram.lab.bench.workload import (
    FILL_DEPTH,
    KINDS,
    Fill,
    RandomStream,
    Stream,
    Workload,
    make_stream,
)

FILL_CLIENTS = 8
SILENCE_S = 30.0
_PROGRESS_S = 0.2
_CONNECTING = 64  # connections that are made at once

Progress = Callable[[str, int, float], None]
"""progress("fill" or "load", requests done, seconds so far)"""

Connect = Callable[[Callable[[], Connection]], Awaitable[Connection]]
"""Makes a connection and connects it."""


@dataclass(frozen=True, slots=True)
class Load:
    """The parameters of a run. Raises InvalidArgument if they are inconsistent.

    clients: the number of connections.
    depth: requests in flight on each connection.
    requests, seconds: when the run ends; exactly one of them is set.
    rate: requests per second for an open loop; None for a closed loop.
    processes: how many processes share the clients, the requests and the rate.
    seed: for all random choices.
    fill: whether to write the records first.
    silence_s: how long the server may go without replying.
    """

    endpoint: Endpoint
    workload: Workload
    clients: int = 50
    depth: int = 1
    requests: int | None = 100_000
    seconds: float | None = None
    rate: float | None = None
    processes: int = 1
    seed: int = 1
    fill: bool = True
    silence_s: float = SILENCE_S

    def __post_init__(self) -> None:
        if (self.requests is None) == (self.seconds is None):
            raise InvalidArgument("a load must have either a number of requests or of seconds")
        if self.clients < self.processes or self.processes < 1 or self.depth < 1:
            raise InvalidArgument(
                "every process must have at least one client, and one request in flight"
            )
        if self.requests is not None and 0 < self.requests < self.processes:
            raise InvalidArgument("every process must have at least one request")
        for name in ("requests", "seconds", "rate"):
            value = getattr(self, name)
            if value is not None and value <= 0:
                raise InvalidArgument(f"{name} must be above 0, not {value}")
        if self.workload.scan and not make_wire(self.endpoint).scans:
            raise InvalidArgument(
                f"{self.endpoint.protocol} has no ranges, which this load asks for"
            )

    @property
    def total(self) -> int | None:
        """The total number of requests; None if it is not known in advance."""
        if self.requests is None and self.rate is not None and self.seconds is not None:
            return max(1, round(self.rate * self.seconds))
        return self.requests

    def share(self, number: int) -> Load:
        """The part of the load that process `number` (from 0) runs, without the fill phase."""

        def part(whole: int) -> int:
            return whole // self.processes + (number < whole % self.processes)

        return replace(
            self,
            clients=part(self.clients),
            requests=None if self.requests is None else part(self.requests),
            rate=None if self.rate is None else self.rate / self.processes,
            processes=1,
            fill=False,
        )

    def as_json(self) -> dict[str, Any]:
        """The load as JSON for a worker. It contains the password."""
        return asdict(self)

    @classmethod
    def from_json(cls, given: Mapping[str, Any]) -> Load:
        """The inverse of as_json()."""
        target = dict(given["endpoint"]["target"])
        del target["address"]  # Target computes it from the other fields
        target["others"] = tuple(map(tuple, target["others"]))
        target["tls"] = target["tls"] and Tls(**target["tls"])
        endpoint = Endpoint(given["endpoint"]["protocol"], Target(**target))
        workload = Workload.from_json(given["workload"])
        return cls(**{**given, "endpoint": endpoint, "workload": workload})


@dataclass(slots=True)
class Measured:
    """The results of a run.

    latencies: one histogram per kind of request, in the order of workload.KINDS.
    unsent: the requests that an open loop gave up on.
    waited: how long the unsent requests had waited.
    timeline: samples of (seconds, requests done).
    fill_s: the duration of the fill phase; 0 if it was skipped.
    """

    seconds: float = 0.0
    errors: int = 0
    misses: int = 0
    unsent: int = 0
    last_error: str = ""
    latencies: list[Histogram] = field(default_factory=lambda: [Histogram() for _ in KINDS])
    waited: Histogram = field(default_factory=Histogram)
    timeline: list[tuple[float, int]] = field(default_factory=list)
    fill_s: float = 0.0

    @property
    def requests(self) -> int:
        """The number of requests that were answered."""
        return sum(one.count for one in self.latencies)

    @property
    def requests_per_s(self) -> float:
        """Requests answered per second."""
        return self.requests / self.seconds if self.seconds else 0.0

    @property
    def overall(self) -> Histogram:
        """The latencies of all kinds together, including the waits of unsent requests."""
        found = Histogram()
        for one in (*self.latencies, self.waited):
            found.merge(one)
        return found

    def add(self, other: Measured) -> None:
        """Add the results of a process that ran at the same time, except its timeline."""
        self.seconds = max(self.seconds, other.seconds)
        self.errors += other.errors
        self.misses += other.misses
        self.unsent += other.unsent
        self.last_error = other.last_error or self.last_error
        for mine, theirs in zip(self.latencies, other.latencies, strict=True):
            mine.merge(theirs)
        self.waited.merge(other.waited)

    def as_json(self) -> dict[str, Any]:
        """The results as JSON, for the parent process."""
        return {
            "seconds": self.seconds,
            "errors": self.errors,
            "misses": self.misses,
            "unsent": self.unsent,
            "last_error": self.last_error,
            "latencies": [one.as_json() for one in self.latencies],
            "waited": self.waited.as_json(),
        }

    @classmethod
    def from_json(cls, given: Mapping[str, Any]) -> Measured:
        """The inverse of as_json()."""
        latencies = [Histogram.from_json(one) for one in given["latencies"]]
        waited = Histogram.from_json(given["waited"])
        return cls(**{**given, "latencies": latencies, "waited": waited})


def run_load(load: Load, progress: Progress | None = None, *, in_workers: bool = False) -> Measured:
    """Put the records, run the load, return what was measured.

    in_workers: use a worker process even if load.processes is 1, because a thread of this process
    measures something else meanwhile.
    Raises ConnectionLost if the server is unreachable, disconnects or stops replying; ServerError
    if it refuses every request.
    """
    return uvloop.run(_run(load, progress, in_workers or load.processes > 1))


def run_fill(endpoint: Endpoint, workload: Workload) -> Measured:
    """Put the records and nothing else. Raises as run_load() does."""
    load = Load(endpoint, workload, clients=FILL_CLIENTS)
    return uvloop.run(fill(load, connect_to(endpoint)))


async def _run(load: Load, progress: Progress | None, in_workers: bool) -> Measured:
    connect, fill_s = connect_to(load.endpoint), 0.0
    if load.fill:
        filled = await fill(load, connect, progress=progress)
        fill_s = filled.seconds
    measured = await (_shared(load, progress) if in_workers else _alone(load, progress))
    measured.fill_s = fill_s
    if measured.errors and measured.errors >= measured.requests:
        raise ServerError(measured.last_error)
    return measured


async def _alone(load: Load, progress: Progress | None) -> Measured:
    stream = stream_of(load, 0, 1)
    return await drive(load, connect_to(load.endpoint), stream, progress=progress)


def connect_to(endpoint: Endpoint) -> Connect:
    """Return a function that connects to the server, and raises ConnectionLost if it can't."""
    target = endpoint.target
    if endpoint.protocol == "grpc":
        from marram.lab.bench import wire_grpc

        return partial(wire_grpc.connect, target)

    async def connect(make: Callable[[], Connection]) -> Connection:
        try:
            loop = asyncio.get_running_loop()
            _, made = await loop.create_connection(
                make, target.host, target.port, **arguments(target.host, target.tls)
            )
        except OSError as error:
            raise ConnectionLost(f"cannot connect to {target.address}: {reason(error)}") from error
        return made

    return connect


def stream_of(load: Load, share: int, shares: int) -> Stream:
    """The requests of process `share` of `shares`. Generating them can take a while."""
    drawn = RandomStream(make_wire(load.endpoint), load.workload, load.seed, share, shares)
    # An open loop sends requests one by one, however many may be in flight.
    depth = 1 if load.rate is not None else load.depth
    return make_stream(drawn, load.workload, depth, load.total)


async def fill(
    load: Load,
    connect: Connect,
    clock: Clock = time.perf_counter_ns,
    progress: Progress | None = None,
) -> Measured:
    """Write all records. Raises ServerError if one is refused."""
    clients = min(FILL_CLIENTS, load.clients)
    filling = replace(
        load,
        clients=clients,
        depth=FILL_DEPTH,
        requests=load.workload.records,
        seconds=None,
        rate=None,
        processes=1,
    )
    stream = Fill(make_wire(load.endpoint), load.workload, load.seed)
    measured = await drive(filling, connect, stream, clock=clock, progress=progress, title="fill")
    if measured.errors:
        raise ServerError(measured.last_error)
    return measured


async def drive(
    load: Load,
    connect: Connect,
    stream: Stream,
    *,
    clock: Clock = time.perf_counter_ns,
    alarms: Alarms = make_alarm,
    progress: Progress | None = None,
    title: str = "load",
    ready: Callable[[], Awaitable[None]] | None = None,
) -> Measured:
    """Run a load in this process. ready: awaited between connecting and beginning.

    Raises ConnectionLost, or ServerError if the server refuses the greeting.
    """
    wire, tally = make_wire(load.endpoint), Tally()
    connections: list[Connection] = []
    pace: Pace | None = None
    try:
        await _open(load, connect, wire, tally, stream, clock, connections)
        if ready is not None:
            await ready()
        if load.rate is None:
            pace = ClosedLoop(stream, clock, load.depth, load.requests, load.seconds)
        else:
            assert load.total is not None
            pace = OpenLoop(stream, tally, clock, load.depth, load.rate, load.total, alarms)
        measured = Measured()
        gc.collect()
        # Keep the garbage collector away from the large pool of pre-encoded requests.
        gc.freeze()
        gc.disable()
        started_ns = clock()
        pace.start(connections)
        await _watch(load, pace, tally, clock, measured.timeline, progress, title)
        measured.seconds = (clock() - started_ns) / SECOND_NS
    finally:
        gc.enable()
        gc.unfreeze()
        if pace is not None:
            pace.close()
        await asyncio.gather(*(one.close() for one in connections))
    for name in ("errors", "misses", "unsent", "last_error", "latencies", "waited"):
        setattr(measured, name, getattr(tally, name))
    return measured


async def _open(
    load: Load,
    connect: Connect,
    wire: Wire,
    tally: Tally,
    stream: Stream,
    clock: Clock,
    made: list[Connection],
) -> None:
    """Append connections that are connected and greeted to `made`."""
    name = load.endpoint.target.address

    async def one() -> None:
        made.append(await connect(lambda: Connection(wire, tally, stream, clock, name)))

    for at in range(0, load.clients, _CONNECTING):
        await asyncio.gather(*(one() for _ in range(min(_CONNECTING, load.clients - at))))
        try:
            async with asyncio.timeout(load.silence_s):
                await asyncio.gather(*(one.ready for one in made[at:]))
        except TimeoutError:
            raise ConnectionLost(f"{name} accepts connections and does not answer") from None


async def _watch(
    load: Load,
    pace: Pace,
    tally: Tally,
    clock: Clock,
    timeline: list[tuple[float, int]],
    progress: Progress | None,
    title: str,
) -> None:
    """Wait for the end of the run and sample its progress. Raises ConnectionLost if it stalls."""
    started_ns = moved_ns = clock()
    before = 0
    while not pace.ended.done():
        await asyncio.wait([pace.ended], timeout=_PROGRESS_S)
        now_ns = clock()
        if tally.done != before:
            before, moved_ns = tally.done, now_ns
        elif now_ns - moved_ns > load.silence_s * SECOND_NS and not pace.ended.done():
            name = load.endpoint.target.address
            raise ConnectionLost(f"{name} sent nothing for {load.silence_s:g} s")
        seconds = (now_ns - started_ns) / SECOND_NS
        timeline.append((seconds, tally.done))
        if progress is not None:
            progress(title, tally.done, seconds)
    pace.ended.result()


# -- several processes -----------------------------------------------------------------------------


async def _shared(load: Load, progress: Progress | None) -> Measured:
    """Run the load in worker processes, and add up their results."""
    workers = [_Worker(load, number) for number in range(load.processes)]
    measured, running = Measured(), None
    try:
        await asyncio.gather(*(worker.start() for worker in workers))
        for worker in workers:
            worker.go()
        started = time.perf_counter()
        running = asyncio.gather(*(worker.result() for worker in workers))
        while not running.done():
            await asyncio.wait([running], timeout=_PROGRESS_S)
            seconds, done = time.perf_counter() - started, sum(one.done for one in workers)
            measured.timeline.append((seconds, done))
            if progress is not None:
                progress("load", done, seconds)
        for found in await running:
            measured.add(found)
    finally:
        if running is not None and not running.done():
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running
        await asyncio.gather(*(worker.stop() for worker in workers))
    return measured


class _Worker:
    """A process that runs a share: `python -m marram.lab.bench.worker`."""

    def __init__(self, load: Load, number: int) -> None:
        self.done = 0
        self._load = load
        self._number = number
        self._process: Process | None = None

    async def start(self) -> None:
        """Start the process; return when it has connected and generated its requests."""
        self._process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "marram.lab.bench.worker", stdin=PIPE, stdout=PIPE, limit=16 << 20
        )
        share = self._load.share(self._number).as_json()
        self._send({"load": share, "share": self._number, "shares": self._load.processes})
        await self._receive("ready")

    def go(self) -> None:
        """Signal the worker to start its load."""
        self._send("go")

    async def result(self) -> Measured:
        """Wait for the worker's results. Raises ConnectionLost with its error, if it failed."""
        return Measured.from_json(await self._receive("measured"))

    async def stop(self) -> None:
        """Terminate the process if it still runs, and wait for it."""
        process = self._process
        if process is None:
            return
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()
        await process.wait()

    def _send(self, what: Any) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(what).encode() + b"\n")

    async def _receive(self, name: str) -> Any:
        """Read up to the next message called `name`; progress messages before it update `done`."""
        assert self._process is not None
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            message = json.loads(line)
            if "error" in message:
                raise ConnectionLost(message["error"])
            if name in message:
                return message[name]
            self.done = message["done"]
        raise ConnectionLost("a process of the load generator exited without a result")
