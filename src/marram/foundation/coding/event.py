"""The events of the change feed, their positions, and how a batch becomes events.

An event is one change of a key or of a range of keys. Applying the events of a keyspace in order to
a copy of its keys keeps the copy equal to it. A feed that resumes at an event's position continues
with the next event, so none is missed or delivered twice.

When slots migrate between shards:

* Keys that move have not changed. The batches that add or remove them begin with a change of
  MOVED_KEY, and produce no events.
* The log also records where a feed must continue in the other shard (GIVEN_KEY, TAKEN_KEY), for
  clients that ask. All changes that a shard takes over come before the position that it records.
* A feed that is limited to some slots cannot continue past the point where one of them arrived.
  The changes made while another shard owned the slot are not in this log.

Not here: reading the log (store/read/feed.py).

Threading: pure functions over immutable values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, MutableMapping, Sequence
from itertools import repeat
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
from marram.foundation.coding.position import Position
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
"""The name of an event's kind, by the kind of its change."""

MOVED_KEY: Final = b"moved"
"""The key in the internal keyspace whose change begins a batch of migrating keys."""
GIVEN_KEY: Final = b"given"
"""The key that records the shard to which slots were last given: its id, in hex."""
TAKEN_KEY: Final = b"taken"
"""The key that records the last import of slots: the source shard, its position, and the slots."""
WITHIN_KEY: Final = b"within"
"""The key that begins a batch of range deletions in a shard that owns only some of the slots."""

# _within() returns this for a batch without WITHIN_KEY, whose deletions cover all slots.
_ALL: Final = b"*"
_PLACE: Final = re.compile(
    r"([0-9]{1,19})-([0-9]{1,19})(?:\.([0-9]{1,9}))?"
    r"(?:~([0-9]{1,19}-[0-9]{1,19}-)?([0-9a-f]{8}))?"
)
_NAME: Final = re.compile(r"[0-9a-f]*")
_MARK: Final = re.compile(r"~[-0-9a-f]+")

# This has the fields of an Event, except its position.
_Unplaced = tuple[str, bytes, bytes | None, int, str]
# This makes an Event from a tuple, in half the time of the class's own constructor.
_new_tuple: Final = tuple.__new__

NAME_DIGITS: Final = 12
"""A position names a shard by this many hex digits of its id."""


class Event(NamedTuple):
    """One change, as the change feed reports it.

    kind: "put": the key now holds `value`, until `deadline_ms`;
          "delete": the key was deleted; number is 1 if it expired;
          "expire": the key has a new time to live;
          "patch": `value` overwrote part of the bytes, from byte `number` on, as APPEND and SETBIT
          do; a gap before it is zeros, and a missing key counts as b"";
          "edit": the ops in `value` changed a collection's elements; number is 1 if they only
          remove;
          "delete_range": the keys in [key, value) were deleted; value None means to the last key;
          "given", "taken": a shard gave slots to the shard `key`, or took them from it with all
          changes up to the position `value` there. Only clients that ask for these receive them.
    number: depends on the kind. deadline_ms: ms since 1970 by the wall clock, 0 for none.
    position: a text such as "1-42~9f3a01bc". Pass it to watch(after=...) to resume after this
    event. It is "" within the initial copy of the keys, which is usable only once it is complete.
    type: for "put" and "edit", the value's type: "string" (Redis's name for plain bytes), "hash",
    "list", "set", "zset" or "stream". The value of a collection is the ops that build it
    (docs/formats/batch.md). For "delete_range", the slots whose keys were deleted, such as
    "0-5460,7000"; "" means all.
    """

    kind: str
    key: bytes
    value: bytes | None
    number: int
    position: str
    type: str = "string"

    @property
    def deadline_ms(self) -> int:
        """When the key expires, for "put" and "expire"; 0 for never, and for other kinds."""
        return self.number if self.kind in ("put", "expire") else 0

    @property
    def is_expired(self) -> bool:
        """Whether the key was deleted because it expired."""
        return self.kind == "delete" and self.number == 1

    def apply(self, copy: MutableMapping[bytes, bytes]) -> None:
        """Apply the change to a mapping, to keep that a copy of the keyspace."""
        if self.kind == "put":
            copy[self.key] = self.value or b""
        elif self.kind == "delete":
            copy.pop(self.key, None)
        elif self.kind == "patch":
            copy[self.key] = string_of(patched(copy.get(self.key), self.number, self.value or b""))
        elif self.kind == "edit":
            type_ = TYPE_NUMBERS[self.type]
            entry = Entry(copy.get(self.key, b""), 0, type_)
            copy[self.key] = bytes(edited(entry, type_, self.value or b"", 0).value)
        elif self.kind == "delete_range":
            stop, slots = self.value, Slots.read(self.type)
            for key in [key for key in copy if self.key <= key and (stop is None or key < stop)]:
                if not slots or slot_of(key) in slots:
                    del copy[key]


