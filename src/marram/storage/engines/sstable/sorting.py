# cython: boundscheck=False, wraparound=False, cdivision=True
"""Sorting many keys at once: a radix sort in compiled code, list.sort() in interpreted code.

A key's *word* is the eight bytes that follow the prefix common to all keys, read as a number. The
words are sorted by radix, and keys with equal words are then sorted among themselves. This is fast
because it avoids cache misses: a comparison sort of a million keys reads each key twenty times,
wherever it lies in memory. This reads each key twice, and its word, in a dense array, eight times.

Threading: pure functions, which change only their arguments.
"""

from __future__ import annotations

from array import array

from marram.compiled import state
from marram.foundation.knobs import knob

_COMPILED = state() == "compiled"

# Below this many keys list.sort() is as good.
_FEW = knob("sstable.sorting.few", 256)

# Keys that extend each other would take a pass for each word, and so cubic time.
_DEPTH = 12

_WORD = 8  # bytes

STARTS = 256 * _WORD
"""How many counters sort_words() needs: 256 for each byte of a word."""
_STARTS = STARTS


def sort_keys(keys: list[bytes], depth: int = 0) -> None:
    """Sort the keys in place, like keys.sort().

    depth: how many words have failed to tell these keys apart.
    Hot: a million random keys of 16 bytes in 0.13 s, where list.sort() takes 0.55.
    """
    count = len(keys)
    if not _COMPILED or count < _FEW or depth == _DEPTH or count >= 2**32:
        keys.sort()
        return
    skip = _common_prefix(keys)
    words = memoryview(array("Q", bytes(8 * count)))
    places = memoryview(array("I", bytes(4 * count)))
    for at in range(count):
        words[at] = _word(keys[at], skip)
        places[at] = at
    other_words = memoryview(array("Q", bytes(8 * count)))
    other_places = memoryview(array("I", bytes(4 * count)))
    starts = memoryview(array("Q", bytes(8 * STARTS)))
    sort_words(words, places, other_words, other_places, starts, 0, count)
    keys[:] = [keys[place] for place in places]
    _sort_equals(keys, words, depth + 1)


def _common_prefix(keys: list[bytes]) -> int:
    """Return the length of the prefix that all keys have in common."""
    first = keys[0]
    size = len(first)
    for key in keys:
        where, other = first, key  # compiled, pointers
        size = min(size, len(key))
        at = 0
        while at < size and where[at] == other[at]:
            at += 1
        size = at
    return size


def _word(key: bytes, skip: int) -> int:
    """Return the 8 bytes after the first `skip` as a big-endian number, padded with zeros."""
    where = key  # compiled, a pointer
    word = 0
    for at in range(skip, min(len(key), skip + _WORD)):
        word = word << 8 | where[at]
    missing = skip + _WORD - len(key)
    if missing <= 0:
        return word
    return word << 8 * missing if missing < _WORD else 0


def sort_words(
    words: memoryview,
    places: memoryview,
    other_words: memoryview,
    other_places: memoryview,
    starts: memoryview,
    start: int,
    stop: int,
) -> None:
    """Sort words[start:stop], start < stop, and reorder places[start:stop] in the same way.

    It is a stable radix sort, least significant byte first. other_words, other_places: scratch
    arrays of the same lengths, overwritten in [start, stop). starts: room for STARTS counters.
    Compiled, it does not need the GIL.
    """
    for at in range(_STARTS):
        starts[at] = 0
    for at in range(start, stop):
        word = words[at]
        for byte in range(_WORD):
            starts[256 * byte + (word & 0xFF)] += 1
            word >>= 8
    is_in_place = True  # False while the rows are in the scratch arrays
    for byte in range(_WORD):
        if starts[256 * byte + (words[start] >> 8 * byte & 0xFF)] == stop - start:
            continue  # all words agree in this byte
        if is_in_place:
            _scatter(words, places, other_words, other_places, starts, byte, start, stop)
        else:
            _scatter(other_words, other_places, words, places, starts, byte, start, stop)
        is_in_place = not is_in_place
    if not is_in_place:
        for at in range(start, stop):
            words[at] = other_words[at]
            places[at] = other_places[at]


def _scatter(
    words: memoryview,
    places: memoryview,
    other_words: memoryview,
    other_places: memoryview,
    starts: memoryview,
    byte: int,
    start: int,
    stop: int,
) -> None:
    """Copy rows to the other arrays, ordered by one byte of their words. starts: its counts."""
    base = 256 * byte
    total = start
    for at in range(base, base + 256):
        number = starts[at]
        starts[at] = total
        total += number
    for at in range(start, stop):
        word = words[at]
        slot = base + (word >> 8 * byte & 0xFF)
        target = starts[slot]
        starts[slot] = target + 1
        other_words[target] = word
        other_places[target] = places[at]


def _sort_equals(keys: list[bytes], words: memoryview, depth: int) -> None:
    """Sort each run of keys that have equal words."""
    count = len(keys)
    start = 0
    while start < count:
        word = words[start]
        stop = start + 1
        while stop < count and words[stop] == word:
            stop += 1
        if stop - start > 1:
            same = keys[start:stop]
            if stop - start == count:
                same.sort()  # short keys that end in zeros: no word tells them apart
            else:
                sort_keys(same, depth)
            keys[start:stop] = same
        start = stop
