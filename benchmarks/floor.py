"""python -m benchmarks.floor: how fast a server can be at most, as redis-benchmark sees it.

The client, the kernel and the disk take their part of each request, whatever a server does. So this
measures floor.c, which does nothing, beside redis-server and marram: where it is hardly faster than
they are, no server can be much faster. The same holds for the processor time of a request.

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
from marram.lab.bench.comparisons.peers import (
    free_port,
    peers,
    redis_benchmark,
    wait_until_listening,
)
from marram.lab.bench.comparisons.resources import cpu_seconds
from marram.lab.bench.programs import HOST, Marram, Program, Running, started
from marram.lab.bench.target import Endpoint

_RECORDS: Final = 100_000
_SIZE: Final = 100
_DATA_BYTES: Final = 20_000_000  # larger values have fewer records


class Row(NamedTuple):
    """What is measured. test: redis-benchmark's."""

    test: str
    durability: str
    clients: int
    depth: int
    requests: int
    size: int = _SIZE

    @property
    def answer(self) -> str:
        """What floor.c replies."""
        value = f"${self.size}\r\n{'x' * self.size}\r\n"
        return {"get": value, "set": "+OK\r\n", "incr": ":1\r\n"}[self.test]


ROWS: Final = (
    Row("get", "none", 50, 1, 100_000),
    Row("get", "none", 50, 16, 800_000),
    Row("get", "none", 50, 1, 15_000, 10_000),
    Row("get", "none", 50, 1, 3_000, 100_000),
    Row("set", "sync", 1, 1, 5_000),
    Row("set", "sync", 50, 1, 50_000),
    Row("set", "sync", 500, 1, 50_000),
    Row("incr", "sync", 50, 1, 50_000),
)


@contextmanager
def _floor(program: Path, directory: str, row: Row) -> Iterator[Running]:
    """A context in which floor.c runs."""
    port = free_port()
    file = [f"{directory}/log"] if row.durability == "sync" else []
    with started([str(program), str(port), row.answer, *file], directory, "floor") as process:
        wait_until_listening(port, process, directory, "floor")
        yield Running("floor", process.pid, Endpoint("resp", Target(HOST, port)))


def measure(program: Path, row: Row, turns: int) -> dict[str, list[tuple[float, float]]]:
    """Requests a second and processor seconds of each server, turn by turn."""
    records = min(_RECORDS, _DATA_BYTES // row.size)
    others: list[Program] = [Marram()]
    others += [peer for peer in peers()[0] if peer.name == "redis-server"]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = [stack.enter_context(_floor(program, tempfile.mkdtemp(dir=directory), row))]
        for other in others:
            folder = tempfile.mkdtemp(dir=directory)
            servers.append(stack.enter_context(other.running(folder, row.durability)))
        for server in servers[1:]:
            redis_benchmark(server.port, "set", 3 * records, 50, 16, records, row.size)
        found: dict[str, list[tuple[float, float]]] = {server.name: [] for server in servers}
        for _ in range(turns):
            for server in servers:
                before_s = cpu_seconds(server.pid)
                speed = redis_benchmark(
                    server.port, row.test, row.requests, row.clients, row.depth, records, row.size
                )
                found[server.name].append((speed.per_s, cpu_seconds(server.pid) - before_s))
    return found


@click.command()
@click.option("--turns", default=7, help="Of each server [7].")
@click.option("--size", multiple=True, type=int, help="Only the rows with such values [all].")
def main(turns: int, size: tuple[int, ...]) -> None:
    """Compare redis-server and marram with a server that does nothing."""
    compiler = shutil.which("cc")
    if compiler is None:
        raise click.ClickException("there is no C compiler")
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, "floor")
        source = Path(__file__).with_suffix(".c")
        subprocess.run([compiler, "-O2", "-o", str(program), str(source)], check=True)
        click.echo("requests a second; that and the processor time divided by redis-server's")
        for row in [row for row in ROWS if not size or row.size in size]:
            found = measure(program, row, turns)
            theirs = found.get("redis-server")
            if theirs is None:
                raise click.ClickException("redis-server is not installed")
            cells = []
            for name, ours in found.items():
                rate, time = (
                    median(own[at] / peer[at] for own, peer in zip(ours, theirs, strict=True))
                    for at in (0, 1)
                )
                per_s = median(own[0] for own in ours)
                cells.append(f"{name} {per_s:9,.0f} {rate:5.2f} {time:5.2f}")
            head = f"{row.test:5}{row.size:7} B {row.durability:5} {row.clients:3} clients"
            head += f" -P {row.depth:2}"
            click.echo("   ".join([head, *cells]))


if __name__ == "__main__":
    main()
