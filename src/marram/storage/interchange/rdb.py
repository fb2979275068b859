"""Redis's RDB encoding of one value: the payload that DUMP returns and RESTORE accepts.

A payload is a byte for the form (RDB's object type), the value, the RDB version, and a CRC-64.
Payloads are written in version 10 (Redis 7.0). Only a hash whose fields have deadlines is written
in version 12, as by Redis 7.4, because older versions would lose the deadlines.

Only the plain forms are written; every Redis reads them, and packs them as it likes. All forms are
read, except those of modules and of Redis before 2.6.

value_of() is the inverse of payload_of(), for both type and value. It checks the checksum first,
and every length before it slices.

Not here: the commands, and files with many values (rdb_file.py).

Threading: pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from math import inf, nan
from typing import Final

from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import (
    ADD,
    DUE,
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
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_by
from marram.foundation.coding.streams import CONSUMER, GROUP, NO_ID, PENDING, SET_LAST, STREAM
from marram.foundation.native.elements import read_steps, score_bytes, score_of, step

VERSION: Final = 10
_TIMED_VERSION: Final = 12
_NEVER: Final = b"\xff" * 8
_TIMED_HASH: Final = 24  # the form of a hash whose fields have deadlines
_FOOTER: Final = struct.Struct("<HQ")
_LIBRARY: Final = b"\xf5"
_NODE_ENTRIES: Final = 100
_SLICE: Final = 1000  # items that are written as one piece
_DOUBLE: Final = struct.Struct("<d")
_SPECIAL_SCORES: Final = {253: nan, 254: inf, 255: -inf}
_DELETED, _SAME_FIELDS = 1, 2  # flags of a stream's entry


# -- writing ---------------------------------------------------------------------------------------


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


def payload_of(type_: int, value: bytes) -> bytes:
    """Return the DUMP payload of a row's value."""
    version = _TIMED_VERSION if first_due_of(value, type_) else VERSION
    return _with_footer(b"".join((form_of(type_, value), *pieces_of(type_, value))), version)


def form_of(type_: int, value: bytes) -> bytes:
    """Return the byte that names the form in which a value is written."""
    return bytes((_TIMED_HASH if first_due_of(value, type_) else _BODIES[type_][0],))


def pieces_of(type_: int, value: bytes) -> Iterator[bytes]:
    """Yield a row's value in the form of form_of(), in pieces of about a thousand items."""
    return _timed_pieces(value) if first_due_of(value, type_) else _BODIES[type_][1](value)


def libraries_payload(texts: Sequence[bytes]) -> bytes:
    """Return the FUNCTION DUMP payload for the source texts of libraries."""
    return _with_footer(b"".join(_LIBRARY + _string_as_is(text) for text in texts))


def _with_footer(body: bytes, version: int = VERSION) -> bytes:
    body += struct.pack("<H", version)
    return body + struct.pack("<Q", crc64(body))


def _items(value: bytes) -> list[bytes]:
    return [item for _, items in read_steps(value) for item in items]


