"""Streams: entries in the order of their ids, and the consumer groups that read them.

An id is 16 bytes: milliseconds and a sequence number, both big-endian, so ids sort as bytes do.

Not here: the memory layout of the entries (native/entries.py), and what all collections have in
common (collections.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice
from typing import Final, Self

from marram.errors import LaterFormat
from marram.foundation.coding.collections import ADD, REMOVE, cost, read_number, slices
from marram.foundation.coding.collections import number as number_bytes
from marram.foundation.native.elements import op
from marram.foundation.native.entries import Entries

STREAM: Final = 5

TRIM, SET_LAST, GROUP, NO_GROUP, CONSUMER, NO_CONSUMER, PENDING, ACK = range(10, 18)
"""The ops of streams, in addition to ADD and REMOVE, with their items:

    TRIM         how many entries to remove from the start
    SET_LAST     the last id, the number of entries ever added, the greatest deleted id
    GROUP        a group, its last id, the number of entries it has read plus 1 (0: unknown)
    NO_GROUP     a group
    CONSUMER     a group, a consumer, when it was last seen
    NO_CONSUMER  a group, a consumer
    PENDING      a group, a consumer, an id, when it was delivered, how often
    ACK          a group, ids
"""

_SIZES: Final = {
    TRIM: 1,
    SET_LAST: 3,
    GROUP: 3,
    NO_GROUP: 1,
    CONSUMER: 3,
    NO_CONSUMER: 2,
    PENDING: 5,
}
_NUMBERS: Final = {TRIM: (0,), SET_LAST: (1,), GROUP: (2,), CONSUMER: (2,), PENDING: (3, 4)}
_IDS: Final = {SET_LAST: (0, 2), GROUP: (1,), PENDING: (2,)}
ID_BYTES: Final = 16
NO_ID: Final = bytes(ID_BYTES)
LAST_ID: Final = b"\xff" * ID_BYTES
_ONE: Final = number_bytes(0)
_ADD = ADD  # a copy that compiled code reads without a lookup by name
_HEAD: Final = cost(NO_ID, _ONE, NO_ID)
_PART_IDS: Final = 512


class Delivery:
    """A pending entry: one that was delivered to a consumer and is not acknowledged yet.

    It never changes, so copies of a group share it.
    """

    __slots__ = ("consumer", "count", "time_ms")

    def __init__(self, consumer: bytes, time_ms: int, count: int) -> None:
        self.consumer: bytes = consumer
        self.time_ms: int = time_ms
        self.count: int = count


class Ids:
    """A sorted set of `count` ids. It is kept in parts, so that a change moves few other ids."""

    __slots__ = ("_lasts", "_parts", "count")

    def __init__(self) -> None:
        self.count: int = 0
        self._parts: list[list[bytes]] = []  # no part is empty
        self._lasts: list[bytes] = []  # the last id of each part

    def add(self, id_: bytes) -> None:
        """Add an id that is not in the set."""
        parts, lasts = self._parts, self._lasts
        self.count += 1
        at = bisect_left(lasts, id_)
        if at == len(parts) and (not parts or len(parts[-1]) >= _PART_IDS):
            parts.append([id_])
            lasts.append(id_)
            return
        at = min(at, len(parts) - 1)
        part = parts[at]
        insort(part, id_)
        if len(part) > 2 * _PART_IDS:
            parts.insert(at, part[:_PART_IDS])
            lasts.insert(at, part[_PART_IDS - 1])
            del part[:_PART_IDS]
            at += 1
        lasts[at] = part[-1]

    def remove(self, id_: bytes) -> None:
        """Remove an id that is in the set."""
        self.count -= 1
        at = bisect_left(self._lasts, id_)
        part = self._parts[at]
        del part[bisect_left(part, id_)]
        if part:
            self._lasts[at] = part[-1]
        else:
            del self._parts[at], self._lasts[at]

    def after(self, start: bytes) -> Iterator[bytes]:
        """Yield the ids from `start` on, including `start`."""
        at = bisect_left(self._lasts, start)
        for part in self._parts[at : at + 1]:
            yield from part[bisect_left(part, start) :]
        for part in self._parts[at + 1 :]:
            yield from part

    def copy_from(self, other: Ids) -> None:
        """Replace the ids with a copy of those in `other`."""
        self.count = other.count
        self._parts = [part.copy() for part in other._parts]
        self._lasts = other._lasts.copy()

    def last(self) -> bytes:
        """The greatest id. Raises IndexError if the set is empty."""
        return self._lasts[-1]


class Consumer(Ids):
    """The ids of a consumer's pending entries. seen_ms: when it last received an entry."""

    __slots__ = ("seen_ms",)

    def __init__(self, seen_ms: int) -> None:
        super().__init__()
        self.seen_ms: int = seen_ms


