"""What batches and transactions collect before their commit, the same for every back end.

The arguments are checked as they are given. A write keeps its time to live as a length of time, and
the back end turns that into a deadline when it commits. So a time to live counts from the commit.

Not here: the commit (aio_readers.py), and the encoding for a store, a server or a foreign store.
Threading: each object by one thread or task at a time.
"""

from __future__ import annotations

from typing import Final

from marram.api.handles.pending import PendingWrites
from marram.foundation.arguments import (
    Duration,
    check_key,
    check_no_ttl,
    check_seconds,
    check_value,
    ended,
    to_bytes,
)
from marram.foundation.coding.batch import DELETE, DELETE_RANGE, PUT

MAX_KEY_BYTES: Final = 16 << 20  # the highest possible max_key_bytes; a store checks its own limit
MAX_VALUE_BYTES: Final = 2**32 - (32 << 20)

Limits = tuple[int, int]
"""The most bytes of a key, and of a value."""

ANY_SIZE: Final[Limits] = MAX_KEY_BYTES, MAX_VALUE_BYTES

KEEP_TTL: Final = -1
"""In place of a time to live: keep the one that the key has."""

Write = tuple[int, bytes, bytes | None, int]
"""(PUT, key, value, ttl_ms), (DELETE, key, None, 0) or (DELETE_RANGE, start, stop, 0).

ttl_ms: 0 for none, or KEEP_TTL. A range is never empty; a stop of None means no upper bound.
"""

Range = tuple[bytes, bytes | None]


def checked_key(key: bytes) -> bytes:
    """Return the key if some store could accept it. Raises InvalidType, InvalidArgument."""
    return check_key(key, MAX_KEY_BYTES)


def checked_value(value: bytes) -> bytes:
    """Return the value if some store could accept it. Raises InvalidType, InvalidArgument."""
    return check_value(value, MAX_VALUE_BYTES)


def ttl_ms_of(ttl: Duration | None, keep_ttl: bool = False) -> int:
    """Return the arguments `ttl` and `keep_ttl` as a Write has them. Raises InvalidArgument."""
    if keep_ttl:
        check_no_ttl(ttl)
        return KEEP_TTL
    return 0 if ttl is None else check_seconds(ttl, "ttl")


class BatchWrites:
    """The methods that collect a batch. After its end they raise, so that no write is lost."""

    __slots__ = ("_max_key", "_max_value", "_writes")

    def __init__(self, limits: Limits) -> None:
        self._max_key, self._max_value = limits
        self._writes: list[Write] | None = []  # None once the batch has ended

    def put(self, key: bytes, value: bytes, ttl: Duration | None = None) -> None:
        """Set a key when the batch commits. A time to live counts from then."""
        key, value = check_key(key, self._max_key), check_value(value, self._max_value)
        ttl_ms = 0 if ttl is None else check_seconds(ttl, "ttl")
        self._collected().append((PUT, key, value, ttl_ms))

    def delete(self, key: bytes) -> None:
        """Delete a key when the batch commits. The key need not exist."""
        self._collected().append((DELETE, check_key(key, self._max_key), None, 0))

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Delete the keys in [start, stop) when the batch commits. stop=None: no upper bound."""
        writes, start = self._collected(), to_bytes(start, "start")
        stop = None if stop is None else to_bytes(stop, "stop")
        if stop is None or start < stop:
            writes.append((DELETE_RANGE, start, stop, 0))

    def __len__(self) -> int:
        return len(self._writes or ())

    def _collected(self) -> list[Write]:
        if self._writes is None:
            raise ended("batch")
        return self._writes


class ReadsAndWrites:
    """What a transaction has read, and what it will write.

    keys, ranges: what must be unchanged at the commit. A key that keeps its ttl is among them.
    writes: in order. written: the last value of each of their keys.
    needs_primary: the commit must fail at a replica even if there is nothing to write.
    """

    __slots__ = (
        "_max_key",
        "_max_value",
        "_ttls_ms",
        "keys",
        "needs_primary",
        "ranges",
        "writes",
        "written",
    )

    def __init__(self, limits: Limits) -> None:
        self._max_key, self._max_value = limits
        self.keys: dict[bytes, None] = {}  # in the order in which they were first read
        self.ranges: list[Range] = []
        self.writes: list[Write] = []
        self.written: PendingWrites = PendingWrites()
        self.needs_primary = False
        self._ttls_ms: dict[bytes, int] = {}  # the time to live of each written key

    def put(self, key: bytes, value: bytes, ttl: Duration | None, keep_ttl: bool) -> None:
        """Record a put. Raises InvalidType, InvalidArgument."""
        key, value = check_key(key, self._max_key), check_value(value, self._max_value)
        ttl_ms = ttl_ms_of(ttl, keep_ttl)
        if keep_ttl:
            ttl_ms = self._ttls_ms.get(key, KEEP_TTL)
            if ttl_ms == KEEP_TTL:
                self.keys[key] = None
        self._ttls_ms[key] = ttl_ms
        self.writes.append((PUT, key, value, ttl_ms))
        self.written.set(key, value)

    def delete(self, key: bytes) -> None:
        """Record a deletion. Raises InvalidType, InvalidArgument."""
        key = check_key(key, self._max_key)
        self._ttls_ms[key] = 0
        self.writes.append((DELETE, key, None, 0))
        self.written.set(key, None)
