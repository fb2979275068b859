"""The processor time of a call to marram.testing beside fakeredis, in alternating rounds.

pip install fakeredis
python -m benchmarks.in_process             # with MARRAM_PURE=1: interpreted
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from importlib import import_module
from statistics import median
from typing import Any

import marram.testing
from marram.compiled import state

SCRIPT = "return redis.call('INCR', KEYS[1])"
VALUE = "v" * 100


def cases(library: Any) -> dict[str, Callable[[int], object]]:
    """Return the calls to measure, by name."""
    server = library.FakeServer()
    client = library.FakeRedis(server=server)

    def clean() -> None:
        if library is not marram.testing:
            client.flushall()  # it can only delete the keys
        else:
            server.reset()
            server.advance(0)  # the work is done at the first use

    return {
        "SET": lambda n: client.set(f"key:{n}", VALUE),
        "GET": lambda n: client.get(f"key:{n}"),
        "HSET": lambda n: client.hset("hash", f"field:{n}", VALUE),
        "ZADD": lambda n: client.zadd("zset", {f"member:{n}": time.time()}),
        "EVAL": lambda n: client.eval(SCRIPT, 1, "counter"),
        "a clean server": lambda n: clean(),
        "a new server, client and SET": lambda n: library.FakeRedis().set("key", VALUE),
    }


def microseconds(call: Callable[[int], object], calls: int) -> float:
    """Return the processor time of one call."""
    began = time.process_time()
    for n in range(calls):
        call(n)
    return (time.process_time() - began) / calls * 1e6


def main() -> None:
    """Print a table of medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--calls", type=int, default=1000)
    given = parser.parse_args()
    ours, theirs = cases(marram.testing), cases(import_module("fakeredis"))
    print(f"{'us a call, ' + state():30} {'marram':>8} {'fakeredis':>10} {'ratio':>6}")
    for name in ours:
        calls = given.calls // 20 if "server" in name else given.calls
        pairs = [
            (microseconds(ours[name], calls), microseconds(theirs[name], calls))
            for _ in range(given.rounds)
        ]
        own, other = (median(side) for side in zip(*pairs, strict=True))
        print(f"{name:30} {own:8.1f} {other:10.1f} {median(a / b for a, b in pairs):6.2f}")


if __name__ == "__main__":
    main()
