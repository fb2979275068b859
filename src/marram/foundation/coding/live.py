"""Live collections: how a map keeps a collection as an object, and how an EDIT changes it.

A map stores a collection as bytes until the first EDIT or read decodes it. From then on the map
stores the object, which is called live, and EDITs change it in place.

A reader that pinned an earlier state must not see these changes, so the object is copied on write.
Its `since` is the batch that created it. If a pin is at least that new, an EDIT changes a copy,
which replaces the object in the map. The two share the elements that have not changed, so the copy
costs little however large they are (native/elements.py).

A large collection is encoded (entry.flat()) and decoded a slice at a time, so that a background
thread can do it without keeping the GIL.

Threading: under the store's lock.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Any, Final

from marram.compiled import state
from marram.errors import LaterFormat
from marram.foundation.coding.collections import (
    ADD,
    SLICE_ELEMENTS,
    Hash,
    List,
    Set,
    SortedSet,
    first_due_of,
    remaining,
    slices,
)
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, TYPE_STRING, Entry, Pause, Stored
from marram.foundation.coding.streams import Stream
from marram.foundation.native.elements import Collection, Op, read_items, read_ops, read_some_ops

_CLASSES: Final = {kind.type: kind for kind in (Hash, List, Set, SortedSet, Stream)}

TYPE_NAMES: Final = {
    TYPE_STRING: "string",
    List.type: "list",
    Set.type: "set",
    SortedSet.type: "zset",
    Hash.type: "hash",
    Stream.type: "stream",
}
"""What Redis calls the types."""
DECODED: Final = 4
"""Roughly how much larger a live value is than its bytes, as a factor."""
_ELEMENT_BYTES: Final = 100  # the most memory that an element needs in addition to its bytes
_COPIES_SHARE: Final = state() == "compiled"
_OP: Final = struct.Struct("<BI")  # kind, count

TYPE_NUMBERS: Final = {name: number for number, name in TYPE_NAMES.items()}


def check_ops(type_: int, ops: bytes) -> None:
    """Raise ValueError unless the ops are valid for the type. Valid ops never fail to apply."""
    check = _class_of(type_).check
    for kind, items in read_ops(ops):
        check(kind, items)


def _class_of(type_: int) -> type[Hash | List | Set | SortedSet | Stream]:
    if type_ == TYPE_STRING:
        raise ValueError("ops must apply to a collection, not to a string")
    if type_ not in _CLASSES:
        raise LaterFormat(f"a value of type {type_}")
    return _CLASSES[type_]


def made_by(type_: int, ops: bytes) -> bytes:
    """Like made_of(), for encoded ops."""
    return made_of(type_, read_ops(ops))


def made_of(type_: int, ops: Iterable[Op]) -> bytes:
    """Apply untrusted ops to an empty collection, and return the bytes of the result.

    Raises ValueError if the ops are invalid for the type, or if the result is empty. Only a
    stream may be stored empty.
    """
    made = _class_of(type_)(0)
    check, take = made.check, made.take
    for kind, items in ops:
        check(kind, items)
        take(kind, items)
    if not made.count() and type_ != Stream.type:
        raise ValueError("a collection must not be empty")
    return bytes(made)


def live_in(entry: Stored | None, type_: int) -> Collection | None:
    """The live collection in a stored value; None if it is not live or has another type."""
    value: object = entry.value if type(entry) is Entry and entry.type == type_ else None
    return value if isinstance(value, Collection) else None


def decoded(entry: Stored | None, type_: int, since: int, pause: Pause | None = None) -> Collection:
    """Return a new live collection with the elements of `entry`; empty unless it has `type_`.

    Changing the result does not change the map. pause: lets other threads run between the slices
    of a large value. Raises ValueError if the stored bytes are damaged.
    """
    value: Any = entry.value if type(entry) is Entry and entry.type == type_ else b""
    if isinstance(value, Collection):
        return value.copy(since)
    made = _CLASSES[type_](since)
    if len(value) < LARGE_COLLECTION_BYTES:
        made.apply(value)
        return made
    # Size the hash table in advance. Growing it in steps would be slower, and the last steps would
    # hold the GIL for a long time.
    kind, count = _OP.unpack_from(value)
    expected = min(count, len(value) // 4) // (1 if type_ == Set.type else 2) if kind == ADD else 0
    for ops in read_slices(type_, value):
        for kind, items in ops:
            made.take(kind, items)
        if expected and made.count() > SLICE_ELEMENTS:
            made.reserve(expected, pause is not None)
            expected = 0
        if pause is not None:
            pause()
    return made


def read_slices(type_: int, value: bytes) -> Iterator[list[Op]]:
    """Like read_ops() of a stored value, but a slice of its elements at a time.

    An op with many items is cut into several of the same kind; a stream's ops stay whole.
    """
    if len(value) < LARGE_COLLECTION_BYTES:
        yield read_ops(value)
        return
    at = 0
    while at < len(value):
        if len(value) - at < _OP.size:
            raise ValueError("an op is cut short")
        kind, count = _OP.unpack_from(value, at)
        if type_ == Stream.type or count < 2:
            ops, at = read_some_ops(value, at, SLICE_ELEMENTS if type_ == Stream.type else 1)
            yield ops
            continue
        at += _OP.size
        # Slices are counted in pairs of items, so that no field is separated from its value.
        for start, stop in slices((count + 1) // 2, len(value)):
            items, at = read_items(value, at, min(2 * stop, count) - 2 * start)
            yield [(kind, items)]


def is_gone(entry: Stored, now_ms: int) -> bool:
    """Whether the key has expired, or is a hash whose fields have all expired."""
    if type(entry) is not Entry:
        return False
    wrapped: Entry = entry
    if 0 < wrapped.deadline_ms <= now_ms:
        return True
    if wrapped.type != Hash.type or not 0 < first_due_of(wrapped.value, Hash.type) <= now_ms:
        return False
    live = live_in(entry, Hash.type)
    fields = decoded(entry, Hash.type, 0) if live is None else live
    assert isinstance(fields, Hash)
    return not remaining(fields, now_ms).count()


def next_due(entry: Stored, now_ms: int) -> int:
    """When the next field of a hash expires, in ms; 0 if none does, or if it is not a hash."""
    if type(entry) is not Entry or not first_due_of(entry.value, entry.type):
        return 0
    live = live_in(entry, Hash.type)
    fields = decoded(entry, Hash.type, 0) if live is None else live
    assert isinstance(fields, Hash)
    return fields.first_due(now_ms)


def edited(entry: Stored | None, type_: int, ops: bytes, sequence: int) -> Entry:
    """Apply an EDIT to a copy of the value, and return it as a new entry with the same deadline."""
    live = decoded(entry, type_, sequence)
    live.apply(ops)
    deadline_ms = entry.deadline_ms if type(entry) is Entry and entry.type == type_ else 0
    # Bypass Entry(), which is interpreted: a signal handler could raise in it, in the middle of a
    # batch.
    return tuple.__new__(Entry, (live, deadline_ms, type_))


def edit_bytes(live: Collection, ops_bytes: int, pinned: int) -> int:
    """Estimate the bytes that an EDIT allocates at once, in addition to its ops.

    An EDIT may have to grow the collection's hash table. In the interpreted build, it also copies
    the whole value if a snapshot has pinned it.
    """
    count = live.count()
    if live.since <= pinned and not _COPIES_SHARE:
        return 2 * len(live) + _ELEMENT_BYTES * count  # type: ignore[arg-type]
    # A hash table grows when it is two thirds full, and its size is a power of two. Each new
    # element takes at least 4 bytes of the ops. The XOR tests whether `then` has more bits than
    # `full`.
    full, then = 3 * count // 2, 3 * (count + ops_bytes // 4) // 2
    return _ELEMENT_BYTES * count if full ^ then > full else 0


def edit_in_place(live: Collection, ops: bytes, pinned: int) -> int | None:
    """Apply an EDIT in place, and return by how many bytes the value grew.

    Returns None and changes nothing if a reader may have pinned the value; use edited() then.
    pinned: the newest pinned position, or -1.
    """
    if live.since <= pinned:
        return None
    before = len(live)  # type: ignore[arg-type]
    live.apply(ops)
    return len(live) - before  # type: ignore[arg-type]
