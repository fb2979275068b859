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
    SLICE_ELEMENTS,
    SORTED_SET,
    UNTIL,
    number,
    read_number,
)
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import made_of
from marram.foundation.coding.streams import CONSUMER, GROUP, NO_ID, PENDING, SET_LAST, STREAM
from marram.foundation.native.digits import decimal, entry_id
from marram.foundation.native.elements import Op, score_bytes
from marram.storage.interchange.rdb import (
    FOOTER,
    LIBRARY,
    LISTPACK_HEAD,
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
_U64_MAX: Final = 2**64 - 1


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
            self._require(size)
        start = self._at
        self._at += size
        where = self._data  # a C pointer in the compiled build
        return where[start : self._at]

    def byte(self) -> int:
        """Consume and return the next byte."""
        if self._at == len(self._data):
            self._require(1)
        self._at += 1
        return self._data[self._at - 1]

    def at_end(self) -> bool:
        """Return whether all bytes have been consumed."""
        return self._at == len(self._data)

    def length(self) -> int:
        """Read a length or a count."""
        return self._length(self.byte())

    def integer(self, width: int) -> int:
        """Read a signed little-endian integer of one to eight bytes."""
        data = self.take(width)
        value = data[width - 1]
        if value > 127:
            value -= 256
        for at in range(width - 2, -1, -1):
            value = 256 * value + data[at]
        return value

    def string(self) -> bytes:
        """Read a string in any encoding; an integer is returned as decimal text."""
        first = self.byte()
        if first < 0xC0:
            return self.take(self._length(first))
        kind = first & 0x3F
        if kind < 3:
            return decimal(b"", self.integer(1 << kind), b"")
        if kind != 3:
            raise ValueError("no string")
        packed, size = self.length(), self.length()
        return _lzf_decompress(self.take(packed), size)

    def strings(self, count: int) -> list[bytes]:
        """Read `count` strings."""
        return [self.string() for _ in range(count)]

    def id(self) -> bytes:
        """Read a stream id, which is encoded as two lengths."""
        ms = self.length()
        return entry_id(ms, self.length())

    def packed(self) -> int | bytes | None:
        """Read an element of a listpack; None at its end mark."""
        start = self._at
        first = self.byte()
        value: int | bytes
        if first < 0x80:
            value = first
        elif first < 0xC0:
            value = self.take(first & 0x3F)
        elif first < 0xE0:
            value = ((first & 0x0F) << 8 | self.byte()) - ((first & 0x10) << 8)
        elif first < 0xF0:
            value = self.take((first & 0x0F) << 8 | self.byte())
        elif first == 0xF0:
            value = self.take(int.from_bytes(self.take(4), "little"))
        elif first <= 0xF4:
            value = self.integer(8 if first == 0xF4 else first - 0xEF)
        elif first == 0xFF:
            return None
        else:
            raise ValueError("no listpack")
        # Each element ends with its size, in seven bits a byte. Older servers, such as Redis 7.0,
        # put a zero before the sizes 2**14 - 1, 2**21 - 1 and 2**28 - 1.
        size = self._at - start
        if self.byte() == 0:
            self.byte()
        while size > 127:
            self.byte()
            size >>= 7
        return value

    def _length(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first in (0x80, 0x81):
            return int.from_bytes(self.take(4 if first == 0x80 else 8), "big")
        raise ValueError("no length")

    def _require(self, size: int) -> None:
        self._fill(size)
        if size > len(self._data) - self._at:
            raise ValueError("cut short")

    def _fill(self, size: int) -> None:
        """Try to buffer the next `size` bytes. Only the decoder of a file has more to read."""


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
        if at + (length == 7) >= len(data):
            raise ValueError("damaged")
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


def _listpack_values(data: bytes) -> list[int | bytes]:
    """The elements of a listpack, each as the integer or the string that it is stored as."""
    decoder, values = Decoder(data), []
    _, declared = LISTPACK_HEAD.unpack(decoder.take(LISTPACK_HEAD.size))
    while (value := decoder.packed()) is not None:
        values.append(value)
    _check_end(decoder, len(values), declared)
    return values


def _text(value: int | bytes) -> bytes:
    return value if isinstance(value, bytes) else decimal(b"", value, b"")


def _from_listpack(data: bytes) -> list[bytes]:
    return [_text(value) for value in _listpack_values(data)]


def _from_ziplist(data: bytes) -> Iterator[bytes]:
    decoder, count = Decoder(data), 0
    _, _, declared = struct.unpack("<IIH", decoder.take(10))
    while (previous := decoder.byte()) != 0xFF:
        count += 1
        if previous == 0xFE:
            decoder.take(4)
        first = decoder.byte()
        if first < 0x40:
            yield decoder.take(first)
        elif first < 0x80:
            yield decoder.take((first & 0x3F) << 8 | decoder.byte())
        elif first == 0x80:
            yield decoder.take(int.from_bytes(decoder.take(4), "big"))
        elif 0xF1 <= first <= 0xFD:
            yield b"%d" % ((first & 0x0F) - 1)
        else:
            width = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(first)
            if width is None:
                raise ValueError("no ziplist")
            yield _text(decoder.integer(width))
    _check_end(decoder, count, declared)


def _from_zipmap(data: bytes) -> Iterator[bytes]:
    """Yield the fields and values of a small hash, as Redis stored it before 2.6."""
    decoder, count = Decoder(data), 0
    declared_pairs = decoder.byte()
    while (size := decoder.byte()) != 0xFF:
        if size == 0xFE:
            size = int.from_bytes(decoder.take(4), "little")
        # Only a value, and not a field, has a count of unused bytes.
        unused = decoder.byte() if count % 2 else 0
        yield decoder.take(size + unused)[:size]
        count += 1
    _check_end(decoder, count // 2, declared_pairs, unknown=0xFE)


def _from_intset(data: bytes) -> list[bytes]:
    decoder = Decoder(data)
    width, count = struct.unpack("<II", decoder.take(8))
    if width not in (2, 4, 8):
        raise ValueError("no intset")
    return [_text(decoder.integer(width)) for _ in range(count)]


def _scored(items: Sequence[bytes]) -> list[Op]:
    pairs = zip(items[::2], items[1::2], strict=True)
    return [(ADD, [half for m, s in pairs for half in (score_bytes(float(s)), m)])]


def _sliced(
    kind: int, read: Callable[[Decoder, int], list[bytes]], decoder: Decoder
) -> Iterator[Op]:
    """Read a count, and then yield an op for each slice of that many elements.

    read: returns the items of so many elements. The memory of one slice is reused for the next.
    """
    count = decoder.length()
    for start in range(0, count, SLICE_ELEMENTS):
        yield kind, read(decoder, min(count - start, SLICE_ELEMENTS))


def _singles(decoder: Decoder, count: int) -> list[bytes]:
    return decoder.strings(count)


def _pairs(decoder: Decoder, count: int) -> list[bytes]:
    return decoder.strings(2 * count)


def _with_doubles(decoder: Decoder, count: int) -> list[bytes]:
    items: list[bytes] = []
    for _ in range(count):
        member = decoder.string()
        # RDB has the bytes of a score in the reverse order.
        items.append(decoder.take(8)[::-1])
        items.append(member)
    return items


def _with_texts(decoder: Decoder) -> list[Op]:
    """Read a sorted set whose scores are text, as Redis wrote it before 4.0."""
    items: list[bytes] = []
    for _ in range(decoder.length()):
        member, size = decoder.string(), decoder.byte()
        score = _SPECIAL_SCORES[size] if size in _SPECIAL_SCORES else float(decoder.take(size))
        items += (score_bytes(score), member)
    return [(ADD, items)]


def _quicklist(decoder: Decoder) -> Iterator[Op]:
    for _ in range(decoder.length()):
        yield PUSH_TAIL, list(_from_ziplist(decoder.string()))


def _quicklist_2(decoder: Decoder) -> Iterator[Op]:
    for _ in range(decoder.length()):
        is_packed = decoder.length() == 2
        node = decoder.string()
        yield PUSH_TAIL, _from_listpack(node) if is_packed else [node]


def _entries(node: bytes, packed: bytes) -> list[list[bytes]]:
    """Return [id, field, value, ...] for each entry of a stream's node that is not deleted."""
    ms, sequence = halves_of(node)
    values, entries = iter(_listpack_values(packed)), []
    left = int(next(values)) + int(next(values))
    common = [_text(next(values)) for _ in range(int(next(values)))]
    int(next(values))
    for _ in range(left):
        flags = int(next(values))
        # Redis stores the differences from the node's id modulo 2**64.
        its_ms = ms + int(next(values)) & _U64_MAX
        entry = [entry_id(its_ms, sequence + int(next(values)) & _U64_MAX)]
        if flags & _SAME_FIELDS:
            for name in common:
                entry.append(name)
                entry.append(_text(next(values)))
        else:
            for _ in range(2 * int(next(values))):
                entry.append(_text(next(values)))
        int(next(values))
        if not flags & _DELETED:
            entries.append(entry)
    return entries


def _stream(decoder: Decoder, form: int) -> Iterator[Op]:
    count, first = 0, b""
    for _ in range(decoder.length()):
        node = decoder.string()
        for entry in _entries(node, decoder.string()):
            count, first = count + 1, first or entry[0]
            yield ADD, entry
    added, last, deleted = decoder.length(), decoder.id(), NO_ID
    _check_count(count, added)
    if form >= 19:
        decoder.id()
        deleted, added = decoder.id(), decoder.length()
    yield SET_LAST, [last, number(added), deleted]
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
        yield GROUP, [name, group_last, number(read + 1 & _U64_MAX)]
        yield from _deliveries(decoder, form, name)
    if form >= 26:
        _skip_producers(decoder)


def _pending(decoder: Decoder) -> dict[bytes, tuple[bytes, bytes]]:
    """Read a group's pending entries: for each id, when it was delivered and how often."""
    pending = {}
    for _ in range(decoder.length()):
        id_, time_ms = decoder.take(16), decoder.take(8)
        pending[id_] = time_ms, number(decoder.length())
    return pending


def _deliveries(decoder: Decoder, form: int, group: bytes) -> Iterator[Op]:
    """Yield the ops for a group's consumers and its pending entries."""
    pending = _pending(decoder)

    def of_consumer(consumer: bytes, seen_ms: bytes, count: int) -> Iterator[Op]:
        yield CONSUMER, [group, consumer, seen_ms]
        for _ in range(count):
            id_ = decoder.take(16)
            time_ms, deliveries = pending[id_]
            yield PENDING, [group, consumer, id_, time_ms, deliveries]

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


def _timed_fields(decoder: Decoder) -> list[Op]:
    first_ms = read_number(decoder.take(8))
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(decoder.length()):
        later, field = decoder.length(), decoder.string()
        items += (field, decoder.string())
        if later:
            until += (number(first_ms + later - 1), field)
    return [(ADD, items), (UNTIL, until)]


def _packed_timed_fields(decoder: Decoder) -> list[Op]:
    """Read a hash as a listpack of triples: field, value, and deadline or 0."""
    decoder.take(8)
    words = _from_listpack(decoder.string())
    items: list[bytes] = []
    until: list[bytes] = []
    for field, value, at_ms in zip(*[iter(words)] * 3, strict=True):
        items += (field, value)
        until += (number(int(at_ms)), field)
    return [(ADD, items), (UNTIL, until)]


def _fields_until(decoder: Decoder) -> list[Op]:
    """Read a hash as Valkey 9 writes it: field, value, and deadline or -1."""
    items: list[bytes] = []
    until: list[bytes] = []
    for _ in range(decoder.length()):
        field = decoder.string()
        items += (field, decoder.string())
        at_ms = decoder.take(8)
        if at_ms != _NEVER:
            until += (at_ms, field)
    return [(ADD, items), (UNTIL, until)]


def _template_hash(decoder: Decoder, *, is_packed: bool, is_shared: bool) -> list[Op]:
    """Read a hash whose field names stand apart from its values, as Redis 8.10 can write it.

    is_packed: the values are a listpack, which begins with the number of the template.
    is_shared: the names came earlier in the file.
    """
    fields: list[bytes] = []
    if not is_shared:
        is_plain = decoder.length()
        fields = decoder.strings(decoder.length()) if is_plain else _from_listpack(decoder.string())
    if is_packed:
        template, *values = _from_listpack(decoder.string())
        fields = decoder.templates[int(template)] if is_shared else fields
    else:
        fields = decoder.templates[decoder.length()] if is_shared else fields
        values = decoder.strings(len(fields))
    return [(ADD, [half for pair in zip(fields, values, strict=True) for half in pair])]


# -- types that marram does not have ---------------------------------------------------------------

_MODULE_PARTS: Final[dict[int, Callable[[Decoder], object]]] = {
    1: lambda decoder: decoder.length(),
    2: lambda decoder: decoder.length(),
    3: lambda decoder: decoder.take(4),
    4: lambda decoder: decoder.take(8),
    5: lambda decoder: decoder.string(),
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
        _pairs(decoder, decoder.length())


# -- the forms -------------------------------------------------------------------------------------

_Form = tuple[int | str, Callable[[Decoder], Any]]
"""How to read a form: (marram's type, its reader), or (an unsupported type's name, a skipper).

The reader of a string returns its bytes, and that of a collection the ops that build it.
"""

_FORMS: Final[dict[int, _Form]] = {
    0: (TYPE_STRING, lambda r: r.string()),
    1: (LIST, partial(_sliced, PUSH_TAIL, _singles)),
    2: (SET, partial(_sliced, ADD, _singles)),
    3: (SORTED_SET, _with_texts),
    4: (HASH, partial(_sliced, ADD, _pairs)),
    5: (SORTED_SET, partial(_sliced, ADD, _with_doubles)),
    7: ("of a module", skip_module),
    9: (HASH, lambda r: [(ADD, list(_from_zipmap(r.string())))]),
    10: (LIST, lambda r: [(PUSH_TAIL, list(_from_ziplist(r.string())))]),
    11: (SET, lambda r: [(ADD, _from_intset(r.string()))]),
    12: (SORTED_SET, lambda r: _scored(list(_from_ziplist(r.string())))),
    13: (HASH, lambda r: [(ADD, list(_from_ziplist(r.string())))]),
    14: (LIST, _quicklist),
    16: (HASH, lambda r: [(ADD, _from_listpack(r.string()))]),
    17: (SORTED_SET, lambda r: _scored(_from_listpack(r.string()))),
    18: (LIST, _quicklist_2),
    20: (SET, lambda r: [(ADD, _from_listpack(r.string()))]),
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
    36: ("rate limiter", lambda r: r.length()),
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
        return type_, value if type_ == TYPE_STRING else made_of(type_, value)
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
    form = decoder.byte()
    while form in (NO_EVICTION, KEY_METADATA) and decoder.version < VALKEY_VERSION:
        if form == KEY_METADATA:
            skip_key_metadata(decoder)
        form = decoder.byte()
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
