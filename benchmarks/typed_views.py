"""How many rows a second the scans of typed views yield, beside raw scans of the same rows.

    python -m benchmarks.typed_views [--rows 200000] [--engine memory]

The time is this process's processor time, the best of three scans. To measure another checkout, put
its `src` on PYTHONPATH; types that it does not support are left out.

Threading: the main thread.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import numpy as np

import marram
from marram.compiled import state


@dataclass
class User:
    """A small record."""

    name: str
    age: int
    score: float


class Fast(msgspec.Struct):
    """The same record, for msgspec."""

    name: str
    age: int
    score: float


def cases() -> Iterator[tuple[str, Any, Any, Callable[[int], tuple[Any, Any]]]]:
    """Yield a name, the types of keys and values, and a function that makes a row."""
    start, vector = datetime(2026, 1, 1, tzinfo=UTC), np.ones(32, np.float32)
    yield "int: bytes", int, "bytes", lambda n: (n, b"%064d" % n)
    yield "str: str", str, "str", lambda n: (f"user{n}", f"value {n}")
    yield "int: int", int, int, lambda n: (n, n)
    yield "(str, int): float", tuple[str, int], float, lambda n: ((f"u{n // 50}", n), n / 3)
    yield "str: JSON", str, "json", lambda n: (f"user{n}", {"name": "Ada", "age": n})
    yield "str: dataclass", str, User, lambda n: (f"user{n}", User("Ada", n, n / 4))
    yield "str: msgspec", str, Fast, lambda n: (f"user{n}", Fast("Ada", n, n / 4))
    yield "datetime: float", datetime, float, lambda n: (start + timedelta(seconds=n), n / 4)
    yield "int: 32 float32", int, np.ndarray, lambda n: (n, vector)


def rate(scan: Callable[[], Iterable[Any]], rows: int) -> float:
    """Return the rows a second of the fastest of three scans."""
    times = []
    for _ in range(3):
        began = time.process_time()
        deque(scan(), maxlen=0)
        times.append(time.process_time() - began)
    return rows / min(times)


def main() -> None:
    """Print a line for each case."""
    parser = argparse.ArgumentParser(description="Measure the scans of typed views.")
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--engine", default="memory")
    given = parser.parse_args()
    print(f"{given.rows:,} rows, engine {given.engine}, {state()}; rows a second")
    for name, key, value, row in cases():
        with (
            tempfile.TemporaryDirectory() as directory,
            marram.open(directory, engine=given.engine, durability="none") as db,
        ):
            try:
                view = db.typed(key, value, prefix="rows/")
            except marram.InvalidType:
                continue
            view.put_many(map(row, range(given.rows)))
            raw, typed = rate(db.scan, given.rows), rate(view.scan, given.rows)
            print(f"{name:20} raw {raw:12,.0f}   typed {typed:12,.0f}")


if __name__ == "__main__":
    main()
