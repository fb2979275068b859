"""The kinds of fields that messages are made of, each with how it is written and read.

Numbers are little-endian. Reading is strict: it raises ValueError for any bytes that writing would
not have produced, and for a number above NUMBER_MAX.

Not here: which fields a message has, and the frame around it (encoding.py).
Threading: frozen values. A FieldDecoder belongs to one call.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from itertools import pairwise
from struct import calcsize
from typing import Any, Final

from marram.cluster.replication.messages import (
    ID_BYTES,
    MARKS_MAX,
    NONCE_BYTES,
    NUMBER_MAX,
    PROOF_BYTES,
    ROUTE_MAX,
    TEXT_BYTES_MAX,
)
from marram.storage.store.history import Mark

_NO_INDEX: Final = 255


class FieldDecoder:
    """The body of a message, read from its start. left: how many bytes are unread."""

    __slots__ = ("_body", "left")

    def __init__(self, body: bytes) -> None:
        self._body = body
        self.left: int = len(body)

    def take(self, size: int) -> bytes:
        """The next bytes. Raises ValueError if there are fewer."""
        if size > self.left:
            raise ValueError("the message is cut short")
        at = len(self._body) - self.left
        self.left -= size
        return self._body[at : at + size]


@dataclass(frozen=True, slots=True)
class Field:
    """How one kind of field is written and read. size: in bytes; 0 if the size varies.

    code: the format character for `struct`, if the field is a number or a flag; otherwise "".
    """

    write: Callable[[Any], bytes]
    read: Callable[[FieldDecoder], Any]
    size: int = 0
    code: str = ""


def _number(code: str) -> Field:
    size, signed = calcsize("<" + code), code.islower()

    def read(decoder: FieldDecoder) -> int:
        number = int.from_bytes(decoder.take(size), "little", signed=signed)
        if number > NUMBER_MAX:
            raise ValueError(f"the number {number} must be below 2**63")
        return number

    return Field(lambda number: number.to_bytes(size, "little", signed=signed), read, size, code)


U8, U16, U32, U64, I64 = map(_number, "BHIQq")


def _fixed(size: int) -> Field:
    return Field(lambda data: data.ljust(size, b"\0")[:size], lambda r: r.take(size), size)


ID, NONCE, PROOF = _fixed(ID_BYTES), _fixed(NONCE_BYTES), _fixed(PROOF_BYTES)


def _sized(length: Field, limit: int = NUMBER_MAX) -> Field:
    """Return a field of length-prefixed bytes."""

    def read(decoder: FieldDecoder) -> bytes:
        if (size := length.read(decoder)) > limit:
            raise ValueError(f"a text must be at most {limit} bytes long, not {size}")
        return decoder.take(size)

    return Field(lambda data: length.write(len(data)) + data, read)


SHORT_BYTES, LONG_BYTES = _sized(U16, TEXT_BYTES_MAX), _sized(U32)
REST: Final = Field(bytes, lambda decoder: decoder.take(decoder.left))
"""All bytes up to the body's end."""


def one_of(enum: type[IntEnum]) -> Field:
    """A member of an enum, in one byte."""
    return Field(U8.write, lambda decoder: enum(U8.read(decoder)), 1)


def _read_flag(decoder: FieldDecoder) -> bool:
    if (number := U8.read(decoder)) > 1:
        raise ValueError("a flag must be 0 or 1")
    return bool(number)


FLAG: Final = Field(U8.write, _read_flag, 1, "?")


def _write_text(text: str) -> bytes:
    printable = "".join(char if char.isprintable() else "?" for char in text)
    return SHORT_BYTES.write(printable.encode()[:TEXT_BYTES_MAX].decode("utf-8", "ignore").encode())


def _read_text(decoder: FieldDecoder) -> str:
    text: str = SHORT_BYTES.read(decoder).decode()
    if not text.isprintable():
        raise ValueError("a text must be printable")
    return text


TEXT: Final = Field(_write_text, _read_text)
"""Printable text, truncated to TEXT_BYTES_MAX.

The text ends up in logs and replies, where control characters could forge a line.
"""

TIP: Final = Field(
    lambda tip: U64.write(tip[0]) + U64.write(tip[1]), lambda r: (U64.read(r), U64.read(r))
)
MARK: Final = Field(
    lambda mark: U64.write(mark.epoch) + U64.write(mark.sequence) + U32.write(mark.chain),
    lambda decoder: Mark(U64.read(decoder), U64.read(decoder), U32.read(decoder)),
)


def _read_marks(decoder: FieldDecoder) -> tuple[Mark, ...]:
    marks = [MARK.read(decoder)]
    while decoder.left and len(marks) < MARKS_MAX:
        marks.append(MARK.read(decoder))
    if any(one.sequence >= other.sequence for one, other in pairwise(marks)):
        raise ValueError("the marks must be in ascending order")
    return tuple(marks)


MARKS: Final = Field(lambda marks: b"".join(map(MARK.write, marks)), _read_marks)
"""1 to MARKS_MAX ascending marks, up to the body's end."""


def _read_index(decoder: FieldDecoder) -> int | None:
    index: int = U8.read(decoder)
    if MARKS_MAX <= index != _NO_INDEX:
        raise ValueError(f"the index of a mark must be below {MARKS_MAX}, not {index}")
    return None if index == _NO_INDEX else index


INDEX: Final = Field(lambda index: U8.write(_NO_INDEX if index is None else index), _read_index)
"""The index of one of MARKS, or None."""


def _read_optional(decoder: FieldDecoder) -> int | None:
    is_there, number = FLAG.read(decoder), U64.read(decoder)
    if number and not is_there:
        raise ValueError("an optional number that is flagged as absent must be 0")
    return number if is_there else None


OPTIONAL: Final = Field(lambda n: FLAG.write(n is not None) + U64.write(n or 0), _read_optional)
"""A number, or None."""


def _write_route(route: tuple[bytes, ...]) -> bytes:
    return U8.write(min(len(route), ROUTE_MAX)) + b"".join(route[:ROUTE_MAX])


def _read_route(decoder: FieldDecoder) -> tuple[bytes, ...]:
    if (count := U8.read(decoder)) > ROUTE_MAX:
        raise ValueError(f"a route must have at most {ROUTE_MAX} servers, not {count}")
    return tuple(ID.read(decoder) for _ in range(count))


ROUTE: Final = Field(_write_route, _read_route)
"""Run ids, cut to ROUTE_MAX."""
