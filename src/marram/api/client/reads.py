"""The read set and the pending writes of a remote transaction.

Transactions on servers and on foreign engines share this bookkeeping.

Not here: commands (calls.py) and connections.
Threading: one transaction by one thread, or on one loop.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from marram.api.handles.aio_views import Collects
from marram.api.handles.pending import Overlay, PendingWrites
from marram.foundation.arguments import Duration, check_no_ttl, to_bytes

W = TypeVar("W", bound=Collects)


class ReadsAndWrites(Generic[W]):
    """The read set, the read ranges and the writes of a transaction."""

    __slots__ = ("_ttls", "keys", "ranges", "writes", "written")

    def __init__(self, writes: W) -> None:
        self.keys: dict[bytes, None] = {}  # in the order they were read first
        self.ranges: list[tuple[bytes, bytes | None]] = []
        self.writes: W = writes
        self.written: PendingWrites = PendingWrites()
        self._ttls: dict[bytes, Duration | None] = {}  # of the keys whose ttl a write has replaced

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

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None, *, keep_ttl: bool = False
    ) -> None:
        """Write a key when the transaction commits."""
        key = to_bytes(key, "key")
        if keep_ttl:
            check_no_ttl(ttl)
            ttl, keep_ttl = self._ttls.get(key), key not in self._ttls
        self.writes.put(key, value, ttl, keep_ttl=keep_ttl)
        if keep_ttl:
            self.read_key(key)
        else:
            self._ttls[key] = ttl
        self.written.set(key, bytes(value))

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits."""
        key = to_bytes(key, "key")
        self.writes.delete(key)
        self.written.set(key, None)
        self._ttls[key] = None
