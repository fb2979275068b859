"""Writing lengths and strings in Redis's RDB encoding, one at a time or straight from an op.

Compiled, a member of a collection takes a fiftieth of the time, because no object is made for it.

Not here: the forms of whole values (storage/interchange/rdb.py).
Threading: pure functions.
"""

from __future__ import annotations

import struct

from marram.foundation.native.elements import read_items


def length_of(count: int) -> bytes:
    """Encode a length or a count."""
    if count < 1 << 6:
        return bytes((count,))
    if count < 1 << 14:
        return struct.pack(">H", 0x4000 | count)
    return (
        b"\x80" + struct.pack(">I", count)
        if count < 1 << 32
        else b"\x81" + struct.pack(">Q", count)
    )


def string_of(data: bytes) -> bytes:
    """Encode a string; one that spells an integer of up to 32 bits gets the short integer form."""
    if len(data) <= 11 and data.removeprefix(b"-").isdigit() and b"%d" % int(data) == data:
        value = int(data)
        for code, form, bits in ((0xC0, "<b", 7), (0xC1, "<h", 15), (0xC2, "<i", 31)):
            if -(1 << bits) <= value < 1 << bits:
                return bytes((code,)) + struct.pack(form, value)
    return length_of(len(data)) + data


def skip_items(ops: bytes, at: int, count: int) -> int:
    """Return the offset after the `count` items at offset `at`. Raises as read_items()."""
    return read_items(ops, at, count)[1]


def strings_of(ops: bytes, at: int, count: int, is_scored: bool) -> bytes:
    """Encode the `count` items at offset `at`.

    is_scored: they are pairs of a score and a member, which RDB has the other way round.
    Raises ValueError if they are damaged.
    """
    items, _ = read_items(ops, at, count)
    if not is_scored:
        return b"".join(map(string_of, items))
    if count % 2 or any(len(score) != 8 for score in items[::2]):
        raise ValueError("each member must have a score of eight bytes")
    pairs = zip(items[::2], items[1::2], strict=True)
    return b"".join([string_of(member) + score[::-1] for score, member in pairs])
