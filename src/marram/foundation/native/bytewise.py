"""Loops over all bytes of a string: searching, counting, and combining strings bit by bit.

Compiled, they take eight bytes at a time. This fallback takes slices of 64 KiB, each as one Python
integer, so that it needs neither a step for each byte nor a second copy of a string of 512 MiB.

A range [start, stop) is cut at the end of the string, and `start` must not be negative.

Threading: pure functions.
"""

from __future__ import annotations

from functools import reduce
from operator import and_, or_, xor
from typing import Final

AND, OR, XOR = 0, 1, 2

_SLICE_BYTES: Final = 64 << 10
_RUN_BYTES: Final = 512
_OPERATIONS: Final = {AND: and_, OR: or_, XOR: xor}
_FLIPPED: Final = bytes(255 - byte for byte in range(256))


def find(data: bytes, part: bytes, start: int, stop: int) -> int:
    """The offset of the first occurrence of `part` within [start, stop), or -1."""
    return data.find(part, start, stop)


def skip(data: bytes, byte: int, start: int, stop: int) -> int:
    """The offset of the first byte in [start, stop) that is not `byte`; else the range's end."""
    stop = min(stop, len(data))
    run = bytes((byte,)) * _RUN_BYTES
    while data.startswith(run, start, stop):
        start += _RUN_BYTES
    stop = min(stop, start + _RUN_BYTES)
    return stop - len(data[start:stop].lstrip(run[:1]))


def count_ones(data: bytes, start: int, stop: int) -> int:
    """How many bits are set in the bytes [start, stop)."""
    return sum(
        int.from_bytes(data[at : min(at + _SLICE_BYTES, stop)]).bit_count()
        for at in range(start, min(stop, len(data)), _SLICE_BYTES)
    )


def histogram(data: bytes, values: int) -> list[int]:
    """How often each of the bytes [0, values) occurs. It is fastest if most bytes are small."""
    counts = []
    # Each pass removes the bytes with one value, so the next pass is shorter.
    for value in range(min(values, 256)):
        rest = data.translate(None, bytes((value,)))
        counts.append(len(data) - len(rest))
        data = rest
    return counts


def inverted(data: bytes) -> bytes:
    """The string with all of its bits flipped."""
    return data.translate(_FLIPPED)


def combined(operation: int, sources: list[bytes]) -> bytes:
    """Combine one or more strings by AND, OR or XOR. The shorter ones are padded with zeros."""
    size = max(map(len, sources))
    parts = []
    for at in range(0, size, _SLICE_BYTES):
        count = min(_SLICE_BYTES, size - at)
        # In little-endian order, the bytes that a short source lacks are leading zeros.
        terms = (int.from_bytes(source[at : at + count], "little") for source in sources)
        parts.append(reduce(_OPERATIONS[operation], terms).to_bytes(count, "little"))
    return b"".join(parts)