class Group:
    """A consumer group.

    last: the id of the last entry delivered.
    read: how many entries the group has read, or -1 if that is unknown.
    pending: the unacknowledged deliveries, by id; `ids` has the same ids in order.
    is_shared: several copies of the stream refer to this group, so it must be copied before a
        change.
    """

    __slots__ = ("consumers", "ids", "is_shared", "last", "pending", "read")

    def __init__(self, last: bytes, read: int) -> None:
        self.last: bytes = last
        self.read: int = read
        self.consumers: dict[bytes, Consumer] = {}
        self.pending: dict[bytes, Delivery] = {}
        self.ids: Ids = Ids()
        self.is_shared: bool = False

    def give(self, id_: bytes, delivery: Delivery) -> None:
        """Record a delivery. The entry must not be pending already."""
        self.pending[id_] = delivery
        self.ids.add(id_)
        self.consumers[delivery.consumer].add(id_)

    def take(self, id_: bytes) -> Delivery | None:
        """Remove an entry from the pending ones, and return its delivery if it had one."""
        it = self.pending.pop(id_, None)
        if it is not None:
            self.ids.remove(id_)
            self.consumers[it.consumer].remove(id_)
        return it

    def copy(self) -> Group:
        """An independent copy."""
        made = Group(self.last, self.read)
        made.pending = self.pending.copy()
        made.ids.copy_from(self.ids)
        for name, consumer in self.consumers.items():
            made.consumers[name] = Consumer(consumer.seen_ms)
            made.consumers[name].copy_from(consumer)
        return made


def _pending_op(group: bytes, id_: bytes, it: Delivery) -> bytes:
    times = number_bytes(it.time_ms), number_bytes(it.count)
    return op(PENDING, [group, it.consumer, id_, *times])


