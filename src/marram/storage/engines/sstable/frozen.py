# cython: boundscheck=False, wraparound=False, cdivision=True
"""Rows that no longer change, as arrays of addresses that compiled code reads without the GIL.

Whatever a flush does while it holds the GIL delays the store's writers. Building lists of keys and
values would need the GIL, and a lookup for each key. Instead the map is walked once, in its own
order, to note the addresses of its keys and values. Sorting the rows, measuring them and copying
them into blocks (packing.py) then reads those addresses, and needs no GIL.

Only *plain* rows take this path: strings below a size that the caller gives, with or without a
deadline. The addresses must stay valid, and there are three ways to get such rows:

    FrozenRows(map)  a map that the caller promises not to change; FrozenRows keeps it alive
    frozen_copies()  copies of a few thousand rows of a map that still changes
    FrozenRowsBuilder  copies of a merge's rows, which are in order, but in short-lived blocks

Interpreted, this module is slow, and only the tests use it.

Not here: writing the rows to a table (writer.py).
Threading: an object belongs to one thread. Other threads may read the map meanwhile.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from typing import Any

from marram.foundation.coding.entry import TYPE_STRING, Entry, Stored, entry_of, stored
from marram.foundation.knobs import knob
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

LARGE_BYTES = knob("sstable.frozen.large_bytes", 64 * 1024)
"""A value of this size or more is not plain: it is not copied into a buffer of blocks."""

# The capacity of a FrozenRowsBuilder, in bytes and in rows.
_COPIES_BYTES = knob("sstable.frozen.copies_bytes", 512 * 1024)
_COPIES = knob("sstable.frozen.copies", 4096)

# How many rows are visited before other threads may run: half a millisecond's worth.
_SLICE_ROWS = knob("sstable.frozen.slice_rows", 16_384)
# Up to this many keys are sorted by comparison; more are sorted by radix, on eight of their bytes.
_FEW = knob("sstable.frozen.few", 32)
# The radix sort's deepest recursion. Keys that are still tied then are sorted by comparison.
_DEPTH = 12
_WORD = 8  # bytes
_NUMBERED = NUMBERED_SIZE


class FrozenRows:
    """Rows in ascending key order.

    count: the number of rows; plain_count: how many of them are plain.
    places: for each row, in key order, its index in the four arrays that follow.
    keys, values: addresses. Values and deadlines are valid only for plain rows.
    deadlines: all are 0 unless has_deadlines.
    sequences: unless has_sequences, it has a single number, which applies to all rows.
    """

    __slots__ = (
        "_copies", "_map", "_plain", "count", "deadlines", "has_deadlines", "has_sequences",
        "keys", "places", "plain_count", "sequences", "values",
    )  # fmt: skip

    def __init__(
        self,
        source: dict[bytes, Any],
        least_bytes: int,
        pause: Callable[[], None],
        sequence: int = 0,
    ) -> None:
        """Freeze and sort the rows of a map, which must not change from now on.

        least_bytes: values of this size or more are not plain. pause(): lets other threads run.
        sequence: the sequence number of all rows, < 2^63.
        Hot: 0.05 us a row with the GIL, and 0.1 us without it.
        """
        self._map = source
        self.has_sequences: bool = False
        self.sequences: memoryview = memoryview(array("Q", (sequence,)))
        self._make_room(len(source))
        self._find(least_bytes, pause)
        self._sort()

    def _make_room(self, count: int) -> None:
        self.count: int = count
        self.plain_count: int = 0
        self._plain = bytearray(count)
        self.has_deadlines: bool = False
        self.places: memoryview = _zeros("I", count)
        self.deadlines: memoryview = _zeros("Q", count)
        if cython.compiled:
            self.keys: Any = _zeros("Q", count)
            self.values: Any = _zeros("Q", count)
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
        """Return the keys and stored values of the rows [start, stop), within [0, count]."""
        assert 0 <= start <= stop <= self.count
        keys: list[bytes] = []
        entries: list[Any] = []
        for row in range(start, stop):
            place = self.places[row]
            key = text_at(self.keys[place])
            keys.append(key)
            if self._plain[place]:
                entries.append(stored(text_at(self.values[place]), self.deadlines[place], 0))
            else:
                entries.append(self._map[key])
        return keys, entries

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
        """Return where the plain rows from `start` on reach `size` bytes in blocks; else count.

        0 <= start < count. The result is above `start`.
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
        """Whether no plain row has expired at time_ms."""
        if self.has_deadlines:
            for row in range(self.count):
                if 0 < self.deadlines[self.places[row]] <= time_ms:
                    return False
        return True

    def _find(self, least_bytes: int, pause: Callable[[], None]) -> None:
        """Note the addresses of keys and values. Raises RuntimeError if the map changes size."""
        keys, values, plain, places = self.keys, self.values, self._plain, self.places
        at = found = 0
        for key, entry in self._map.items():
            keys[at] = address(key)
            places[at] = at
            value = entry
            if type(entry) is Entry and entry.type == TYPE_STRING:
                value = entry.value
                self.deadlines[at] = entry.deadline_ms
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
        words = _zeros("Q", count)
        other_words = _zeros("Q", count)
        other_places = _zeros("I", count)
        starts = _zeros("Q", STARTS)
        with cython.nogil:
            _sort(keys, places, words, other_places, other_words, starts, 0, count, 0)


