"""Redis's RDB files: many keys with their deadlines, and function libraries.

    file        "REDIS" or "VALKEY" and the version, parts, ff and the CRC-64 of all before it
                (before version 5 without the CRC)
    part        fe database | fb two counts | fa name value | f5 text of a library | key
    key         [fc deadline, ms since 1970, u64] form, key, value

Files are streamed in both directions: only one piece and one value are in memory at a time. Each
value is validated before it is yielded, but the file's checksum can only be checked at the end.

Redis also begins its append-only log with such a file. The commands that follow are not read, so
the reader refuses a file that has such commands, or that is the base of a log in several files.

Not here: the encoding of values (rdb.py, rdb_reading.py), and where the rows come from or go.

Threading: pure functions.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO, Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.coding.checksum import crc64
from marram.foundation.knobs import knob
from marram.foundation.native.rdb_items import length_of, string_of
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb import VERSION, form_of, pieces_of
from marram.storage.interchange.rdb_reading import (
    KEY_METADATA,
    NO_EVICTION,
    VALKEY_VERSION,
    Decoder,
    NewerForm,
    OtherType,
    read_value,
    skip_key_metadata,
    skip_module,
)

PIECE_BYTES: Final = knob("interchange.rdb_file.piece_bytes", 64 << 10)
"""The minimum size of each piece that is written, except the last."""

_HEAD: Final = re.compile(rb"(?:REDIS|VALKEY)([0-9]{3,4})")
_HEAD_BYTES: Final = 9
_CHECKSUM_VERSION: Final = 5
_READ_BYTES: Final = knob("interchange.rdb_file.read_bytes", 1 << 20)
# `redis-cli --rdb -` may append 40 hex digits to the file, and a tape may pad it with zeros.
_END_MARK: Final = re.compile(rb"[0-9a-f]{40}|\0*")
# In an append-only log, a command begins with "*" and an annotation with "#".
_COMMANDS: Final = (b"*", b"#")
# KeyDB writes such a field after a key, for each member of it that expires.
_KEYDB_DEADLINE: Final = b"\xfa\x13keydb-subexpire-key"
FROM_A_LOG: Final = "start Redis on its append-only files, and import from that server"
"""How to import the data of an append-only log."""
_LIBRARY, _AUX, _COUNTS, _UNTIL_MS, _UNTIL_S, _DATABASE, _END = (
    0xF5,
    0xFA,
    0xFB,
    0xFC,
    0xFD,
    0xFE,
    0xFF,
)


def pieces_of_file(libraries: Iterable[bytes], rows: Iterable[Row]) -> Iterator[bytes]:
    """Yield the bytes of an RDB file in pieces. rows: sorted by database."""
    checksum, waiting, size = 0, [b"REDIS%04d" % VERSION], 0
    for part in _parts(libraries, rows):
        waiting.append(part)
        size += len(part)
        if size >= PIECE_BYTES:
            piece = b"".join(waiting)
            checksum, waiting, size = crc64(piece, checksum), [], 0
            yield piece
    piece = b"".join((*waiting, bytes((_END,))))
    yield piece + struct.pack("<Q", crc64(piece, checksum))


def _parts(libraries: Iterable[bytes], rows: Iterable[Row]) -> Iterator[bytes]:
    yield b"\xfa" + string_of(b"redis-ver") + string_of(b"7.0.15")
    for text in libraries:
        yield bytes((_LIBRARY,)) + length_of(len(text)) + text
    selected = -1
    for database, key, value, deadline_ms, type_ in rows:
        if database != selected:
            selected = database
            yield bytes((_DATABASE,)) + length_of(database)
        if deadline_ms:
            yield struct.pack("<BQ", _UNTIL_MS, deadline_ms)
        yield form_of(type_, value) + string_of(key)
        yield from pieces_of(type_, value)


# -- reading ---------------------------------------------------------------------------------------


class Library(NamedTuple):
    """A library of functions."""

    text: bytes


class OtherKey(NamedTuple):
    """A key whose value has a type that marram does not have, such as "array"."""

    database: int
    key: bytes
    type_name: str


Item = Row | Library | OtherKey


class _FileDecoder(Decoder):
    """A Decoder that refills its buffer from a stream, and keeps a running checksum."""

    def __init__(self, stream: BinaryIO) -> None:
        super().__init__(b"")
        self._stream = stream
        self._before = 0
        self._checksum = 0

    @property
    def offset(self) -> int:
        """The offset in the file of the next byte."""
        return self._before + self._at

    def checksum(self) -> int:
        """Return the CRC-64 of all bytes consumed so far."""
        return crc64(self._data[: self._at], self._checksum)

    def peek(self, size: int) -> bytes:
        """Return the next `size` bytes, or as many as are left, without consuming them."""
        self._fill(size)
        return self._data[:size]

    def is_next(self, expected: bytes) -> bool:
        """Whether these bytes come next. They are not consumed."""
        if len(expected) > len(self._data) - self._at:
            self._fill(len(expected))
        return self._data.startswith(expected, self._at)

    def _fill(self, size: int) -> None:
        """Buffer `size` bytes, or the rest of the stream if that is shorter.

        The stream is read in pieces, so that a damaged length cannot cause a huge allocation.
        """
        self._checksum, self._before = self.checksum(), self.offset
        parts = [self._data[self._at :]]
        missing = size - len(parts[0])
        while missing > 0 and (more := self._stream.read(_READ_BYTES)):
            parts.append(more)
            missing -= len(more)
        self._data, self._at = b"".join(parts), 0


def read_file(stream: BinaryIO) -> Iterator[Item]:
    """Yield the rows, libraries and keys of other types in an RDB file, in the file's order.

    Raises InvalidArgument if it is not an RDB file; or, with the offset, if it is damaged or has an
    unknown encoding. The items yielded before that were well-formed.
    """
    decoder = _FileDecoder(stream)
    head = decoder.peek(_HEAD_BYTES)
    # An append-only log begins with a command or a timestamp, and its manifest with "file ".
    if re.match(rb"\*[0-9]+\r\n|#TS:|file ", head):
        raise InvalidArgument(f"it is part of an append-only log, not an RDB file: {FROM_A_LOG}")
    match = _HEAD.fullmatch(head)
    if match is None:
        raise InvalidArgument("it is not an RDB file: it does not begin with REDIS and a version")
    decoder.take(_HEAD_BYTES)
    decoder.version = int(match[1])
    try:
        yield from _read(decoder)
        _check_rest(decoder)
    except NewerForm as error:
        raise InvalidArgument(
            f"the file is from a newer server than this release knows, or damaged: at byte "
            f"{decoder.offset}, {error}. Import from the running server instead"
        ) from error
    except InvalidArgument:
        raise
    except (ValueError, struct.error) as error:
        raise InvalidArgument(f"the file is damaged at byte {decoder.offset}: {error}") from error


def _read_template(decoder: Decoder) -> None:
    template = decoder.length()
    decoder.templates[template] = decoder.strings(decoder.length())


def _refuse_slot_import(decoder: Decoder) -> None:
    raise InvalidArgument(
        "the file was saved while slots were moving to that server, so it has keys that belong to "
        "another one: save it again after the move"
    )


_Parts = dict[int, Callable[[Decoder], object]]
"""For the opcode of each part that has no keys: the function that consumes it."""

_PARTS: Final[_Parts] = {
    0xF4: lambda decoder: [decoder.length() for _ in range(3)],  # sizes of a slot
    0xF7: skip_module,  # a module's auxiliary data
    0xF8: Decoder.length,  # a key's idle time (LRU)
    0xF9: lambda decoder: decoder.take(1),  # a key's access frequency (LFU)
    _COUNTS: lambda decoder: (decoder.length(), decoder.length()),
}
_REDIS_PARTS: Final[_Parts] = {
    **_PARTS,
    NO_EVICTION: lambda _: None,
    0xF2: _read_template,
    KEY_METADATA: skip_key_metadata,
}
_VALKEY_PARTS: Final[_Parts] = {**_PARTS, 0xF3: _refuse_slot_import}


def _read(decoder: _FileDecoder) -> Iterator[Item]:
    parts = _VALKEY_PARTS if decoder.version >= VALKEY_VERSION else _REDIS_PARTS
    database = deadline_ms = 0
    while (code := decoder.byte()) != _END:
        if code == _DATABASE:
            database = decoder.length()
        elif code == _UNTIL_MS:
            deadline_ms = int.from_bytes(decoder.take(8), "little")
        elif code == _UNTIL_S:
            deadline_ms = 1000 * int.from_bytes(decoder.take(4), "little")
        elif code == _LIBRARY:
            yield Library(decoder.string())
        elif code == _AUX:
            if (decoder.string(), decoder.string()) == (b"aof-base", b"1"):
                raise InvalidArgument(
                    "the file is the base of an append-only log, and lacks the writes since that "
                    f"log's last rewrite. To get them, {FROM_A_LOG}"
                )
        elif code in parts:
            parts[code](decoder)
        else:
            key = decoder.string()
            try:
                type_, value = read_value(code, decoder)
                if decoder.is_next(_KEYDB_DEADLINE):
                    raise OtherType("with KeyDB's expiring members")
            except OtherType as other:
                yield OtherKey(database, key, str(other))
            else:
                yield database, key, value, deadline_ms, type_
            deadline_ms = 0
    if decoder.version < _CHECKSUM_VERSION:
        return
    computed = decoder.checksum()
    stated = int.from_bytes(decoder.take(8), "little")
    if stated not in (0, computed):  # 0: the writer had checksums turned off
        raise ValueError("the checksum is wrong")


def _check_rest(decoder: _FileDecoder) -> None:
    """Raise InvalidArgument if commands or unknown data follow the checksum."""
    rest = decoder.peek(64)
    if rest.startswith(_COMMANDS):
        raise InvalidArgument(
            f"the file is an append-only log, whose commands from byte {decoder.offset} on cannot "
            f"be imported: {FROM_A_LOG}"
        )
    if not _END_MARK.fullmatch(rest):
        raise InvalidArgument(
            f"the RDB data ends at byte {decoder.offset}, but the file goes on. If the rest has no "
            f"keys that you need, import the output of `head -c {decoder.offset} FILE`"
        )
