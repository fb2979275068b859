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
from functools import partial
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
    slices,
)
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, TYPE_STRING, Pause
from marram.foundation.coding.live import read_slices
from marram.foundation.coding.streams import CONSUMER, GROUP, NO_ID, PENDING, SET_LAST, STREAM
from marram.foundation.knobs import knob
from marram.foundation.native.elements import Table
from marram.foundation.native.rdb_items import length_of, skip_items, string_of, strings_of

VERSION: Final = 10
TIMED_VERSION: Final = 12
TIMED_HASH: Final = 24  # the form of a hash whose fields have deadlines
FOOTER: Final = struct.Struct("<HQ")
LIBRARY: Final = b"\xf5"
_WIDE_NUMBER: Final = struct.Struct("<Bq")  # a listpack element of any integer
LISTPACK_HEAD: Final = struct.Struct("<IH")  # size, count
_SIGN_BIT: Final = 2**63
_ID: Final = struct.Struct(">QQ")
_NODE_ENTRIES: Final = 100
_PIECE_BYTES: Final = knob("interchange.rdb.piece_bytes", 64 << 10)
# Counting the items of this many slices takes about as long as writing one slice.
_COUNTED_SLICES: Final = 8
_OP: Final = struct.Struct("<BI")  # kind, count


def payload_of(type_: int, value: bytes, pause: Pause | None = None) -> bytes:
    """Return the DUMP payload of a row's value. pause: called after each piece of a large one."""
    version = TIMED_VERSION if first_due_of(value, type_) else VERSION
    pieces = chain((form_of(type_, value),), pieces_of(type_, value))
    return _with_footer(pieces, version, pause if len(value) >= LARGE_COLLECTION_BYTES else None)


def form_of(type_: int, value: bytes) -> bytes:
    """Return the byte that names the form in which a value is written."""
    return bytes((TIMED_HASH if first_due_of(value, type_) else _BODIES[type_][0],))


def pieces_of(type_: int, value: bytes) -> Iterator[bytes]:
    """Yield a row's value in the RDB form of form_of(), one slice of items at a time.

    An empty piece only gives the caller a chance to pause.
    """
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
    return b"".join(parts)


def _items(type_: int, value: bytes, kind: int) -> Iterator[list[bytes]]:
    """Yield the items of a value's ops of one kind, in lists; [] for a slice that has none."""
    for ops in read_slices(type_, value):
        yield [item for its_kind, items in ops if its_kind == kind for item in items]


