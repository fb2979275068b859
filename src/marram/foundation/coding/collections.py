"""Collections: hashes, lists, sets and sorted sets, the ops that change them, and their bytes.

A change of a collection is logged as operations, or *ops* (EDIT in batch.py). For example, HSET of
one field logs one op with that field, however large the hash is.

    ops    (kind u8, count u32, then each item: size u32, its bytes) once or more

* The bytes of a collection are the ops that build it from nothing: bytes(decoded(t, b)) == b.
* len() of a collection is the length of its bytes, in O(1).
* apply() never fails for ops that passed check(), and gives the same result on every node.

A field of a hash may have a deadline. An UNTIL op sets it, and once it has passed, an ordinary
REMOVE in the log deletes the field. So replay, replicas, checkpoints, copies and watchers handle
these deadlines without any code for them.

* A hash keeps its deadlines in a Ranking, like a sorted set's scores; None if it has none.
* ADD removes a field's deadline, as HSET does. HINCRBY sets it again in the same change.
* The bytes of a hash with deadlines begin with the earliest one (DUE), so a map can read it there.
* Commands see remaining(), which hides expired fields until they are removed.

Not here: the memory layout of ops and elements (native/elements.py), streams (streams.py), and
how a map keeps a collection (live.py).

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from math import isnan
from typing import Any, Final, Self

from marram.errors import LaterFormat
from marram.foundation.coding.entry import by_other_clock
from marram.foundation.coding.fields import u64
from marram.foundation.knobs import knob
from marram.foundation.native.bulks import Bulks
from marram.foundation.native.elements import (
    NAMES,
    VALUES,
    Names,
    Ranking,
    Table,
    op,
    read_items,
    read_ops,
    score_bytes,
    score_of,
)
from marram.foundation.native.queue import Queue

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

LIST, SET, SORTED_SET, HASH = 1, 2, 3, 4
"""The value types other than TYPE_STRING. A number is never reused."""

ADD, REMOVE = 1, 2
"""Ops of sets, hashes and sorted sets. The items of ADD are members for a set, field and value
pairs for a hash, and score and member pairs for a sorted set. REMOVE has members or fields."""
PUSH_HEAD, PUSH_TAIL, POP_HEAD, POP_TAIL, REPLACE, INSERT, DROP = range(3, 10)
"""Ops of lists. The items are elements for a push; a count for a pop (1 if there is none); an
index and an element for REPLACE and INSERT; and indexes in descending order for DROP."""
UNTIL, DUE = 18, 19
"""Ops of hashes. UNTIL has deadline and field pairs; a deadline of 0 means none. DUE has the
earliest deadline, and changes nothing.

