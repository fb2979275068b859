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
from marram.foundation.coding.collections import (
    ADD,
    NUMBER_BYTES,
    REMOVE,
    cost,
    read_number,
    slices,
)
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

ID_BYTES: Final = 16
NO_ID: Final = bytes(ID_BYTES)
LAST_ID: Final = b"\xff" * ID_BYTES
COUNT_MAX: Final = 2**63 - 1
"""Counts of entries and of deliveries stop here, at the greatest integer that a reply can hold."""
# This stands for the size of a name, which may have any length.
_NAME: Final = -1
_ITEM_SIZES: Final = {
    TRIM: (NUMBER_BYTES,),
    SET_LAST: (ID_BYTES, NUMBER_BYTES, ID_BYTES),
    GROUP: (_NAME, ID_BYTES, NUMBER_BYTES),
    NO_GROUP: (_NAME,),
    CONSUMER: (_NAME, _NAME, NUMBER_BYTES),
    NO_CONSUMER: (_NAME, _NAME),
    PENDING: (_NAME, _NAME, ID_BYTES, NUMBER_BYTES, NUMBER_BYTES),
}
_NO_ID_SIZE: Final = "a stream entry's id must be 16 bytes long"
_NO_NUMBER_SIZE: Final = "a number in a stream op must be eight bytes long"

# Compiled code reads these copies of the constants without a lookup by name.
_ADD, _GROUP, _PENDING, _ACK = ADD, GROUP, PENDING, ACK

# These are the encoded sizes of ops, without the names of their groups and consumers.
_ONE: Final = number_bytes(0)
_SET_LAST_BYTES: Final = cost(NO_ID, _ONE, NO_ID)
_GROUP_BYTES: Final = cost(b"", NO_ID, _ONE)
_CONSUMER_BYTES: Final = cost(b"", b"", _ONE)
_PENDING_BYTES: Final = cost(b"", b"", NO_ID, _ONE, _ONE)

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
        # HOT: a consumer usually gets an entry that is newer than all pending ones.
        if parts and id_ < lasts[-1]:
            at = bisect_left(lasts, id_)
            part = parts[at]
            insort(part, id_)
            if len(part) > 2 * _PART_IDS:
                parts.insert(at, part[:_PART_IDS])
                lasts.insert(at, part[_PART_IDS - 1])
                del part[:_PART_IDS]
        elif parts and len(parts[-1]) < _PART_IDS:
            parts[-1].append(id_)
            lasts[-1] = id_
        else:
            parts.append([id_])
            lasts.append(id_)

    def remove(self, id_: bytes) -> None:
        """Remove an id that is in the set."""
        self.count -= 1
        # HOT: the oldest pending entry is usually acknowledged first.
        at = 0 if id_ <= self._lasts[0] else bisect_left(self._lasts, id_)
        part = self._parts[at]
        del part[0 if id_ == part[0] else bisect_left(part, id_)]
        if part:
            self._lasts[at] = part[-1]
        else:
            del self._parts[at], self._lasts[at]

    def after(self, start: bytes) -> Iterator[bytes]:
        """Yield the ids from `start` on, including `start`. The set must not change meanwhile."""
        first = bisect_left(self._lasts, start)
        for at in range(first, len(self._parts)):
            part = self._parts[at]
            for place in range(bisect_left(part, start) if at == first else 0, len(part)):
                yield part[place]

    def copy_from(self, other: Ids) -> None:
        """Replace the ids with a copy of those in `other`."""
        self.count = other.count
        self._parts = [part.copy() for part in other._parts]
        self._lasts = other._lasts.copy()

    def first(self) -> bytes:
        """The smallest id. Raises IndexError if the set is empty."""
        return self._parts[0][0]

    def last(self) -> bytes:
        """The greatest id. Raises IndexError if the set is empty."""
        return self._lasts[-1]


class Consumer(Ids):
    """The ids of a consumer's pending entries. seen_ms: when it last received an entry."""

    __slots__ = ("seen_ms",)

    def __init__(self, seen_ms: int) -> None:
        Ids.__init__(self)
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

    def give(self, id_: bytes, delivery: Delivery) -> Delivery | None:
        """Record a delivery, and return the entry's earlier delivery if it had one."""
        before = self.pending.get(id_)
        self.pending[id_] = delivery
        if before is None:
            self.ids.add(id_)
        elif before.consumer == delivery.consumer:
            return before
        else:
            self._ids_of(before).remove(id_)
        self._ids_of(delivery).add(id_)
        return before

    def take(self, id_: bytes) -> Delivery | None:
        """Remove an entry from the pending ones, and return its delivery if it had one."""
        it = self.pending.pop(id_, None)
        if it is not None:
            self.ids.remove(id_)
            self._ids_of(it).remove(id_)
        return it

    def drop(self, consumer: bytes) -> None:
        """Remove an existing consumer and its pending entries."""
        for id_ in self.consumers.pop(consumer).after(NO_ID):
            del self.pending[id_]
            self.ids.remove(id_)

    def copy(self) -> Group:
        """An independent copy."""
        made = Group(self.last, self.read)
        made.pending = self.pending.copy()
        made.ids.copy_from(self.ids)
        for name, consumer in self.consumers.items():
            made.consumers[name] = Consumer(consumer.seen_ms)
            made.consumers[name].copy_from(consumer)
        return made

    def _ids_of(self, delivery: Delivery) -> Ids:
        return self.consumers[delivery.consumer]


