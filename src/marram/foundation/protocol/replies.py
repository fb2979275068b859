"""The types in which commands reply, where a plain Python value is not enough.

Not here: their encoding (resp.py).

A reply is one of
    bytes           bulk string
    int             integer, signed 64 bit
    None            null
    bool            RESP3 boolean; RESP2 integer 1 or 0
    float           RESP3 double; RESP2 bulk string of the same text
    list, tuple     array of replies
    dict            RESP3 map; RESP2 flat array of keys and values
    Bulks           many bulk strings, already encoded; loose() decodes them
    or a class of this module. str is not a reply: the code that makes a text also encodes it.

Threading: immutable values, shared freely.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias, final

from marram.errors import InvalidArgument
from marram.foundation.native.bulks import MAP, SET, Bulks


def text_to_wire(text: str) -> bytes:
    """Encode text as UTF-8. Bytes that "surrogateescape" put into it come out unchanged.

    It never fails, because error texts quote what clients sent.
    """
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:  # a lone surrogate that stands for no byte
        return text.encode("utf-8", "replace")


def wire_to_text(data: bytes) -> str:
    """The inverse of text_to_wire() for any bytes."""
    return data.decode("utf-8", "surrogateescape")


@final
@dataclass(frozen=True, slots=True)
class Simple:
    """A status such as +OK. text: one line. Raises InvalidArgument: CR or LF in the text."""

    text: str
    # HOT: statuses are frequent replies, so each is encoded only once.
    wire: bytes = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if "\r" in self.text or "\n" in self.text:
            raise InvalidArgument(f"a status must be one line, not {self.text!r}")
        object.__setattr__(self, "wire", b"+" + text_to_wire(self.text) + b"\r\n")


@final
@dataclass(frozen=True, slots=True)
class ErrorReply:
    """An error, as a value. text: the code, a space, the message: "ERR syntax error".

    It may contain CR and LF: the encoder strips them at the ends, and makes them blanks inside.
    """

    text: str

    @property
    def code(self) -> str:
        """The first word: ERR, WRONGTYPE, NOAUTH, ..."""
        return self.text.split(" ", 1)[0]

    @property
    def is_full(self) -> bool:
        """Whether it says that the disk is full: the only MISCONF error that is temporary."""
        return self.text.startswith("MISCONF no room")


# HOT: the next four classes are never mutated. They are not frozen, because a frozen dataclass
# is slower to construct.


@final
@dataclass(slots=True)
class SetReply:
    """RESP3 set; RESP2 array. The items are sent as given, without removing duplicates."""

    items: Sequence[Any]


@final
@dataclass(slots=True)
class Pairs:
    """Members with scores, or fields with values. RESP3 array of pairs; RESP2 flat array."""

    items: Sequence[tuple[Reply, Reply]]


@final
@dataclass(slots=True)
class ByKey:
    """Streams with their entries; a stream may occur twice. RESP3 map; RESP2 array of pairs."""

    items: Sequence[tuple[bytes, Reply]]


@final
@dataclass(slots=True)
class Push:
    """RESP3 push (out of band, only at the top level); RESP2 array."""

    items: Sequence[Any]


@final
@dataclass(frozen=True, slots=True)
class Verbatim:
    """Text to be shown as it is: RESP3 verbatim string; RESP2 bulk string.

    format: three letters, "txt" or "mkd". Raises InvalidArgument: not three ASCII letters.
    """

    data: bytes
    format: str = "txt"

    def __post_init__(self) -> None:
        if len(self.format) != 3 or not self.format.isascii() or not self.format.isalpha():
            raise InvalidArgument(
                f"a verbatim format must be three ASCII letters, not {self.format!r}"
            )


@final
@dataclass(frozen=True, slots=True)
class DoubleText:
    """A double that is already formatted: RESP3 double; RESP2 bulk string."""

    digits: bytes


@final
@dataclass(frozen=True, slots=True)
class Unframed:
    """Bytes that are sent without any framing: SYNC sends a file between replies."""

    data: bytes


@final
class NullArray:
    """The null that RESP2 writes *-1 (a timed-out BLPOP, an aborted EXEC); RESP3 null."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "NULL_ARRAY"


@final
class NoReply:
    """No bytes at all."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "NO_REPLY"


Reply: TypeAlias = (
    bytes
    | int
    | float
    | list[Any]
    | tuple[Any, ...]
    | dict[Any, Any]
    | Simple
    | ErrorReply
    | SetReply
    | Pairs
    | Bulks
    | ByKey
    | Push
    | Verbatim
    | DoubleText
    | Unframed
    | NullArray
    | NoReply
    | None
)


def loose(reply: Bulks) -> list[bytes] | SetReply | dict[bytes, bytes]:
    """Return already encoded bulk strings as an ordinary list, set or map reply."""
    items = reply.items
    if reply.kind == MAP:
        return dict(zip(items[::2], items[1::2], strict=True))
    return SetReply(items) if reply.kind == SET else items


NULL_ARRAY: Final = NullArray()
NO_REPLY: Final = NoReply()
CLOSING_PUSH: Final = Push([b"closing"])
"""A server's last message to a handle. It promises that no unanswered request has run."""

OK: Final = Simple("OK")
PONG: Final = Simple("PONG")
QUEUED: Final = Simple("QUEUED")
RESET: Final = Simple("RESET")