def _plain(halves: int) -> Callable[[bytes], Iterator[bytes]]:
    def pieces(value: bytes) -> Iterator[bytes]:
        items = _items(value)
        yield length_of(len(items) // halves)
        for at in range(0, len(items), _SLICE):
            yield b"".join(map(string_of, items[at : at + _SLICE]))

    return pieces


def _timed_pieces(value: bytes) -> Iterator[bytes]:
    """Encode a hash whose fields have deadlines.

    The earliest deadline comes first. Each field then has its distance from that plus 1, or 0 if it
    has no deadline.
    """
    steps = dict(read_steps(value))
    items, until, first_ms = steps[ADD], steps[UNTIL], read_number(steps[DUE][0])
    later = {until[at + 1]: read_number(until[at]) - first_ms + 1 for at in range(0, len(until), 2)}
    yield number(first_ms) + length_of(len(items) // 2)
    for start in range(0, len(items), _SLICE):
        parts: list[bytes] = []
        for at in range(start, min(start + _SLICE, len(items)), 2):
            parts += (length_of(later.get(items[at], 0)), *map(string_of, items[at : at + 2]))
        yield b"".join(parts)


def _scored_pieces(value: bytes) -> Iterator[bytes]:
    items = _items(value)
    yield length_of(len(items) // 2)
    for start in range(0, len(items), _SLICE):
        parts: list[bytes] = []
        for at in range(start, min(start + _SLICE, len(items)), 2):
            parts += (string_of(items[at + 1]), _DOUBLE.pack(score_of(items[at])))
        yield b"".join(parts)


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


def _halves(id_: bytes) -> tuple[int, int]:
    return int.from_bytes(id_[:8], "big"), int.from_bytes(id_[8:], "big")


def _id_lengths(id_: bytes) -> bytes:
    return b"".join(map(length_of, _halves(id_)))


def _stream_pieces(value: bytes) -> Iterator[bytes]:
    steps = read_steps(value)
    entries = [items for kind, items in steps if kind == ADD]
    nodes = [entries[at : at + _NODE_ENTRIES] for at in range(0, len(entries), _NODE_ENTRIES)]
    yield length_of(len(nodes))
    for node in nodes:
        ms, sequence = _halves(node[0][0])
        values: list[int | bytes] = [len(node), 0, 0, 0]
        for id_, *fields in node:
            its_ms, its_sequence = _halves(id_)
            values += (0, its_ms - ms, its_sequence - sequence, len(fields) // 2)
            values += (*fields, len(fields) + 4)
        yield _string_as_is(node[0][0]) + _string_as_is(_listpack(values))
    last, added, deleted = next(items for kind, items in steps if kind == SET_LAST)
    first = entries[0][0] if entries else NO_ID
    yield length_of(len(entries)) + _id_lengths(last) + _id_lengths(first)
    yield _id_lengths(deleted) + length_of(read_number(added))
    yield _groups_body(steps)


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
    LIST: (1, _plain(1)),
    SET: (2, _plain(1)),
    HASH: (4, _plain(2)),
    SORTED_SET: (5, _scored_pieces),
    STREAM: (19, _stream_pieces),
}
"""For each of marram's types: the number of its RDB form, and the function that writes it."""


# -- reading ---------------------------------------------------------------------------------------


class Reader:
    """A cursor over a payload. Every method raises ValueError on truncated or invalid input."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, size: int) -> bytes:
        """Consume and return the next `size` bytes."""
        if size > len(self._data) - self._at:
            raise ValueError("cut short")
        self._at += size
        return self._data[self._at - size : self._at]

    def at_end(self) -> bool:
        """Return whether all bytes have been consumed."""
        return self._at == len(self._data)

    def length(self) -> int:
        """Read a length or a count."""
        return self._length(self.take(1)[0])

    def _length(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.take(1)[0]
        if first in (0x80, 0x81):
            return int.from_bytes(self.take(4 if first == 0x80 else 8), "big")
        raise ValueError("no length")

    def string(self) -> bytes:
        """Read a string in any encoding; an integer is returned as decimal text."""
        first = self.take(1)[0]
        if first < 0xC0:
            return self.take(self._length(first))
        kind = first & 0x3F
        if kind < 3:
            return b"%d" % int.from_bytes(self.take(1 << kind), "little", signed=True)
        if kind != 3:
            raise ValueError("no string")
        packed, size = self.length(), self.length()
        return _lzf_decompress(self.take(packed), size)

    def id(self) -> bytes:
        """Read a stream id, which is encoded as two lengths."""
        return b"".join(self.length().to_bytes(8, "big") for _ in range(2))


def _lzf_decompress(data: bytes, size: int) -> bytes:
    """Decompress LZF data, which must expand to `size` bytes."""
    out, at = bytearray(), 0
    while at < len(data):
        control = data[at]
        at += 1
        if control < 32:
            out += data[at : at + control + 1]
            at += control + 1
            continue
        length = control >> 5
        if length == 7:
            length += data[at]
            at += 1
        start = len(out) - ((control & 31) << 8 | data[at]) - 1
        at += 1
        if start < 0 or len(out) > size:
            raise ValueError("damaged")
        for source in range(start, start + length + 2):
            out.append(out[source])
    if len(out) != size:
        raise ValueError("damaged")
    return bytes(out)


def _from_listpack(data: bytes) -> Iterator[bytes]:
    reader = Reader(data)
    reader.take(6)
    while (first := reader.take(1)[0]) != 0xFF:
        size = 1
        if first < 0x80:
            yield b"%d" % first
        elif first < 0xC0:
            yield reader.take(first & 0x3F)
            size += first & 0x3F
        elif first < 0xE0:
            value = (first & 0x1F) << 8 | reader.take(1)[0]
            yield b"%d" % (value - (1 << 13 if value >> 12 else 0))
            size = 2
        elif first < 0xF0:
            count = (first & 0x0F) << 8 | reader.take(1)[0]
            yield reader.take(count)
            size = 2 + count
        elif first == 0xF0:
            count = int.from_bytes(reader.take(4), "little")
            yield reader.take(count)
            size = 5 + count
        elif first <= 0xF4:
            width = (2, 3, 4, 8)[first - 0xF1]
            yield b"%d" % int.from_bytes(reader.take(width), "little", signed=True)
            size = 1 + width
        else:
            raise ValueError("no listpack")
        reader.take(max(1, -(-size.bit_length() // 7)))


def _from_ziplist(data: bytes) -> Iterator[bytes]:
    reader = Reader(data)
    reader.take(10)
    while (previous := reader.take(1)[0]) != 0xFF:
        if previous == 0xFE:
            reader.take(4)
        first = reader.take(1)[0]
        if first < 0x40:
            yield reader.take(first)
        elif first < 0x80:
            yield reader.take((first & 0x3F) << 8 | reader.take(1)[0])
        elif first == 0x80:
            yield reader.take(int.from_bytes(reader.take(4), "big"))
        elif 0xF1 <= first <= 0xFD:
            yield b"%d" % ((first & 0x0F) - 1)
        else:
            width = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(first)
            if width is None:
                raise ValueError("no ziplist")
            yield b"%d" % int.from_bytes(reader.take(width), "little", signed=True)


def _from_intset(data: bytes) -> Iterator[bytes]:
    reader = Reader(data)
    width, count = struct.unpack("<II", reader.take(8))
    if width not in (2, 4, 8):
        raise ValueError("no intset")
    for _ in range(count):
        yield b"%d" % int.from_bytes(reader.take(width), "little", signed=True)


def _strings(reader: Reader, halves: int = 1) -> list[bytes]:
    return [reader.string() for _ in range(reader.length() * halves)]


def _scored(items: Sequence[bytes]) -> bytes:
    pairs = zip(items[::2], items[1::2], strict=True)
    return step(ADD, [half for m, s in pairs for half in (score_bytes(float(s)), m)])


def _with_doubles(reader: Reader) -> bytes:
    items: list[bytes] = []
    for _ in range(reader.length()):
        member = reader.string()
        items += (score_bytes(_DOUBLE.unpack(reader.take(8))[0]), member)
    return step(ADD, items)


def _with_texts(reader: Reader) -> bytes:
    """Read a sorted set whose scores are text, as Redis wrote it before 4.0."""
    items: list[bytes] = []
    for _ in range(reader.length()):
        member, size = reader.string(), reader.take(1)[0]
        score = _SPECIAL_SCORES[size] if size in _SPECIAL_SCORES else float(reader.take(size))
        items += (score_bytes(score), member)
    return step(ADD, items)


def _quicklist(reader: Reader) -> bytes:
    return step(PUSH_TAIL, [item for node in _strings(reader) for item in _from_ziplist(node)])


def _quicklist_2(reader: Reader) -> bytes:
    items: list[bytes] = []
    for _ in range(reader.length()):
        is_packed = reader.length() == 2
        node = reader.string()
        items += _from_listpack(node) if is_packed else [node]
    return step(PUSH_TAIL, items)


def _entries(node: bytes, packed: bytes) -> Iterator[bytes]:
    """Yield a step for each entry of a stream's node that is not deleted."""
    ms, sequence = _halves(node)
    values = _from_listpack(packed)

    def read() -> int:
        return int(next(values))

    left = read() + read()
    common = [next(values) for _ in range(read())]
    read()
    for _ in range(left):
        flags = read()
        id_ = (ms + read()).to_bytes(8, "big") + (sequence + read()).to_bytes(8, "big")
        if flags & _SAME_FIELDS:
            fields = [half for name in common for half in (name, next(values))]
        else:
            fields = [next(values) for _ in range(2 * read())]
        read()
        if not flags & _DELETED:
            yield step(ADD, [id_, *fields])


def _stream(reader: Reader, code: int) -> bytes:
    steps: list[bytes] = []
    for _ in range(reader.length()):
        steps += _entries(reader.string(), reader.string())
    added, last, deleted = reader.length(), reader.id(), NO_ID
    if code > 15:
        reader.id()
        deleted, added = reader.id(), reader.length()
    steps.append(step(SET_LAST, [last, number(added), deleted]))
    for _ in range(reader.length()):
        name, group_last = reader.string(), reader.id()
        read = reader.length() + 1 & 2**64 - 1 if code > 15 else 0
        steps.append(step(GROUP, [name, group_last, number(read)]))
        pending = {
            reader.take(16): (reader.take(8), number(reader.length()))
            for _ in range(reader.length())
        }
        for _ in range(reader.length()):
            consumer, seen_ms = reader.string(), reader.take(8)
            if code > 20:
                reader.take(8)
            steps.append(step(CONSUMER, [name, consumer, seen_ms]))
            for _ in range(reader.length()):
                id_ = reader.take(16)
                steps.append(step(PENDING, [name, consumer, id_, *pending[id_]]))
    return b"".join(steps)


def _timed_fields(reader: Reader) -> bytes:
    first_ms = read_number(reader.take(8))
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(reader.length()):
        later, field = reader.length(), reader.string()
        items += (field, reader.string())
        if later:
            until += (number(first_ms + later - 1), field)
    return step(ADD, items) + step(UNTIL, until)


def _packed_timed_fields(reader: Reader) -> bytes:
    """Read a hash as a listpack of triples: field, value, and deadline or 0."""
    reader.take(8)
    words = list(_from_listpack(reader.string()))
    items: list[bytes] = []
    until: list[bytes] = []
    for field, value, at_ms in zip(*[iter(words)] * 3, strict=True):
        items += (field, value)
        until += (number(int(at_ms)), field)
    return step(ADD, items) + step(UNTIL, until)


def _fields_until(reader: Reader) -> bytes:
    """Read a hash as Valkey 9 writes it: field, value, and deadline or -1."""
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(reader.length()):
        field = reader.string()
        items += (field, reader.string())
        at_ms = reader.take(8)
        if at_ms != _NEVER:
            until += (at_ms, field)
    return step(ADD, items) + step(UNTIL, until)


_FORMS: Final[dict[int, tuple[int, Callable[[Reader], bytes]]]] = {
    0: (TYPE_STRING, lambda r: r.string()),
    1: (LIST, lambda r: step(PUSH_TAIL, _strings(r))),
    2: (SET, lambda r: step(ADD, _strings(r))),
    3: (SORTED_SET, _with_texts),
    4: (HASH, lambda r: step(ADD, _strings(r, 2))),
    5: (SORTED_SET, _with_doubles),
    10: (LIST, lambda r: step(PUSH_TAIL, list(_from_ziplist(r.string())))),
    11: (SET, lambda r: step(ADD, list(_from_intset(r.string())))),
    12: (SORTED_SET, lambda r: _scored(list(_from_ziplist(r.string())))),
    13: (HASH, lambda r: step(ADD, list(_from_ziplist(r.string())))),
    14: (LIST, _quicklist),
    15: (STREAM, lambda r: _stream(r, 15)),
    16: (HASH, lambda r: step(ADD, list(_from_listpack(r.string())))),
    17: (SORTED_SET, lambda r: _scored(list(_from_listpack(r.string())))),
    18: (LIST, _quicklist_2),
    19: (STREAM, lambda r: _stream(r, 19)),
    20: (SET, lambda r: step(ADD, list(_from_listpack(r.string())))),
    21: (STREAM, lambda r: _stream(r, 21)),
    22: (HASH, _fields_until),
    _TIMED_HASH: (HASH, _timed_fields),
    25: (HASH, _packed_timed_fields),
}
"""For the number of each RDB form: marram's type, and the function that reads it."""


class BadFooter(ValueError):
    """The payload's checksum is wrong, or its version is too new."""


def _body_of(payload: bytes, newest: int = VERSION + 2) -> bytes:
    """Check a payload's footer, and return the payload without it. Raises BadFooter."""
    if len(payload) < _FOOTER.size:
        raise BadFooter("too short")
    body, footer = payload[: -_FOOTER.size], payload[-_FOOTER.size :]
    version, checksum = _FOOTER.unpack(footer)
    if checksum != crc64(body + footer[:2]):
        raise BadFooter("damaged")
    if version > newest:
        raise BadFooter("too new")
    return body


def value_of(payload: bytes, *, is_copy: bool = False) -> tuple[int, bytes]:
    """Decode a DUMP payload into (type, a row's value).

    is_copy: accept any RDB version, as long as the form is known.
    Raises BadFooter if the footer is bad, and ValueError if the body is not a valid value.
    """
    body = _body_of(payload, 0xFFFF if is_copy else VERSION + 2)
    reader = Reader(body)
    found = read_value(reader.take(1)[0], reader)
    if not reader.at_end():
        raise ValueError("bytes are left")
    return found


def read_value(form: int, reader: Reader) -> tuple[int, bytes]:
    """Read the next value; return (type, a row's value). Raises ValueError if it is invalid."""
    known = _FORMS.get(form)
    if known is None:
        raise ValueError(f"values of form {form} are not known here")
    try:
        type_, read = known
        value = read(reader)
        return type_, value if type_ == TYPE_STRING else made_by(type_, value)
    except (LookupError, OverflowError, StopIteration, RuntimeError, struct.error) as error:
        raise ValueError("no value") from error


def libraries_of(payload: bytes) -> list[bytes]:
    """Decode a FUNCTION DUMP payload into source texts. Raises BadFooter, ValueError."""
    reader = Reader(_body_of(payload))
    texts = []
    while not reader.at_end():
        if reader.take(1) != _LIBRARY:
            raise ValueError("given type is not a function")
        try:
            texts.append(reader.string())
        except (LookupError, ValueError):
            raise ValueError("failed loading the given functions payload") from None
    return texts
