# cython: boundscheck=False, wraparound=False, cdivision=True
"""Rows that change no more, in key order, of a map or of a merge; for compiled code.

Owns that order, and where the rows are; not what is made of them (writer.py).

A flush beside a writer costs that writer whatever it does with the interpreter's lock, and a list
of keys and one of values cost both the lock and a look-up a key. So the map is walked once, in the
order it is in memory, for where its keys and values are; what comes after that, sorting them,
measuring them, copying them into blocks, reads them there and needs no lock.

Z1  the map neither changes nor goes while this is there: the caller promises the one, and the
    other is seen to here. So what it holds stays where it is. Where a map does change, copies of
    its rows are frozen instead, some thousand at a time.
Z2  a row is *plain* if its value is a string shorter than the caller says; it may have a deadline.

A merge has its rows in order already, but in blocks that go: it copies them, next to each other.

Interpreted this is slow, and nothing uses it but the tests.

Threading: one thread's, beside any who read the map.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from typing import Any

from marram.foundation.coding.entry import TYPE_STRING, Entry, Stored, entry_of, stored
from marram.storage.engines.sstable.block import NUMBERED_SIZE
from marram.storage.engines.sstable.sorting import STARTS

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import (
        address,
        bytes_at,
        copied,
        copy_at,
        number_at,
        order,
        room_of,
        size_at,
        text_at,
    )
    from marram.storage.engines.sstable.sorting import sort_words

LARGE_BYTES = 64 * 1024
"""Values from this size on are not copied into a block's room: they are not plain."""

# What is copied at most before it is frozen: bytes, and rows.
_COPIES_BYTES = 512 * 1024
_COPIES = 4096

# Rows found before others may run: half a millisecond.
_SLICE_ROWS = 16_384
# Up to so many keys are compared with each other, and sorted by eight of their bytes beyond that.
_FEW = 32
# How often: keys that share more than that are compared.
_DEPTH = 12
_WORD = 8  # bytes
_NUMBERED = NUMBERED_SIZE