def _pending_ops(name: bytes, group: Group, ids: list[bytes]) -> bytes:
    """The ops that make these entries pending in a group."""
    ops = []
    for id_ in ids:
        it = group.pending[id_]
        items = [name, it.consumer, id_, number_bytes(it.time_ms), number_bytes(it.count)]
        ops.append(op(_PENDING, items))
    return b"".join(ops)


def _check_sizes(items: list[bytes], sizes: tuple[int, ...]) -> None:
    for at in range(len(items)):
        size = sizes[at]
        if size >= 0 and size != len(items[at]):
            raise ValueError(_NO_ID_SIZE if size == ID_BYTES else _NO_NUMBER_SIZE)


def _consumer_bytes(group: bytes, name: bytes, consumer: Consumer) -> int:
    """The encoded size of a consumer with its pending entries."""
    names_bytes = len(group) + len(name)
    return _CONSUMER_BYTES + names_bytes + consumer.count * (_PENDING_BYTES + names_bytes)


class Stream(Entries):
    """A stream. Unlike other collections, it may be empty. No entry's id is greater than `last`."""

    __slots__ = ("_size", "added", "groups", "last", "most_deleted")

    last: bytes
    most_deleted: bytes

    type = STREAM

    def __init__(self, since: int) -> None:
        super().__init__(since)
        # This is the encoded size, without the entries.
        self._size = _SET_LAST_BYTES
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
                yield _pending_ops(name, group, some)

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """See Hash."""
        if kind == ADD:
            if len(items) % 2 == 0 or len(items[0]) != ID_BYTES:
                raise ValueError(
                    "a stream entry must be an id of 16 bytes, then field and value pairs"
                )
        elif (sizes := _ITEM_SIZES.get(kind)) is not None:
            if len(items) != len(sizes):
                raise ValueError(f"a stream has no op {kind} of {len(items)} items")
            _check_sizes(items, sizes)
        elif kind not in (REMOVE, ACK):
            raise LaterFormat(f"op {kind} of a stream")
        elif not items or not set(map(len, items[kind == ACK :])) <= {ID_BYTES}:
            raise ValueError(_NO_ID_SIZE)

    def end(self, reverse: bool = False) -> bytes | None:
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
                self.added = min(self.added + 1, COUNT_MAX)
        elif kind >= _GROUP:
            self._take_group(kind, items)
        elif kind == REMOVE:
            for id_ in items:
                if self.remove(id_):
                    self.most_deleted = max(self.most_deleted, id_)
        elif kind == TRIM:
            self.trim(min(self.count(), read_number(items[0])))
        else:
            self.last = max(items[0], self.end(reverse=True) or NO_ID)
            self.added, self.most_deleted = min(read_number(items[1]), COUNT_MAX), items[2]

    def _take_group(self, kind: int, items: list[bytes]) -> None:
        name = items[0]
        group = self.groups.get(name)
        if group is None:
            if kind != _GROUP:
                return
            group = self.groups[name] = Group(NO_ID, -1)
            self._size += _GROUP_BYTES + len(name)
        elif group.is_shared and kind != NO_GROUP:
            group = self.groups[name] = group.copy()
        if kind == _PENDING:
            if items[1] in group.consumers:
                delivery = Delivery(items[1], read_number(items[3]), read_number(items[4]))
                self._size += _PENDING_BYTES + len(name) + len(delivery.consumer)
                self._forget(name, group.give(items[2], delivery))
        elif kind == _ACK:
            for at in range(1, len(items)):
                self._forget(name, group.take(items[at]))
        elif kind == _GROUP:
            group.last, group.read = items[1], min(read_number(items[2]) - 1, COUNT_MAX)
        elif kind == CONSUMER:
            consumer = group.consumers.get(items[1])
            if consumer is None:
                consumer = group.consumers[items[1]] = Consumer(0)
                self._size += _consumer_bytes(name, items[1], consumer)
            consumer.seen_ms = read_number(items[2])
        elif kind == NO_GROUP:
            for own, consumer in self.groups.pop(name).consumers.items():
                self._size -= _consumer_bytes(name, own, consumer)
            self._size -= _GROUP_BYTES + len(name)
        elif items[1] in group.consumers:
            self._size -= _consumer_bytes(name, items[1], group.consumers[items[1]])
            group.drop(items[1])

    def _forget(self, group: bytes, delivery: Delivery | None) -> None:
        """Subtract the size of a delivery that was replaced or acknowledged, if there was one."""
        if delivery is not None:
            self._size -= _PENDING_BYTES + len(group) + len(delivery.consumer)

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = Entries.copy(self, since)
        made._size = self._size
        made.last, made.most_deleted, made.added = self.last, self.most_deleted, self.added
        made.groups = self.groups.copy()
        for group in self.groups.values():
            group.is_shared = True
        return made
