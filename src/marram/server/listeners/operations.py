"""The batches and scans of HTTP and gRPC, and the commands that they become.

Threading: values that nothing changes, and pure functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

OPS_MAX: Final = 100_000
"""The most checks and changes in one batch."""


# HOT: the three operations are not frozen, which would make them three times as slow to create.
@dataclass(slots=True)
class Put:
    """Store `value`. ttl_ms: its time to live; None for no expiry."""

    key: bytes
    value: bytes
    ttl_ms: int | None


@dataclass(slots=True)
class Delete:
    """Delete the key."""

    key: bytes


@dataclass(slots=True)
class Check:
    """The key must have `value`. If that is None, it must exist or not, as `exists` says."""

    key: bytes
    value: bytes | None
    exists: bool


Operation = Put | Delete | Check


class Span(NamedTuple):
    """The next `limit` keys of [start, stop); with `reverse`, the last ones."""

    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool

    @property
    def words(self) -> list[bytes]:
        """The arguments of SCANRANGE and SNAPSHOT SCAN."""
        words = [self.start, self.stop or b"", b"LIMIT", b"%d" % self.limit]
        return [*words, b"REV"] if self.reverse else words

    def cursor_after(self, key: bytes) -> bytes:
        """Return the `start` of the span that follows a key; with `reverse`, its `stop`."""
        return key if self.reverse else key + b"\0"


class Rows(NamedTuple):
    """Rows in order, each of which begins with a key and its value.

    last: the key after which the range goes on; None if it has no more keys.
    """

    rows: list[tuple[Any, ...]]
    last: bytes | None


def commitif(ops: Sequence[Operation]) -> list[bytes]:
    """Return the COMMITIF command for a batch: all checks first, then the writes in their order."""
    checks: list[bytes] = []
    writes: list[bytes] = []
    count = 0
    for op in ops:
        if isinstance(op, Put):
            writes += b"PUT", op.key, op.value, b"0" if op.ttl_ms is None else b"+%d" % op.ttl_ms
        elif isinstance(op, Delete):
            writes += b"DEL", op.key
        else:
            count += 1
            if op.value is not None:
                checks += op.key, b"IFEQ", op.value
            else:
                checks += op.key, b"IFXX" if op.exists else b"IFNX"
    return [b"COMMITIF", b"%d" % count, *checks, b"%d" % (len(ops) - count), *writes]
