"""The read set and the pending writes of a remote transaction, and scans that show those writes.

Transactions on servers and on foreign engines share this bookkeeping.

Not here: commands (calls.py) and connections.
Threading: one transaction by one thread, or on one loop.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from marram.api.client.calls import Pair
from marram.api.handles.aio_views import Collects
from marram.foundation.arguments import to_bytes

W = TypeVar("W", bound=Collects)


class ReadsAndWrites(Generic[W]):
    """The read set, the read ranges and the writes of a transaction."""

    __slots__ = ("keys", "ranges", "writes", "written")

    def __init__(self, writes: W) -> None:
        self.keys: dict[bytes, None] = {}  # in the order they were read first
        self.ranges: list[tuple[bytes, bytes | None]] = []
        self.writes: W = writes
        self.written: dict[bytes, bytes | None] = {}  # None: deleted

    def read_key(self, key: bytes) -> bool:
        """Add a key to the read set and return True, unless the transaction has written it."""
        if key in self.written:
            return False
        self.keys[key] = None
        return True

    def read_range(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Overlay:
        """Add [start, stop) to the read set; return the transaction's own writes in that range."""
        if stop != b"":
            self.ranges.append((start, stop))
        written = [
            (key, value)
            for key, value in self.written.items()
            if key >= start and (stop is None or key < stop)
        ]
        return Overlay(sorted(written, reverse=reverse), reverse=reverse)

    def put(self, key: bytes, value: bytes, ttl: float | None) -> None:
        """Write a key when the transaction commits."""
        self.writes.put(key, value, ttl)
        self.written[bytes(key)] = bytes(value)

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits."""
        self.writes.delete(key)
        self.written[to_bytes(key, "key")] = None


class Overlay:
    """Lays written pairs over the ordered chunks of a scan; a written None hides the key."""

    __slots__ = ("_at", "_reverse", "_written")

    def __init__(self, written: list[tuple[bytes, bytes | None]], *, reverse: bool) -> None:
        self._written = written  # in the scan's order
        self._reverse = reverse
        self._at = 0

    def merge(self, rows: list[Pair]) -> list[Pair]:
        """Return the next chunk as the transaction sees it."""
        if self._at == len(self._written):
            return rows
        merged: list[Pair] = []
        for row in rows:
            hidden = self._take_until(row[0], merged)
            if not hidden:
                merged.append(row)
        return merged

    def rest(self) -> list[Pair]:
        """Return the written pairs that come after the last chunk."""
        left = self._written[self._at :]
        self._at = len(self._written)
        return [(key, value) for key, value in left if value is not None]

    def _take_until(self, key: bytes, merged: list[Pair]) -> bool:
        """Append the written pairs up to `key` to `merged`; return whether `key` was written."""
        while self._at < len(self._written):
            written, value = self._written[self._at]
            if written != key and (written < key) == self._reverse:
                return False
            self._at += 1
            if value is not None:
                merged.append((written, value))
            if written == key:
                return True
        return False
