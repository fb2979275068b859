"""What the load generator needs of a protocol: requests as bytes, and replies that are counted.

Owns the interface and the table of protocols; wire_resp.py, wire_http.py, wire_frames.py and
wire_grpc.py are those. One more protocol is one more module, and one more row of `make_wire`;
everything else asks this interface. One that is not a stream of requests and replies in order
would need its own driver.py beside it.

W1  feed() never raises for an error reply, and never loses count: replies are skipped, not read.
W2  what feed() counts does not depend on how the bytes were cut.

Threading: wires are values; a `Replies` belongs to its connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Protocol

from marram.cli.bench.target import Place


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
        self._tail = b""  # what the end of a read cut, and is wanted whole
        self._skip = 0  # bytes that are still to come, and that nobody wants

    @abstractmethod
    def feed(self, data: bytes) -> int:
        """How many replies `data` completes. Raises ProtocolError: these are no replies."""

    def count_misses(self, count: int = 1) -> None:
        """There were so many that said there is no such key."""
        self.misses += count

    def count_error(self, text: str) -> None:
        """There was one that was an error."""
        self.errors += 1
        self.last_error = text


class Wire(Protocol):
    """A protocol's requests."""

    name: str
    scans: bool
    """Whether it has ranges: scan() may be called."""

    def greeting(self) -> tuple[bytes, int]:
        """What a connection says first, and how many replies that brings; an error ends it."""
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


def make_wire(place: Place) -> Wire:
    """The protocol that a place speaks."""
    if place.protocol == "http":
        from marram.cli.bench.wire_http import HttpWire

        return HttpWire(place.target)
    if place.protocol == "grpc":
        from marram.cli.bench.wire_grpc import GrpcWire

        return GrpcWire(place.target)
    if place.protocol == "frame":
        from marram.cli.bench.wire_frames import FrameWire

        return FrameWire(place.target)
    from marram.cli.bench.wire_resp import RespWire

    return RespWire(place.target)