The numbers 10 to 17 are the ops of streams.
"""

FEW: Final = 128
"""A sorted set of up to this many members may be stored in score order, not in insertion order."""

SLICE_ELEMENTS: Final = knob("coding.collections.slice_elements", 1024)
"""The most elements that are encoded or decoded at a time. Long elements make a slice shorter."""
_SLICE_BYTES: Final = knob("coding.collections.slice_bytes", 256 * 1024)

# Compiled code reads these copies of the constants without a lookup by name.
_ADD, _PUSH_HEAD, _PUSH_TAIL, _POP_HEAD, _POP_TAIL = ADD, PUSH_HEAD, PUSH_TAIL, POP_HEAD, POP_TAIL
_REMOVE, _UNTIL, _HASH = REMOVE, UNTIL, HASH

NUMBER_BYTES: Final = 8
_SCORE_BYTES: Final = 8
_HEAD_BYTES: Final = 5  # an op's header: kind and count
_SIZE_BYTES: Final = 4  # the length before each item
_DUE_BYTES: Final = _HEAD_BYTES + _SIZE_BYTES + NUMBER_BYTES  # a whole DUE op
_STARTS_DUE: Final = bytes((DUE,))
_LATEST_MS: Final = 2**53  # deadlines are kept as doubles, which are exact up to here


def number(value: int) -> bytes:
    """Encode a count or an index as an item."""
    return value.to_bytes(NUMBER_BYTES, "little")


def read_number(item: bytes) -> int:
    """The inverse of number()."""
    return u64(item, 0)


def _ms(scored: bytes) -> bytes:
    """Convert the deadline at the start of `scored` from score_bytes() to number() form."""
    return number(int(score_of(scored[:_SCORE_BYTES])))


def _drained(items: list[bytes]) -> Iterator[bytes]:
    """Yield the items, and empty the list on the way, so that they are not freed all at once."""
    items.reverse()
    while items:
        yield items.pop()


def cost(*items: bytes) -> int:
    """The encoded size in bytes of an op with these items."""
    return _HEAD_BYTES + _weight(*items)


def _weight(*items: bytes) -> int:
    return sum(map(len, items)) + _SIZE_BYTES * len(items)


def slices(count: int, size_bytes: int) -> Iterator[tuple[int, int]]:
    """Split `count` elements, of `size_bytes` in total, into slices [start, stop)."""
    some = max(1, min(SLICE_ELEMENTS, _SLICE_BYTES * count // (size_bytes + 1)))
    for start in range(0, count, some):
        yield start, min(start + some, count)


def _head(kind: int, count: int) -> bytes:
    """The start of an op that has `count` items."""
    return bytes((kind,)) + count.to_bytes(_SIZE_BYTES, "little")


def _encoded(elements: Any, first: int = 0) -> Iterable[bytes]:
    """The items of a Table or a Queue from index `first` on, a slice at a time."""
    count, size_bytes = elements.count(), elements.weight()
    # HOT: a small collection fits in one slice, and needs no generator.
    if count <= SLICE_ELEMENTS and size_bytes < _SLICE_BYTES:
        return (elements.encoded(first, count),)
    ranges = slices(count - first, size_bytes)
    return (elements.encoded(first + start, first + stop) for start, stop in ranges)


def _scored(ranking: Ranking, start: int, stop: int) -> list[tuple[bytes, bytes]]:
    """(score_bytes(), member) for the indexes [start, stop), which must exist."""
    items = read_items(ranking.encoded(start, stop), 0, 2 * (stop - start))[0]
    return list(zip(items[::2], items[1::2], strict=True))


def _check_elements(kind: int) -> None:
    if kind not in (ADD, REMOVE):
        raise LaterFormat(f"op {kind} of a collection")


# `deadlines` cannot form a reference cycle, so the garbage collector need not track a Hash.
@cython.no_gc
@cython.cclass
class Hash(Table):
    """Fields and their values. deadlines: in ms, by field; None if no field has one."""

    __slots__ = ("deadlines",)

    type = HASH

    def __init__(self, since: int) -> None:
        # HOT: name the base class directly, because super() takes longer.
        Table.__init__(self, since)
        self.deadlines: Ranking | None = None

    def __len__(self) -> int:
        return self._size()

    def parts(self) -> Iterator[bytes]:
        """See Collection."""
        timed, runs = self.deadlines, []
        if timed is not None:
            # The deadlines must be written in order. A copied Ranking would have to rebuild its
            # order in one long step, so sort slices and merge them instead. Positive doubles sort
            # as their bytes do.
            for start, stop in slices(timed.count(), timed.weight()):
                runs.append(sorted(map(b"".join, _scored(timed, start, stop))))
                yield b""
            yield op(DUE, [_ms(min([run[0] for run in runs]))])
        yield _head(ADD, 2 * self.count())
        yield from _encoded(self)
        if timed is not None:
            yield _head(UNTIL, 2 * timed.count())
            ordered = merge(*map(_drained, runs))
            while some := list(islice(ordered, SLICE_ELEMENTS)):
                items = [item for both in some for item in (_ms(both), both[_SCORE_BYTES:])]
                yield op(UNTIL, items)[_HEAD_BYTES:]

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """Raise ValueError if the kind is unknown, or the items do not fit an op of that kind."""
        if kind in (UNTIL, DUE):
            times = items[::2]
            if len(items) != (1 if kind == DUE else 2 * len(times)):
                raise ValueError(
                    "an op must have deadline and field pairs, or one deadline for DUE"
                )
            if any(len(at) != NUMBER_BYTES or read_number(at) > _LATEST_MS for at in times):
                raise ValueError("a field's deadline must be 8 bytes long, and at most 2**53")
            return
        _check_elements(kind)
        if kind == ADD and len(items) % 2:
            raise ValueError("a field lacks its value")

    def take(self, kind: int, items: list[bytes]) -> None:
        """See Collection."""
        if kind == _ADD:
            for at in range(0, len(items), 2):
                self.put(items[at], items[at + 1])
                if self.deadlines is not None:
                    self._limit(items[at], 0)
        elif kind == _REMOVE:
            for field in items:
                self.remove(field)
                if self.deadlines is not None:
                    self._limit(field, 0)
        elif kind == _UNTIL:
            for at in range(0, len(items), 2):
                if self.has(items[at + 1]):
                    self._limit(items[at + 1], read_number(items[at]))

    def copy(self, since: int) -> Self:
        """See Collection."""
        made = Table.copy(self, since)
        if self.deadlines is not None:
            made.deadlines = self.deadlines.copy(0)
        return made

    def deadline(self, field: bytes) -> int:
        """A field's deadline in ms; 0 if it has none or does not exist."""
        at_ms = None if self.deadlines is None else self.deadlines.score(field)
        return 0 if at_ms is None else int(at_ms)

    def first_due(self, after_ms: int = 0) -> int:
        """The earliest deadline after `after_ms`, in ms; 0 if there is none."""
        timed = self.deadlines
        if timed is None:
            return 0
        at = timed.below(after_ms, True) if after_ms else 0
        found = timed.pairs(at, at + 1)
        return int(found[0][0]) if found else 0

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Up to `limit` fields whose deadlines have passed."""
        timed = self.deadlines
        return [] if timed is None else timed.members(0, min(limit, timed.below(now_ms, True)))

    def stored(self) -> Hash:
        """The hash including its expired fields. Cursors use it, since its indexes stay stable."""
        return self

    def _size(self) -> int:
        count = self.count()
        size = count and _HEAD_BYTES + 2 * _SIZE_BYTES * count + self.weight()
        timed = self.deadlines
        # HOT: most hashes have no fields with a deadline.
        if timed is None:
            return size
        return size + _DUE_BYTES + _HEAD_BYTES + 2 * _SIZE_BYTES * timed.count() + timed.weight()

    def _limit(self, field: bytes, at_ms: int) -> None:
        """Set a field's deadline; 0 removes it."""
        timed = self.deadlines
        if timed is None:
            if not at_ms:
                return
            timed = self.deadlines = Ranking(0)
        if at_ms:
            timed.rate(field, at_ms)
        elif timed.remove(field) and not timed.count():
            self.deadlines = None


