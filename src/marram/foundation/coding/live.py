"""Live collections in a map: which class a type has, and how an EDIT changes what a key holds.

A map holds a collection as its bytes until the first EDIT or reader makes an object of it, and as
that object from then on.

L1  whoever pinned an earlier state does not see a change. `since` is the batch that made the
    object: if a pin is as new, a copy is changed in its place.

Threading: under the store's lock.
"""

from __future__ import annotations

from typing import Any, Final

from marram.errors import LaterFormat
from marram.foundation.coding.collections import Hash, List, Set, SortedSet, first_due_of, remaining
from marram.foundation.coding.entry import TYPE_STRING, Entry, Stored
from marram.foundation.coding.streams import Stream
from marram.foundation.native.elements import Collection, read_steps

_CLASSES: Final = {kind.type: kind for kind in (Hash, List, Set, SortedSet, Stream)}

TYPE_NAMES: Final = {
    TYPE_STRING: "string", List.type: "list", Set.type: "set", SortedSet.type: "zset",
    Hash.type: "hash", Stream.type: "stream",
}  # fmt: skip
"""What Redis calls the types."""
DECODED: Final = 4
"""How many times its bytes a live value takes, about."""
_ELEMENT_BYTES: Final = 100  # what an element takes beside its bytes, at the most

TYPE_NUMBERS: Final = {name: number for number, name in TYPE_NAMES.items()}


def check_steps(type_: int, steps: bytes) -> None:
    """Raises ValueError: they are no steps of a value of that type (collections.py V3)."""
    of_type = _CLASSES.get(type_)
    if type_ == TYPE_STRING:
        raise ValueError("a string has no steps")
    if of_type is None:
        raise LaterFormat(f"a value of type {type_}")
    for kind, items in read_steps(steps):
        of_type.check(kind, items)


def made_by(type_: int, steps: bytes) -> bytes:
    """The bytes of the collection that steps from outside make.

    Raises ValueError: they are no steps of that type, or make an empty one, which no key holds.
    """
    check_steps(type_, steps)
    made = _CLASSES[type_](0)
    made.apply(steps)
    if not made.count() and type_ != Stream.type:
        raise ValueError("a collection has elements")
    return bytes(made)


def live_in(held: Stored | None, type_: int) -> Collection | None:
    """The live value of that type in what a key holds, if it is one."""
    value: object = held.value if type(held) is Entry and held.type == type_ else None
    return value if isinstance(value, Collection) else None


def decoded(held: Stored | None, type_: int, since: int) -> Collection:
    """A live value that is nobody else's: of what a key holds, or an empty one.

    Raises ValueError: what it holds is damaged.
    """
    value: Any = held.value if type(held) is Entry and held.type == type_ else b""
    if isinstance(value, Collection):
        return value.copy(since)
    made = _CLASSES[type_](since)
    made.apply(value)
    return made


def is_gone(held: Stored, now_ms: int) -> bool:
    """Whether its deadline has come, or those of all fields of a hash: then nothing is there."""
    if type(held) is not Entry:
        return False
    entry: Entry = held
    if 0 < entry.deadline_ms <= now_ms:
        return True
    if entry.type != Hash.type or not 0 < first_due_of(entry.value, Hash.type) <= now_ms:
        return False
    live = live_in(held, Hash.type)
    fields = decoded(held, Hash.type, 0) if live is None else live
    assert isinstance(fields, Hash)
    return not remaining(fields, now_ms).count()


def next_due(held: Stored, now_ms: int) -> int:
    """When the next field of a hash will be past its deadline, ms; 0: never, or it is no hash."""
    if type(held) is not Entry or not first_due_of(held.value, held.type):
        return 0
    live = live_in(held, Hash.type)
    fields = decoded(held, Hash.type, 0) if live is None else live
    assert isinstance(fields, Hash)
    return fields.first_due(now_ms)


def edited(held: Stored | None, type_: int, steps: bytes, sequence: int) -> Entry:
    """What a key holds after an EDIT, as a new entry; its deadline stays."""
    live = decoded(held, type_, sequence)
    live.apply(steps)
    deadline_ms = held.deadline_ms if type(held) is Entry and held.type == type_ else 0
    return Entry(live, deadline_ms, type_)  # type: ignore[arg-type]


def edit_bytes(live: Collection, steps_bytes: int, pinned: int) -> int:
    """About what an EDIT of so many bytes allocates at once beside these: for a copy, if somebody
    pinned the value as it is, or where a large table of elements is full.
    """
    count = live.count()
    if live.since <= pinned:
        return 2 * len(live) + _ELEMENT_BYTES * count  # type: ignore[arg-type]
    # A hash table is full at two thirds of a power of two; an element has 4 bytes at least.
    full, then = 3 * count // 2, 3 * (count + steps_bytes // 4) // 2
    return _ELEMENT_BYTES * count if full ^ then > full else 0


def edit_in_place(live: Collection, steps: bytes, pinned: int) -> int | None:
    """Change a live value where it is; how many bytes more it takes.

    None: it is to be edited(), as somebody may see it as it is. pinned: the newest position that is
    pinned, or -1.
    """
    if live.since <= pinned:
        return None
    before = len(live)  # type: ignore[arg-type]
    live.apply(steps)
    return len(live) - before  # type: ignore[arg-type]