class FrozenRowsBuilder:
    """Builds FrozenRows from copies of rows, which are added in key order.

    count: the number of rows so far.
    """

    __slots__ = ("_room", "_rows", "_strings", "_used", "count")

    count: int

    def __init__(self) -> None:
        self.count = self._used = 0
        self._strings = bytearray(_COPIES_BYTES)
        self._room = self._strings
        self._rows = _blank_rows(_COPIES, True)

    def add(
        self,
        key: bytes,
        key_size: int,
        value: bytes,
        value_size: int,
        deadline_ms: int,
        sequence: int,
    ) -> bool:
        """Copy a key and its string, given as views with sizes. Returns False if it is full."""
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
        """Return the rows. No more may be added afterwards."""
        rows = self._rows
        rows._copies = self._strings, {}
        rows.count = rows.plain_count = self.count
        return rows


def frozen_copies(strings: Any, count: int, others: dict[int, Stored | None]) -> FrozenRows:
    """Freeze the rows, in key order, that Packed.copies() returned. `strings` must not change.

    others: by row number, a value to use instead of the copied one; None to leave the row out.
    """
    made = _blank_rows(count, False)
    made._take(strings, count, others)
    return made


def _zeros(code: str, count: int) -> memoryview:
    """Return an array of zeros. Making it from bytes() would touch twice the memory."""
    return memoryview(array(code, (0,)) * count)


def _blank_rows(count: int, has_sequences: bool) -> FrozenRows:
    """Return FrozenRows that belong to no map, with room for `count` copied rows."""
    rows = FrozenRows.__new__(FrozenRows)
    rows._map = {}
    rows.has_sequences = has_sequences
    rows.sequences = _zeros("Q", count if has_sequences else 1)
    rows._make_room(count)
    return rows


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
    """Sort the rows [start, stop) by key, with the method of sorting.sort_keys().

    Sort by the eight bytes after the keys' common prefix, then sort each run of ties again.
    """
    if stop - start <= _FEW or depth == _DEPTH:
        _heap_sort(keys, places, start, stop)
        return
    skip = _common_prefix(keys, places, start, stop)
    for at in range(start, stop):
        words[at] = _word(keys[places[at]], skip)
    sort_words(words, places, other_words, other_places, starts, start, stop)
    first = start
    for at in range(start + 1, stop + 1):
        if at == stop or words[at] != words[first]:
            if at - first > 1:
                _sort(keys, places, words, other_places, other_words, starts, first, at, depth + 1)
            first = at


def _common_prefix(keys: memoryview, places: memoryview, start: int, stop: int) -> int:
    """Return the length of the prefix common to the keys of the rows [start, stop)."""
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
    """Return the 8 bytes after the first `skip` as a big-endian number, padded with zeros."""
    key, size = bytes_at(place), size_at(place)
    word = 0
    for at in range(skip, skip + _WORD):
        word = word << 8 | (key[at] if at < size else 0)
    return word


def _heap_sort(keys: memoryview, places: memoryview, start: int, stop: int) -> None:
    """Sort the rows [start, stop) by comparing their keys."""
    count = stop - start
    for top in range(count // 2 - 1, -1, -1):
        _sift(keys, places, start, top, count)
    for last in range(count - 1, 0, -1):
        moved = places[start]
        places[start] = places[start + last]
        places[start + last] = moved
        _sift(keys, places, start, 0, last)


def _sift(keys: memoryview, places: memoryview, start: int, top: int, count: int) -> None:
    """Sift the row at `top` down in a max-heap of `count` rows that begins at `start`."""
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