@cython.no_gc
@cython.cclass
class Remaining(Hash):
    """A read-only view of a hash that hides its expired fields.

    It is created for one command. Looking up one field takes no longer than in the hash itself.
    """

    __slots__ = ("_fields", "_now_ms", "_whole")

    def __init__(self, whole: Hash, now_ms: int) -> None:
        super().__init__(whole.since)
        self._whole: Hash = whole
        self._now_ms: int = now_ms
        self._fields: list[bytes] | None = None  # cached by names()

    def parts(self) -> Iterator[bytes]:
        """See Collection."""
        left = self._whole.copy(0)
        left.take(REMOVE, left.due(self._now_ms, left.count()))
        return left.parts()

    def stored(self) -> Hash:
        """See Hash."""
        return self._whole

    def count(self) -> int:
        """The number of fields that have not expired."""
        timed = self._whole.deadlines
        return self._whole.count() - (0 if timed is None else timed.below(self._now_ms, True))

    def weight(self) -> int:
        """See Table."""
        return sum(map(len, self.halves()))

    def has(self, name: bytes) -> bool:
        """See Table."""
        return self._whole.has(name) and not 0 < self._whole.deadline(name) <= self._now_ms

    def get(self, name: bytes) -> bytes | None:
        """See Table."""
        return self._whole.get(name) if self.has(name) else None

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """See Table."""
        return [self.get(name) for name in names]

    def names(self, start: int = 0, stop: int = 2**62) -> list[bytes]:
        """See Table."""
        if self._fields is None:
            self._fields = [name for name in self._whole.names() if self.has(name)]
        return self._fields[start:stop]

    def values(self) -> list[bytes]:
        """See Table."""
        return self.halves()[1::2]

    def halves(self) -> list[bytes]:
        """See Table."""
        both = self._whole.halves()
        return [
            both[at + half]
            for at in range(0, len(both), 2)
            if self.has(both[at])
            for half in (0, 1)
        ]

    def bulks(self, halves: int, kind: int) -> Bulks:
        """See Table."""
        if halves == NAMES | VALUES:
            return Bulks(kind, self.halves())
        return Bulks(kind, self.names() if halves == NAMES else self.values())

    def deadline(self, field: bytes) -> int:
        """See Hash."""
        return self._whole.deadline(field) if self.has(field) else 0


