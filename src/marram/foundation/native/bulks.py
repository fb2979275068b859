"""RESP's bulk strings of many items at once: what nearly every long reply is made of.

B1  the bytes of items[at:stop] are appended as if each were written alone; `stop` is returned: the
    end, or the first item that is not bytes or has BULK_BYTES or more.
B2  a collection that gives Bulks makes no object for any of its elements.

Threading: pure functions; nobody changes the list meanwhile.
"""

from __future__ import annotations

from typing import Any, Final

BULK_BYTES: Final = 1024
"""An item as long as this is better not copied twice."""

ARRAY, SET, MAP = range(3)
"""What RESP3 makes of Bulks; a map's are its keys, each with its value behind it."""

_HEADS: Final = tuple(b"$%d\r\n" % size for size in range(BULK_BYTES))


class Bulks:
    """A reply of many bulk strings, encoded already. wire: they alone; count: how many.

    An item may also be a list of items: an array within.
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
    """Append the bulk strings of items from `at` on to `out`; returns where it stopped (B1).

    Plain, each is a piece, as the interpreter sums three faster than it counts; compiled, all are.
    """
    for place in range(at, len(items)):
        item = items[place]
        if item.__class__ is not bytes or len(item) >= BULK_BYTES:
            return place
        out.append(_HEADS[len(item)] + item + b"\r\n")
    return len(items)
