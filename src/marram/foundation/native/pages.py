"""The page cache: reading without blocking, prefetching, and starting write-back.

All of these are optimizations, and the fallback does nothing. The interpreter's own calls always
release the GIL, and getting it back takes longer than the disk does. Data that must be durable is
synced in the end anyway.

Threading: any thread.
"""

from __future__ import annotations


def cached(fd: int, size: int, offset: int) -> bytes:
    """The `size` > 0 bytes at `offset` if all are in the page cache; otherwise b"".

    It never waits for the disk. After b"", the caller reads the file in the ordinary way.
    """
    return b""


def expect(fd: int, size: int, offset: int) -> None:
    """Ask the kernel to prefetch these bytes, without waiting for them."""


def read_ahead(fd: int, is_on: bool) -> None:
    """Turn the kernel's read-ahead for this file on or off. It is on by default."""


def write_back(fd: int, size: int, offset: int) -> None:
    """Start writing this range to the disk, and wait for the write of the `size` bytes before it.

    Raises OSError if the disk failed or is full.
    """
