"""The read set and the pending writes of a remote transaction.

Transactions on servers and on foreign engines share this bookkeeping.

Not here: commands (calls.py) and connections.
Threading: one transaction by one thread, or on one loop.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from marram.api.handles.aio_views import Collects
from marram.api.handles.pending import Overlay, PendingWrites
from marram.foundation.arguments import to_bytes

W = TypeVar("W", bound=Collects)


class ReadsAndWrites(Generic[W]):
    """The read set, the read ranges and the writes of a transaction."""

    __slots__ = ("keys", "ranges", "writes", "written")

    def __init__(self, writes: W) -> None:
        self.keys: dict[bytes, None] = {}  # in the order they were read first
        self.ranges: list[tuple[bytes, bytes | None]] = []
        self.writes: W = writes
        self.written: PendingWrites = PendingWrites()

    def read_key(self, key: bytes) -> bool:
        """Add a key to the read set and return True, unless the transaction has written it."""
        if key in self.written.newest:
            return False
        self.keys[key] = None
        return True

    def read_range(self, start: bytes, stop: bytes | None) -> Overlay:
        """Add [start, stop) to the read set; return the transaction's own writes so far."""
        if stop != b"":
            self.ranges.append((start, stop))
        return self.written.overlay()

    def put(self, key: bytes, value: bytes, ttl: float | None) -> None:
        """Write a key when the transaction commits."""
        self.writes.put(key, value, ttl)
        self.written.set(bytes(key), bytes(value))

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits."""
        self.writes.delete(key)
        self.written.set(to_bytes(key, "key"), None)