class FrozenRows:
    """Some rows, whose keys ascend.

    count: how many; plain_count: how many of them are plain (Z2). places: of the rows in key order,
    among keys, values and deadlines; keys and values are where those are. Of the values and the
    deadlines only those of plain rows are there. has_deadlines: whether any is not 0. sequences:
    as the deadlines; or one for all, and has_sequences is False.
    """

    __slots__ = (
        "_copies", "_held", "_plain", "count", "deadlines", "has_deadlines", "has_sequences",
        "keys", "places", "plain_count", "sequences", "values",
    )  # fmt: skip

    def __init__(
        self,
        held: dict[bytes, Any],
        least_bytes: int,
        pause: Callable[[], None],
        sequence: int = 0,
    ) -> None:
        """The rows of a map.

        held: see Z1. least_bytes: of a value that is not plain. pause: lets other threads run.
        sequence: of all rows, < 2^63. Hot: 0.05 us a row with the interpreter's lock, 0.1 without.
        """
        self._held = held
        self.has_sequences: bool = False
        self.sequences: memoryview = memoryview(array("Q", (sequence,)))
        self._make_room(len(held))
        self._find(least_bytes, pause)
        self._sort()

    def _make_room(self, count: int) -> None:
        self.count: int = count
        self.plain_count: int = 0
        self._plain = bytearray(count)
        self.has_deadlines: bool = False
        self.places: memoryview = memoryview(array("I", bytes(4 * count)))
        self.deadlines: memoryview = memoryview(array("Q", bytes(8 * count)))
        if cython.compiled:
            self.keys: Any = memoryview(array("Q", bytes(8 * count)))
            self.values: Any = memoryview(array("Q", bytes(8 * count)))
        else:
            self.keys, self.values = [b""] * count, [b""] * count

    def key(self, row: int) -> bytes:
        """The key of a row, 0 <= row < count."""
        assert 0 <= row < self.count
        return text_at(self.keys[self.places[row]])

    def sequence(self, row: int) -> int:
        """The sequence number of a row, 0 <= row < count."""
        assert 0 <= row < self.count
        return self.sequences[self.places[row] * self.has_sequences]

    def find(self, key: bytes, start: int, stop: int) -> int:
        """The first of the rows [start, stop) whose key is >= `key`, else stop."""
        assert 0 <= start <= stop <= self.count
        wanted = address(key)
        while start < stop:
            middle = (start + stop) >> 1
            if _order(self.keys[self.places[middle]], wanted) < 0:
                start = middle + 1
            else:
                stop = middle
        return start

    def columns(self, start: int, stop: int) -> tuple[list[bytes], list[Any]]:
        """Keys and what they hold, of the rows [start, stop), 0 <= start <= stop <= count."""
        assert 0 <= start <= stop <= self.count
        keys: list[bytes] = []
        held: list[Any] = []
        for row in range(start, stop):
            place = self.places[row]
            key = text_at(self.keys[place])
            keys.append(key)
            if self._plain[place]:
                held.append(stored(text_at(self.values[place]), self.deadlines[place], 0))
            else:
                held.append(self._held[key])
        return keys, held

    def plain_columns(
        self, start: int, stop: int
    ) -> tuple[list[bytes], list[bytes], list[int], list[int]]:
        """Keys, values, deadlines and sequence numbers of the plain rows [start, stop).

        The deadlines are [] if all are 0.
        """
        assert 0 <= start <= stop <= self.count
        keys: list[bytes] = []
        values: list[bytes] = []
        deadlines: list[int] = []
        sequences: list[int] = []
        for row in range(start, stop):
            place = self.places[row]
            keys.append(text_at(self.keys[place]))
            values.append(text_at(self.values[place]))
            if self.has_deadlines:
                deadlines.append(self.deadlines[place])
            sequences.append(self.sequences[place * self.has_sequences])
        return keys, values, deadlines, sequences

    def plain_stop(self, start: int) -> int:
        """The first row from `start` on that is not plain, else count; 0 <= start <= count."""
        assert 0 <= start <= self.count
        if self.plain_count == self.count:
            return self.count
        row = start
        while row < self.count and self._plain[self.places[row]]:
            row += 1
        return row

    def reach(self, start: int, size: int) -> int:
        """Up to where the plain rows from `start` on come to a size in blocks, bytes; > start.

        0 <= start < count.
        """
        assert 0 <= start < self.count
        total = 0
        for row in range(start, self.count):
            place = self.places[row]
            total += size_at(self.keys[place]) + size_at(self.values[place]) + _NUMBERED
            if total >= size:
                return row + 1
        return self.count

    def outlast(self, time_ms: int) -> bool:
        """Whether no deadline of a plain row comes by then, ms since 1970."""
        if self.has_deadlines:
            for row in range(self.count):
                if 0 < self.deadlines[self.places[row]] <= time_ms:
                    return False
        return True

    def _find(self, least_bytes: int, pause: Callable[[], None]) -> None:
        """Note where keys and values are, in the order of the map. Raises RuntimeError: not Z1."""
        keys, values, plain, places = self.keys, self.values, self._plain, self.places
        at = found = 0
        for key, held in self._held.items():
            keys[at] = address(key)
            places[at] = at
            value = held
            if type(held) is Entry and held.type == TYPE_STRING:
                value = held.value
                self.deadlines[at] = held.deadline_ms
                self.has_deadlines = True
            if type(value) is bytes and len(value) < least_bytes:
                values[at] = address(value)
                plain[at] = 1
                found += 1
            at += 1  # noqa: SIM113 (enumerate() would make a tuple of each row)
            if not at % _SLICE_ROWS:
                pause()
        self.plain_count = found

    def _take(self, strings: Any, count: int, others: dict[int, Stored | None]) -> None:
        """See frozen_copies()."""
        self._copies = strings, others
        self._make_room(count)
        keys, values, plain, places = self.keys, self.values, self._plain, self.places
        at = found = 0
        for row in range(count):
            key = copy_at(strings, at)
            at += room_of(size_at(key))
            value, deadline_ms = copy_at(strings, at), number_at(strings, at)
            at += room_of(size_at(value))
            if others and row in others:
                other = others[row]
                if other is None:
                    continue
                text, deadline_ms, _ = entry_of(other)
                value = address(text)
            keys[found], values[found] = key, value
            if deadline_ms:
                self.deadlines[found] = deadline_ms
                self.has_deadlines = True
            places[found], plain[found] = found, 1
            found += 1
        self.count = self.plain_count = found

    def _sort(self) -> None:
        keys, places, count = self.keys, self.places, self.count
        words = memoryview(array("Q", bytes(8 * count)))
        other_words = memoryview(array("Q", bytes(8 * count)))
        other_places = memoryview(array("I", bytes(4 * count)))
        starts = memoryview(array("Q", bytes(8 * STARTS)))
        with cython.nogil:
            _sort(keys, places, words, other_places, other_words, starts, 0, count, 0)


