"""What a map holds for a key: the bytes themselves, or an Entry where there is more to say.

Owns the in-memory shape of a value. A string without a deadline is stored as plain `bytes`: no
wrapper to allocate, and a reader's whole check is `type(stored) is bytes`. Everything else is
an Entry. Either way one dict look-up yields value and deadline together, so a reader without a
lock never pairs the value of one write with the deadline of another.

HOT: an Entry's parts are read by name. Compiled, an index takes five times as long.

Threading: immutable values.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.errors import Error

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else it is inlined
    from marram.foundation.coding.raw import triple

MAX_MS: Final = 2**63 - 1
"""The latest deadline, ms since 1970."""
NEVER_MS: Final = 2**64
"""Later than any deadline."""
TYPE_STRING = 0
"""The value type of plain byte strings. Others follow; numbers are never reused."""

_ZEROS = bytes(64 * 1024)


class WrongType(Error):
    """The key holds a value of another type than the operation needs."""

    def __init__(self, text: str = "the key holds a value of another type") -> None:
        super().__init__(text)


class Entry(NamedTuple):
    """A value with a deadline, or of a type other than string.

    value: a collection that was changed is a live one (collections.py); flat() gives its bytes.
    deadline_ms: when it stops existing, ms since 1970, or 0 for never; type: coding.batch.TYPE_*.
    """

    value: bytes
    deadline_ms: int = 0
    type: int = TYPE_STRING


Stored = bytes | Entry


def stored(value: bytes, deadline_ms: int, type_: int) -> Stored:
    """The cheapest shape that holds all three."""
    if deadline_ms or type_ != TYPE_STRING:
        return triple(Entry, value, deadline_ms, type_)  # type: ignore[no-any-return]
    return value


def entry_of(held: Stored) -> Entry:
    """The same as an Entry, whichever shape it has."""
    if isinstance(held, bytes):
        return triple(Entry, held, 0, TYPE_STRING)  # type: ignore[no-any-return]
    return held


def deadline_of(held: Stored) -> int:
    """Its deadline, or 0."""
    return 0 if type(held) is bytes else held.deadline_ms  # type: ignore[union-attr]


def flat(entry: Entry) -> Entry:
    """The same with its value in bytes."""
    return entry if type(entry.value) is bytes else entry._replace(value=bytes(entry.value))


def by_other_clock(deadline_ms: int, ahead_ms: int) -> int:
    """A deadline for a clock that is so far ahead of the one it is by; 0, for none, stays 0."""
    return min(max(1, deadline_ms + ahead_ms), MAX_MS) if deadline_ms else 0


def is_expired(held: Stored, now_ms: int) -> bool:
    """Whether its deadline has come."""
    return type(held) is not bytes and 0 < held.deadline_ms <= now_ms  # type: ignore[union-attr]


def lasts_until(until_ms: int, held: Stored) -> int:
    """Until when what a reader was shown stays so if nobody writes: its earliest deadline, or 0.

    until_ms: of what it was shown before. Whoever writes on the strength of it looks whether that
    time has come: a deadline that passes is no write.
    """
    deadline_ms = deadline_of(held)
    return min(until_ms, deadline_ms) if until_ms and deadline_ms else until_ms or deadline_ms


def is_string(held: Stored) -> bool:
    """Whether it is a string, and no collection."""
    return isinstance(held, bytes) or held.type == TYPE_STRING


def string_of(held: Stored) -> bytes:
    """The string it is. Raises WrongType."""
    if isinstance(held, bytes):
        return held
    if held.type != TYPE_STRING:
        raise WrongType("the key holds no string")
    return held.value


def patched(held: Stored | None, offset: int, data: bytes) -> Stored:
    """A string with `data` written over it from `offset` on; a gap is zeros, its deadline stays."""
    value, deadline_ms = b"", 0
    if held is not None:
        value, deadline_ms = entry_of(held)[:2]
    before = memoryview(value)  # slices of bytes would copy a large string twice
    zeros, rest = divmod(max(0, offset - len(value)), len(_ZEROS))
    gap = [_ZEROS] * zeros  # so a long one takes no memory beside the string's
    parts: list[bytes | memoryview] = [
        before[:offset],
        *gap,
        _ZEROS[:rest],
        data,
        before[offset + len(data) :],
    ]
    return stored(b"".join(parts), deadline_ms, TYPE_STRING)
