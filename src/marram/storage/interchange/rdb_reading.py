"""Reading values in Redis's RDB encoding: the payloads that RESTORE accepts, and those in files.

The first byte of a value names its form (RDB's object type). All forms of Redis 2.6 to 8.12 and of
Valkey up to 9.2 are known. From form 22 on, Redis and Valkey use the same numbers for different
forms. The RDB version tells them apart, because Valkey's versions begin at 80. No form has ever
changed its meaning, so a newer version is read too, as long as its forms are known.

A value of a type that marram does not have is consumed, and raises OtherType. Two things are
dropped: the producers' ids of an idempotent stream (XADD IDMP), and modules' metadata of a key.

value_of() is the inverse of rdb.payload_of(), for both type and value. It checks the checksum
first, and every length before it slices. A value must have all the elements that it declares.

Not here: writing (rdb.py), the commands, and files with many values (rdb_file.py).

Threading: a Decoder is for one thread; the rest are pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf, nan
from typing import Any, Final

from marram.foundation.coding.checksum import crc64
from marram.foundation.coding.collections import (
    ADD,
    HASH,
    LIST,
    PUSH_TAIL,
    SET,
    SORTED_SET,
    UNTIL,
    number,
    read_number,
)
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_by
from marram.foundation.coding.streams import CONSUMER, GROUP, NO_ID, PENDING, SET_LAST, STREAM
from marram.foundation.native.elements import op, score_bytes
from marram.storage.interchange.rdb import (
    DOUBLE,
    FOOTER,
    LIBRARY,
    TIMED_HASH,
    TIMED_VERSION,
    VERSION,
    halves_of,
)

VALKEY_VERSION: Final = 80
"""The first version that only Valkey writes."""

_NEVER: Final = b"\xff" * 8
_SPECIAL_SCORES: Final = {253: nan, 254: inf, 255: -inf}
_DELETED, _SAME_FIELDS = 1, 2  # flags of a stream's entry


class BadFooter(ValueError):
    """The payload's checksum is wrong."""


class OtherType(ValueError):
    """A well-formed value has a type that marram does not have. The text names the type."""


class NewerForm(ValueError):
    """A value has an unknown form, and its RDB version is new enough to explain that."""


class Decoder:
    """A cursor over a payload. Every method raises ValueError on truncated or invalid input.

    version: the RDB version of the data.
    templates: the field names that the hashes of a file share, by the number of their template.
    """

    def __init__(self, data: bytes, version: int = VERSION) -> None:
        self.version: int = version
        self.templates: dict[int, list[bytes]] = {}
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

    def strings(self, each: int = 1) -> list[bytes]:
        """Read a count, and then `count * each` strings."""
        return [self.string() for _ in range(self.length() * each)]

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


def _check_count(count: int, declared: int) -> None:
    """Raise ValueError if elements are missing."""
    if count < declared:
        raise ValueError(f"a value declares {declared} elements, but only {count} can be read")


def _check_end(decoder: Decoder, count: int, declared: int, unknown: int = 0xFFFF) -> None:
    """Raise ValueError if a packed list has ended early.

    unknown: the value of `declared` that means that the list does not store its count.
    """
    _check_count(count, 0 if declared >= unknown else declared)
    if not decoder.at_end():
        raise ValueError("a packed value goes on after its end mark")


