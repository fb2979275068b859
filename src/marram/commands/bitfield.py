"""BITFIELD and BITFIELD_RO: a string as an array of integers of any width up to 64 bits.

Each operation sees what the earlier ones of the same command wrote. The written bytes, a few per
operation, are kept in an overlay on the string, and only they are logged.

As in Redis, the string first grows to hold every field that the command may write. So it grows
even if OVERFLOW FAIL then prevents the write.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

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


class _Field(NamedTuple):
    """An integer within the string. offset: its first bit. width: its size in bits."""

    offset: int
    width: int
    signed: bool

    @property
    def last_byte(self) -> int:
        return (self.offset + self.width - 1) >> 3


class _Operation(NamedTuple):
    name: bytes  # GET, SET or INCRBY
    field: _Field
    operand: int  # the value of SET, or the increment of INCRBY
    overflow: bytes


class _Overlay:
    """A string together with the bytes that this command has written so far."""

    def __init__(self, value: bytes) -> None:
        self._value = value
        self._written: dict[int, int] = {}

    def read(self, start: int, stop: int) -> bytes:
        """The bytes [start, stop), zeros beyond the end."""
        data = bytearray(self._value[start:stop].ljust(stop - start, b"\0"))
        for at in range(start, stop):
            if at in self._written:
                data[at - start] = self._written[at]
        return bytes(data)

    def write(self, start: int, data: bytes) -> None:
        """Overwrite the bytes from `start` on."""
        self._written.update(enumerate(data, start))


def bitfield(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """BITFIELD key [GET ... | SET ... | INCRBY ... | OVERFLOW ...] ..."""
    operations = _parse(args, read_only=False)
    key = args[1]
    entry = string_entry(reader, key)
    value = b"" if entry is None else entry.value
    overlay = _Overlay(value)
    keyspace = reader.keyspace
    changes: list[Change] = []
    writes = [operation.field for operation in operations if operation.name != b"GET"]
    if writes:
        size = max(field.last_byte for field in writes) + 1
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
    return [_get(overlay, operation.field)[0] for operation in operations]


# -- the grammar -----------------------------------------------------------------------------------


def _parse(args: Args, *, read_only: bool) -> list[_Operation]:
    operations: list[_Operation] = []
    overflow = b"WRAP"
    writes = False
    words = iter(args[2:])
    left = len(args) - 2
    for given in words:
        name = given.upper()
        needed = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}.get(name)
        if needed is None or left <= needed:
            raise CommandError(SYNTAX)
        left -= needed + 1
        if name == b"OVERFLOW":
            overflow = next(words).upper()
            if overflow not in _OVERFLOWS:
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        width, signed = _type(next(words))
        field = _Field(_offset(next(words), width), width, signed)
        operand = integer(next(words)) if name != b"GET" else 0
        writes = writes or name != b"GET"
        operations.append(_Operation(name, field, operand, overflow))
    if writes and read_only:
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return operations


def _type(text: bytes) -> tuple[int, bool]:
    """Parse a type, u1 to u63 or i1 to i64, into (width, signed). Raises CommandError."""
    signed = text[:1] == b"i"
    width = integer(text[1:], _BAD_TYPE) if text[:1] in (b"i", b"u") else 0
    if not 1 <= width <= (64 if signed else 63):
        raise CommandError(_BAD_TYPE)
    return width, signed


def _offset(text: bytes, width: int) -> int:
    """Parse an offset in bits; "#n" means n times the width. Raises CommandError."""
    if text[:1] == b"#":
        return check_offset(integer(text[1:], BAD_OFFSET) * width)
    return check_offset(integer(text, BAD_OFFSET))


# -- the operations --------------------------------------------------------------------------------


def _run(
    overlay: _Overlay, operation: _Operation, keyspace: int, key: bytes
) -> tuple[Reply, Change | None]:
    """Run one operation; return its reply, and its change if it writes."""
    field = operation.field
    before, covering = _get(overlay, field)
    if operation.name == b"GET":
        return before, None
    adds = operation.name == b"INCRBY"
    wanted = before + operation.operand if adds else _as_field_sees(operation.operand, field)
    after = _fitted(wanted, field, operation.overflow)
    if after is None:
        return None, None
    if after == before:
        # As in Redis, an unchanged field is not a write, and does not trigger WATCH.
        return before, None
    start = field.offset >> 3
    size = field.last_byte + 1 - start
    shift = (field.last_byte + 1) * 8 - field.offset - field.width
    mask = (1 << field.width) - 1
    data = (covering & ~(mask << shift) | (after & mask) << shift).to_bytes(size, "big")
    overlay.write(start, data)
    return after if adds else before, patch(keyspace, key, start, data)


def _get(overlay: _Overlay, field: _Field) -> tuple[int, int]:
    """Return a field's value, and all bytes that it overlaps as one integer."""
    stop = field.last_byte + 1
    covering = int.from_bytes(overlay.read(field.offset >> 3, stop), "big")
    number = covering >> (stop * 8 - field.offset - field.width) & ((1 << field.width) - 1)
    if field.signed and number >> (field.width - 1):
        number -= 1 << field.width
    return number, covering


def _as_field_sees(operand: int, field: _Field) -> int:
    """Convert SET's operand as C does: for an unsigned field, a negative number becomes huge."""
    return operand if field.signed else operand % 2**64


def _fitted(wanted: int, field: _Field, overflow: bytes) -> int | None:
    """Apply the overflow rule to `wanted`; return None if it overflows and the rule is FAIL."""
    width = field.width
    low, high = (
        (-(1 << (width - 1)), (1 << (width - 1)) - 1) if field.signed else (0, (1 << width) - 1)
    )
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
