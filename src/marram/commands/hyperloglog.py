"""PFADD, PFCOUNT and PFMERGE: estimate the number of distinct elements, in 12 KB.

Not here: the format, which is Redis's, and the estimator (hll_registers.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.hll_registers import (
    EMPTY,
    ESTIMATE_AT,
    REGISTERS,
    Damaged,
    Sketch,
    cached,
    estimate,
    is_dense,
    is_sketch,
    merge,
)
from marram.commands.spec import Args, Command, CommandError, Events
from marram.commands.values import string_entry, write
from marram.foundation.coding.batch import Batch, Change, patch
from marram.foundation.coding.entry import Entry
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import OK, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_NO_SKETCH: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
_DAMAGED: Final = "INVALIDOBJ Corrupted HLL object detected"
# With this many changed places, the whole string is logged instead.
_PATCHES_MAX: Final = knob("commands.hyperloglog.patches_max", 16)


def pfadd(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """PFADD key [element [element ...]]."""
    entry = _sketch_at(reader, args[1])
    sketch = Sketch(EMPTY if entry is None else entry.value, reader.thresholds.sparse_sketch_bytes)
    was_dense = is_dense(sketch.data)
    try:
        has_changed = sketch.add(args[2:]) or entry is None
    except Damaged:
        raise CommandError(_DAMAGED) from None
    if not has_changed:
        return 0
    sketch.note_change()
    if was_dense and len(sketch.touched) < _PATCHES_MAX:
        return Batch(1, _patches(reader, args[1], sketch))
    return Batch(1, _stored(reader, args[1], entry, sketch))


def pfcount(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """PFCOUNT key [key ...]. For a single key, the estimate is cached in its value."""
    if len(args) > 2:
        registers, _ = _union(reader, args[1:])
        return _signed(estimate(registers))
    entry = _sketch_at(reader, args[1])
    if entry is None:
        return 0
    found = cached(entry.value)
    if found is not None:
        return found
    merged = bytearray(REGISTERS)
    _merge(merged, entry)
    found = estimate(bytes(merged))
    kept = patch(reader.keyspace, args[1], ESTIMATE_AT, found.to_bytes(8, "little"))
    return Batch(_signed(found), [kept])


def pfmerge(reader: KeyspaceReader, args: Args) -> Batch:
    """PFMERGE destkey [sourcekey [sourcekey ...]]."""
    registers, is_any_dense = _union(reader, args[1:])
    entry = _sketch_at(reader, args[1])
    sketch = Sketch(EMPTY if entry is None else entry.value, reader.thresholds.sparse_sketch_bytes)
    if is_any_dense:
        sketch.make_dense()
    sketch.raise_all(registers)
    sketch.note_change()
    return Batch(OK, _stored(reader, args[1], entry, sketch))


# -- private ---------------------------------------------------------------------------------------


def _sketch_at(reader: KeyspaceReader, key: bytes) -> Entry | None:
    """The HyperLogLog at a key. Raises CommandError, WrongType."""
    entry = string_entry(reader, key)
    if entry is not None and not is_sketch(entry.value):
        raise CommandError(_NO_SKETCH)
    return entry


def _union(reader: KeyspaceReader, keys: Args) -> tuple[bytes, bool]:
    """Return the merged registers of all keys, and whether any of the keys is dense.

    Raises CommandError, WrongType.
    """
    found, is_any_dense = bytearray(REGISTERS), False
    for key in keys:
        entry = _sketch_at(reader, key)
        if entry is not None:
            _merge(found, entry)
            is_any_dense |= is_dense(entry.value)
    return bytes(found), is_any_dense


def _merge(registers: bytearray, entry: Entry) -> None:
    try:
        merge(registers, entry.value)
    except Damaged:
        raise CommandError(_DAMAGED) from None


def _signed(number: int) -> int:
    """Reinterpret an unsigned 64-bit integer as signed, as Redis's reply does."""
    return number if number < 1 << 63 else number - (1 << 64)


def _stored(
    reader: KeyspaceReader, key: bytes, entry: Entry | None, sketch: Sketch
) -> list[Change]:
    return write(reader, key, bytes(sketch.data), 0 if entry is None else entry.deadline_ms)


def _patches(reader: KeyspaceReader, key: bytes, sketch: Sketch) -> list[Change]:
    """Patches for the changed registers, and for the byte that marks the estimate as stale."""
    places = [(ESTIMATE_AT + 7, 1), *((at, 2) for at in sorted(sketch.touched))]
    data = bytes(sketch.data)
    return [patch(reader.keyspace, key, at, data[at : at + size]) for at, size in places]


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(declare, "hyperloglog", since="2.8.9")

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "pfadd",
        pfadd,
        -2,
        "denyoom fast write",
        "key [element...]",
        "Adds elements to a HyperLogLog.",
        access="RW insert",
        events="pfadd",
    ),
    _declare(
        "pfcount",
        pfcount,
        -2,
        "readonly",
        "key...",
        "Estimates how many different elements there were, to about 0.8 %.",
        keys=(1, -1, 1),
        access="RW access",
        events=Events(),
        may_replicate=True,
    ),
    _declare(
        "pfmerge",
        pfmerge,
        -2,
        "denyoom write",
        "destkey [sourcekey...]",
        "Merges HyperLogLogs into one.",
        keys=(1, -1, 1),
        access="RW access insert, RO access",
        events="pfadd",
        keymiss=True,
    ),
)
