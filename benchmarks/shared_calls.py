"""What a call costs in a shared directory: processor time of the callers and the owner, together.

    python -m benchmarks.shared_calls [PROCESSES [CALLS]]

With 1 process the store is in that process. If diskcache is installed, its like call is measured
after each. Every process reads all keys once, in an order of its own; the first line has them
split between the processes.
"""

from __future__ import annotations

import json
import random
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import marram
from benchmarks.kit.children import Meet, together
from marram.shared.connect import OwnerConnector

VALUE = bytes(100)


def new_item(db: Any, key: bytes) -> None:
    """As a cache stores one: the row, its place in the order, and two counters."""
    db.commit_if({b"n" + key: None}, {b"n" + key: VALUE, b"o" + key: b""}, {b"#n": 1, b"#b": 100})


def transaction(db: Any, key: bytes) -> None:
    """One read and two writes."""
    with db.transaction(exclusive=True, timeout=None) as t:
        t.put(b"t", t.get(b"t", VALUE))
        t.put(b"t" + key, VALUE)


def transact(cache: Any, key: bytes) -> None:
    """The same in diskcache."""
    with cache.transact():
        cache[b"t"] = cache.get(b"t", VALUE)
        cache[b"t" + key] = VALUE


Work = Callable[[Any, bytes], object]
CASES: dict[str, tuple[Work, Work]] = {
    "first read, split": (lambda db, key: db.get(b"s" + key),) * 2,
    "first read, of all": (lambda db, key: db.get(b"a" + key),) * 2,
    "read again": (lambda db, key: db.get(b"a" + key),) * 2,
    "put": (lambda db, key: db.put(b"p" + key, VALUE), lambda c, key: c.set(b"p" + key, VALUE)),
    "new item": (new_item, lambda c, key: c.set(b"n" + key, VALUE)),
    "increment": (lambda db, _: db.increment(b"i"), lambda c, _: c.incr(b"i")),
    "transaction": (transaction, transact),
}


def measure(store: Any, case: Work, shares: list[list[bytes]], owner_s: Callable[[], float]) -> str:
    """Return the microseconds of a call, in the callers and in the owner."""

    def work(number: int, meet: Meet) -> float:
        store.get(b"connect")
        meet()
        before = time.process_time()
        for key in shares[number]:
            case(store, key)
        return time.process_time() - before

    began, calls = owner_s(), sum(map(len, shares))
    spent = together(len(shares), work) if len(shares) > 1 else [work(0, lambda: None)]
    callers_us = sum(spent) / calls * 1e6
    owner_us = (owner_s() - began) / calls * 1e6
    return f"{callers_us + owner_us:6.1f} us ({owner_us:5.1f} in the owner)"


def main(processes: int = 4, calls: int = 8000) -> None:
    """Print a line for each case."""
    keys = [b"%d" % n for n in range(calls)]
    with ExitStack() as stack:
        directory = stack.enter_context(TemporaryDirectory(ignore_cleanup_errors=True))
        options: Any = {"shared": True, "engine": "lsm", "durability": "interval", "linger": 0.1}
        stores = [stack.enter_context(marram.open(f"{directory}/m", **options))]
        if find_spec("diskcache"):
            stores.append(stack.enter_context(__import__("diskcache").Cache(f"{directory}/d")))
        for store in stores:
            for key in keys:
                store[b"s" + key] = store[b"a" + key] = VALUE
        clocks: list[Callable[[], float]] = [float, float]
        if processes > 1:
            stack.enter_context(OwnerConnector(f"{directory}/m", {}, 0.1, 0).connect())
            pid = json.loads(Path(directory, "m", "LOCK").read_text())["pid"]
            clocks[0] = lambda: time.clock_gettime(~pid << 3 | 2)  # that process's CPU clock
        for name, cases in CASES.items():
            if name in ("first read, of all", "read again"):
                shares = [random.sample(keys, calls) for _ in range(processes)]
            else:
                mixed = random.sample(keys, calls)
                shares = [mixed[at::processes] for at in range(processes)]
            figures = map(measure, stores, cases, [shares] * 2, clocks)
            print(f"{name:19}", "   diskcache ".join(figures), flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
