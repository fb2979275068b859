"""Ranges of keys by their prefix.

Threading: pure functions.
"""

from __future__ import annotations


def after_prefix(prefix: bytes) -> bytes | None:
    """The first key after every key that begins with `prefix`; None where there is none.

    >>> after_prefix(b"ab"), after_prefix(bytes([97, 255])), after_prefix(b"")
    (b'ac', b'b', None)
    """
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return None
    return stripped[:-1] + bytes([stripped[-1] + 1])


def prefix_range(
    prefix: bytes, start: bytes | None, stop: bytes | None
) -> tuple[bytes, bytes | None]:
    """The keys that begin with `prefix` and lie in [start, stop), as one range [start, stop)."""
    low = prefix if start is None else max(prefix, start)
    end = after_prefix(prefix)
    if stop is None or (end is not None and end < stop):
        stop = end
    return low, stop
