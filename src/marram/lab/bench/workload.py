"""Workloads: the mix of requests, YCSB's core workloads, and streams of encoded requests.

A stream's requests are determined by its seed. When several processes share a load, each has its
own seed and inserts its own records.

Requests are encoded before the clock starts if possible: the stream generates a pool of batches and
cycles through it. A run can't tell a pool of a million requests, or of POOL_BYTES, from fresh
random ones. Inserts can't be repeated, so a workload with inserts is generated during the run. Its
"latest" reads ask only for records whose insert has been acknowledged.

A read-modify-write is a read, followed after its reply by an update of the same record. It counts
as one request, whose latency ends with the second reply.

Not here: when requests are sent (driver.py).

Threading: one thread at a time.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from itertools import accumulate
from math import inf
from random import Random
from typing import Any, Final, Protocol

from marram.errors import InvalidArgument
from marram.lab.bench.keys import DISTRIBUTIONS, THETA, Latest, make_chooser
from marram.lab.bench.wire import Wire

KINDS: Final = ("read", "update", "insert", "scan", "read-modify-write")
READ, UPDATE, INSERT, SCAN, MODIFY = range(5)
HALF: Final = 5
"""The read half of a read-modify-write. It does not count as a request."""

POOL_REQUESTS: Final = 1 << 20
POOL_REQUESTS_UNKNOWN: Final = 1 << 18  # for a run that is limited by time, not by a count
POOL_BYTES: Final = 128 << 20
FILL_DEPTH: Final = 100
_VALUES_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Workload:
    """The mix of requests, and the records that they use. Raises InvalidArgument.

    read, update, insert, scan, modify: fractions that sum to 1; modify is read-modify-write.
    records: the initial number of records.
    distribution: one of keys.DISTRIBUTIONS. theta: its skew.
    size_min, size_max: the range of value sizes, in bytes.
    scan_max: a scan asks for 1 to this many records.
    """

    read: float = 0.5
    update: float = 0.5
    insert: float = 0.0
    scan: float = 0.0
    modify: float = 0.0
    records: int = 10_000
    distribution: str = "uniform"
    theta: float = THETA
    size_min: int = 64
    size_max: int = 64
    scan_max: int = 100

    def __post_init__(self) -> None:
        if min(self.shares) < 0 or abs(sum(self.shares) - 1) > 1e-9:
            raise InvalidArgument(f"the shares of a workload must sum up to 1, not {self.shares}")
        if self.records < 1:
            raise InvalidArgument("a workload must have at least one record")
        if self.distribution not in DISTRIBUTIONS:
            raise InvalidArgument(f"a distribution must be one of {', '.join(DISTRIBUTIONS)}")
        if not 0 <= self.size_min <= self.size_max <= 64 << 20:
            raise InvalidArgument("value sizes must be 0 bytes to 64 MiB, the smaller size first")
        if not 1 <= self.scan_max <= 1000:
            raise InvalidArgument("a scan must ask for 1 to 1000 records")

    @property
    def shares(self) -> tuple[float, ...]:
        """The fraction of each kind of request, in the order of KINDS."""
        return (self.read, self.update, self.insert, self.scan, self.modify)

    @classmethod
    def from_json(cls, given: Mapping[str, Any]) -> Workload:
        """The inverse of dataclasses.asdict()."""
        return cls(**{one.name: given[one.name] for one in fields(cls)})


YCSB: Final[dict[str, dict[str, Any]]] = {
    "a": {"read": 0.5, "update": 0.5, "distribution": "zipfian"},
    "b": {"read": 0.95, "update": 0.05, "distribution": "zipfian"},
    "c": {"read": 1.0, "update": 0.0, "distribution": "zipfian"},
    "d": {"read": 0.95, "update": 0.0, "insert": 0.05, "distribution": "latest"},
    "e": {"read": 0.0, "update": 0.0, "scan": 0.95, "insert": 0.05, "distribution": "zipfian"},
    "f": {"read": 0.5, "update": 0.0, "modify": 0.5, "distribution": "zipfian"},
}
"""The core workloads by letter. A record is one value, which an update replaces whole."""
YCSB_BYTES: Final = 1000  # a YCSB record has ten fields of 100 bytes


def key_of(number: int) -> bytes:
    """Return a record's key. For numbers below 10**12, keys have 16 bytes and sort by number."""
    return b"key:%012d" % number


class Values:
    """Values that do not compress, cut out of one block of random bytes."""

    def __init__(self, size_min: int, size_max: int, random: Random) -> None:
        self._block = random.randbytes(max(_VALUES_BYTES, 2 * size_max))
        self._low = size_min
        self._span = size_max - size_min + 1
        self._random = random.random

    def next(self) -> bytes:
        """A value."""
        size = self._low if self._span == 1 else self._low + int(self._random() * self._span)
        at = int(self._random() * (len(self._block) - size))
        return self._block[at : at + size]