def _from_listpack(data: bytes) -> Iterator[bytes]:
    decoder, count = Decoder(data), 0
    _, declared = struct.unpack("<IH", decoder.take(6))
    while (first := decoder.take(1)[0]) != 0xFF:
        size, count = 1, count + 1
        if first < 0x80:
            yield b"%d" % first
        elif first < 0xC0:
            yield decoder.take(first & 0x3F)
            size += first & 0x3F
        elif first < 0xE0:
            value = (first & 0x1F) << 8 | decoder.take(1)[0]
            yield b"%d" % (value - (1 << 13 if value >> 12 else 0))
            size = 2
        elif first < 0xF0:
            length = (first & 0x0F) << 8 | decoder.take(1)[0]
            yield decoder.take(length)
            size = 2 + length
        elif first == 0xF0:
            length = int.from_bytes(decoder.take(4), "little")
            yield decoder.take(length)
            size = 5 + length
        elif first <= 0xF4:
            width = (2, 3, 4, 8)[first - 0xF1]
            yield b"%d" % int.from_bytes(decoder.take(width), "little", signed=True)
            size = 1 + width
        else:
            raise ValueError("no listpack")
        # Each element ends with its size, in seven bits a byte. Older servers, such as Redis 7.0,
        # put a zero before the sizes 2**14 - 1, 2**21 - 1 and 2**28 - 1.
        if decoder.take(-(-size.bit_length() // 7))[0] == 0:
            decoder.take(1)
    _check_end(decoder, count, declared)


def _from_ziplist(data: bytes) -> Iterator[bytes]:
    decoder, count = Decoder(data), 0
    _, _, declared = struct.unpack("<IIH", decoder.take(10))
    while (previous := decoder.take(1)[0]) != 0xFF:
        count += 1
        if previous == 0xFE:
            decoder.take(4)
        first = decoder.take(1)[0]
        if first < 0x40:
            yield decoder.take(first)
        elif first < 0x80:
            yield decoder.take((first & 0x3F) << 8 | decoder.take(1)[0])
        elif first == 0x80:
            yield decoder.take(int.from_bytes(decoder.take(4), "big"))
        elif 0xF1 <= first <= 0xFD:
            yield b"%d" % ((first & 0x0F) - 1)
        else:
            width = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(first)
            if width is None:
                raise ValueError("no ziplist")
            yield b"%d" % int.from_bytes(decoder.take(width), "little", signed=True)
    _check_end(decoder, count, declared)


def _from_zipmap(data: bytes) -> Iterator[bytes]:
    """Yield the fields and values of a small hash, as Redis stored it before 2.6."""
    decoder, count = Decoder(data), 0
    declared_pairs = decoder.take(1)[0]
    while (size := decoder.take(1)[0]) != 0xFF:
        if size == 0xFE:
            size = int.from_bytes(decoder.take(4), "little")
        # Only a value, and not a field, has a count of unused bytes.
        unused = decoder.take(1)[0] if count % 2 else 0
        yield decoder.take(size + unused)[:size]
        count += 1
    _check_end(decoder, count // 2, declared_pairs, unknown=0xFE)


def _from_intset(data: bytes) -> Iterator[bytes]:
    decoder = Decoder(data)
    width, count = struct.unpack("<II", decoder.take(8))
    if width not in (2, 4, 8):
        raise ValueError("no intset")
    for _ in range(count):
        yield b"%d" % int.from_bytes(decoder.take(width), "little", signed=True)


def _scored(items: Sequence[bytes]) -> bytes:
    pairs = zip(items[::2], items[1::2], strict=True)
    return op(ADD, [half for m, s in pairs for half in (score_bytes(float(s)), m)])


def _with_doubles(decoder: Decoder) -> bytes:
    items: list[bytes] = []
    for _ in range(decoder.length()):
        member = decoder.string()
        items += (score_bytes(DOUBLE.unpack(decoder.take(8))[0]), member)
    return op(ADD, items)


def _with_texts(decoder: Decoder) -> bytes:
    """Read a sorted set whose scores are text, as Redis wrote it before 4.0."""
    items: list[bytes] = []
    for _ in range(decoder.length()):
        member, size = decoder.string(), decoder.take(1)[0]
        score = _SPECIAL_SCORES[size] if size in _SPECIAL_SCORES else float(decoder.take(size))
        items += (score_bytes(score), member)
    return op(ADD, items)


def _quicklist(decoder: Decoder) -> bytes:
    return op(PUSH_TAIL, [item for node in decoder.strings() for item in _from_ziplist(node)])


def _quicklist_2(decoder: Decoder) -> bytes:
    items: list[bytes] = []
    for _ in range(decoder.length()):
        is_packed = decoder.length() == 2
        node = decoder.string()
        items += _from_listpack(node) if is_packed else [node]
    return op(PUSH_TAIL, items)


def _entries(node: bytes, packed: bytes) -> Iterator[list[bytes]]:
    """Yield [id, field, value, ...] for each entry of a stream's node that is not deleted."""
    ms, sequence = halves_of(node)
    values = _from_listpack(packed)

    def read() -> int:
        return int(next(values))

    left = read() + read()
    common = [next(values) for _ in range(read())]
    read()
    for _ in range(left):
        flags = read()
        # Redis stores the differences from the node's id modulo 2**64.
        id_ = b"".join([((half + read()) % 2**64).to_bytes(8, "big") for half in (ms, sequence)])
        if flags & _SAME_FIELDS:
            fields = [half for name in common for half in (name, next(values))]
        else:
            fields = [next(values) for _ in range(2 * read())]
        read()
        if not flags & _DELETED:
            yield [id_, *fields]


def _stream(decoder: Decoder, form: int) -> bytes:
    ops: list[bytes] = []
    first = b""
    for _ in range(decoder.length()):
        for entry in _entries(decoder.string(), decoder.string()):
            first = first or entry[0]
            ops.append(op(ADD, entry))
    added, last, deleted = decoder.length(), decoder.id(), NO_ID
    _check_count(len(ops), added)
    if form >= 19:
        decoder.id()
        deleted, added = decoder.id(), decoder.length()
    ops.append(op(SET_LAST, [last, number(added), deleted]))
    for _ in range(decoder.length()):
        name, group_last = decoder.string(), decoder.id()
        if form >= 19:
            read = decoder.length()
        elif not added or group_last == last:
            # Before 7.0, Redis did not store the group's count of entries read. Estimate it as
            # Redis does.
            read = added
        else:
            read = -1 if group_last > first else int(group_last == first)
        ops.append(op(GROUP, [name, group_last, number(read + 1 & 2**64 - 1)]))
        ops += _deliveries(decoder, form, name)
    if form >= 26:
        _skip_producers(decoder)
    return b"".join(ops)


def _deliveries(decoder: Decoder, form: int, group: bytes) -> Iterator[bytes]:
    """Yield the ops for a group's consumers and its pending entries."""
    pending = {
        decoder.take(16): (decoder.take(8), number(decoder.length()))
        for _ in range(decoder.length())
    }

    def of_consumer(consumer: bytes, seen_ms: bytes, count: int) -> Iterator[bytes]:
        yield op(CONSUMER, [group, consumer, seen_ms])
        for _ in range(count):
            id_ = decoder.take(16)
            yield op(PENDING, [group, consumer, id_, *pending[id_]])

    for _ in range(decoder.length()):
        name, seen_ms = decoder.string(), decoder.take(8)
        if form >= 21:
            decoder.take(8)
        yield from of_consumer(name, seen_ms, decoder.length())
    if form >= 27 and (released := decoder.length()):
        # In Redis, entries that XNACK has released have no consumer. Give them to a consumer with
        # an empty name.
        yield from of_consumer(b"", number(0), released)


def _skip_producers(decoder: Decoder) -> None:
    """Skip what XADD IDMP remembers: two limits, the ids of each producer, and two counters."""
    decoder.id()
    for _ in range(decoder.length()):
        decoder.string()
        for _ in range(decoder.length()):
            decoder.string()
            decoder.id()
    decoder.id()


def _timed_fields(decoder: Decoder) -> bytes:
    first_ms = read_number(decoder.take(8))
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(decoder.length()):
        later, field = decoder.length(), decoder.string()
        items += (field, decoder.string())
        if later:
            until += (number(first_ms + later - 1), field)
    return op(ADD, items) + op(UNTIL, until)


def _packed_timed_fields(decoder: Decoder) -> bytes:
    """Read a hash as a listpack of triples: field, value, and deadline or 0."""
    decoder.take(8)
    words = list(_from_listpack(decoder.string()))
    items: list[bytes] = []
    until: list[bytes] = []
    for field, value, at_ms in zip(*[iter(words)] * 3, strict=True):
        items += (field, value)
        until += (number(int(at_ms)), field)
    return op(ADD, items) + op(UNTIL, until)


def _fields_until(decoder: Decoder) -> bytes:
    """Read a hash as Valkey 9 writes it: field, value, and deadline or -1."""
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(decoder.length()):
        field = decoder.string()
        items += (field, decoder.string())
        at_ms = decoder.take(8)
        if at_ms != _NEVER:
            until += (at_ms, field)
    return op(ADD, items) + op(UNTIL, until)


def _template_hash(decoder: Decoder, *, is_packed: bool, is_shared: bool) -> bytes:
    """Read a hash whose field names stand apart from its values, as Redis 8.10 can write it.

    is_packed: the values are a listpack, which begins with the number of the template.
    is_shared: the names came earlier in the file.
    """
    fields: list[bytes] = []
    if not is_shared:
        fields = decoder.strings() if decoder.length() else list(_from_listpack(decoder.string()))
    if is_packed:
        template, *values = _from_listpack(decoder.string())
        fields = decoder.templates[int(template)] if is_shared else fields
    else:
        fields = decoder.templates[decoder.length()] if is_shared else fields
        values = [decoder.string() for _ in fields]
    return op(ADD, [half for pair in zip(fields, values, strict=True) for half in pair])


# -- types that marram does not have ---------------------------------------------------------------

_MODULE_PARTS: Final[dict[int, Callable[[Decoder], object]]] = {
    1: Decoder.length,
    2: Decoder.length,
    3: lambda decoder: decoder.take(4),
    4: lambda decoder: decoder.take(8),
    5: Decoder.string,
}


def skip_module(decoder: Decoder) -> None:
    """Skip a module's value: its id, then its parts."""
    decoder.length()
    _skip_module_parts(decoder)


def skip_key_metadata(decoder: Decoder) -> None:
    """Skip what modules have attached to the next key."""
    for _ in range(decoder.length()):
        decoder.take(4)
        _skip_module_parts(decoder)


def _skip_module_parts(decoder: Decoder) -> None:
    while (kind := decoder.length()) != 0:
        if kind not in _MODULE_PARTS:
            raise ValueError("a module's value has a part of an unknown kind")
        _MODULE_PARTS[kind](decoder)


def _skip_array(decoder: Decoder) -> None:
    count = decoder.length()
    if decoder.length():
        decoder.length()  # the index at which ARINSERT continues
    for _ in range(count):
        decoder.length()
        if decoder.length() in (1, 2):  # an integer or a double
            decoder.take(8)
        else:
            decoder.string()


def _skip_timed_members(decoder: Decoder) -> None:
    decoder.take(8)
    for _ in range(decoder.length()):
        decoder.length()
        decoder.string()


def _skip_path_hash(decoder: Decoder) -> None:
    for _ in range(decoder.length()):
        decoder.string()
        decoder.strings(2)


# -- the forms -------------------------------------------------------------------------------------

_Form = tuple[int | str, Callable[[Decoder], Any]]
"""How to read a form: (marram's type, its reader), or (an unsupported type's name, a skipper)."""

_FORMS: Final[dict[int, _Form]] = {
    0: (TYPE_STRING, lambda r: r.string()),
    1: (LIST, lambda r: op(PUSH_TAIL, r.strings())),
    2: (SET, lambda r: op(ADD, r.strings())),
    3: (SORTED_SET, _with_texts),
    4: (HASH, lambda r: op(ADD, r.strings(2))),
    5: (SORTED_SET, _with_doubles),
    7: ("of a module", skip_module),
    9: (HASH, lambda r: op(ADD, list(_from_zipmap(r.string())))),
    10: (LIST, lambda r: op(PUSH_TAIL, list(_from_ziplist(r.string())))),
    11: (SET, lambda r: op(ADD, list(_from_intset(r.string())))),
    12: (SORTED_SET, lambda r: _scored(list(_from_ziplist(r.string())))),
    13: (HASH, lambda r: op(ADD, list(_from_ziplist(r.string())))),
    14: (LIST, _quicklist),
    16: (HASH, lambda r: op(ADD, list(_from_listpack(r.string())))),
    17: (SORTED_SET, lambda r: _scored(list(_from_listpack(r.string())))),
    18: (LIST, _quicklist_2),
    20: (SET, lambda r: op(ADD, list(_from_listpack(r.string())))),
    **{form: (STREAM, partial(_stream, form=form)) for form in (15, 19, 21)},
}
_REDIS_FORMS: Final[dict[int, _Form]] = {
    **_FORMS,
    TIMED_HASH: (HASH, _timed_fields),
    25: (HASH, _packed_timed_fields),
    **{form: (STREAM, partial(_stream, form=form)) for form in (26, 27)},
    28: ("array", _skip_array),
    29: (HASH, partial(_template_hash, is_packed=True, is_shared=False)),
    30: (HASH, partial(_template_hash, is_packed=True, is_shared=True)),
    31: (HASH, partial(_template_hash, is_packed=False, is_shared=False)),
    32: (HASH, partial(_template_hash, is_packed=False, is_shared=True)),
    33: ("roaring bitmap", lambda r: (r.length(), r.string())),
    # marram's sets have no deadlines for their members, which would then live for ever. So these
    # two forms are skipped.
    34: ("set with expiring members", lambda r: (r.take(8), r.string())),
    35: ("set with expiring members", _skip_timed_members),
    36: ("rate limiter", Decoder.length),
}
_VALKEY_FORMS: Final[dict[int, _Form]] = {
    **_FORMS,
    22: (HASH, _fields_until),
    23: ("path hash", _skip_path_hash),
}

NO_EVICTION, KEY_METADATA = 0xF1, 0xF3
"""The opcodes that Redis may put before a value's form, in a payload as in a file."""


def read_value(form: int, decoder: Decoder) -> tuple[int, bytes]:
    """Read the next value; return (type, a row's value).

    Raises OtherType after consuming the value; NewerForm; ValueError if the value is invalid.
    """
    forms = _VALKEY_FORMS if decoder.version >= VALKEY_VERSION else _REDIS_FORMS
    if form not in forms:
        kind = NewerForm if decoder.version > TIMED_VERSION else ValueError
        raise kind(f"form {form} of RDB version {decoder.version} is not known here")
    type_, read = forms[form]
    try:
        value = read(decoder)
        if isinstance(type_, str):
            raise OtherType(type_)
        return type_, value if type_ == TYPE_STRING else made_by(type_, value)
    except (LookupError, OverflowError, StopIteration, RuntimeError, struct.error) as error:
        raise ValueError("no value") from error


def _reader_of(payload: bytes) -> Decoder:
    """Check a payload's footer, and return a reader of what precedes it. Raises BadFooter."""
    if len(payload) < FOOTER.size:
        raise BadFooter("too short")
    body, footer = payload[: -FOOTER.size], payload[-FOOTER.size :]
    version, checksum = FOOTER.unpack(footer)
    if checksum != crc64(footer[:2], crc64(body)):
        raise BadFooter("damaged")
    return Decoder(body, version)


def value_of(payload: bytes) -> tuple[int, bytes]:
    """Decode a DUMP payload into (type, a row's value). Raises BadFooter, and as read_value()."""
    decoder = _reader_of(payload)
    form = decoder.take(1)[0]
    while form in (NO_EVICTION, KEY_METADATA) and decoder.version < VALKEY_VERSION:
        if form == KEY_METADATA:
            skip_key_metadata(decoder)
        form = decoder.take(1)[0]
    found = read_value(form, decoder)
    if not decoder.at_end():
        raise ValueError("there are extra bytes after the value")
    return found


def libraries_of(payload: bytes) -> list[bytes]:
    """Decode a FUNCTION DUMP payload into source texts. Raises BadFooter, ValueError."""
    decoder = _reader_of(payload)
    texts = []
    while not decoder.at_end():
        if decoder.take(1) != LIBRARY:
            raise ValueError("given type is not a function")
        try:
            texts.append(decoder.string())
        except (LookupError, ValueError):
            raise ValueError("failed loading the given functions payload") from None
    return texts
