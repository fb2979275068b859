"""The resident memory of a server, empty and with keys of 16 and values of 100 bytes.

    python -m benchmarks.memory [KEYS ...]

Each figure is of a new server, once its files have stopped changing. MB are millions of bytes.

Threading: the main thread.
"""

from __future__ import annotations

import sys
import tempfile

from marram.lab.bench.comparisons.resources import resident_bytes, wait_until_settled
from marram.lab.bench.generator import run_fill
from marram.lab.bench.programs import Marram
from marram.lab.bench.workload import Workload


def measure(keys: int) -> tuple[int, int]:
    """Return the bytes that a server takes when it is empty, and with so many keys."""
    workload = Workload(read=0, update=1, records=keys, size_min=100, size_max=100)
    with tempfile.TemporaryDirectory() as folder, Marram().running(folder, "interval") as server:
        empty = resident_bytes(server.pid)
        run_fill(server.endpoint, workload)
        wait_until_settled(folder)
        return empty, resident_bytes(server.pid)


def main() -> None:
    """Print a line for each number of keys."""
    for keys in map(int, sys.argv[1:] or (100_000, 1_000_000, 5_000_000)):
        empty, full = measure(keys)
        each = (full - empty) / keys
        print(f"{keys:,} keys: {full / 1e6:.0f} MB, empty {empty / 1e6:.0f}; {each:.0f} B a key")


if __name__ == "__main__":
    main()
