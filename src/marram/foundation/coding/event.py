"""What the change feed tells: one change of a key, or of a range of keys, and where it stands.

Owns events, their positions and how a batch becomes events; not who reads a log (store/feed.py).

E1  applied to a copy of the keys, in order, the events of a keyspace keep the copy equal to it.
E2  after any event's position the feed goes on with the next event: none is missed, none told
    twice.
E3  keys that move between groups have not changed: the batches that bring them, or take them away,
    begin with a change of MOVED_KEY, and are not told.
E4  where a feed has to go on in another group is in the log as well, for those who ask (GIVEN_KEY,
    TAKEN_KEY): all changes that a group takes over stand before the position that it names.
E5  a feed of some slots does not go on behind a place where one of them came: what changed while
    the slot was another group's is not in this log.

Threading: pure functions over immutable values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, MutableMapping, Sequence
from typing import Any, Final, NamedTuple

from marram.errors import LogGone
from marram.foundation.coding.batch import (
    DELETE,
    DELETE_RANGE,
    EDIT,
    EXPIRE,
    OWN_KEYSPACE,
    PATCH,
    PUT,
    SWAP,
    Change,
    delete,
    edit,
    expire,
    patch,
)
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.entry import Entry, by_other_clock, patched, string_of
from marram.foundation.coding.live import TYPE_NAMES, TYPE_NUMBERS, edited
from marram.foundation.coding.prefix import prefix_range
from marram.foundation.coding.slots import Slots, slot_of

KINDS: Final = {
    PUT: "put",
    DELETE: "delete",
    EXPIRE: "expire",
    PATCH: "patch",
    DELETE_RANGE: "delete_range",
    EDIT: "edit",
}
"""An event's kind, by the change it tells of."""

MOVED_KEY: Final = b"moved"
"""The row of the own keyspace with which such a batch begins."""
GIVEN_KEY: Final = b"given"
"""The row that says to which group slots were given last: its id in hex."""
TAKEN_KEY: Final = b"taken"
"""The row that says from which group slots were taken last, a position there, and which slots."""
WITHIN_KEY: Final = b"within"
"""The row with which a batch begins that deletes ranges in a group that has some of the slots."""

_PLACE: Final = re.compile(r"([0-9]{1,19})-([0-9]{1,19})(?:\.([0-9]{1,9}))?", re.ASCII)


class Event(NamedTuple):
    """A change.

    kind: "put": the key holds `value` now, until `deadline_ms`;
          "delete": the key is gone; number is 1 where its deadline had passed;
          "expire": the key has another deadline now;
          "patch": `value` was written over a part of the string, from byte `number` on, as APPEND
          and SETBIT do; a gap before it is zeros, and a missing key was an empty string;
          "edit": elements of a collection changed, by the steps in `value`; number is 1 if these
          only take away;
          "delete_range": all keys from `key` up to `value` are gone; value None: to the last one;
          "given", "taken": a group has given slots to the group `key`, or taken them from it, with
          all changes up to the position `value` there. Only clients that ask for them see these.
    number: what the kind says. deadline_ms: ms since 1970 by the wall clock, 0 for none.
    position: "epoch-sequence", for watch(after=...): what follows this event. "" within a first
    copy of the keys, which is of use only when it is whole.
    type: of what the key holds, of "put" and "edit": "string", "hash", "list", "set", "zset",
    "stream". The value of a collection is the steps that make it (docs/formats/batch.md). Of
    "delete_range", the slots whose keys are gone, as "0-5460,7000"; "" for all.
    """

    kind: str
    key: bytes
    value: bytes | None
    number: int
    position: str
    type: str = "string"

    @property
    def deadline_ms(self) -> int:
        """When the key stops existing, of "put" and "expire"."""
        return self.number if self.kind in ("put", "expire") else 0

    @property
    def is_expired(self) -> bool:
        """Whether the key went because its deadline had passed."""
        return self.kind == "delete" and self.number == 1

    def apply(self, copy: MutableMapping[bytes, bytes]) -> None:
        """Do to a mapping what the event tells of (E1)."""
        if self.kind == "put":
            copy[self.key] = self.value or b""
        elif self.kind == "delete":
            copy.pop(self.key, None)
        elif self.kind == "patch":
            copy[self.key] = string_of(patched(copy.get(self.key), self.number, self.value or b""))
        elif self.kind == "edit":
            type_ = TYPE_NUMBERS[self.type]
            held = Entry(copy.get(self.key, b""), 0, type_)
            copy[self.key] = bytes(edited(held, type_, self.value or b"", 0).value)
        elif self.kind == "delete_range":
            stop, slots = self.value, Slots.read(self.type)
            for key in [key for key in copy if self.key <= key and (stop is None or key < stop)]:
                if not slots or slot_of(key) in slots:
                    del copy[key]


def change_of(event: Event, keyspace: int, ahead_ms: int) -> Change:
    """The change that does the same to another store; ahead_ms: of its clock.

    Not of "delete_range", which may concern less than it says.
    """
    kind, key, value, number, _, type_ = event
    deadline_ms = by_other_clock(number, ahead_ms) if kind in ("put", "expire") else 0
    if kind == "put":
        held = by_clock(TYPE_NUMBERS[type_], value or b"", ahead_ms)
        return (PUT, keyspace, key, held, deadline_ms, TYPE_NUMBERS[type_])
    if kind == "expire":
        return expire(keyspace, key, deadline_ms)
    if kind == "patch":
        return patch(keyspace, key, number, value or b"")
    if kind == "edit":
        steps = by_clock(TYPE_NUMBERS[type_], value or b"", ahead_ms)
        return edit(keyspace, key, TYPE_NUMBERS[type_], steps, takes_away=number == 1)
    assert kind == "delete", kind
    return delete(keyspace, key)


