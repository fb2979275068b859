"""python -m benchmarks.hot_paths: the instructions of one put(), get(), SET and GET, by valgrind.

With --http it counts those of a PUT and a GET over HTTP instead.

With --against it counts those of another checkout, too, and prints the ratios. That shows a change
of 1 %, which processor time cannot. Nothing is synced; keys have 12 bytes and values 100. The
server has one client, so that each run cuts the requests into the same turns. Its ticks are left
out (instructions.py).

Linux only, with valgrind and redis-benchmark. Threading: the main thread.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import click

import marram
from benchmarks.instructions import Counter
from benchmarks.kit.load import HttpClient, requests_a_second
from marram.lab.bench.programs import HOST, Marram

_KEYS: Final = 10_000
_CALLS: Final = 200_000
_REQUESTS: Final = {1: 10_000, 16: 96_000}  # by the depth of the pipeline
_HTTP_REQUESTS: Final = 500

# Runs the loop that a line of its input names, and answers with a line.
_PROGRAM: Final = f"""
import sys, marram
keys, value = [b"key:%08d" % (n * 7919 % {_KEYS}) for n in range({_CALLS})], bytes(100)
def put(db):
    for key in keys:
        db.put(key, value)
def get(db):
    for key in keys:
        db.get(key)
with marram.open(sys.argv[1], durability="none", shared=sys.argv[2] == "True") as db:
    for line in sys.stdin:
        globals()[line.strip()](db)
        print(flush=True)
"""


def embedded(
    counter: Counter, python: str, directory: str, *, shared: bool = False
) -> Iterator[tuple[str, float]]:
    """Yield the instructions of each call, with its share of the loop around it."""
    command = [python, "-c", _PROGRAM, f"{directory}/embedded-{shared}", str(shared)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:

        def run(name: str) -> None:
            assert program.stdin is not None and program.stdout is not None
            print(name, file=program.stdin, flush=True)
            if not program.stdout.readline():
                raise click.ClickException(f"the program ended during {name}()")

        for name in ("put", "get"):
            run(name)  # so that the keys exist, and the interpreter has specialized the loop
            yield name, counter.count(program.pid, partial(run, name)) / _CALLS


def served(counter: Counter, python: str, directory: str) -> Iterator[tuple[str, float]]:
    """Yield the server's instructions for each request."""
    with Marram(python=python).running(directory, "none") as server:
        for name in ("SET", "GET"):
            for depth, requests in reversed(_REQUESTS.items()):
                command = [
                    "redis-benchmark",
                    "-h",
                    HOST,
                    "-p",
                    str(server.port),
                    "-c",
                    "1",
                    "-q",
                    "-P",
                    str(depth),
                    "-n",
                    str(requests),
                    "-r",
                    str(_KEYS),
                    "-d",
                    "100",
                    "-t",
                    name,
                ]
                subprocess.run(command, capture_output=True, check=True)
                yield f"{name} -P {depth}", 1000 * counter.measure(server, command, requests)


def served_by_http(counter: Counter, python: str, directory: str) -> Iterator[tuple[str, float]]:
    """Yield the server's instructions for each request over HTTP."""
    rows = [(b"key:%08d" % number, bytes(100)) for number in range(_HTTP_REQUESTS)]
    with Marram(protocol="http", python=python).running(directory, "none") as server:
        send = partial(requests_a_second, HttpClient, server.port, clients=1, seconds=inf)
        for name, writes in ("HTTP PUT", True), ("HTTP GET", False):
            send(iter(rows), writes=writes)
            total = counter.count(server.pid, partial(send, iter(rows), writes=writes))
            yield name, total / len(rows)


def count_all(source: Path, *, http: bool) -> dict[str, float]:
    """Return the instructions of each operation, for the marram in this src folder."""
    with tempfile.TemporaryDirectory() as directory:
        counter = Counter(tempfile.mkdtemp(dir=directory))
        python = counter.within(sys.executable, PYTHONPATH=str(source), PYTHONHASHSEED="0")
        if http:
            return dict(served_by_http(counter, python, directory))
        return dict([*embedded(counter, python, directory), *served(counter, python, directory)])


def count_shared(source: Path) -> list[dict[str, float]]:
    """Return the instructions of put() and get() with shared=True, and without."""
    with tempfile.TemporaryDirectory() as directory:
        counter = Counter(tempfile.mkdtemp(dir=directory))
        python = counter.within(sys.executable, PYTHONPATH=str(source), PYTHONHASHSEED="0")
        return [dict(embedded(counter, python, directory, shared=each)) for each in (True, False)]


@click.command()
@click.option("--shared", is_flag=True, help="Compare shared=True, alone, with an exclusive store.")
@click.option("--http", is_flag=True, help="Count the requests of HTTP.")
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="The src folder of another checkout, built.",
)
def main(against: Path | None, *, shared: bool, http: bool) -> None:
    """Count the instructions of the hottest operations."""
    source = Path(marram.__file__).parents[1]
    if shared:
        own, other = count_shared(source)
    else:
        own = count_all(source, http=http)
        other = {} if against is None else count_all(against, http=http)
    click.echo("instructions      this" + ("     other   ratio" if other else ""))
    for name, count in own.items():
        beside = f" {other[name]:9.0f} {count / other[name]:7.3f}" if other else ""
        click.echo(f"{name:12} {count:9.0f}{beside}")


if __name__ == "__main__":
    main()