def change_of(event: Event, keyspace: int, ahead_ms: int) -> Change:
    """The change that repeats the event in another store, whose clock is `ahead_ms` ahead.

    Not for "delete_range", which may cover only some slots of its range.
    """
    kind, key, value, number, _, type_ = event
    deadline_ms = by_other_clock(number, ahead_ms) if kind in ("put", "expire") else 0
    if kind == "put":
        ops = by_clock(TYPE_NUMBERS[type_], value or b"", ahead_ms)
        return (PUT, keyspace, key, ops, deadline_ms, TYPE_NUMBERS[type_])
    if kind == "expire":
        return expire(keyspace, key, deadline_ms)
    if kind == "patch":
        return patch(keyspace, key, number, value or b"")
    if kind == "edit":
        ops = by_clock(TYPE_NUMBERS[type_], value or b"", ahead_ms)
        return edit(keyspace, key, TYPE_NUMBERS[type_], ops, takes_away=number == 1)
    assert kind == "delete", kind
    return delete(keyspace, key)


def to_fields(events: Iterable[Event]) -> list[Any]:
    """The reply to CHANGES: position, kind, key, value, number and type of each event, flat."""
    fields: list[Any] = []
    for kind, key, value, number, at, type_ in events:
        fields += (at.encode(), kind.encode(), key, value, number, type_.encode())
    return fields


def from_fields(fields: Sequence[Any]) -> list[Event]:
    """The inverse of to_fields(). Raises ValueError if the fields are not events."""
    # HOT: each column is converted without a loop in Python.
    positions, kinds, keys, values, numbers, types = (fields[at::6] for at in range(6))
    if len(fields) % 6:
        raise ValueError("an event must have six fields")
    if not {*map(type, [*positions, *kinds, *keys, *types])} <= {bytes}:
        raise ValueError("an event's position, kind, key and type must be strings")
    kinds_, positions_, types_ = (map(bytes.decode, each) for each in (kinds, positions, types))
    rows = zip(kinds_, keys, values, map(int, numbers), positions_, types_, strict=True)
    return list(map(_new_tuple, repeat(Event), rows))


class FeedPosition(NamedTuple):
    """A point between two changes: after batch `sequence`, or after its first `part` changes.

    mark: the checksum of the history up to this batch or a later one, as "epoch-sequence-checksum";
    "" if it is not known. A feed that resumes compares it with its store's (store/read/feed.py).

    str() is the bare position, which every server accepts. `text` also has the mark:

        1-42.3~9f3a01bc       the mark is 1-42-9f3a01bc
        2-42~1-42-9f3a01bc    the mark has another epoch or sequence than the position
    """

    epoch: int
    sequence: int
    part: int = 0
    mark: str = ""

    def __str__(self) -> str:
        text = f"{self.epoch}-{self.sequence}"
        return f"{text}.{self.part}" if self.part else text

    @property
    def suffix(self) -> str:
        """What `text` adds to the bare position."""
        return self.mark and "~" + self.mark.removeprefix(f"{self.epoch}-{self.sequence}-")

    @property
    def text(self) -> str:
        """The position as a watch gives it to a program."""
        return f"{self!s}{self.suffix}"

    @property
    def marked(self) -> Position:
        """The position of a whole batch with its mark, as db.position gives it."""
        position = Position(self.epoch, self.sequence)
        position._suffix = self.suffix
        return position


def read_feed_position(text: str, mark: str = "") -> FeedPosition:
    """Parse an event's position. mark: its mark, if the text has none. Raises ValueError."""
    match = _PLACE.fullmatch(text)
    if match is None:
        raise ValueError(f"a position must be epoch-sequence, for instance 1-42, not {text[:60]!r}")
    epoch, sequence = int(match[1]), int(match[2])
    if match[5]:
        mark = (match[4] or f"{epoch}-{sequence}-") + match[5]
    return FeedPosition(epoch, sequence, int(match[3] or 0), mark)


class Places(NamedTuple):
    """A position in any form that a program can get: a place in each shard that it names.

        1-42, 1-42.3~9f3a01bc                names no shard, so `by_shard` has the one name ""
        1-42@3f2a9c01d4e5                    a reply's position, in one of several shards
        3f2a9c01d4e5:1-42,77aa0b12c3d4:3-7   a position in the merged feed of all shards

    Rule part-is-not-whole: a reply's position says nothing about the other shards, so the merged
    feed does not resume from it. That is why it has a form of its own, for which `is_part` is set.
    Its name is "" if the shard is not known.
    """

    by_shard: dict[str, FeedPosition]
    is_part: bool = False

    @property
    def bare(self) -> FeedPosition | None:
        """The only place of a position that names no shard; None for any other position."""
        return None if self.is_part else self.by_shard.get("")


def read_places(text: str, mark: str = "") -> Places:
    """Parse a position of any form. mark: as for read_feed_position(). Raises ValueError.

    >>> read_places("1-42@3f2a9c01d4e5").by_shard
    {'3f2a9c01d4e5': FeedPosition(epoch=1, sequence=42, part=0, mark='')}
    """
    place, at, name = text.partition("@")
    if ":" not in text and _NAME.fullmatch(name):
        return Places({name: read_feed_position(place, mark)}, bool(at))
    entries = [entry.rpartition(":") for entry in text.split(",")]
    by_shard = {name: read_feed_position(place, mark) for name, _, place in entries}
    if "" in by_shard or len(by_shard) < len(entries):
        raise ValueError(f"a position must name each shard once, not {text[:60]!r}")
    return Places(by_shard)


