"""gRPC's format on top of HTTP/2: a request's headers, the framing of messages, and the status.

It follows "gRPC over HTTP2" (doc/PROTOCOL-HTTP2.md in gRPC's repository).

    request   headers, then messages, then the end of the stream
    response  headers, then messages, then trailers with the status; or only the trailers
    message   a byte that is 1 if it is compressed, four bytes of length, and the protobuf

Everything that a client can get wrong raises Failure, and nothing else.

Not here: HTTP/2 itself (http2.py), and what a message means.
Threading: no I/O and no shared state.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Final
from urllib.parse import quote_from_bytes

from marram.errors import Error

Headers = list[tuple[bytes, bytes]]

METADATA_BYTES: Final = 16 << 10
"""The limit on a request's headers. Each counts with 32 bytes more, as in HTTP/2."""

_PREFIX: Final = struct.Struct(">BI")
# Besides one message of the largest allowed size, this many bytes may wait to be read.
_BACKLOG_BYTES: Final = 64 << 10
# One step of decompression reads this much at most.
_INFLATE_STEP_BYTES: Final = 1024
# One step makes this much at most. A call that finds no room drops its pieces, and long ones would
# leave holes in the heap that later pieces don't fit into.
_PIECE_BYTES: Final = 32 << 10
# zlib's `wbits` for each grpc-encoding.
_WINDOW_BITS: Final = {b"deflate": zlib.MAX_WBITS, b"gzip": 16 + zlib.MAX_WBITS}
# gRPC-Web's type begins like gRPC's, but its clients would find no status in our responses.
_CONTENT_TYPE: Final = re.compile(rb"application/grpc($|[+;])")
_TIMEOUT: Final = re.compile(rb"([0-9]{1,10})([HMSmun])")  # some clients exceed gRPC's 8 digits
# These are protobuf's wire types. The two others begin and end a group, and have no bytes.
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
_UNITS_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
# Percent-encoding may triple a text, and clients accept 8 KiB of trailers.
_TEXT_BYTES: Final = 2000
_UNENCODED: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_ABOUT_RESPONSE: Final = [
    (b"content-type", b"application/grpc"),
    (b"grpc-accept-encoding", b"identity,deflate,gzip"),
]

HEAD: Final[Headers] = [(b":status", b"200"), *_ABOUT_RESPONSE]
"""The headers with which every response begins."""
SUCCESS: Final[Headers] = [(b"grpc-status", b"0")]
"""The trailers of a call that has succeeded."""


class Status(IntEnum):
    """The status codes of gRPC with which a call can fail here."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class Failure(Error):
    """A call ends with `status`.

    metadata: further trailers.
    http_status: not 200 if the request is not gRPC, so that its client sees an error too.
    """

    def __init__(
        self,
        status: Status,
        text: str,
        metadata: Mapping[str, str] | None = None,
        *,
        http_status: int = 200,
    ) -> None:
        super().__init__(text)
        self.status = status
        self.head: Headers = [(b":status", b"%d" % http_status), *_ABOUT_RESPONSE]
        # HTTP/2 forbids spaces at either end of a value.
        cut = text.encode(errors="replace")[:_TEXT_BYTES].decode(errors="ignore").strip(" ")
        self.trailers: Headers = [
            (b"grpc-status", b"%d" % status),
            (b"grpc-message", quote_from_bytes(cut.encode(), _UNENCODED).encode()),
            *encode_metadata(metadata or {}),
        ]


class MetadataTooLarge(Failure):
    """A request's headers exceed METADATA_BYTES."""

    def __init__(self, size: int) -> None:
        text = f"the metadata have {size} bytes, but must have at most {METADATA_BYTES}"
        super().__init__(Status.RESOURCE_EXHAUSTED, text)


class Request:
    """A request's headers.

    path: "/package.Service/Method". timeout_s: None without a deadline.
    encoding: the compression of those messages that are marked as compressed.
    metadata: the values of `authorization`, and of the names that begin with "x-marram-".
    """

    __slots__ = ("encoding", "metadata", "path", "timeout_s")

    def __init__(self) -> None:
        self.path = b""
        self.timeout_s: float | None = None
        self.encoding = b"identity"
        self.metadata: dict[str, list[str]] = {}


def read_request(headers: Sequence[tuple[bytes, bytes]]) -> Request:
    """Parse a request's headers. Raises Failure."""
    request, size = Request(), 0
    content_type, method, timeout = b"", b"", None
    for name, value in headers:
        size += len(name) + len(value) + 32
        if name == b":path":
            request.path = value
        elif name == b":method":
            method = value
        elif name == b"content-type":
            content_type = value
        elif name == b"grpc-timeout":
            timeout = value
        elif name == b"grpc-encoding":
            request.encoding = value
        elif name == b"authorization" or name.startswith(b"x-marram-"):
            values = request.metadata.setdefault(name.decode("latin-1"), [])
            values.append(value.decode("latin-1"))
    if size > METADATA_BYTES:
        raise MetadataTooLarge(size)
    if content_type != b"application/grpc" and not _CONTENT_TYPE.match(content_type):
        text = "this port serves gRPC: the content-type must be application/grpc"
        raise Failure(Status.INTERNAL, text, http_status=415)
    if method != b"POST":
        raise Failure(Status.INTERNAL, "the HTTP method must be POST", http_status=405)
    if timeout is not None:
        request.timeout_s = _read_timeout_s(timeout)
    return request


