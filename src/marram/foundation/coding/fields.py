"""Reading little-endian numbers from a buffer, in place.

These functions are for compiled modules, which parse a buffer without creating an object for each
piece. Interpreted, struct is faster for several numbers at once, so hot code uses struct there. No
argument can make them read outside the buffer.

Not here: writing numbers, and what they mean.

Threading: pure functions.
"""

from __future__ import annotations


def u32(data: bytes, at: int) -> int:
    """The number in data[at:at + 4]. Raises IndexError if that is out of bounds."""
    if at < 0 or len(data) - at < 4:
        raise IndexError(at)
    where = data  # a C pointer in the compiled build
    number = where[at + 3]
    number = number << 8 | where[at + 2]
    number = number << 8 | where[at + 1]
    return number << 8 | where[at]


def u64(data: bytes, at: int) -> int:
    """The number in data[at:at + 8]. Raises IndexError if that is out of bounds."""
    number = u32(data, at + 4)
    return number << 32 | u32(data, at)
