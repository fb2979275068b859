"""python -m benchmarks.floor: how fast a server can be at most, as redis-benchmark sees it.

The client, the kernel and the disk take their part of each request, whatever a server does. So this
measures floor.c, which does nothing, beside redis-server and marram: where it is hardly faster than
they are, no server can be much faster.

All servers run at the same time and are measured in turn; ratios are computed per turn.

Linux alone, with redis-benchmark and a C compiler. Threading: the main thread; servers are
processes.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import click

from marram.api.client.url import Target
from marram.cli.bench.comparisons.peers import (
    free_port,
    peers,
    redis_benchmark,
    wait_until_listening,
)
from marram.cli.bench.programs import HOST, Marram, Program, Running, started
from marram.cli.bench.target import Endpoint

_RECORDS: Final = 100_000
_SIZE: Final = 100


class Row(NamedTuple):
    """What is measured. test: redis-benchmark's."""

    test: str
    answer: str
    durability: str
    clients: int
    depth: int
    requests: int


_VALUE: Final = f"${_SIZE}\r\n{'x' * _SIZE}\r\n"
ROWS: Final = (
    Row("get", _VALUE, "none", 50, 1, 100_000),
    Row("get", _VALUE, "none", 50, 16, 800_000),
    Row("set", "+OK\r\n", "sync", 1, 1, 5_000),
    Row("set", "+OK\r\n", "sync", 50, 1, 50_000),
    Row("set", "+OK\r\n", "sync", 500, 1, 50_000),
    Row("incr", ":1\r\n", "sync", 50, 1, 50_000),
)


@contextmanager
def _floor(program: Path, directory: str, row: Row) -> Iterator[Running]:
    """A context in which floor.c runs."""
    port = free_port()
    file = [f"{directory}/log"] if row.durability == "sync" else []
    with started([str(program), str(port), row.answer, *file], directory, "floor") as process:
        wait_until_listening(port, process, directory, "floor")
        yield Running("floor", process.pid, Endpoint("resp", Target(HOST, port)))


def measure(program: Path, row: Row, turns: int) -> dict[str, list[float]]:
    """Requests a second of each server, turn by turn."""
    others: list[Program] = [Marram()]
    others += [peer for peer in peers()[0] if peer.name == "redis-server"]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = [stack.enter_context(_floor(program, tempfile.mkdtemp(dir=directory), row))]
        for other in others:
            folder = tempfile.mkdtemp(dir=directory)
            servers.append(stack.enter_context(other.running(folder, row.durability)))
        for server in servers[1:]:
            redis_benchmark(server.port, "set", 3 * _RECORDS, 50, 16, _RECORDS, _SIZE)
        found: dict[str, list[float]] = {server.name: [] for server in servers}
        for _ in range(turns):
            for server in servers:
                speed = redis_benchmark(
                    server.port, row.test, row.requests, row.clients, row.depth, _RECORDS, _SIZE
                )
                found[server.name].append(speed.per_s)
    return found


@click.command()
@click.option("--turns", default=7, help="Of each server [7].")
def main(turns: int) -> None:
    """Compare redis-server and marram with a server that does nothing."""
    compiler = shutil.which("cc")
    if compiler is None:
        raise click.ClickException("there is no C compiler")
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, "floor")
        source = Path(__file__).with_suffix(".c")
        subprocess.run([compiler, "-O2", "-o", str(program), str(source)], check=True)
        click.echo("requests a second, and beside redis-server, turn by turn")
        for row in ROWS:
            found = measure(program, row, turns)
            theirs = found.get("redis-server")
            if theirs is None:
                raise click.ClickException("redis-server is not installed")
            cells = []
            for name, rates in found.items():
                ratio = median(own / peer for own, peer in zip(rates, theirs, strict=True))
                cells.append(f"{name} {median(rates):9,.0f} {ratio:5.2f}")
            head = f"{row.test:5}{row.durability:5} {row.clients:3} clients -P {row.depth:2}"
            click.echo("   ".join([head, *cells]))


if __name__ == "__main__":
    main()
