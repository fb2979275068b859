"""The workload of parts/full_cache.py, whose text describes it.

It imports no store, because the memory of its process is measured.

Threading: the main thread of a child process.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final, Protocol

from benchmarks.kit.rounds import check, timed

_TURNOVER: Final = 10  # all keys together, and all writes, are so many times the limit
_SMALLEST_BYTES: Final = 500
_LARGEST_BYTES: Final = 200_000
_MEAN_BYTES: Final = 33_300  # the logarithms of the sizes are evenly distributed
_SKEW: Final = 0.9
_POPULAR: Final = 100
_HITS: Final = 20_000
_LOOKS: Final = 100
_GOLDEN: Final = 0.6180339887498949  # its multiples spread evenly over [0, 1)


class Cache(Protocol):
    """What marram's handle and diskcache's Cache have in common."""

    def get(self, key: bytes, /) -> bytes | None: ...

    def __setitem__(self, key: bytes, value: bytes, /) -> None: ...


class _Requests:
    """Asks a cache for keys, and stores the values that it lacks."""

    def __init__(self, cache: Cache, keys: int) -> None:
        self.hits = self.misses = 0
        self._cache = cache
        self._keys = keys
        self._random = Random(1)
        self._noise = self._random.randbytes(_LARGEST_BYTES)

    def write(self, size_bytes: int) -> None:
        """Make requests until their misses have written so much."""
        power = 1 - _SKEW
        span = (self._keys + 1) ** power - 1
        while size_bytes > 0:
            size_bytes -= self.request(int((1 + span * self._random.random()) ** (1 / power)))

    def request(self, rank: int) -> int:
        """Ask for the key of this rank; return how many bytes were written."""
        key = b"%08x" % (rank * 2654435761 % 2**32)  # popular keys are no neighbours
        size = int(_SMALLEST_BYTES * (_LARGEST_BYTES / _SMALLEST_BYTES) ** (rank * _GOLDEN % 1))
        value = self._cache.get(key)
        if value is None:
            self._cache[key] = key + self._noise[len(key) : size]
            self.misses += 1
            return size
        check(len(value) == size and value.startswith(key), "a cached value")
        self.hits += 1
        return 0


def read_through(cache: Cache, folder: str, limit_bytes: int) -> str:
    """Run the workload on an empty cache, and return its figures as JSON."""
    requests = _Requests(cache, _TURNOVER * limit_bytes // _MEAN_BYTES)
    seconds, memory_bytes, disk_bytes = 0.0, 0, 0
    for look in range(_LOOKS):
        if look == _LOOKS // 5:
            requests.hits = requests.misses = 0
            seconds = 0.0
        seconds += timed(lambda: requests.write(_TURNOVER * limit_bytes // _LOOKS))[0]
        memory_bytes = max(memory_bytes, _peak_memory(os.getpid()))
        disk_bytes = max(disk_bytes, _disk_bytes(folder))
    count = requests.hits + requests.misses
    found = {"requests": count / seconds, "share": 100 * requests.hits / count}
    popular = [1 + number % _POPULAR for number in range(min(_HITS, count))]
    for _ in range(2):  # the first pass stores those that were evicted
        found["hits"] = len(popular) / timed(lambda: sum(map(requests.request, popular)))[0]
    return json.dumps(found | {"memory": memory_bytes / 1e6, "disk": disk_bytes / 1e6})


def _peak_memory(pid: int) -> int:
    """Add up the peak resident sizes of a process and of its running children."""
    total = 0
    with suppress(OSError):  # it has ended, or one of its threads has
        peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
        total += 1024 * int(peak[1]) if peak else 0
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(_peak_memory(int(child)) for child in children.read_text().split())
    return total


def _disk_bytes(folder: str) -> int:
    total = 0
    for parent, folders, files in os.walk(folder):
        for name in folders + files:
            with suppress(FileNotFoundError):  # a compaction has removed it
                total += 512 * os.lstat(f"{parent}/{name}").st_blocks
    return total