@dataclass(slots=True)
class Batch:
    """Requests that are sent together.

    kinds: for each request, its index in KINDS, or HALF.
    then: the batch to send when this one is answered.
    inserted: the numbers of the records that it inserts.
    """

    payload: bytes
    kinds: bytes
    then: Batch | None = None
    inserted: list[int] = field(default_factory=list)

    @property
    def requests(self) -> int:
        """The number of requests in the batch; a read-modify-write counts as one."""
        return len(self.kinds)


class Stream(Protocol):
    """Where requests come from."""

    def next(self, count: int) -> Batch:
        """The next `count` (>= 1) requests. At the end of the stream there are fewer, or none."""
        ...

    def answered(self, batch: Batch) -> None:
        """Called when all requests of `batch` have been answered."""
        ...


class Fill:
    """Puts every record once, in order: the load phase."""

    def __init__(self, wire: Wire, workload: Workload, seed: int) -> None:
        self._wire = wire
        self._values = Values(workload.size_min, workload.size_max, Random(seed))
        self._left = iter(range(workload.records))

    def next(self, count: int) -> Batch:
        """The next records."""
        put, value = self._wire.put, self._values.next
        # The range comes first, or zip() would consume a record before it finds the range empty.
        requests = [
            put(key_of(number), value())
            for _, number in zip(range(count), self._left, strict=False)
        ]
        return Batch(b"".join(requests), bytes((INSERT,)) * len(requests))

    def answered(self, batch: Batch) -> None:
        """Do nothing."""


class RandomStream:
    """Generates a workload's requests on demand."""

    def __init__(
        self, wire: Wire, workload: Workload, seed: int, share: int = 0, shares: int = 1
    ) -> None:
        """share, shares: this is process `share` of `shares`. Raises InvalidArgument."""
        if workload.scan and not wire.scans:
            raise InvalidArgument(f"{wire.name} has no scans")
        random = Random(f"{seed} {share}")
        self._wire = wire
        self._random = random.random
        self._values = Values(workload.size_min, workload.size_max, random)
        self._chooser = make_chooser(
            workload.distribution, workload.records, workload.theta, random
        )
        self._scan_max = workload.scan_max
        bounds = [*zip(accumulate(workload.shares), range(len(KINDS)), strict=True)]
        self._bounds = [one for one, share in zip(bounds, workload.shares, strict=True) if share]
        self._bounds[-1] = (inf, self._bounds[-1][1])  # rounding may leave the sum just below 1
        self._numbers = itertools.count(workload.records + share, shares)

    def next(self, count: int) -> Batch:
        """The next `count` requests."""
        requests: list[bytes] = []
        kinds = bytearray()
        updates: list[bytes] = []
        inserted: list[int] = []
        for _ in range(count):
            kind = self._kind()
            kinds.append(HALF if kind == MODIFY else kind)
            requests.append(self._request(kind, updates, inserted))
        then = None
        if updates:
            then = Batch(b"".join(updates), bytes((MODIFY,)) * len(updates))
        return Batch(b"".join(requests), bytes(kinds), then, inserted)

    def answered(self, batch: Batch) -> None:
        """Make the batch's inserted records available to the "latest" distribution."""
        if batch.inserted and isinstance(self._chooser, Latest):
            self._chooser.inserted(batch.inserted)

    def _kind(self) -> int:
        drawn = self._random()
        return next(kind for bound, kind in self._bounds if drawn < bound)

    def _request(self, kind: int, updates: list[bytes], inserted: list[int]) -> bytes:
        wire = self._wire
        if kind == INSERT:
            number = next(self._numbers)
            inserted.append(number)
            return wire.put(key_of(number), self._values.next())
        key = key_of(self._chooser.next())
        if kind == READ:
            return wire.get(key)
        if kind == UPDATE:
            return wire.put(key, self._values.next())
        if kind == SCAN:
            return wire.scan(key, 1 + int(self._random() * self._scan_max))
        updates.append(wire.put(key, self._values.next()))
        return wire.get(key)


class Pool:
    """Cycles through pre-generated batches of `depth` requests. Shorter ones are made on demand."""

    def __init__(self, drawn: RandomStream, depth: int, requests: int) -> None:
        """requests: how many to generate; it stops earlier at POOL_BYTES."""
        self._drawn = drawn
        self._depth = depth
        self._at = 0
        self._batches: list[Batch] = []
        size = 0
        for _ in range(max(1, requests // depth)):
            batch = drawn.next(depth)
            self._batches.append(batch)
            size += len(batch.payload)
            if size >= POOL_BYTES:
                break

    def next(self, count: int) -> Batch:
        """The next `count` requests."""
        if count != self._depth:
            return self._drawn.next(count)
        batch = self._batches[self._at]
        self._at += 1
        if self._at == len(self._batches):
            self._at = 0
        return batch

    def answered(self, batch: Batch) -> None:
        """Do nothing."""


def make_stream(
    drawn: RandomStream, workload: Workload, depth: int, requests: int | None
) -> Stream:
    """The stream for a workload. requests: how many will be needed, or None if unknown."""
    if workload.insert:
        return drawn
    wanted = POOL_REQUESTS_UNKNOWN if requests is None else min(requests, POOL_REQUESTS)
    return Pool(drawn, depth, wanted)