class Copies:
    """Rows that are being copied, in the order of their keys, to be frozen.

    count: how many so far.
    """

    __slots__ = ("_room", "_rows", "_strings", "_used", "count")

    count: int

    def __init__(self) -> None:
        self.count = self._used = 0
        self._strings = bytearray(_COPIES_BYTES)
        self._room = self._strings
        self._rows = FrozenRows({}, 0, _nothing)
        self._rows._make_room(_COPIES)
        self._rows.sequences = memoryview(array("Q", bytes(8 * _COPIES)))
        self._rows.has_sequences = True

    def add(
        self,
        key: bytes,
        key_size: int,
        value: bytes,
        value_size: int,
        deadline_ms: int,
        sequence: int,
    ) -> bool:
        """Copy a string and its key, views with their sizes; False where there is no room."""
        rows, at, used = self._rows, self.count, self._used
        behind = used + room_of(key_size)
        if at == _COPIES or behind + room_of(value_size) > _COPIES_BYTES:
            return False
        rows.keys[at] = copied(self._room, used, key, key_size)
        rows.values[at] = copied(self._room, behind, value, value_size)
        if deadline_ms:
            rows.deadlines[at] = deadline_ms
            rows.has_deadlines = True
        rows.sequences[at] = sequence
        rows.places[at], rows._plain[at] = at, 1
        self._used = behind + room_of(value_size)
        self.count = at + 1
        return True

    def frozen(self) -> FrozenRows:
        """The rows; no more are added."""
        rows = self._rows
        rows._copies = self._strings, {}
        rows.count = rows.plain_count = self.count
        return rows


def frozen_copies(strings: Any, count: int, others: dict[int, Stored | None]) -> FrozenRows:
    """Rows whose keys ascend, from copies that native/packed.py made, and that stay as they are.

    others: by their places, the rows that hold another string than was copied; None: they are none.
    """
    made = FrozenRows({}, 0, _nothing)
    made._take(strings, count, others)
    return made


def _nothing() -> None: ...


def _sort(
    keys: memoryview,
    places: memoryview,
    words: memoryview,
    other_places: memoryview,
    other_words: memoryview,
    starts: memoryview,
    start: int,
    stop: int,
    depth: int,
) -> None:
    """Put the rows [start, stop) in order, by eight bytes of their keys first.

    Those are the bytes behind what all the keys have in common. As sorting.sort_keys().
    """
    if stop - start <= _FEW or depth == _DEPTH:
        _heap_sort(keys, places, start, stop)
        return
    skip = _shared(keys, places, start, stop)
    for at in range(start, stop):
        words[at] = _word(keys[places[at]], skip)
    sort_words(words, places, other_words, other_places, starts, start, stop)
    first = start
    for at in range(start + 1, stop + 1):
        if at == stop or words[at] != words[first]:
            if at - first > 1:
                _sort(keys, places, words, other_places, other_words, starts, first, at, depth + 1)
            first = at


def _shared(keys: memoryview, places: memoryview, start: int, stop: int) -> int:
    """How many bytes all keys of the rows [start, stop) begin with."""
    first = bytes_at(keys[places[start]])
    size = size_at(keys[places[start]])
    for at in range(start + 1, stop):
        other = bytes_at(keys[places[at]])
        size = min(size, size_at(keys[places[at]]))
        same = 0
        while same < size and first[same] == other[same]:
            same += 1
        size = same
    return size


def _word(place: Any, skip: int) -> int:
    """The eight bytes after the first `skip`, as a number with their order; zeros past the end."""
    key, size = bytes_at(place), size_at(place)
    word = 0
    for at in range(skip, skip + _WORD):
        word = word << 8 | (key[at] if at < size else 0)
    return word


def _heap_sort(keys: memoryview, places: memoryview, start: int, stop: int) -> None:
    """Put the rows [start, stop) in order, comparing their keys."""
    count = stop - start
    for top in range(count // 2 - 1, -1, -1):
        _sift(keys, places, start, top, count)
    for last in range(count - 1, 0, -1):
        moved = places[start]
        places[start] = places[start + last]
        places[start + last] = moved
        _sift(keys, places, start, 0, last)


def _sift(keys: memoryview, places: memoryview, start: int, top: int, count: int) -> None:
    """Let the row at `top` sink in a heap of `count`, whose first is the last in order."""
    moved = places[start + top]
    while True:
        child = 2 * top + 1
        if child >= count:
            break
        if child + 1 < count and (
            _order(keys[places[start + child]], keys[places[start + child + 1]]) < 0
        ):
            child += 1
        if _order(keys[moved], keys[places[start + child]]) >= 0:
            break
        places[start + top] = places[start + child]
        top = child
    places[start + top] = moved


def _order(left: Any, right: Any) -> int:
    return order(bytes_at(left), size_at(left), bytes_at(right), size_at(right))