def _slices(value: bytes, kind: int) -> Iterator[tuple[int, int]]:
    """Yield (offset, number of items) for each slice of a value's ops.

    The number is 0 for a slice whose op is not of this `kind`.
    """
    at = 0
    while at < len(value):
        its_kind, count = _OP.unpack_from(value, at)
        at += _OP.size
        # Slice by pairs of items, so that a member stays together with its value or score.
        for start, stop in slices((count + 1) // 2, len(value)):
            some = min(2 * stop, count) - 2 * start
            yield at, some if its_kind == kind else 0
            at = skip_items(value, at, some)


def _count(value: bytes, kind: int, halves: int) -> Iterator[bytes]:
    """Yield the number of elements that ops of this kind add. halves: items per element."""
    count = 0
    for nth, (_, some) in enumerate(_slices(value, kind), 1):
        count += some
        if not nth % _COUNTED_SLICES:
            yield b""
    yield length_of(count // halves)


def _elements(kind: int, halves: int, value: bytes, *, is_scored: bool = False) -> Iterator[bytes]:
    """Yield the _count() of a value's elements, and then the elements."""
    yield from _count(value, kind, halves)
    for at, some in _slices(value, kind):
        yield strings_of(value, at, some, is_scored)


def _timed_pieces(value: bytes) -> Iterator[bytes]:
    """Encode a hash whose fields have deadlines.

    The earliest deadline comes first. Each field then has its distance from that plus 1, or 0 if it
    has no deadline.
    """
    first_ms, later = first_due_of(value, HASH), Table(0)

    yield number(first_ms)
    for until in _items(HASH, value, UNTIL):
        for at in range(0, len(until), 2):
            later.put(until[at + 1], length_of(read_number(until[at]) - first_ms + 1))
        yield b""
    yield from _count(value, ADD, 2)
    for items in _items(HASH, value, ADD):
        yield b"".join(
            (later.get(field) or length_of(0)) + string_of(field) + string_of(its_value)
            for field, its_value in zip(items[::2], items[1::2], strict=True)
        )


def _listpack(values: Sequence[int | bytes]) -> bytes:
    out = bytearray(LISTPACK_HEAD.size)
    for value in values:
        start = len(out)
        if isinstance(value, bytes):
            size = len(value)
            if size < 64:
                out.append(0x80 | size)
            elif size < 4096:
                out += struct.pack(">H", 0xE000 | size)
            else:
                out += struct.pack("<BI", 0xF0, size)
            out += value
        else:
            integer = value  # a C integer in the compiled build
            if 0 <= integer < 128:
                out.append(integer)
            else:
                out += _WIDE_NUMBER.pack(0xF4, value)
        # Each element ends with its size, in seven bits a byte. All but the first have bit 7 set.
        size, shift = len(out) - start, 0
        while size >> shift > 127:
            shift += 7
        out.append(size >> shift)
        while shift:
            shift -= 7
            out.append(size >> shift & 127 | 128)
    out.append(0xFF)
    LISTPACK_HEAD.pack_into(out, 0, len(out), min(len(values), 0xFFFF))
    return bytes(out)


def halves_of(id_: bytes) -> tuple[int, int]:
    """Return the milliseconds and the sequence number of a stream id."""
    return int.from_bytes(id_[:8], "big"), int.from_bytes(id_[8:], "big")


def _id_lengths(id_: bytes) -> bytes:
    return b"".join(map(length_of, halves_of(id_)))


def _stream_pieces(value: bytes) -> Iterator[bytes]:
    count, first = 0, NO_ID
    last, added, deleted = NO_ID, number(0), NO_ID
    groups: dict[bytes, _Group] = {}
    for ops in read_slices(STREAM, value):
        for kind, items in ops:
            if kind == ADD:
                count, first = count + 1, first if count else items[0]
            elif kind == PENDING:
                groups[items[0]].add_pending(items)
            elif kind == CONSUMER:
                groups[items[0]].add_consumer(*items[1:])
            elif kind == GROUP:
                groups[items[0]] = _Group(*items)
            elif kind == SET_LAST:
                last, added, deleted = items
        yield b""
    yield length_of(-(-count // _NODE_ENTRIES))
    every = chain.from_iterable(read_slices(STREAM, value))
    # Stop after the last entry, to avoid decoding the consumer groups that follow.
    entries = islice((items for kind, items in every if kind == ADD), count)
    while node := list(islice(entries, _NODE_ENTRIES)):
        yield _node(node)
    yield length_of(count) + _id_lengths(last) + _id_lengths(first)
    yield _id_lengths(deleted) + length_of(read_number(added))
    yield length_of(len(groups))
    for group in groups.values():
        yield from group.pieces()


def _node(entries: list[list[bytes]]) -> bytes:
    """Encode entries, each [id, field, value, ...], as one node of Redis's tree."""
    ms, sequence = _ID.unpack(entries[0][0])
    values: list[int | bytes] = [len(entries), 0, 0, 0]
    for items in entries:
        its_ms, its_sequence = _ID.unpack(items[0])
        values += (0, _wrapped(its_ms - ms), _wrapped(its_sequence - sequence), len(items) // 2)
        values += items[1:]
        values.append(len(items) + 3)
    return _string_as_is(entries[0][0]) + _string_as_is(_listpack(values))


def _wrapped(difference: int) -> int:
    """Wrap a difference between parts of stream ids to a signed 64-bit number, as C does."""
    return difference if abs(difference) < _SIGN_BIT else (difference + 2**63) % 2**64 - 2**63


def _string_as_is(data: bytes) -> bytes:
    return length_of(len(data)) + data


class _Group:
    """A consumer group in RDB's encoding. It holds bytes, because many objects are slow to free."""

    def __init__(self, name: bytes, last: bytes, read: bytes) -> None:
        self._head = string_of(name) + _id_lengths(last)
        self._head += length_of(read_number(read) - 1 & 2**64 - 1)
        self._count = 0
        self._pending = bytearray()
        # Each consumer's name maps to (the time when it was last seen, its pending ids).
        self._consumers: dict[bytes, tuple[bytes, bytearray]] = {}

    def add_consumer(self, name: bytes, seen_ms: bytes) -> None:
        self._consumers[name] = seen_ms, bytearray()

    def add_pending(self, items: list[bytes]) -> None:
        _, consumer, id_, time_ms, count = items
        self._count += 1
        self._pending += id_
        self._pending += time_ms
        self._pending += length_of(read_number(count))
        self._consumers[consumer][1].extend(id_)

    def pieces(self) -> Iterator[bytes]:
        yield self._head + length_of(self._count)
        yield from _in_pieces(self._pending)
        yield length_of(len(self._consumers))
        for name, (seen_ms, ids) in self._consumers.items():
            yield string_of(name) + seen_ms + length_of(len(ids) // _ID.size)
            yield from _in_pieces(ids)


def _in_pieces(data: bytearray) -> Iterator[bytes]:
    return (bytes(data[at : at + _PIECE_BYTES]) for at in range(0, len(data), _PIECE_BYTES))


_BODIES: Final[dict[int, tuple[int, Callable[[bytes], Iterator[bytes]]]]] = {
    TYPE_STRING: (0, lambda value: iter((string_of(value),))),
    LIST: (1, partial(_elements, PUSH_TAIL, 1)),
    SET: (2, partial(_elements, ADD, 1)),
    HASH: (4, partial(_elements, ADD, 2)),
    SORTED_SET: (5, partial(_elements, ADD, 2, is_scored=True)),
    STREAM: (19, _stream_pieces),
}
"""For each of marram's types: the number of its RDB form, and the function that writes it."""
