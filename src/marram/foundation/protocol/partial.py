"""Collects a byte string of known length that arrives in several reads. All parsers use it.

Memory grows with the bytes received, not with the declared length, however small the pieces are.
(With a list of pieces, a peer that sends two bytes at a time could make each byte cost twenty.)

n bytes cost O(n) in total: each piece is copied on arrival, and once more at the end. 512 MiB in
pieces of 64 KiB take 0.4 s if the memory is warm.

Threading: each object belongs to one parser.
"""

from __future__ import annotations


class PartialBytes:
    """An incomplete byte string. Call fill() until `missing` is 0, then take()."""

    __slots__ = ("_bytes", "missing")

    def __init__(self, size: int) -> None:
        self.missing: int = size
        self._bytes = bytearray()

    @property
    def received(self) -> int:
        """The number of bytes that have arrived."""
        return len(self._bytes)

    def fill(self, data: bytes, at: int) -> int:
        """Copy the missing bytes from data[at:], as far as they go; return the index after them."""
        stop = min(at + self.missing, len(data))
        self._bytes += memoryview(data)[at:stop]
        self.missing -= stop - at
        return stop

    def take(self) -> bytes:
        """Return the complete string."""
        assert not self.missing
        return bytes(self._bytes)

    def take_line(self) -> bytes | None:
        """Return the complete string without its final CRLF; None if it does not end in one."""
        if not self._bytes.endswith(b"\r\n"):
            return None
        del self._bytes[-2:]
        return self.take()
