"""Processor time of scans, beside LMDB and rocksdict (`make peers`).

    python -m benchmarks.scans [--keys 200000] [--rounds 7] [--only marram-lsm,rocksdict]

The stores are filled as by `python -m benchmarks embedded`, stay open, and take turns. A figure is
the median of the rounds, by the time of the thread that reads:

    loop     a row of `for key, value in scan`
    list     a row of a scan that is taken in lists of 1,000
    seek     100 rows from a random key on
    busy     the same with 10 puts before each, which are not timed

Threading: the main thread.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import islice
from statistics import median

from marram.lab.bench.comparisons.compare_embedded import (
    SCAN_ROWS,
    SEEK_ROWS,
    Plan,
    Work,
    frozen,
    seek_and_write,
)
from marram.lab.bench.comparisons.stores import Lmdb, Marram, Rocks, Store

PAIRS = (("marram-memory", "lmdb"), ("marram-lsm", "rocksdict"))


class BareLmdb(Lmdb):
    """LMDB without a generator around its cursor, which would add to the time of a row."""

    def rows(self) -> Iterator[tuple[bytes, bytes]]:
        """All, in key order. The transaction ends when the iterator is freed."""
        rows: Iterator[tuple[bytes, bytes]] = iter(self.db.begin().cursor())
        return rows


def loop(store: Store, work: Work) -> float:
    """Return the seconds for a row."""
    began = time.thread_time()
    for _key, _value in store.rows():
        pass
    return (time.thread_time() - began) / work.count


def lists(store: Store, work: Work) -> float:
    """Return the seconds for a row."""
    began, rows = time.thread_time(), store.rows()
    while list(islice(rows, SCAN_ROWS)):
        pass
    return (time.thread_time() - began) / work.count


def seek(store: Store, work: Work) -> float:
    """Return the seconds for SEEK_ROWS rows."""
    keys = [work.key(number) for number in work.seeks]
    began = time.thread_time()
    for key in keys:
        store.rows_from(key, SEEK_ROWS)
    return (time.thread_time() - began) / len(keys)


def busy(store: Store, work: Work) -> float:
    """Return the seconds for SEEK_ROWS rows."""
    return seek_and_write(store, work) / len(work.seeks)


PHASES: dict[str, Callable[[Store, Work], float]] = {
    "loop": loop, "list": lists, "seek": seek, "busy": busy,
}  # fmt: skip


def main() -> None:
    """Print a line for each phase."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--only", default=",".join(name for pair in PAIRS for name in pair))
    given = parser.parse_args()
    plan = Plan(keys=given.keys, seeks=1000, thread_time=True)
    work, size = Work(plan), plan.memory_bytes
    stores = [Marram(size, "memory"), BareLmdb(size), Marram(size, "lsm"), Rocks(size)]
    stores = [store for store in stores if store.name in given.only.split(",")]
    with ExitStack() as stack:
        for store in stores:
            store.open(stack.enter_context(tempfile.TemporaryDirectory()), synced=False)
            stack.callback(store.close)
            store.put_all(work.pairs(work.fill_order, 0))
            store.put_all(work.pairs(work.overwrite_order, 1))
        for name, phase in PHASES.items():
            with frozen():
                rounds = [{s.name: phase(s, work) for s in stores} for _ in range(given.rounds)]
            figures = [f"{s.name} {median(r[s.name] for r in rounds) * 1e6:.3f} us" for s in stores]
            figures += [
                f"{ours} / {theirs} {median(r[ours] / r[theirs] for r in rounds):.2f}"
                for ours, theirs in PAIRS
                if ours in rounds[0] and theirs in rounds[0]
            ]
            print(f"{name}: {', '.join(figures)}")


if __name__ == "__main__":
    main()