def to_fields(events: Iterable[Event]) -> list[Any]:
    """Position, kind, key, value, number and type of each: how CHANGES answers."""
    fields: list[Any] = []
    for kind, key, value, number, at, type_ in events:
        fields += (at.encode(), kind.encode(), key, value, number, type_.encode())
    return fields


def from_fields(fields: Sequence[Any]) -> list[Event]:
    """The other way. Raises ValueError: they are no events."""
    events = []
    for at, kind, key, value, number, type_ in zip(*[iter(fields)] * 6, strict=True):
        if not all(type(text) is bytes for text in (at, kind, key, type_)):
            raise ValueError("a field of an event is no text")
        events.append(Event(kind.decode(), key, value, int(number), at.decode(), type_.decode()))
    return events


class FeedPosition(NamedTuple):
    """Between two changes: behind batch `sequence`, or behind the first `part` changes of it."""

    epoch: int
    sequence: int
    part: int = 0

    def __str__(self) -> str:
        text = f"{self.epoch}-{self.sequence}"
        return f"{text}.{self.part}" if self.part else text


def read_feed_position(text: str) -> FeedPosition:
    """The place that an event's position names. Raises ValueError."""
    match = _PLACE.fullmatch(text)
    if match is None:
        raise ValueError(f"a position is epoch-sequence, for instance 1-42, not {text[:60]!r}")
    return FeedPosition(int(match[1]), int(match[2]), int(match[3] or 0))


class Scope(NamedTuple):
    """Which keys a feed tells of: those of a keyspace that begin with a prefix.

    slots: and of these only what is in some slots (Slots.flags); None: all. moves: and of
    slots that come and go (E4).
    """

    keyspace: int
    prefix: bytes = b""
    slots: bytes | None = None
    moves: bool = False


def events_of(
    changes: Sequence[Change], scope: Scope, place: FeedPosition, ahead_ms: int
) -> Iterator[Event]:
    """The events of a batch, those of the first place.part changes left out.

    ahead_ms: how far the clock of the store's deadlines is ahead of the wall clock.
    Raises LogGone: all keys of the keyspace are others now; slots came (E5).
    """
    keyspace, prefix, slots, moves = scope
    epoch, sequence, seen = place
    if changes and changes[0][1:3] == (OWN_KEYSPACE, MOVED_KEY):  # E3
        return
    before: Event | None = None  # its position depends on whether another one follows
    behind = 0  # changes up to `before`
    for at in range(seen, len(changes)):
        kind, where, key, value, number, flag = changes[at]
        if kind == SWAP and where != number and keyspace in (where, number):
            raise LogGone(f"SWAPDB exchanged all keys at {epoch}-{sequence}")
        if slots is not None and where == OWN_KEYSPACE and key == TAKEN_KEY:
            taken = Slots.read((value or b"").split(b" ")[2].decode()).flags
            if any(map(int.__and__, slots, taken)):
                raise LogGone(f"slots came at {epoch}-{sequence}")
        if moves and where == OWN_KEYSPACE and key in _MOVES:
            told = _move_of(key, value or b"")
        elif where != keyspace or kind == SWAP:
            continue
        elif kind == DELETE_RANGE:
            key, value = prefix_range(prefix, key, value)
            if value is not None and value <= key:
                continue
            told = Event("delete_range", key, value, 0, "", _within(changes))
        elif not key.startswith(prefix) or (slots is not None and not slots[slot_of(key)]):
            continue
        else:
            if kind in (DELETE, EXPIRE):
                value = None
            if kind == DELETE:
                number = flag
            elif kind in (PUT, EXPIRE):
                number = by_other_clock(number, -ahead_ms)
            type_ = TYPE_NAMES[flag] if kind in (PUT, EDIT) else "string"
            if kind in (PUT, EDIT):
                value = by_clock(flag, value or b"", -ahead_ms)
            told = Event(KINDS[kind], key, value, number, "", type_)
        if before is not None:
            yield before._replace(position=f"{epoch}-{sequence}.{behind}")
        before, behind = told, at + 1
    if before is not None:
        yield before._replace(position=f"{epoch}-{sequence}")


def is_move(change: Change) -> bool:
    """Whether it says that slots came or went (E4)."""
    return change[1] == OWN_KEYSPACE and change[2] in _MOVES


_MOVES: Final = (GIVEN_KEY, TAKEN_KEY)


def _move_of(key: bytes, value: bytes) -> Event:
    group, *position = value.split(b" ")[:2]
    return Event(key.decode(), group, position[0] if position else None, 0, "", "")


def _within(changes: Sequence[Change]) -> str:
    """The slots of which a batch deletes ranges, as text; "" for all."""
    found = (value for _, where, key, value, *_ in changes
             if where == OWN_KEYSPACE and key == WITHIN_KEY)  # fmt: skip
    return (next(found, None) or b"").decode()
