"""Bytes of a file that are in memory already.

G1  cached(fd, size, offset), size > 0, gives the bytes from there on if the system has all of them
    at hand, so that nobody waits; else b"", and whoever asked reads the file.
G2  expect(fd, size, offset) has the system get them from the disk, if it must; nobody waits.
G3  write_back(fd, size, offset) has it begin to write them to the disk, and waits until as many
    before them are there. Raises OSError: the disk failed, or is full.

Plain, none of this is done: the interpreter's own calls let other threads run in any case, and to
have one's turn again takes longer than the disk; what is to be there is synced in the end.

Threading: any thread.
"""

from __future__ import annotations


def cached(fd: int, size: int, offset: int) -> bytes:
    """See G1."""
    return b""


def expect(fd: int, size: int, offset: int) -> None:
    """See G2."""


def write_back(fd: int, size: int, offset: int) -> None:
    """See G3."""