def remaining(value: Hash, now_ms: int) -> Hash:
    """The hash without the fields that have expired at `now_ms`; the hash itself if none has."""
    # HOT: usually no field has expired, and the hash needs no wrapper.
    if value.deadlines is None or value.first_due() > now_ms:
        return value
    return Remaining(value, now_ms)


def by_clock(type_: int, ops: bytes, ahead_ms: int) -> bytes:
    """Shift the deadlines in ops, or in an encoded value, to a clock that is `ahead_ms` ahead."""
    if not ahead_ms or type_ != HASH:
        return ops
    parts = []
    for kind, items in read_ops(ops):
        if kind in (UNTIL, DUE):
            times = [read_number(item) for item in items[::2]]
            items[::2] = [number(by_other_clock(at_ms, ahead_ms)) for at_ms in times]
        parts.append(op(kind, items))
    return b"".join(parts)


def first_due_of(value: Any, type_: int) -> int:
    """The earliest field deadline of a value, live or encoded, in ms; 0 if there is none."""
    if type_ != _HASH:
        return 0
    if type(value) is not bytes:
        found: Hash = value
        return found.first_due()
    return u64(value, _HEAD_BYTES + _SIZE_BYTES) if value[:1] == _STARTS_DUE else 0


class Set(Names):
    """A set of members."""

    __slots__ = ()

    type = SET

    def parts(self) -> Iterator[bytes]:
        """See Collection."""
        yield _head(ADD, self.count())
        yield from _encoded(self)

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """See Hash."""
        _check_elements(kind)

    def take(self, kind: int, items: list[bytes]) -> None:
        """See Collection."""
        for member in items:
            if kind == _ADD:
                self.put(member, b"")
            else:
                self.remove(member)


class SortedSet(Ranking):
    """Members with their scores."""

    __slots__ = ()

    type = SORTED_SET

    def parts(self) -> Iterator[bytes]:
        """The members in insertion order, which cursors rely on; but the first FEW by score.

        That is the order in which a small sorted set may be stored.
        """
        few = min(FEW, self.count())
        first = sorted([(score_of(score), member) for score, member in _scored(self, 0, few)])
        items = [item for score, member in first for item in (score_bytes(score), member)]
        yield _head(ADD, 2 * self.count()) + op(ADD, items)[_HEAD_BYTES:]
        yield from _encoded(self, few)

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """See Hash."""
        _check_elements(kind)
        scores = items[::2] if kind == ADD else []
        if 2 * len(scores) > len(items) or not set(map(len, scores)) <= {_SCORE_BYTES}:
            raise ValueError("each member must have a score of eight bytes")
        if any(map(isnan, map(score_of, scores))):
            raise ValueError("a score must not be NaN")

    def take(self, kind: int, items: list[bytes]) -> None:
        """See Collection."""
        if kind == _ADD:
            for at in range(0, len(items), 2):
                self.rate(items[at + 1], score_of(items[at]))
        else:
            for member in items:
                self.remove(member)


class List(Queue):
    """Elements in order."""

    __slots__ = ()

    type = LIST

    def parts(self) -> Iterator[bytes]:
        """See Collection."""
        yield _head(PUSH_TAIL, self.count())
        yield from _encoded(self)

    @staticmethod
    def check(kind: int, items: list[bytes]) -> None:
        """See Hash."""
        if not PUSH_HEAD <= kind <= DROP:
            raise LaterFormat(f"op {kind} of a list")
        if kind >= POP_HEAD:
            numbers = items if kind == DROP else items[:1]
            if (not numbers and kind >= REPLACE) or any(len(n) != NUMBER_BYTES for n in numbers):
                raise ValueError("a list op's count or index must be eight bytes long")
            if kind in (REPLACE, INSERT) and len(items) != 2:
                raise ValueError("this list op must have an index and one element")

    def take(self, kind: int, items: list[bytes]) -> None:
        """See Collection."""
        count = self.count()
        if kind in (_PUSH_HEAD, _PUSH_TAIL):
            for item in items:
                self.push(item, kind == _PUSH_HEAD)
        elif kind in (_POP_HEAD, _POP_TAIL):
            self.pop(min(count, read_number(items[0])) if items else 1, kind == _POP_HEAD)
        elif kind == DROP:
            for item in items:
                index = read_number(item)
                if index < self.count():
                    self.drop(index)
        else:
            index = read_number(items[0])
            if kind == REPLACE and index < count:
                self.drop(index)
            if kind == INSERT or index < count:
                self.insert(min(index, count), items[1])
