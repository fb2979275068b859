"""BITFIELD and BITFIELD_RO: a string as an array of integers of any width up to 64 bits.

Each operation sees what the earlier ones of the same command wrote. The written bytes, a few per
operation, are kept in an overlay on the string, and only they are logged.

As in Redis, the string first grows to hold every field that the command may write. So it grows
even if OVERFLOW FAIL then prevents the write.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.bitmaps import BAD_OFFSET, check_offset
from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, CommandError, integer
from marram.commands.values import check_size, string_entry
from marram.foundation.coding.batch import Batch, Change, patch, put
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_BAD_TYPE: Final = (
    "ERR Invalid bitfield type. Use something like i16 u8. "
    "Note that u64 is not supported but i64 is."
)
_OVERFLOWS: Final = frozenset((b"WRAP", b"SAT", b"FAIL"))
_OPERANDS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
_WIDTHS: Final = {
    b"%b%d" % (kind, width): width
    for kind, most in ((b"i", 64), (b"u", 63))
    for width in range(1, most + 1)
}
"""The types of fields, u1 to u63 and i1 to i64, each with its size in bits."""


class _Field:
    """An integer of `width` bits within the string, from bit `offset` on.

    It overlaps the bytes [start, stop), and `shift` bits of the last one follow it.
    """

    __slots__ = ("is_signed", "shift", "start", "stop", "width")

    def __init__(self, offset: int, width: int, is_signed: bool) -> None:
        self.width: int = width
        self.is_signed: bool = is_signed
        self.start: int = offset >> 3
        self.stop: int = (offset + width + 7) >> 3
        self.shift: int = -(offset + width) & 7


_Operation = tuple[bytes, _Field, int, bytes]
"""(GET, SET or INCRBY; its field; the value or the increment; the rule for an overflow)."""


class _Overlay:
    """A string together with the bytes that this command has written so far."""

    def __init__(self, value: bytes) -> None:
        self._value = value
        self._written: dict[int, int] = {}

    def read(self, field: _Field) -> int:
        """The bytes that a field overlaps, as one integer. Those beyond the end are zeros."""
        covering = 0
        for at in range(field.start, field.stop):
            byte = self._value[at] if at < len(self._value) else 0
            covering = covering << 8 | self._written.get(at, byte)
        return covering

    def write(self, start: int, data: bytes) -> None:
        """Overwrite the bytes from `start` on."""
        for at, byte in enumerate(data, start):
            self._written[at] = byte


def bitfield(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """BITFIELD key [GET ... | SET ... | INCRBY ... | OVERFLOW ...] ..."""
    operations = _parse(args, read_only=False)
    key = args[1]
    entry = string_entry(reader, key)
    value = b"" if entry is None else entry.value
    overlay = _Overlay(value)
    keyspace = reader.keyspace
    changes: list[Change] = []
    size = 0
    for name, field, _, _ in operations:
        if name != b"GET":
            size = max(size, field.stop)
    if size:
        check_size(size)
        if entry is None:
            changes.append(put(keyspace, key, b""))
        if size > len(value):
            # Grow the string first, even if no write follows.
            changes.append(patch(keyspace, key, size, b""))
    replies: list[Reply] = []
    for operation in operations:
        reply, change = _run(overlay, operation, keyspace, key)
        replies.append(reply)
        if change is not None:
            changes.append(change)
    return Batch(replies, changes) if changes else replies


def bitfield_ro(reader: KeyspaceReader, args: Args) -> Reply:
    """BITFIELD_RO key [GET type offset] ..."""
    operations = _parse(args, read_only=True)
    overlay = _Overlay(reader.string(args[1]) or b"")
    return [_value_in(overlay.read(field), field) for _, field, _, _ in operations]


# -- the grammar -----------------------------------------------------------------------------------


def _parse(args: Args, read_only: bool) -> list[_Operation]:
    operations: list[_Operation] = []
    overflow = b"WRAP"
    writes = False
    at = 2
    while at < len(args):
        name = args[at].upper()
        needed = _OPERANDS.get(name, 0)
        if not needed or at + needed >= len(args):
            raise CommandError(SYNTAX)
        if name == b"OVERFLOW":
            overflow = args[at + 1].upper()
            if overflow not in _OVERFLOWS:
                raise CommandError("ERR Invalid OVERFLOW type specified")
        else:
            field = _field(args[at + 1], args[at + 2])
            operand = integer(args[at + 3]) if name != b"GET" else 0
            writes = writes or name != b"GET"
            operations.append((name, field, operand, overflow))
        at += 1 + needed
    if writes and read_only:
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return operations


def _field(type_: bytes, text: bytes) -> _Field:
    """Parse a type, and an offset in bits; "#n" means n times the width. Raises CommandError."""
    width = _WIDTHS.get(type_)
    if width is None:
        raise CommandError(_BAD_TYPE)
    if text.startswith(b"#"):
        offset = integer(text[1:], BAD_OFFSET) * width
    else:
        offset = integer(text, BAD_OFFSET)
    return _Field(check_offset(offset), width, type_.startswith(b"i"))


# -- the operations --------------------------------------------------------------------------------


def _run(
    overlay: _Overlay, operation: _Operation, keyspace: int, key: bytes
) -> tuple[Reply, Change | None]:
    """Run one operation; return its reply, and its change if it writes."""
    name, field, wanted, overflow = operation
    covering = overlay.read(field)
    before = _value_in(covering, field)
    if name == b"GET":
        return before, None
    if name == b"INCRBY":
        wanted += before
    elif not field.is_signed:
        # Convert SET's operand as C does: a negative number becomes huge.
        wanted %= 2**64
    after = _fitted(wanted, field, overflow)
    if after is None:
        return None, None
    if after == before:
        # As in Redis, an unchanged field is not a write, and does not trigger WATCH.
        return before, None
    covering ^= ((before ^ after) & ((1 << field.width) - 1)) << field.shift
    data = covering.to_bytes(field.stop - field.start, "big")
    overlay.write(field.start, data)
    return after if name == b"INCRBY" else before, patch(keyspace, key, field.start, data)


def _value_in(covering: int, field: _Field) -> int:
    """A field's value, from the bytes that it overlaps as one integer."""
    number = covering >> field.shift & ((1 << field.width) - 1)
    if field.is_signed and number >> (field.width - 1):
        number -= 1 << field.width
    return number


