"""Writing one value in Redis's RDB encoding: the payload that DUMP returns.

A payload is a byte for the form (RDB's object type), the value, the RDB version, and a CRC-64.
Payloads are written in version 10 (Redis 7.0). Only a hash whose fields have deadlines is written
in version 12, as by Redis 7.4, because older versions would lose the deadlines.

Only the plain forms are written; Redis packs them as it likes.

Not here: reading (rdb_reading.py), the commands, and files with many values (rdb_file.py).

Threading: pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import (
    ADD,
    HASH,
    LIST,
    PUSH_TAIL,
    SET,
    SORTED_SET,
    UNTIL,
    first_due_of,
    number,
    read_number,
)
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, TYPE_STRING, Pause, joined
from marram.foundation.coding.live import read_slices
from marram.foundation.coding.streams import CONSUMER, GROUP, NO_ID, PENDING, SET_LAST, STREAM
from marram.foundation.native.elements import Table, score_of

VERSION: Final = 10
TIMED_VERSION: Final = 12
TIMED_HASH: Final = 24  # the form of a hash whose fields have deadlines
FOOTER: Final = struct.Struct("<HQ")
LIBRARY: Final = b"\xf5"
_NODE_ENTRIES: Final = 100
_SLICE: Final = 500  # items that are written as one piece
DOUBLE: Final = struct.Struct("<d")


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


def payload_of(type_: int, value: bytes, pause: Pause | None = None) -> bytes:
    """Return the DUMP payload of a row's value. pause: called after each piece of a large one."""
    version = TIMED_VERSION if first_due_of(value, type_) else VERSION
    pieces = chain((form_of(type_, value),), pieces_of(type_, value))
    return _with_footer(pieces, version, pause if len(value) >= LARGE_COLLECTION_BYTES else None)


def form_of(type_: int, value: bytes) -> bytes:
    """Return the byte that names the form in which a value is written."""
    return bytes((TIMED_HASH if first_due_of(value, type_) else _BODIES[type_][0],))


def pieces_of(type_: int, value: bytes) -> Iterator[bytes]:
    """Yield a row's value in the form of form_of(), in pieces of some hundred items, or empty."""
    return _timed_pieces(value) if first_due_of(value, type_) else _BODIES[type_][1](value)


def libraries_payload(texts: Sequence[bytes]) -> bytes:
    """Return the FUNCTION DUMP payload for the source texts of libraries."""
    return _with_footer(LIBRARY + _string_as_is(text) for text in texts)


def _with_footer(
    pieces: Iterable[bytes], version: int = VERSION, pause: Pause | None = None
) -> bytes:
    parts, checksum = [], 0
    for piece in chain(pieces, (struct.pack("<H", version),)):
        parts.append(piece)
        checksum = crc64(piece, checksum)
        if pause is not None:
            pause()
    parts.append(struct.pack("<Q", checksum))
    return joined(parts, pause)


def _items(type_: int, value: bytes, kind: int) -> Iterator[list[bytes]]:
    """Yield the items of a value's steps of one kind, in lists; [] for a slice that has none."""
    for steps in read_slices(type_, value):
        yield [item for its_kind, items in steps if its_kind == kind for item in items]


