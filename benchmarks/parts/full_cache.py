"""A cache of 1 GB on the lsm engine, through which ten times as much is written, beside diskcache.

Threading: each turn has child processes that are not forked, so that their memory is their own.
"""

from __future__ import annotations

import json
from functools import partial
from importlib import metadata
from statistics import median
from typing import Final

from benchmarks.kit.children import in_new_python
from benchmarks.kit.report import ROOT, Part, Row, Table
from benchmarks.kit.rounds import Figures, Run

_TEXT = """\
One process uses a cache that is limited to 1 GB, and stores each value that it misses, until it has
written 10 GB. marram is opened as in [the manual](caching.md), with `lsm` and `eviction="lru"`.
diskcache runs with its default policy, which evicts the oldest value, and with LRU, under which a
hit is a write. Values have 500 bytes to 200 kB, and do not compress. All keys together would take
ten times the limit, and a key's share of the requests falls with its rank to the power of -0.9.

The share of hits leaves out the first fifth of the writes. Hits alone are timed afterwards, on the
100 most popular keys. Memory is the peak resident size, with marram's helper process, and without
the page cache. The disk is measured a hundred times during the run. The new process counts from its
`import` to its first hit, with cached bytecode and the files in the page cache. A turn takes many
minutes, so there is only one round, and a small difference in a rate or a time means nothing."""

LIMIT_BYTES: Final = 10**9

_OPENINGS: Final = {
    "marram": """
import marram
cache = marram.open(
    {folder!r}, shared=True, engine="lsm", memory_limit=64 << 20, max_bytes={limit},
    eviction="lru", durability="none",
)""",
    "diskcache": """
import diskcache
cache = diskcache.Cache({folder!r}, size_limit={limit})""",
    "diskcache, LRU": """
import diskcache
cache = diskcache.Cache({folder!r}, size_limit={limit}, eviction_policy="least-recently-used")""",
}
_WORK: Final = """
{opening}
from benchmarks.kit.read_through import read_through
print(read_through(cache, {folder!r}, {limit}))
cache[b"last"] = b"value"
cache.close()
"""
_ONE_HIT: Final = """
import time
began = time.perf_counter()
{opening}
assert cache.get(b"last") == b"value"
print(time.perf_counter() - began)
cache.close()
"""


def measure(run: Run) -> None:
    """Each turn has a new directory."""
    run.versions["diskcache"] = metadata.version("diskcache")
    run.alternate(list(_OPENINGS), partial(_turn, run), rounds=1)


def _turn(run: Run, name: str) -> Figures:
    with run.folder() as folder:
        place = {"folder": folder, "limit": run.size(LIMIT_BYTES, 2 * 10**6)}
        place["opening"] = _OPENINGS[name].format(**place)

        def output_of(program: str) -> bytes:
            return in_new_python(program.format(**place), ROOT)

        found: Figures = json.loads(output_of(_WORK))
        seconds = [float(output_of(_ONE_HIT)) for _ in range(run.size(5, 1))]
        return found | {"first process": 1000 * seconds[0], "process": 1000 * median(seconds)}


_PEERS = ["diskcache", "diskcache, LRU"]
_RATES = [Row("requests", "requests, with the writes after misses"), Row("hits", "hits alone")]
_SIZES = [Row("memory", "peak memory", is_time=True), Row("disk", "peak disk", is_time=True)]
_STARTS = [
    Row("first process", "one hit of the next process", is_time=True),
    Row("process", "one hit, median of five processes", is_time=True),
]
_TABLES = [
    Table("calls a second", _PEERS, _RATES),
    Table("per cent", _PEERS, [Row("share", "requests that hit")], ratio="times as many"),
    Table("MB", _PEERS, _SIZES, ratio="times as small"),
    Table("milliseconds", _PEERS, _STARTS),
]
PART = Part("full_cache", "A full cache on disk", _TEXT, _TABLES, measure)
