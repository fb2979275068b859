"""CRC-32 of many bytes at once, by carry-less multiplication ("folding").

checksum.py uses this step if the processor has the instruction. The real code is C, in folding.pxd;
this module is its pure-Python fallback.

Threading: pure functions.
"""

from __future__ import annotations

from zlib import crc32

_ONES = 0xFFFFFFFF


def can_fold() -> bool:
    """Whether folded() is faster than zlib. This fallback never is."""
    return False


def folded(data: bytes | bytearray | memoryview, at: int, size: int, value: int) -> int:
    """Advance the CRC register `value` over data[at:at + size]; size: a multiple of 16, >= 64.

    Hot: compiled, this is four times as fast as tables for 128 bytes, and six times as fast as zlib
    for 16 KiB.
    """
    return crc32(data[at : at + size], value ^ _ONES) ^ _ONES
