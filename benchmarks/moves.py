"""python -m benchmarks.moves: what shared=True costs at opening, and when the store moves.

Prints the figures of docs/benchmarks.md. Opening: a new process, after its imports, opens a small
store, with and without `shared` in turns. Moves: four threads write with durability "sync" while a
visitor comes and goes; the figure is their longest call in each direction. Medians of the rounds.

Threading: the main thread, and the four writers.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from statistics import median
from typing import Any, Final

import click

import marram
from marram.shared.connect import OwnerConnector

_THREADS: Final = 4
_VALUE: Final = bytes(100)
_BATCH: Final = 10_000
_SETTLE_S: Final = 0.3

_OPENS: Final = """
import sys, time
import marram.shared.opening  # and with it the embedded store, which both kinds need
began = time.perf_counter()
db = marram.open(sys.argv[1], shared=sys.argv[2] == "True")
db.get(b"k")
print(time.perf_counter() - began)
db.close()
"""


def opening_ms(directory: str, rounds: int) -> list[float]:
    """Return the time until the first read, without and with `shared`."""
    found: dict[bool, list[float]] = {False: [], True: []}
    for _ in range(rounds):
        for shared, times in found.items():
            command = [sys.executable, "-c", _OPENS, directory, str(shared)]
            times.append(1000 * float(subprocess.check_output(command)))
    return [median(times) for times in found.values()]


def longest_call_ms(db: Any, meanwhile: Callable[[], None]) -> float:
    """Return the longest put() of the writers, from before `meanwhile` until shortly after."""
    ends, longest_s = threading.Event(), [0.0] * _THREADS

    def write(number: int) -> None:
        while not ends.is_set():
            began = time.perf_counter()
            db.put(b"writer:%d" % number, _VALUE)
            longest_s[number] = max(longest_s[number], time.perf_counter() - began)

    threads = [threading.Thread(target=write, args=(number,)) for number in range(_THREADS)]
    for thread in threads:
        thread.start()
    try:
        meanwhile()
        time.sleep(_SETTLE_S)
    finally:
        ends.set()
        for thread in threads:
            thread.join()
    return 1000 * max(longest_s)


def pauses_ms(directory: str) -> tuple[float, float, float]:
    """Return the longest call without a move, during one to the owner, and during one back."""
    visitors = []

    def comes() -> None:
        visitors.append(OwnerConnector(directory, {}, 1.0, 0).connect())

    def goes() -> None:
        visitors.pop().close()
        while not repr(db).endswith("alone>"):
            time.sleep(0.05)

    with marram.open(directory, shared=True) as db:
        usual = longest_call_ms(db, lambda: time.sleep(1))
        return usual, longest_call_ms(db, comes), longest_call_ms(db, goes)


def fill(directory: str, engine: str, keys: int) -> None:
    """Make a store with so many keys."""
    with marram.open(directory, engine=engine, durability="none") as db:
        for first in range(0, keys, _BATCH):
            db.put_many({b"key:%08d" % n: _VALUE for n in range(first, min(keys, first + _BATCH))})


@click.command()
@click.option("--rounds", default=3, show_default=True)
@click.option("--keys", multiple=True, default=(10_000, 1_000_000), show_default=True)
@click.option("--dir", "parent", help="Where the stores are made.")
def main(rounds: int, keys: tuple[int, ...], parent: str | None) -> None:
    """Measure opening and moving a shared store."""
    with tempfile.TemporaryDirectory(dir=parent) as root:
        plain, shared = opening_ms(os.path.join(root, "empty"), 7 * rounds)
        click.echo(f"opening: {plain:.0f} ms, with shared=True {shared:.0f} ms\n")
        click.echo("| longest call, ms | no move | to the owner | back |\n|---|---|---|---|")
        for engine in ("memory", "lsm"):
            for count in keys:
                directory = os.path.join(root, f"{engine}-{count}")
                fill(directory, engine, count)
                found = zip(*(pauses_ms(directory) for _ in range(rounds)), strict=True)
                cells = " | ".join(f"{median(each):.0f}" for each in found)
                click.echo(f"| {engine}, {count:,} keys | {cells} |")


if __name__ == "__main__":
    main()