def without_marks(position: str) -> str:
    """Return a position of any form without its marks, which a server of 0.10.0 refuses."""
    return _MARK.sub("", position)


class Scope(NamedTuple):
    """The keys that a feed reports: those in `keyspace` that begin with `prefix`.

    slots: report only keys in these slots (Slots.flags); None for all slots.
    moves: also report when the shard gives slots away or takes them over.
    marks: the events' positions include their marks.
    copies_all: an initial copy has the keys of every keyspace, from one snapshot.
    """

    keyspace: int
    prefix: bytes = b""
    slots: bytes | None = None
    moves: bool = False
    marks: bool = False
    copies_all: bool = False

    @property
    def is_programs(self) -> bool:
        """Whether a program reads the feed, and not a waiting lock or queue, or another shard."""
        return self.slots is None and not self.prefix.startswith(b"marram-")


def events_of(
    changes: Sequence[Change], scope: Scope, place: FeedPosition, ahead_ms: int
) -> Iterator[Event]:
    """Yield the events of a batch, skipping its first `place.part` changes.

    ahead_ms: how far the store's clock, which its deadlines use, is ahead of the wall clock.
    Raises LogGone if the keyspace was swapped with another, or if one of the scope's slots arrived.
    """
    keyspace, prefix, slots, moves, marks, _ = scope
    epoch, sequence, seen, _ = place
    # A batch that migrates keys between shards changes no data, so it has no events.
    if changes and changes[0][1] == OWN_KEYSPACE and changes[0][2] == MOVED_KEY:
        return
    batch, suffix = f"{epoch}-{sequence}", place.suffix if marks else ""
    # Each event is held back in `before`, because its position depends on whether another event of
    # the batch follows.
    before: _Unplaced | None = None
    behind = 0  # the number of changes up to and including `before`
    # The slots of the range deletions are looked up only when the first one occurs.
    within: bytes | None = None
    for at in range(seen, len(changes)):
        kind, where, key, value, number, flag = changes[at]
        if kind == SWAP and where != number and keyspace in (where, number):
            raise LogGone(f"SWAPDB exchanged all keys at {epoch}-{sequence}")
        if slots is not None and where == OWN_KEYSPACE and key == TAKEN_KEY:
            taken = Slots.read((value or b"").split(b" ")[2].decode()).flags
            if any(map(int.__and__, slots, taken)):
                raise LogGone(f"slots were moved to this shard at {epoch}-{sequence}")
        if moves and where == OWN_KEYSPACE and key in _MOVES:
            event = _move_of(key, value or b"")
        elif where != keyspace or kind == SWAP:
            continue
        elif kind == DELETE_RANGE:
            key, value = prefix_range(prefix, key, value)
            within = _within(changes) if within is None else within
            if within == b"" or (value is not None and value <= key):
                continue  # the shard has no slots, or the range is outside the prefix
            event = "delete_range", key, value, 0, within.removeprefix(_ALL).decode()
        elif not key.startswith(prefix) or (slots is not None and not slots[slot_of(key)]):
            continue
        elif kind in (PUT, EDIT):
            # HOT: usually the clocks agree.
            if ahead_ms:
                value = by_clock(flag, value or b"", -ahead_ms)
            if number and kind == PUT:
                number = by_other_clock(number, -ahead_ms)
            event = KINDS[kind], key, value or b"", number, TYPE_NAMES[flag]
        elif kind == EXPIRE:
            event = "expire", key, None, by_other_clock(number, -ahead_ms), "string"
        elif kind == DELETE:
            event = "delete", key, None, flag, "string"
        else:
            event = KINDS[kind], key, value, number, "string"
        if before is not None:
            yield _placed(before, f"{batch}.{behind}{suffix}")
        before, behind = event, at + 1
    if before is not None:
        yield _placed(before, batch + suffix)


def is_move(change: Change) -> bool:
    """Whether the change records that slots were given away or taken over."""
    return change[1] == OWN_KEYSPACE and change[2] in _MOVES


_MOVES: Final = (GIVEN_KEY, TAKEN_KEY)


def _placed(event: _Unplaced, position: str) -> Event:
    kind, key, value, number, type_ = event
    return _new_tuple(Event, (kind, key, value, number, position, type_))


def _move_of(key: bytes, value: bytes) -> _Unplaced:
    group, *position = value.split(b" ")[:2]
    return key.decode(), group, position[0] if position else None, 0, ""


def _within(changes: Sequence[Change]) -> bytes:
    """The slots that a batch's range deletions apply to, as text, or _ALL."""
    for _, where, key, value, *_ in changes:
        if where == OWN_KEYSPACE and key == WITHIN_KEY:
            return _ALL if value is None else value
    return _ALL