def _fitted(wanted: int, field: _Field, overflow: bytes) -> int | None:
    """Apply the overflow rule to `wanted`; return None if it overflows and the rule is FAIL."""
    width = field.width
    low = -(1 << (width - 1)) if field.is_signed else 0
    high = low + (1 << width) - 1
    if low <= wanted <= high:
        return wanted
    if overflow == b"FAIL":
        return None
    if overflow == b"SAT":
        return low if wanted < low else high
    wrapped = wanted % (1 << width)
    return wrapped - (1 << width) if wrapped > high else wrapped


# -- declarations ----------------------------------------------------------------------------------


def _access(args: Args) -> list[str]:
    """BITFIELD writes its key only with SET or INCRBY."""
    writes = {b"SET", b"INCRBY"} & {word.upper() for word in args[2:]}
    return ["RW access update" if writes else "RO access"]


_GET: Final = "GET (get-block: encoding offset)"
_SET: Final = "SET (set-block: encoding offset value:integer)"
_INCRBY: Final = "INCRBY (incrby-block: encoding offset increment:integer)"
_OVERFLOW: Final = "OVERFLOW (overflow-block: WRAP|SAT|FAIL)"
_declare: Final = partial(declare, "bitmap")

COMMANDS: Final = (
    _declare(
        "bitfield",
        bitfield,
        -2,
        "write denyoom",
        f"key [(operation: {_GET}|(write: [{_OVERFLOW}] (write-operation: {_SET}|{_INCRBY})))...]",
        "Reads, stores and adds to integers of any width within a string.",
        since="3.2.0",
        complexity="O(1) for each operation",
        access="RW access update variable_flags",
        find_access=_access,
        events="setbit",
    ),
    _declare(
        "bitfield_ro",
        bitfield_ro,
        -2,
        "readonly fast",
        f"key [{_GET}...]",
        "Reads integers of any width within a string.",
        since="6.0.0",
        complexity="O(1) for each operation",
    ),
)