def _elements(
    type_: int, kind: int, halves: int, encode: Callable[[list[bytes]], Iterable[bytes]]
) -> Callable[[bytes], Iterator[bytes]]:
    """Return the function that writes a count, and then the elements.

    kind: the step that adds them. halves: items per element. encode: writes a list of items.
    """

    def pieces(value: bytes) -> Iterator[bytes]:
        count = 0
        for items in _items(type_, value, kind):
            count += len(items)
            yield b""
        yield length_of(count // halves)
        for items in _items(type_, value, kind):
            for at in range(0, len(items), _SLICE):
                yield b"".join(encode(items[at : at + _SLICE]))

    return pieces


def _strings(items: list[bytes]) -> Iterator[bytes]:
    return map(string_of, items)


def _scored(items: list[bytes]) -> Iterator[bytes]:
    for at in range(0, len(items), 2):
        yield string_of(items[at + 1]) + DOUBLE.pack(score_of(items[at]))


def _timed_pieces(value: bytes) -> Iterator[bytes]:
    """Encode a hash whose fields have deadlines.

    The earliest deadline comes first. Each field then has its distance from that plus 1, or 0 if it
    has no deadline.
    """
    first_ms, later = first_due_of(value, HASH), Table(0)

    def timed(items: list[bytes]) -> Iterator[bytes]:
        for at in range(0, len(items), 2):
            yield later.get(items[at]) or length_of(0)
            yield from _strings(items[at : at + 2])

    yield number(first_ms)
    for until in _items(HASH, value, UNTIL):
        for at in range(0, len(until), 2):
            later.put(until[at + 1], length_of(read_number(until[at]) - first_ms + 1))
        yield b""
    yield from _elements(HASH, ADD, 2, timed)(value)


def _packed(value: int | bytes) -> bytes:
    """Encode a listpack element, followed by its own length."""
    if isinstance(value, int):
        data = bytes((value,)) if 0 <= value < 128 else b"\xf4" + struct.pack("<q", value)
    elif len(value) < 64:
        data = bytes((0x80 | len(value),)) + value
    elif len(value) < 4096:
        data = struct.pack(">H", 0xE000 | len(value)) + value
    else:
        data = b"\xf0" + struct.pack("<I", len(value)) + value
    size, back = len(data), bytearray((len(data) & 127,))
    while size := size >> 7:
        back[-1] |= 128
        back.append(size & 127)
    return data + bytes(back[::-1])


def _listpack(values: Sequence[int | bytes]) -> bytes:
    body = b"".join(map(_packed, values)) + b"\xff"
    return struct.pack("<IH", len(body) + 6, min(len(values), 0xFFFF)) + body


def halves_of(id_: bytes) -> tuple[int, int]:
    """Return the milliseconds and the sequence number of a stream id."""
    return int.from_bytes(id_[:8], "big"), int.from_bytes(id_[8:], "big")


def _id_lengths(id_: bytes) -> bytes:
    return b"".join(map(length_of, halves_of(id_)))


def _stream_pieces(value: bytes) -> Iterator[bytes]:
    count, first = 0, NO_ID
    others: list[tuple[int, list[bytes]]] = []
    for steps in read_slices(STREAM, value):
        for kind, items in steps:
            if kind != ADD:
                others.append((kind, items))
            else:
                count, first = count + 1, first if count else items[0]
        yield b""
    yield length_of(-(-count // _NODE_ENTRIES))
    entries = (
        items for steps in read_slices(STREAM, value) for kind, items in steps if kind == ADD
    )
    while node := list(islice(entries, _NODE_ENTRIES)):
        ms, sequence = halves_of(node[0][0])
        values: list[int | bytes] = [len(node), 0, 0, 0]
        for id_, *fields in node:
            its_ms, its_sequence = halves_of(id_)
            values += (0, its_ms - ms, its_sequence - sequence, len(fields) // 2)
            values += (*fields, len(fields) + 4)
        yield _string_as_is(node[0][0]) + _string_as_is(_listpack(values))
    last, added, deleted = next(items for kind, items in others if kind == SET_LAST)
    yield length_of(count) + _id_lengths(last) + _id_lengths(first)
    yield _id_lengths(deleted) + length_of(read_number(added))
    yield _groups_body(others)


def _string_as_is(data: bytes) -> bytes:
    return length_of(len(data)) + data


def _groups_body(steps: Sequence[tuple[int, list[bytes]]]) -> bytes:
    groups = [items for kind, items in steps if kind == GROUP]
    parts = [length_of(len(groups))]
    for name, last, read in groups:
        pending = sorted(
            (items[2], items) for kind, items in steps if kind == PENDING and items[0] == name
        )
        consumers = [items[1:] for kind, items in steps if kind == CONSUMER and items[0] == name]
        entries_read = read_number(read) - 1
        parts += (string_of(name), _id_lengths(last), length_of(entries_read & 2**64 - 1))
        parts.append(length_of(len(pending)))
        for id_, (_, _, _, time_ms, count) in pending:
            parts += (id_, time_ms, length_of(read_number(count)))
        parts.append(length_of(len(consumers)))
        for consumer, seen_ms in consumers:
            own = [id_ for id_, items in pending if items[1] == consumer]
            parts += (string_of(consumer), seen_ms, length_of(len(own)), *own)
    return b"".join(parts)


_BODIES: Final[dict[int, tuple[int, Callable[[bytes], Iterator[bytes]]]]] = {
    TYPE_STRING: (0, lambda value: iter((string_of(value),))),
    LIST: (1, _elements(LIST, PUSH_TAIL, 1, _strings)),
    SET: (2, _elements(SET, ADD, 1, _strings)),
    HASH: (4, _elements(HASH, ADD, 2, _strings)),
    SORTED_SET: (5, _elements(SORTED_SET, ADD, 2, _scored)),
    STREAM: (19, _stream_pieces),
}
"""For each of marram's types: the number of its RDB form, and the function that writes it."""
