"""The interface between the load generator and a protocol: encode requests, count replies.

To add a protocol, implement Wire and Replies in a module such as wire_resp.py, and add it to
protocols.py and target.py. This works for any protocol whose replies come in the order of the
requests; another kind would need its own driver.

Replies.feed() counts replies and skips their contents. It counts an error reply too, and does not
raise for it. The count does not depend on how the bytes were split into reads.

Threading: a Wire is immutable; a Replies belongs to one connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Protocol


class Replies(ABC):
    """Counts the replies of one connection."""

    __slots__ = ("_skip", "_tail", "errors", "last_error", "misses")

    def __init__(self) -> None:
        self.errors: int = 0
        """Replies that were errors, so far."""
        self.misses: int = 0
        """Replies that said there is no such key, so far."""
        self.last_error: str = ""
        """The latest error's text."""
        self._tail = b""  # an incomplete reply from the previous read, which must be parsed whole
        self._skip = 0  # bytes of the current reply that have yet to arrive, and can be skipped

    @abstractmethod
    def feed(self, data: bytes) -> int:
        """Return how many replies `data` completes. Raises ProtocolError for malformed bytes."""

    def count_misses(self, count: int = 1) -> None:
        """Count replies that said the key does not exist."""
        self.misses += count

    def count_error(self, text: str) -> None:
        """Count an error reply."""
        self.errors += 1
        self.last_error = text


class Wire(Protocol):
    """A protocol's requests."""

    name: str
    scans: bool
    """Whether the protocol can read ranges, so that scan() may be called."""

    def greeting(self) -> tuple[bytes, int]:
        """A connection's first requests, and the number of replies. An error reply ends the run."""
        ...

    def get(self, key: bytes) -> bytes:
        """A request for a value."""
        ...

    def put(self, key: bytes, value: bytes) -> bytes:
        """A request that sets a value."""
        ...

    def scan(self, key: bytes, count: int) -> bytes:
        """A request for the first `count` records from `key` on."""
        ...

    def replies(self) -> Replies:
        """A counter for a new connection."""
        ...
