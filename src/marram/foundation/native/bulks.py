"""Encoding and decoding many RESP bulk strings at once. Nearly every long reply consists of them.

A collection can return its elements as Bulks, already encoded. Compiled, no Python object is then
created for any element.

Threading: pure functions. The list of items must not change during a call.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

BULK_BYTES: Final = 1024
"""write_bulks() stops at an item of this size or more, which is better not copied twice."""

ARRAY, SET, MAP = range(3)
"""The RESP3 type of a Bulks. The items of a MAP are keys and values in turn."""

_HEADS: Final = tuple(b"$%d\r\n" % size for size in range(BULK_BYTES))
_SIZES: Final = {head: size for size, head in enumerate(_HEADS)}


class Bulks:
    """A reply of many bulk strings, already encoded.

    wire: the encoded items, without the reply's header.
    count: the number of items. An item may also be a list of items, which is a nested array.
    """

    __slots__ = ("count", "items", "kind", "wire")

    def __init__(self, kind: int, items: list[Any]) -> None:
        self.kind: int = kind
        self.count: int = len(items)
        self.items: list[Any] = items
        self.wire: bytes = b"".join(map(_wire_of, items))


def _wire_of(item: Any) -> bytes:
    if type(item) is list:
        return b"*%d\r\n%b" % (len(item), b"".join(map(_wire_of, item)))
    return b"$%d\r\n%b\r\n" % (len(item), item)


def write_bulks(out: list[bytes], items: list[Any], at: int) -> int:
    """Append the bulk strings of items[at:] to `out`, and return the index at which it stopped.

    It stops at the end, or at the first item that is not bytes or has BULK_BYTES or more. The bytes
    are the same as if each item were written alone. Compiled, they are appended as one piece. The
    fallback appends a piece per item, which is faster in the interpreter than adding up the sizes.
    """
    for place in range(at, len(items)):
        item = items[place]
        if item.__class__ is not bytes or len(item) >= BULK_BYTES:
            return place
        out.append(_HEADS[len(item)] + item + b"\r\n")
    return len(items)


def add_pairs(items: list[Any], pairs: list[tuple[bytes, Any]], room: int) -> int:
    """Append each key and its value to `items`, and return their size in bytes.

    It appends nothing, and returns -1, if a value is not bytes or the size would exceed `room`.
    """
    flat = [*chain.from_iterable(pairs)]
    if not {*map(type, flat)} <= {bytes} or (size := sum(map(len, flat))) > room:
        return -1
    items += flat
    return size


def read_bulks(items: list[Any], data: bytes, at: int, most: int, max_bytes: int) -> int:
    """Append the bulk strings that follow one another at data[at:]; return where it stopped.

    It stops after `most` strings, and before anything but a complete, well-formed string of at most
    max_bytes. Compiled, it reads strings of up to 9 digits of length; here, below BULK_BYTES.
    """
    for _ in range(most):
        start = data.find(b"\n", at, at + 8) + 1
        size = _SIZES.get(data[at:start], -1) if start else -1
        stop = start + size
        if not 0 <= size <= max_bytes or data[stop : stop + 2] != b"\r\n":
            break
        items.append(data[start:stop])
        at = stop + 2
    return at
