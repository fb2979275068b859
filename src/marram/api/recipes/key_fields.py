"""Split the encoded keys of a typed view into their fields: the inner loop of typed scans.

A layout has a byte for each field of a key: TEXT, BYTES, INT, or the size of a big-endian unsigned
number. keys.py describes the encodings, and turns such numbers into floats, times and UUIDs.

HOT: benchmarks/typed_views.py.
Threading: pure functions.
"""

from __future__ import annotations

from typing import Any

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

TEXT = 255
BYTES = 254
INT = 253

END = b"\0\x01"
"""What follows a str or bytes item of a tuple, unless it is the last item."""
ESCAPED = b"\0\xff"
"""What a zero byte in such an item becomes."""

_TEXT, _BYTES, _INT = TEXT, BYTES, INT  # C constants when compiled


def read_fields(keys: list[bytes], start: int, layout: bytes) -> list[list[Any]]:
    r"""Return a list for each field, with its value in each key. Raises ValueError.

    start: the length of the view's prefix.

    >>> read_fields([b"p/ada\0\x01\x81\x05", b"p/bob\0\x01\x80"], 2, bytes([TEXT, INT]))
    [['ada', 'bob'], [5, 0]]
    """
    columns: list[list[Any]] = [[] for _ in range(len(layout))]
    last = len(layout) - 1
    for key in keys:
        at = start
        for place in range(last + 1):
            kind, column = layout[place], columns[place]
            if kind < _BYTES:
                at = _read_number(key, at, kind, column)
            elif place < last:
                at = _read_item(key, at, kind, column)
            else:
                column.append(key[at:].decode() if kind == _TEXT else key[at:])
                at = len(key)
        if at != len(key):
            raise ValueError("the key has trailing bytes")
    return columns


def _read_item(key: bytes, at: int, kind: int, column: list[Any]) -> int:
    """Append the str or bytes at offset `at` to the column; return the offset after its END."""
    end = at if cython.compiled else key.index(0, at)  # compiled, the loop is faster than a call
    while end < len(key) and key[end]:
        end += 1
    if end + 1 < len(key) and key[end + 1] == 1:
        item = key[at:end]
    else:
        end = key.index(END, at)
        item = key[at:end].replace(ESCAPED, b"\0")
    column.append(item.decode() if kind == _TEXT else item)
    return end + 2


def _read_number(key: bytes, at: int, kind: int, column: list[Any]) -> int:
    """Append the number at offset `at` to the column; return the offset after it."""
    size = kind
    if kind == _INT and at < len(key):
        size = key[at] - 0x80  # negative for a negative number
        at += 1
    end = at + abs(size)
    if end > len(key):
        raise ValueError("the key is cut short")
    if cython.compiled and 0 <= size <= 8:
        small = 0
        for offset in range(at, end):
            small = small << 8 | key[offset]
        column.append(small)
    else:
        number = int.from_bytes(key[at:end])
        column.append(number if size >= 0 else number - int.from_bytes(b"\xff" * -size))
    return end
