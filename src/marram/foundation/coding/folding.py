"""CRC-32 of many bytes at once, where the processor has an instruction for that (folding.pxd).

Owns that step, which checksum.py takes where it can; here it is for the interpreter.

Threading: pure functions.
"""

from __future__ import annotations

from zlib import crc32

_ONES = 0xFFFFFFFF


def can_fold() -> bool:
    """Whether folded() is quicker than zlib: never where this is interpreted."""
    return False


def folded(data: bytes | bytearray | memoryview, at: int, size: int, value: int) -> int:
    """A checksum under way, `value`, after the bytes [at, at + size); a multiple of 16, >= 64.

    Hot: 128 bytes in 20 ns, where eight bytes a step take 90; 16 KiB in 1.4 us, zlib 9.
    """
    return crc32(data[at : at + size], value ^ _ONES) ^ _ONES
