"""Commands that count: INCR, DECR, INCRBY, DECRBY, INCRBYFLOAT.

A counter is a string that holds a signed 64-bit integer in decimal. Changing it keeps the key's
deadline.

Not here: the arithmetic of INCRBYFLOAT (long_double.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands import long_double
from marram.commands.grammar import declare
from marram.commands.spec import NOT_A_FLOAT, Args, CommandError, integer
from marram.commands.values import string_entry
from marram.foundation.coding.batch import Batch, put_of
from marram.foundation.coding.entry import deadline_of, string_of
from marram.foundation.native.digits import decimal
from marram.storage.store.keyspace_reader import KeyspaceReader

_MIN: Final = -(2**63)
_MAX: Final = 2**63 - 1

_INFINITE: Final = "ERR increment would produce NaN or Infinity"


def incr(reader: KeyspaceReader, args: Args) -> Batch:
    """INCR key."""
    return _add(reader, args[1], 1)


def decr(reader: KeyspaceReader, args: Args) -> Batch:
    """DECR key."""
    return _add(reader, args[1], -1)


def incrby(reader: KeyspaceReader, args: Args) -> Batch:
    """INCRBY key increment."""
    return _add(reader, args[1], integer(args[2]))


def decrby(reader: KeyspaceReader, args: Args) -> Batch:
    """DECRBY key decrement."""
    decrement = integer(args[2])
    if decrement == _MIN:
        raise CommandError("ERR decrement would overflow")
    return _add(reader, args[1], -decrement)


def _add(reader: KeyspaceReader, key: bytes, increment: int) -> Batch:
    entry = reader.stored(key)
    before = at_ms = 0
    # HOT: a string without a deadline is stored as plain bytes.
    if type(entry) is bytes:
        before = integer(entry)
    elif entry is not None:
        before, at_ms = integer(string_of(entry)), deadline_of(entry)
    # Check for overflow before adding, because the compiled addition has only 64 bits.
    if before > _MAX - increment if increment > 0 else before < _MIN - increment:
        raise CommandError("ERR increment or decrement would overflow")
    count = before + increment
    return put_of(count, reader.keyspace, key, decimal(b"", count, b""), at_ms)


def incrbyfloat(reader: KeyspaceReader, args: Args) -> Batch:
    """INCRBYFLOAT key increment."""
    entry = string_entry(reader, args[1])
    # Parse both texts before checking for infinity, so that a malformed one is reported first.
    number = long_double.ZERO if entry is None else _number(entry.value)
    increment = _number(args[2])
    if number is None or increment is None:
        raise CommandError(_INFINITE)
    try:
        text = long_double.to_text(long_double.add(number, increment))
    except long_double.Infinite:
        raise CommandError(_INFINITE) from None
    at_ms = 0 if entry is None else entry.deadline_ms
    return put_of(text, reader.keyspace, args[1], text, at_ms)


def _number(text: bytes) -> long_double.Number | None:
    """The number, or None for an infinity. Raises CommandError."""
    try:
        return long_double.parse(text)
    except long_double.Infinite:
        return None
    except ValueError:
        raise CommandError(NOT_A_FLOAT) from None


# -- declarations ----------------------------------------------------------------------------------


_declare: Final = partial(declare, "string")

COMMANDS: Final = (
    _declare(
        "incr",
        incr,
        2,
        "denyoom fast write",
        "key",
        "Adds one to a counter.",
        access="RW access update",
        events="incrby",
    ),
    _declare(
        "decr",
        decr,
        2,
        "denyoom fast write",
        "key",
        "Subtracts one from a counter.",
        access="RW access update",
        events="incrby",
    ),
    _declare(
        "incrby",
        incrby,
        3,
        "denyoom fast write",
        "key increment:integer",
        "Adds an integer to a counter.",
        access="RW access update",
        events="incrby",
    ),
    _declare(
        "decrby",
        decrby,
        3,
        "denyoom fast write",
        "key decrement:integer",
        "Subtracts an integer from a counter.",
        access="RW access update",
        events="incrby",
    ),
    _declare(
        "incrbyfloat",
        incrbyfloat,
        3,
        "denyoom fast write",
        "key increment",
        "Adds a decimal fraction to a number.",
        since="2.6.0",
        access="RW access update",
        events="incrbyfloat",
    ),
)