def _read_timeout_s(text: bytes) -> float:
    if (match := _TIMEOUT.fullmatch(text)) is None:
        raise Failure(Status.INTERNAL, "grpc-timeout must be a number and a unit, such as 250m")
    return int(match[1]) * _UNITS_S[match[2]]


def encode_metadata(metadata: Mapping[str, str]) -> Headers:
    """Return a response's metadata as headers."""
    return [(name.lower().encode(), value.encode()) for name, value in metadata.items()]


def prefix_of(message: bytes) -> bytes:
    """Return the five bytes that precede a message. The server compresses none."""
    return _PREFIX.pack(0, len(message))


def has_more_fields(message: bytes, most: int) -> bool:
    """Whether a protobuf message has more than `most` fields. Each repetition counts as one.

    It builds no object, and stops at the limit. A malformed message is left to its parser.
    """
    at, end = 0, len(message)
    try:
        for _ in range(most):
            # HOT: if there are many fields, each has a tag of one byte, and a length of one or two.
            if message[at] & 0x87 == _LENGTH_DELIMITED:
                if (size := message[at + 1]) < 0x80:
                    at += size + 2
                    continue
                if (high := message[at + 2]) < 0x80:
                    at += size - 0x80 + (high << 7) + 3
                    continue
            tag, at = _read_varint(message, at)
            if tag & 7 in (_VARINT, _LENGTH_DELIMITED):
                size, at = _read_varint(message, at)
                at += size if tag & 7 == _LENGTH_DELIMITED else 0
            else:
                at += _FIXED_BYTES.get(tag & 7, 0)
    except IndexError:
        return False
    return at < end


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return a varint's value, and where it ends. Raises IndexError if it has no end."""
    value = 0
    for shift in range(0, 70, 7):
        byte = data[at]
        value |= (byte & 0x7F) << shift
        at += 1
        if byte < 0x80:
            return value, at
    raise IndexError("a varint must have at most 10 bytes")


class MessageDecoder:
    """Splits a request's bytes into messages.

    A message above max_bytes is refused by its prefix, before its bytes arrive. A compressed one is
    refused as soon as it has expanded beyond max_bytes.

    announced_bytes: the length of the message at the front, once its prefix has arrived.
    """

    __slots__ = ("_buffer", "_encoding", "_end", "_max_bytes", "announced_bytes")

    def __init__(self, max_bytes: int, encoding: bytes) -> None:
        self._max_bytes = max_bytes
        self._encoding = encoding
        self._buffer = bytearray()
        self._end = 0  # where feed() has found the first message to end, or 0
        self.announced_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether every byte so far was part of a message that has been taken."""
        return not self._buffer

    def feed(self, data: bytes) -> bool:
        """Add bytes, and return whether a message is complete. Raises Failure."""
        self._buffer += data
        self._end = self._end_of_message()
        if len(self._buffer) > self._max_bytes + _BACKLOG_BYTES:
            text = "too many messages wait to be read; receive the replies before sending more"
            raise Failure(Status.RESOURCE_EXHAUSTED, text)
        return self._end > 0

    def take(self) -> tuple[bytes, bool] | None:
        """Remove the next message, and return (its bytes, whether they are compressed).

        Returns None if it is not complete. Raises Failure.
        """
        if not (end := self._end or self._end_of_message()):
            return None
        self._end = 0
        taken = bytes(memoryview(self._buffer)[_PREFIX.size : end]), self._buffer[0] == 1
        del self._buffer[:end]
        return taken

    def inflate(self, data: bytes) -> Iterator[bytes]:
        """Yield a compressed message in pieces, each of which is quick to make. Raises Failure."""
        if self._encoding == b"identity":
            raise Failure(Status.INTERNAL, "a compressed message needs the header grpc-encoding")
        if self._encoding not in _WINDOW_BITS:
            raise Failure(Status.UNIMPLEMENTED, "grpc-encoding must be gzip, deflate or identity")
        inflater, room = zlib.decompressobj(_WINDOW_BITS[self._encoding]), self._max_bytes
        steps = (
            data[start : start + _INFLATE_STEP_BYTES]
            for start in range(0, len(data), _INFLATE_STEP_BYTES)
        )
        while step := inflater.unconsumed_tail or next(steps, b""):
            try:
                piece = inflater.decompress(step, _PIECE_BYTES)
            except zlib.error as error:
                raise Failure(Status.INTERNAL, f"cannot decompress the message: {error}") from None
            room -= len(piece)
            if room < 0:
                raise self._too_large("the message expands to too many")
            if inflater.unused_data:
                raise Failure(Status.INTERNAL, "the message goes on after its compressed data")
            yield piece
        if not inflater.eof:
            raise Failure(Status.INTERNAL, "the compressed message is cut short")

    def _end_of_message(self) -> int:
        """Return where the first message ends in the buffer; 0 if it is not complete."""
        if len(self._buffer) < _PREFIX.size:
            return 0
        flag, size = _PREFIX.unpack_from(self._buffer)
        if flag > 1:
            raise Failure(Status.INTERNAL, f"a message's first byte must be 0 or 1, not {flag}")
        if size > self._max_bytes:
            raise self._too_large(f"the message has {size}")
        self.announced_bytes = size
        end: int = _PREFIX.size + size
        return end if end <= len(self._buffer) else 0

    def _too_large(self, what: str) -> Failure:
        return Failure(Status.RESOURCE_EXHAUSTED, f"{what} bytes; the limit is {self._max_bytes}")
