"""Interpreted put() and get() from the main thread, beside sqlite3 and diskcache.

    MARRAM_PURE=1 python -m benchmarks.interpreted [--keys N] [--rounds N]

The stores take turns in one process. Figures are calls per second of processor time, of all
threads, and the median of the rounds. Only the rows that say so sync each write.
"""

from __future__ import annotations

import argparse
import random
import sqlite3
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from importlib import import_module
from tempfile import TemporaryDirectory
from typing import Any

import marram
from marram.compiled import state

Calls = tuple[Callable[[bytes, bytes], object], Callable[[bytes], object]]
VALUE = bytes(100)


@contextmanager
def marram_calls(path: str, **options: Any) -> Iterator[Calls]:
    with marram.open(path, **options) as db:
        yield db.put, db.get


@contextmanager
def sqlite_calls(path: str, synchronous: str) -> Iterator[Calls]:
    with closing(sqlite3.connect(f"{path}/db", isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode=WAL")
        db.execute(f"PRAGMA synchronous={synchronous}")
        db.execute("CREATE TABLE kv (k BLOB PRIMARY KEY, v BLOB) WITHOUT ROWID")
        yield (
            lambda key, value: db.execute("INSERT OR REPLACE INTO kv VALUES (?, ?)", (key, value)),
            lambda key: db.execute("SELECT v FROM kv WHERE k = ?", (key,)).fetchone()[0],
        )


@contextmanager
def diskcache_calls(path: str) -> Iterator[Calls]:
    with import_module("diskcache").Cache(path) as cache:
        yield cache.set, cache.get


STORES: dict[str, Callable[[str], AbstractContextManager[Calls]]] = {
    "marram memory": partial(marram_calls, durability="interval"),
    "marram lsm": partial(marram_calls, durability="interval", engine="lsm"),
    "sqlite3": partial(sqlite_calls, synchronous="NORMAL"),
    "diskcache": diskcache_calls,
    "marram memory, synced": partial(marram_calls, durability="sync"),
    "sqlite3, synced": partial(sqlite_calls, synchronous="FULL"),
}


def measure(calls: Calls, keys: list[bytes]) -> tuple[float, float]:
    """Return the puts and the gets per second."""
    put, get = calls
    began = time.process_time()
    for key in keys:
        put(key, VALUE)
    written = time.process_time()
    for key in keys:
        assert get(key) == VALUE
    return len(keys) / (written - began), len(keys) / (time.process_time() - written)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    keys = [random.randbytes(16) for _ in range(arguments.keys)]
    rates = defaultdict(list)
    for _ in range(arguments.rounds):
        for name, opened in STORES.items():
            with TemporaryDirectory() as path, opened(path) as calls:
                rates[name].append(measure(calls, keys))
    print(f"marram runs {state()}\n{'':24}{'put':>10}{'get':>12}")
    for name, found in rates.items():
        puts, gets = map(statistics.median, zip(*found, strict=True))
        print(f"{name:24}{puts:10,.0f}{gets:12,.0f}")


if __name__ == "__main__":
    main()