class Stream(Entries):
    """A stream. Unlike other collections, it may be empty. No entry's id is greater than `last`."""

    __slots__ = ("_size", "added", "groups", "last", "most_deleted")

    last: bytes
    most_deleted: bytes

    type = STREAM

    def __init__(self, since: int) -> None:
        super().__init__(since)
        self._size = _HEAD  # the encoded size, without the entries
        self.last = self.most_deleted = NO_ID
        self.added: int = 0
        self.groups: dict[bytes, Group] = {}

    def __len__(self) -> int:
        return self._size + self.weight()

    def parts(self) -> Iterator[bytes]:
        """See Collection."""
        for start, stop in slices(self.count(), self.weight()):
            yield self.ops(ADD, start, stop)
        yield op(SET_LAST, [self.last, number_bytes(self.added), self.most_deleted])
        for name, group in self.groups.items():
            yield op(GROUP, [name, group.last, number_bytes(group.read + 1)])
            for consumer, about in group.consumers.items():
                yield op(CONSUMER, [name, consumer, number_bytes(about.seen_ms)])
            ids = group.ids.after(NO_ID)
            while some := list(islice(ids, _PART_IDS)):
                yield b"".join([_pending_op(name, id_, group.pending[id_]) for id_ in some])

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """See Hash."""
        if kind == ADD:
            if len(items) % 2 == 0 or len(items[0]) != ID_BYTES:
                raise ValueError(
                    "a stream entry must be an id of 16 bytes, then field and value pairs"
                )
        elif kind in (REMOVE, ACK):
            ids = items[kind == ACK :]
            if not items or any(len(id_) != ID_BYTES for id_ in ids):
                raise ValueError("a stream entry's id must be 16 bytes long")
        elif kind not in _SIZES:
            raise LaterFormat(f"op {kind} of a stream")
        elif len(items) != _SIZES[kind]:
            raise ValueError(f"a stream has no op {kind} of {len(items)} items")
        else:
            if any(len(items[at]) != 8 for at in _NUMBERS.get(kind, ())):
                raise ValueError("a number in a stream op must be eight bytes long")
            if any(len(items[at]) != ID_BYTES for at in _IDS.get(kind, ())):
                raise ValueError("a stream entry's id must be 16 bytes long")

    def end(self, *, reverse: bool = False) -> bytes | None:
        """The first id, or the last one if `reverse`; None if the stream is empty."""
        found = self.ids(NO_ID, LAST_ID, 1, reverse)
        return found[0] if found else None

    # -- changing ----------------------------------------------------------------------------------

    def take(self, kind: int, items: list[bytes]) -> None:
        """See Collection."""
        if kind == _ADD:
            if items[0] > self.last:
                self.add(items)
                self.last = items[0]
                self.added += 1
        elif kind == REMOVE:
            for id_ in items:
                if self.remove(id_):
                    self.most_deleted = max(self.most_deleted, id_)
        elif kind == TRIM:
            self.trim(min(self.count(), read_number(items[0])))
        elif kind == SET_LAST:
            self.last = max(items[0], self.end(reverse=True) or NO_ID)
            self.added, self.most_deleted = read_number(items[1]), items[2]
        else:
            self._take_group(kind, items)

    def _take_group(self, kind: int, items: list[bytes]) -> None:
        name = items[0]
        group = self.groups.get(name)
        if group is not None and group.is_shared:
            group = self.groups[name] = group.copy()
        if kind == GROUP:
            if group is None:
                group = self.groups[name] = Group(NO_ID, -1)
                self._size += cost(*items)
            group.last, group.read = items[1], read_number(items[2]) - 1
        elif group is None:
            return
        elif kind == NO_GROUP:
            for each in list(group.consumers):
                self._drop_consumer(name, group, each)
            self._acknowledge(name, group, list(group.pending))
            self._size -= cost(name, NO_ID, _ONE)
            del self.groups[name]
        elif kind == CONSUMER:
            consumer = group.consumers.get(items[1])
            if consumer is None:
                consumer = group.consumers[items[1]] = Consumer(0)
                self._size += cost(*items)
            consumer.seen_ms = read_number(items[2])
        elif kind == NO_CONSUMER:
            self._drop_consumer(name, group, items[1])
        elif kind == PENDING:
            if items[1] not in group.consumers:
                return
            self._acknowledge(name, group, [items[2]])
            time_ms, count = map(read_number, items[3:])
            group.give(items[2], Delivery(items[1], time_ms, count))
            self._size += cost(*items)
        else:
            self._acknowledge(name, group, items[1:])

    def _drop_consumer(self, name: bytes, group: Group, consumer: bytes) -> None:
        if consumer in group.consumers:
            self._acknowledge(name, group, list(group.consumers[consumer].after(NO_ID)))
            self._size -= cost(name, consumer, _ONE)
            del group.consumers[consumer]

    def _acknowledge(self, name: bytes, group: Group, ids: list[bytes]) -> None:
        for id_ in ids:
            it = group.take(id_)
            if it is not None:
                self._size -= cost(name, it.consumer, id_, _ONE, _ONE)

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = Entries.copy(self, since)
        made._size = self._size
        made.last, made.most_deleted, made.added = self.last, self.most_deleted, self.added
        made.groups = self.groups.copy()
        for group in self.groups.values():
            group.is_shared = True
        return made
