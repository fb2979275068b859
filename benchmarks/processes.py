"""Many processes on one directory, beside diskcache, lmdb and sqlitedict.

    python -m benchmarks.processes [--seconds 1.5] [--rounds 5] [--dir DIR]

Owns the figures of docs/benchmarks.md: 100-byte values, 200 keys of each process's own, written and
read one at a time. No store syncs a write before returning. All take turns; medians. Those that are
not installed are left out.
"""

from __future__ import annotations

import argparse
import importlib
import multiprocessing
import tempfile
import time
from collections.abc import Callable
from importlib.util import find_spec
from statistics import median
from typing import Any

import marram

COUNTS = (1, 4, 16)
KEYS = 200
VALUE = bytes(100)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=1.5, help="of each run")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", help="where the stores are made")
    args = parser.parse_args()
    peers = {name: open_ for name, open_ in STORES.items() if find_spec(name)}
    print(f"| processes | | {' | '.join(peers)} |\n|---|---|{'---|' * len(peers)}")
    for count in COUNTS:
        for what in WAYS:
            found: dict[str, list[float]] = {name: [] for name in peers}
            for _ in range(args.rounds):
                for name, open_ in peers.items():
                    found[name].append(rate(open_, what, count, args.seconds, args.dir))
            rates = " | ".join(f"{median(each):,.0f}" for each in found.values())
            print(f"| {count} | {what} | {rates} |", flush=True)


# -- the stores: each with put, get and close ------------------------------------------------------


def open_marram(directory: str) -> Any:
    """This one."""
    return marram.open(directory, shared=True, durability="none")


def open_diskcache(directory: str) -> Any:
    """Files and SQLite."""
    cache = importlib.import_module("diskcache").Cache(directory)
    cache.put = cache.set
    return cache


class OpenLmdb:
    """A B+ tree in mapped memory."""

    def __init__(self, directory: str) -> None:
        lmdb = importlib.import_module("lmdb")
        self._env = lmdb.open(directory, map_size=1 << 30, sync=False, max_readers=512)
        self.close = self._env.close

    def put(self, key: bytes, value: bytes) -> None:
        """In a transaction of its own."""
        with self._env.begin(write=True) as transaction:
            transaction.put(key, value)

    def get(self, key: bytes) -> Any:
        """Likewise."""
        with self._env.begin() as transaction:
            return transaction.get(key)


class OpenSqlitedict:
    """SQLite, by a thread that writes."""

    def __init__(self, directory: str) -> None:
        module = importlib.import_module("sqlitedict")
        self._dict = module.SqliteDict(f"{directory}.sqlite", autocommit=True)
        self.close = self._dict.close

    def put(self, key: bytes, value: bytes) -> None:
        """It returns before the file has it."""
        self._dict[key.decode()] = value

    def get(self, key: bytes) -> Any:
        """From the file."""
        return self._dict.get(key.decode())


STORES: dict[str, Callable[[str], Any]] = {
    "marram": open_marram,
    "diskcache": open_diskcache,
    "lmdb": OpenLmdb,
    "sqlitedict": OpenSqlitedict,
}


# -- what the processes do -------------------------------------------------------------------------


def write(store: Any, key: bytes) -> None:
    """Write it."""
    store.put(key, VALUE)


def read(store: Any, key: bytes) -> None:
    """Read it."""
    store.get(key)


def mix(store: Any, key: bytes) -> None:
    """Write one key in ten, and read the others."""
    if key.endswith(b"0"):
        store.put(key, VALUE)
    else:
        store.get(key)


WAYS: dict[str, Callable[[Any, bytes], None]] = {
    "writes": write,
    "reads": read,
    "9 reads a write": mix,
}


def rate(
    open_: Callable[[str], Any], what: str, count: int, seconds: float, parent: str | None
) -> float:
    """What so many processes do in a second, all together."""
    with tempfile.TemporaryDirectory(dir=parent) as scratch:
        done: Any = multiprocessing.Queue()
        gate = multiprocessing.Barrier(count)
        workers = [
            multiprocessing.Process(
                target=work, args=(open_, f"{scratch}/data", what, number, seconds, gate, done)
            )
            for number in range(count)
        ]
        for worker in workers:
            worker.start()
        total = sum(done.get() for _ in workers)
        for worker in workers:
            worker.join()
        return float(total / seconds)


def work(
    open_: Callable[[str], Any], directory: str, what: str, number: int, seconds: float, gate: Any,
    done: Any,
) -> None:  # fmt: skip
    """One process's part."""
    store, act = open_(directory), WAYS[what]
    keys = [b"%d-%d" % (number, key) for key in range(KEYS)]
    for key in keys:
        store.put(key, VALUE)
    gate.wait()
    count, until_s = 0, time.monotonic() + seconds
    while time.monotonic() < until_s:
        act(store, keys[count % KEYS])
        count += 1
    done.put(count)
    store.close()


if __name__ == "__main__":
    main()
